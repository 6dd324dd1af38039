//! The cookies that the proxy sets: the one that keeps a client with its task, and those that a login renews. Pure.

use http::header::{COOKIE, SET_COOKIE};
use http::{HeaderMap, HeaderValue};
use sha2::{Digest, Sha256};
use skep_proto::route::Route;

/// Stands for a task in a cookie. It is the same on every node, and reveals no address.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct TaskKey(u64);

impl TaskKey {
    pub fn of(task: &str) -> Self {
        Self(digest(task))
    }
}

fn digest(text: &str) -> u64 {
    Sha256::digest(text)
        .first_chunk()
        .copied()
        .map_or(0, u64::from_be_bytes)
}

/// The sticky cookie of a route.
pub(crate) struct Sticky {
    name: String,
    attributes: String,
}

impl Sticky {
    pub fn of(route: &Route, service: &str) -> Option<Self> {
        let cookies = &route.options.cookies;
        let name = match cookies.sticky.as_deref()? {
            // Several services may share a host.
            "" => format!("skep_{:08x}", digest(service) >> 32),
            name => name.to_owned(),
        };
        let secure = if route.tls.is_some() { "; Secure" } else { "" };
        let default = || format!("Path=/; HttpOnly; SameSite=Lax{secure}");
        let attributes = cookies.sticky_attributes.clone().unwrap_or_else(default);
        Some(Self { name, attributes })
    }

    /// The task that a request asks for.
    pub fn read(&self, headers: &HeaderMap) -> Option<TaskKey> {
        let lines = headers.get_all(COOKIE).into_iter();
        let mut cookies = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
        let value = cookies.find_map(|cookie| value_of(cookie, &self.name))?;
        u64::from_str_radix(str::from_utf8(value).ok()?, 16)
            .ok()
            .map(TaskKey)
    }

    pub fn write(&self, task: TaskKey, headers: &mut HeaderMap) {
        let cookie = format!("{}={:016x}; {}", self.name, task.0, self.attributes);
        if let Ok(cookie) = HeaderValue::try_from(cookie) {
            headers.append(SET_COOKIE, cookie);
        }
    }
}

fn value_of<'a>(cookie: &'a [u8], name: &str) -> Option<&'a [u8]> {
    let rest = cookie.trim_ascii().strip_prefix(name.as_bytes())?;
    rest.trim_ascii_start().strip_prefix(b"=")
}

/// oauth2-proxy splits a large cookie into `NAME_0`, `NAME_1` and so on.
fn is_part_of(cookie: &[u8], name: &str) -> bool {
    let own = cookie
        .split(|byte| *byte == b'=')
        .next()
        .unwrap_or_default();
    match own.trim_ascii().strip_prefix(name.as_bytes()) {
        Some([]) => true,
        Some([b'_', number @ ..]) => !number.is_empty() && number.iter().all(u8::is_ascii_digit),
        _ => false,
    }
}

/// Gives a response the cookies of these names that the authentication service has set, in place of the task's.
pub(crate) fn renew(names: &[String], permission: &HeaderMap, headers: &mut HeaderMap) {
    if names.is_empty() || !permission.contains_key(SET_COOKIE) {
        return;
    }
    let is_named =
        |cookie: &HeaderValue| names.iter().any(|name| is_part_of(cookie.as_bytes(), name));
    let own = headers
        .get_all(SET_COOKIE)
        .into_iter()
        .filter(|cookie| !is_named(cookie));
    let renewed = permission
        .get_all(SET_COOKIE)
        .into_iter()
        .filter(|cookie| is_named(cookie));
    let cookies = Vec::from_iter(own.chain(renewed).cloned());

    headers.remove(SET_COOKIE);
    for cookie in cookies {
        headers.append(SET_COOKIE, cookie);
    }
}
