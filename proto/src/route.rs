//! HTTP routes: the syntax of `--route`, and of the password files that it names. Pure.

mod options;
mod pattern;
mod site;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use std::time::Duration;

use ipnet::IpNet;

use crate::text::HIDDEN;
use crate::unit;
pub use options::{ForwardAuth, Header, Redirect, RouteOptions, field, split_list};
pub use pattern::pattern_from_go;
pub use site::{Cookies, ErrorPage};

/// The label with which a service asks Traefik for routes.
pub const TRAEFIK_ENABLE: &str = "traefik.enable";
/// The host of the certificate for names that have no other.
pub const DEFAULT_CERTIFICATE: &str = "*";
/// Covers the default drain time, the default stop grace period and a start.
const DEFAULT_WAIT: Duration = Duration::from_secs(60);
const MAX_DURATION: Duration = Duration::from_secs(3600);
/// The options whose value may be a credential.
const SENSITIVE_OPTIONS: [&str; 3] = ["auth-user", "request-header", "response-header"];
/// No public CA issues certificates below these.
const PRIVATE_DOMAINS: [&str; 6] = [
    ".internal",
    ".localhost",
    ".local",
    ".lan",
    ".home.arpa",
    ".test",
];

/// The requests that go to a service.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Route {
    /// In lower case. A leading `*.` stands for one label.
    pub host: String,
    /// A prefix of whole segments without a final slash, or any prefix and `*`. Empty for all paths. With `exact`, the
    /// whole path.
    pub path: String,
    /// `None` for plain HTTP.
    pub tls: Option<Issuer>,
    /// The port of the tasks; 0 for a route that only redirects, or that [lacks it](Self::lacks_port).
    pub port: u16,
    /// The prefix is removed from the path.
    pub strip: bool,
    /// The tasks speak HTTP/2 without TLS.
    pub h2c: bool,
    /// The secret with the users for basic authentication.
    pub auth: Option<String>,
    /// The allowed clients; empty for all.
    pub allow: Vec<IpNet>,
    /// How long a request waits for a task.
    pub wait: Duration,
    /// It matches only its path, and nothing below that.
    pub exact: bool,
    /// What the proxy does with its requests and responses.
    pub options: RouteOptions,
}

/// Where a certificate comes from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Issuer {
    /// The cluster's ACME directory.
    Acme,
    /// The cluster's CA for routes.
    Internal,
    /// The secret with the chain, and the one with the key if that is separate.
    Secret(String, Option<String>),
}

impl Issuer {
    /// Its kind, as users see it.
    pub fn word(&self) -> &'static str {
        match self {
            Self::Acme => "acme",
            Self::Internal => "internal",
            Self::Secret(..) => "secret",
        }
    }
}

impl Route {
    /// Parses the value of the label, in which a route may leave its port to the image.
    ///
    /// # Errors
    /// Names the route that is invalid or contradicts another.
    pub fn list(text: &str) -> Result<Vec<Self>, String> {
        let (mut routes, mut urls, mut issuers) = (Vec::new(), BTreeSet::new(), BTreeMap::new());
        for item in split_list(text) {
            let route = Self::with_optional_port(item)?;
            if !urls.insert(route.url()) {
                return Err(format!("{} is given twice", route.url()));
            }
            if let Some(issuer) = &route.tls
                && issuers
                    .entry(route.host.clone())
                    .or_insert_with(|| issuer.clone())
                    != issuer
            {
                return Err(format!(
                    "the routes of {} name different certificates",
                    route.host
                ));
            }
            routes.push(route);
        }
        Ok(routes)
    }

    /// Whether it needs the port that the image exposes.
    pub fn lacks_port(&self) -> bool {
        self.port == 0 && self.options.redirects.is_empty()
    }

    /// Its scheme, host and path.
    pub fn url(&self) -> String {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        format!("{scheme}://{}{}", self.host, self.path)
    }

    /// Its path without a final `*`.
    pub fn prefix(&self) -> &str {
        self.path.trim_suffix('*')
    }

    /// Whether the path of a request is below its prefix.
    pub fn matches(&self, path: &str) -> bool {
        if self.exact {
            return path == self.path;
        }
        let rest = path.strip_prefix(self.prefix());
        rest.is_some_and(|it| it.is_empty() || it.starts_with('/') || self.path.ends_with('*'))
    }

    /// Whether it refuses some clients.
    pub fn is_restricted(&self) -> bool {
        self.has_users() || !self.allow.is_empty() || self.options.forward_auth.is_some()
    }

    /// Whether it asks for basic authentication.
    pub fn has_users(&self) -> bool {
        self.auth.is_some() || !self.options.users.is_empty()
    }

    /// Whether the two need different certificates for one host.
    pub fn has_other_issuer(&self, other: &Self) -> bool {
        self.host == other.host
            && self.tls.is_some()
            && other.tls.is_some()
            && self.tls != other.tls
    }

    /// The names of the secrets that it uses.
    pub fn secrets(&self) -> impl Iterator<Item = &String> {
        let (chain, key) = match &self.tls {
            Some(Issuer::Secret(chain, key)) => (Some(chain), key.as_ref()),
            _ => (None, None),
        };
        self.auth.iter().chain(chain).chain(key)
    }

    /// Like [`Self::secrets`], for renaming them.
    pub fn secrets_mut(&mut self) -> impl Iterator<Item = &mut String> {
        let (chain, key) = match &mut self.tls {
            Some(Issuer::Secret(chain, key)) => (Some(chain), key.as_mut()),
            _ => (None, None),
        };
        self.auth.iter_mut().chain(chain).chain(key)
    }
}

/// Returns the value of the label without what may be a credential: headers, password hashes, and addresses with a query.
pub(crate) fn concealed(text: &str) -> String {
    if Route::list(text).is_err() {
        return HIDDEN.to_owned();
    }
    let field = |field: &str| match field.trim().split_once('=') {
        Some((key, value)) if SENSITIVE_OPTIONS.contains(&key) || value.contains(['?', '@']) => {
            format!("{key}={HIDDEN}")
        }
        _ => field.to_owned(),
    };
    let route =
        |route: &str| Vec::from_iter(options::split(route, ',').into_iter().map(field)).join(",");
    Vec::from_iter(split_list(text).into_iter().map(route)).join(";")
}

impl FromStr for Route {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let route = Self::with_optional_port(text)?;
        if route.lacks_port() {
            return Err(needs_port(&route.url()));
        }
        Ok(route)
    }
}

fn needs_port(url: &str) -> String {
    format!("{url} needs the port of the tasks, from 1 to 65535, as in {url},port=8000")
}

impl Route {
    fn with_optional_port(text: &str) -> Result<Self, String> {
        let mut fields = options::split(text, ',').into_iter().map(str::trim);
        let url = fields.next().unwrap_or_default();
        let Some((scheme @ ("http" | "https"), rest)) = url.split_once("://") else {
            return Err(format!("{url:?} does not start with https:// or http://"));
        };
        let (name, prefix) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let mut route = Self {
            host: host(name)?,
            path: path(prefix)?,
            wait: DEFAULT_WAIT,
            ..Self::default()
        };

        let mut given = BTreeMap::new();
        for field in fields {
            let (key, value) = field.split_once('=').unwrap_or((field, ""));
            let value = options::unquoted(value).map_err(|why| format!("{key}: {why}"))?;
            route.set(key, &value)?;
            if given.insert(key, value).is_some() && !options::REPEATABLE.contains(&key) {
                return Err(format!("{url} has {key} twice"));
            }
        }

        if route.port == 0 && given.contains_key("port") {
            return Err(needs_port(url));
        }
        if route.strip && route.path.is_empty() {
            return Err(format!("{url} has no path to strip"));
        }
        if route.exact {
            if prefix.ends_with('*') {
                return Err(format!("{url} cannot have both * and exact"));
            }
            route.path = if prefix.is_empty() { "/" } else { prefix }.to_owned();
        }
        route
            .options
            .check(&route)
            .map_err(|why| format!("{url}: {why}"))?;

        let options = ["tls", "cert", "key"].map(|key| given.get(key).map(String::as_str));
        if scheme == "https" {
            route.tls = Some(issuer(&route.host, options).map_err(|why| format!("{url}: {why}"))?);
        } else if options != [None; 3] {
            return Err(format!("{url}: tls, cert and key need https://"));
        }
        Ok(route)
    }

    fn set(&mut self, key: &str, value: &str) -> Result<(), String> {
        match (key, value) {
            ("port", _) => self.port = value.parse().unwrap_or(0),
            ("strip", "" | "true" | "false") => self.strip = value != "false",
            ("exact", "" | "true" | "false") => self.exact = value != "false",
            ("protocol", "http" | "h2c") => self.h2c = value == "h2c",
            ("allow", _) => self.allow.push(range(value)?),
            ("wait", _) => self.wait = duration(value).map_err(|why| format!("wait: {why}"))?,
            ("auth", _) if !value.is_empty() => self.auth = Some(value.to_owned()),
            ("cert" | "key", _) if !value.is_empty() => {}
            ("tls", "acme" | "internal") => {}
            _ => return self.options.set(key, value),
        }
        Ok(())
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = vec![self.url()];
        fields.extend((self.port != 0).then(|| format!("port={}", self.port)));
        fields.extend(self.tls.as_ref().map(|issuer| match issuer {
            Issuer::Secret(chain, None) => format!("cert={chain}"),
            Issuer::Secret(chain, Some(key)) => format!("cert={chain},key={key}"),
            other => format!("tls={}", other.word()),
        }));
        fields.extend(self.strip.then(|| "strip".to_owned()));
        fields.extend(self.h2c.then(|| "protocol=h2c".to_owned()));
        fields.extend(self.auth.iter().map(|it| format!("auth={it}")));
        fields.extend(self.allow.iter().map(|it| format!("allow={it}")));
        if self.wait != DEFAULT_WAIT {
            fields.push(format!("wait={}ms", self.wait.as_millis()));
        }
        fields.extend(self.exact.then(|| "exact".to_owned()));
        fields.extend(self.options.fields());
        f.write_str(&fields.join(","))
    }
}

fn issuer(host: &str, options: [Option<&str>; 3]) -> Result<Issuer, &'static str> {
    let is_private = !host.contains('.') || PRIVATE_DOMAINS.iter().any(|it| host.ends_with(it));
    match options {
        [None, Some(chain), key] => Ok(Issuer::Secret(chain.to_owned(), key.map(str::to_owned))),
        [Some(_), Some(_), _] => Err("give either tls or cert"),
        [_, None, Some(_)] => Err("key needs cert"),
        [Some("internal"), ..] => Ok(Issuer::Internal),
        [None, ..] if is_private => Ok(Issuer::Internal),
        _ => Ok(Issuer::Acme),
    }
}

/// Parses the address of a resolver, whose port may be left out.
pub fn resolver(text: &str) -> Option<std::net::SocketAddr> {
    text.parse()
        .ok()
        .or_else(|| Some((text.parse::<IpAddr>().ok()?, 53).into()))
}

/// Returns the wildcard that matches a host.
pub fn wildcard_of(host: &str) -> Option<String> {
    Some(format!("*.{}", host.split_once('.')?.1))
}

/// Returns a host name or a wildcard in lower case.
///
/// # Errors
/// Says what is expected.
pub fn host(text: &str) -> Result<String, String> {
    let host = text.trim_suffix('.').to_ascii_lowercase();
    let is_label = |it: &str| {
        (1..=63).contains(&it.len())
            && it.trim_matches('-') == it
            && it
                .bytes()
                .all(|it| it.is_ascii_alphanumeric() || it == b'-')
    };
    let name = host.trim_prefix("*.");
    if host.len() <= 253 && name.split('.').all(is_label) && name.parse::<IpAddr>().is_err() {
        return Ok(host);
    }
    Err(format!(
        "{text:?} is not a host name in ASCII and without a port, such as shop.example.com or *.example.com"
    ))
}

fn path(text: &str) -> Result<String, String> {
    let prefix = text.trim_suffix('*');
    let prefix = prefix.trim_suffix('/');
    let is_segment = |it: &str| {
        !["", ".", ".."].contains(&it)
            && it
                .bytes()
                .all(|it| it.is_ascii_alphanumeric() || b"-._~@:+".contains(&it))
    };
    if !prefix.split('/').skip(1).all(is_segment) {
        return Err(format!(
            "{text:?} is not a path prefix of letters, digits and -._~@:+, such as /api/v1"
        ));
    }
    let is_partial = text.ends_with('*') && !prefix.is_empty();
    Ok(if is_partial { text } else { prefix }.to_owned())
}

/// Parses an address or a range in CIDR notation.
///
/// # Errors
/// Fails if it is neither.
pub fn range(text: &str) -> Result<IpNet, String> {
    let range = text
        .parse()
        .or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
    range.map_err(|_| format!("{text:?} is not an address or a range, such as 10.0.0.0/8"))
}

pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    let duration = Some(unit::duration(text)?).filter(|it| *it <= MAX_DURATION);
    duration.ok_or_else(|| "the maximum is 1h".to_owned())
}

/// Parses a password file into the bcrypt hash of each user.
///
/// # Errors
/// Names the invalid line, without its content.
pub fn users(file: &[u8]) -> Result<BTreeMap<String, String>, String> {
    let mut users = BTreeMap::new();
    // A byte-order mark would become part of a user's name.
    let text = String::from_utf8_lossy(file).replace('\u{feff}', "");
    for (index, line) in text.lines().map(str::trim).enumerate() {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let (user, hash) = line.split_once(':').unwrap_or_default();
        // Each step of the cost doubles the time of a check; 14 takes about a second.
        let is_bcrypt = matches!(hash.split('$').collect::<Vec<_>>()[..],
            ["", "2a" | "2b" | "2y", cost, rest] if rest.len() == 53 && matches!(cost.parse::<u8>(), Ok(4..=14)));
        if user.is_empty() || !is_bcrypt {
            return Err(format!(
                "line {} is not USER:HASH with a bcrypt hash of cost 14 or less; create it with: htpasswd -nB USER",
                index + 1
            ));
        }
        users.insert(user.to_owned(), hash.to_owned());
    }
    if users.is_empty() {
        return Err("it has no user".to_owned());
    }
    Ok(users)
}
