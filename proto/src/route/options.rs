//! The options of a route for headers, redirects, authentication and compression, and the quoting of their values. Pure.

use std::num::NonZeroU32;
use std::time::Duration;

use http::uri::{PathAndQuery, Uri};
use http::{HeaderName, HeaderValue};
use regex::Regex;

use super::Route;
use super::pattern::Pattern;
use super::site::{Cookies, ErrorPage};

/// The options that may be given several times.
pub(super) const REPEATABLE: [&str; 14] = [
    "allow",
    "auth-user",
    "compress-except",
    "cors-origin",
    "cors-origin-regex",
    "error-rewrite",
    "error-status",
    "forward-auth-cookie",
    "forward-auth-header",
    "permanent-redirect",
    "redirect",
    "request-header",
    "response-header",
    "strip-prefix",
];
/// They frame a message or belong to one connection, so a change could make two messages out of one.
const RESERVED_HEADERS: [&str; 7] = [
    "connection",
    "content-length",
    "keep-alive",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];
/// One year, which the browsers' preload list asks for.
const DEFAULT_HSTS_SECONDS: u64 = 365 * 24 * 3600;
const MAX_RATE_PERIOD: Duration = Duration::from_secs(24 * 3600);

/// What the proxy does with the requests and responses of a route.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RouteOptions {
    /// Changes to a request, in their order.
    pub request_headers: Vec<Header>,
    /// Changes to a response, in their order.
    pub response_headers: Vec<Header>,
    /// The `max-age` of `Strict-Transport-Security`.
    hsts_seconds: Option<u64>,
    hsts_subdomains: bool,
    hsts_preload: bool,
    /// The first that matches answers the request.
    pub redirects: Vec<Redirect>,
    /// The service that decides which requests pass.
    pub forward_auth: Option<ForwardAuth>,
    /// The headers that a task gets from that service's response, and never from the client.
    pub forward_auth_headers: Vec<String>,
    /// `USER:HASH` for basic authentication. Only Traefik's labels give them in this way.
    pub users: Vec<String>,
    /// The task gets the header with the password.
    pub auth_keep_header: bool,
    /// Another header in which the task gets the user's name.
    pub auth_user_header: Option<String>,
    /// Responses are compressed.
    pub compress: bool,
    /// Media types that are not.
    pub compress_except: Vec<String>,
    /// The first of these that a path starts with is removed.
    pub strip_prefixes: Vec<String>,
    /// The origins that may read responses, or `*`. With any, the proxy answers preflight requests.
    pub cors_origins: Vec<String>,
    /// Regular expressions for more such origins.
    cors_origin_patterns: Vec<Pattern>,
    /// The headers of the response to a preflight request.
    pub preflight_headers: Vec<Header>,
    /// How many requests a client may send in how much time, on average.
    rate: Option<(NonZeroU32, Duration)>,
    /// How many it may send at once.
    burst: Option<NonZeroU32>,
    /// The page that replaces errors.
    pub error_page: ErrorPage,
    /// The cookies that the proxy sets.
    pub cookies: Cookies,
}

/// A header to set, or to remove.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Header {
    /// Its name.
    pub name: HeaderName,
    /// Empty to remove it.
    pub value: HeaderValue,
}

/// A redirect.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Redirect {
    /// A regular expression for the whole URL. Without it, all requests are redirected, and keep what follows the prefix.
    pattern: Option<Pattern>,
    /// A URL or a path. With a pattern, it replaces each match and may name groups.
    pub target: String,
    /// Whether clients may remember it.
    pub permanent: bool,
}

/// The address of an authentication service, or of an error page.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ForwardAuth {
    /// Its name or network alias.
    pub service: String,
    /// The port of its tasks.
    pub port: u16,
    /// The path and query to ask for.
    pub target: PathAndQuery,
    /// `service` is the host of an `https://` route, which has the port. Only Traefik's labels name a service in this way.
    pub is_site: bool,
}

impl RouteOptions {
    /// The value of `Strict-Transport-Security`.
    pub fn hsts(&self) -> Option<String> {
        let mut parts = vec![format!("max-age={}", self.hsts_seconds?)];
        parts.extend(self.hsts_subdomains.then(|| "includeSubDomains".to_owned()));
        parts.extend(self.hsts_preload.then(|| "preload".to_owned()));
        Some(parts.join("; "))
    }

    /// Takes the rate limit of `other`, unless its own is stricter.
    pub fn limit_rate_to(&mut self, other: &Self) {
        let strictness = |options: &Self| {
            options
                .rate_limit()
                .map(|(interval, burst)| (interval, std::cmp::Reverse(burst)))
        };
        if strictness(other) > strictness(self) {
            self.rate = other.rate;
            self.burst = other.burst;
        }
    }

    /// The average time that a client must leave between two requests, and how many it may send at once.
    pub fn rate_limit(&self) -> Option<(Duration, NonZeroU32)> {
        let (requests, period) = self.rate?;
        Some((
            period.checked_div(requests.get())?,
            self.burst.unwrap_or(requests),
        ))
    }

    /// Whether some other origins may read responses.
    pub fn has_cors(&self) -> bool {
        !self.cors_origins.is_empty() || !self.cors_origin_patterns.is_empty()
    }

    /// The patterns of `cors-origin-regex`.
    ///
    /// # Errors
    /// Never fails: they were compiled with the route.
    pub fn cors_origin_regexes(&self) -> Result<Vec<Regex>, String> {
        Ok(self
            .cors_origin_patterns
            .iter()
            .map(Pattern::regex)
            .collect())
    }

    pub(super) fn set(&mut self, key: &str, value: &str) -> Result<(), String> {
        match self.set_known(key, value) {
            Ok(true) => Ok(()),
            Err(why) => Err(format!("{key}: {why}")),
            Ok(false) => Err(format!(
                "{:?} is not one of port=PORT, strip, auth=SECRET, allow=RANGE, tls=acme|internal, cert=SECRET, \
                 key=SECRET, protocol=http|h2c, wait=DURATION, exact, compress, hsts, redirect=URL, \
                 request-header=HEADER, response-header=HEADER, forward-auth=URL, or another option in the manual; \
                 a value with a comma or a semicolon needs double quotes",
                [key, value].join(if value.is_empty() { "" } else { "=" })
            )),
        }
    }

    /// Returns whether the option is known.
    fn set_known(&mut self, key: &str, value: &str) -> Result<bool, String> {
        let is_on = value != "false";
        match (key, value) {
            ("request-header", _) => self.request_headers.push(Header::parse(value)?),
            ("response-header", _) => self.response_headers.push(Header::parse(value)?),
            ("hsts", "" | "true" | "false") => {
                self.hsts_seconds = is_on.then_some(DEFAULT_HSTS_SECONDS);
            }
            ("hsts", _) => self.hsts_seconds = Some(seconds(value)?),
            ("hsts-subdomains", "" | "true" | "false") => self.hsts_subdomains = is_on,
            ("hsts-preload", "" | "true" | "false") => self.hsts_preload = is_on,
            ("redirect", _) => self.redirects.push(Redirect::parse(value, false)?),
            ("permanent-redirect", _) => self.redirects.push(Redirect::parse(value, true)?),
            ("forward-auth", _) => self.forward_auth = Some(ForwardAuth::parse(value)?),
            ("forward-auth-header", _) => self.forward_auth_headers.push(identity_header(value)?),
            ("auth-user", _) => self.users.push(user(value)?),
            ("auth-keep-header", "" | "true" | "false") => self.auth_keep_header = is_on,
            ("auth-user-header", _) => self.auth_user_header = Some(identity_header(value)?),
            ("compress", "" | "true" | "false") => self.compress = is_on,
            ("compress-except", _) if value.contains('/') => {
                self.compress_except.push(value.to_ascii_lowercase());
            }
            ("compress-except", _) => return Err("expected a media type, such as text/html".into()),
            ("strip-prefix", _) if value.starts_with('/') && !value.ends_with('*') => {
                super::path(value)?;
                self.strip_prefixes.push(value.to_owned());
            }
            ("strip-prefix", _) => return Err("expected a path, such as /api".into()),
            ("cors-origin", _) if value == "*" || value.contains("://") => {
                self.cors_origins.push(value.to_owned());
            }
            ("cors-origin", _) => {
                return Err("expected * or an origin, such as https://example.com".into());
            }
            ("cors-origin-regex", "") => return Err("expected a regular expression".into()),
            ("cors-origin-regex", _) => {
                let pattern = Pattern::new(value).map_err(|error| error.to_string())?;
                self.cors_origin_patterns.push(pattern);
            }
            ("rate-limit", _) => self.rate = Some(rate(value)?),
            ("rate-burst", _) => {
                let expected = |_| format!("expected a number of requests above 0, not {value:?}");
                self.burst = Some(value.parse().map_err(expected)?);
            }
            ("cors-methods", _) => self.add_preflight("allow-methods", value)?,
            ("cors-headers", _) => self.add_preflight("allow-headers", value)?,
            ("cors-max-age", _) => self.add_preflight("max-age", &seconds(value)?.to_string())?,
            _ => return Ok(self.error_page.set(key, value)? || self.cookies.set(key, value)?),
        }
        Ok(true)
    }

    fn add_preflight(&mut self, name: &str, value: &str) -> Result<(), String> {
        let header = Header::parse(&format!("access-control-{name}:{value}"))?;
        self.preflight_headers.push(header);
        Ok(())
    }

    /// Refuses an option that would have no effect.
    pub(super) fn check(&self, route: &Route) -> Result<(), &'static str> {
        let removes_host = |header: &Header| header.name == "host" && header.value.is_empty();
        let mut earlier_redirects = self.redirects.iter().rev().skip(1);
        Err(
            if (self.hsts_subdomains || self.hsts_preload) && self.hsts_seconds.is_none() {
                "hsts-subdomains and hsts-preload need hsts"
            } else if !self.forward_auth_headers.is_empty() && self.forward_auth.is_none() {
                "forward-auth-header needs forward-auth"
            } else if !self.cookies.from_auth.is_empty() && self.forward_auth.is_none() {
                "forward-auth-cookie needs forward-auth"
            } else if self.cookies.sticky_attributes.is_some() && self.cookies.sticky.is_none() {
                "sticky-attributes needs sticky"
            } else if self.error_page.is_incomplete() {
                "an error page needs both error-page and error-status"
            } else if (self.auth_keep_header || self.auth_user_header.is_some())
                && !route.has_users()
            {
                "auth-keep-header and auth-user-header need auth"
            } else if !self.compress_except.is_empty() && !self.compress {
                "compress-except needs compress"
            } else if !self.preflight_headers.is_empty() && !self.has_cors() {
                "cors-methods, cors-headers and cors-max-age need cors-origin"
            } else if self.burst.is_some() && self.rate.is_none() {
                "rate-burst needs rate-limit"
            } else if !self.strip_prefixes.is_empty() && route.strip {
                "give either strip or strip-prefix"
            } else if self.request_headers.iter().any(removes_host) {
                "a request needs its Host header"
            } else if earlier_redirects.any(|redirect| redirect.pattern.is_none()) {
                "a redirect without a pattern must be the last"
            } else {
                return Ok(());
            },
        )
    }

    pub(super) fn fields(&self) -> Vec<String> {
        let mut fields = Vec::new();
        for (key, headers) in [
            ("request-header", &self.request_headers),
            ("response-header", &self.response_headers),
        ] {
            let text = |header: &Header| format!("{}:{}", header.name, header.text());
            fields.extend(headers.iter().map(|header| field(key, &text(header))));
        }
        fields.extend(self.hsts_seconds.map(|seconds| format!("hsts={seconds}")));
        fields.extend(self.rate.map(|(requests, period)| {
            format!(
                "rate-limit={requests}/{}",
                crate::unit::duration_text(period)
            )
        }));
        fields.extend(self.burst.map(|burst| format!("rate-burst={burst}")));
        fields.extend(self.redirects.iter().map(Redirect::field));
        fields.extend(
            self.forward_auth
                .iter()
                .map(|auth| field("forward-auth", &auth.url())),
        );
        for (key, values) in [
            ("forward-auth-header", &self.forward_auth_headers[..]),
            ("auth-user", &self.users[..]),
            ("auth-user-header", self.auth_user_header.as_slice()),
            ("compress-except", &self.compress_except[..]),
            ("strip-prefix", &self.strip_prefixes[..]),
            ("cors-origin", &self.cors_origins[..]),
        ] {
            fields.extend(values.iter().map(|value| field(key, value)));
        }
        for pattern in &self.cors_origin_patterns {
            fields.push(field("cors-origin-regex", &pattern.text));
        }
        for header in &self.preflight_headers {
            let name = header.name.as_str().trim_start_matches("access-control-");
            let key = format!("cors-{}", name.trim_start_matches("allow-"));
            fields.push(field(&key, header.text()));
        }
        for (key, is_on) in [
            ("hsts-subdomains", self.hsts_subdomains),
            ("hsts-preload", self.hsts_preload),
            ("auth-keep-header", self.auth_keep_header),
            ("compress", self.compress),
        ] {
            fields.extend(is_on.then(|| key.to_owned()));
        }
        self.error_page.add_fields(&mut fields);
        self.cookies.add_fields(&mut fields);
        fields
    }
}

impl Header {
    fn parse(text: &str) -> Result<Self, String> {
        let (name, value) = text
            .split_once(':')
            .ok_or("expected NAME:VALUE, or NAME: to remove it")?;
        let name = header_name(name.trim())?;
        let value = HeaderValue::from_bytes(value.trim().as_bytes())
            .map_err(|_| format!("the value of {name} has a line break or a control character"))?;
        Ok(Self { name, value })
    }

    fn text(&self) -> &str {
        str::from_utf8(self.value.as_bytes()).unwrap_or_default()
    }
}

fn header_name(text: &str) -> Result<HeaderName, String> {
    let name = HeaderName::from_bytes(text.as_bytes())
        .map_err(|_| format!("{text:?} is not the name of a header"))?;
    if RESERVED_HEADERS.contains(&name.as_str()) {
        return Err(format!("only the proxy sets the header {name}"));
    }
    Ok(name)
}

fn identity_header(text: &str) -> Result<String, String> {
    let name = header_name(text)?;
    if name == "host" {
        return Err("the header host cannot carry an identity".to_owned());
    }
    Ok(name.to_string())
}

/// Checks `USER:HASH` with a hash that `htpasswd` writes: bcrypt, Apache's MD5 or SHA-1.
fn user(text: &str) -> Result<String, String> {
    let (name, hash) = text.split_once(':').unwrap_or_default();
    let is_md5 = matches!(hash.split('$').collect::<Vec<_>>()[..],
        ["", "apr1" | "1", salt, digest] if salt.len() <= 8 && digest.len() == 22);
    let is_sha1 = hash
        .strip_prefix("{SHA}")
        .is_some_and(|digest| digest.len() == 28);
    let is_valid = is_md5 || is_sha1 || super::users(text.as_bytes()).is_ok();
    if name.is_empty() || text.contains(char::is_control) || !is_valid {
        return Err(
            "expected USER:HASH with a hash of htpasswd; in a stack file, write each $ as $$"
                .to_owned(),
        );
    }
    Ok(text.to_owned())
}

/// Parses seconds, days such as `180d`, or a duration.
fn seconds(text: &str) -> Result<u64, String> {
    let days = || {
        text.strip_suffix('d')?
            .parse::<u64>()
            .ok()?
            .checked_mul(24 * 3600)
    };
    let duration = || Some(crate::unit::duration(text).ok()?.as_secs());
    let seconds = text.parse().ok().or_else(days).or_else(duration);
    seconds.ok_or_else(|| format!("expected seconds, or a time such as 12h or 180d, not {text:?}"))
}

/// Parses `100/s`, `5/10m`, or a number of requests per second.
fn rate(text: &str) -> Result<(NonZeroU32, Duration), String> {
    let (requests, period) = text.split_once('/').unwrap_or((text, "s"));
    let period = match period {
        "s" | "m" | "h" => crate::unit::duration(&format!("1{period}")),
        _ => crate::unit::duration(period),
    };
    let period = period
        .ok()
        .filter(|period| !period.is_zero() && *period <= MAX_RATE_PERIOD);
    requests.parse().ok().zip(period).ok_or_else(|| {
        format!("expected requests per time of at most 24h, such as 100/s or 5/10m, not {text:?}")
    })
}

impl Redirect {
    fn parse(text: &str, permanent: bool) -> Result<Self, String> {
        let (pattern, target) = match text.trim().rsplit_once(' ') {
            Some((pattern, target)) => (Some(pattern.trim()), target),
            None => (None, text.trim()),
        };
        let is_url = ["https://", "http://", "/"]
            .iter()
            .any(|start| target.starts_with(start))
            && target.parse::<Uri>().is_ok()
            && !target.contains('#');
        if pattern.is_none() && !is_url || !target.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(format!(
                "expected a URL or a path in ASCII, such as https://example.com or /new, not {target:?}"
            ));
        }
        let pattern = pattern.map(Pattern::new).transpose();
        Ok(Self {
            pattern: pattern.map_err(|error| error.to_string())?,
            target: target.to_owned(),
            permanent,
        })
    }

    /// Its pattern, if it has one.
    ///
    /// # Errors
    /// Never fails: that was compiled with the route.
    pub fn regex(&self) -> Result<Option<Regex>, String> {
        Ok(self.pattern.as_ref().map(Pattern::regex))
    }

    fn field(&self) -> String {
        let key = if self.permanent {
            "permanent-redirect"
        } else {
            "redirect"
        };
        match &self.pattern {
            Some(pattern) => field(key, &format!("{} {}", pattern.text, self.target)),
            None => field(key, &self.target),
        }
    }
}

impl ForwardAuth {
    pub(super) fn url(&self) -> String {
        let scheme = if self.is_site { "https" } else { "http" };
        format!("{scheme}://{}:{}{}", self.service, self.port, self.target)
    }

    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let parse = || {
            let url: Uri = text.parse().ok()?;
            let is_site = url.scheme_str() == Some("https");
            let authority = url
                .authority()
                .filter(|_| is_site || url.scheme_str() == Some("http"))?;
            let service = authority.host();
            let port = match authority.as_str().strip_prefix(service)? {
                "" | ":443" if is_site => 443,
                _ if is_site => return None,
                "" => 80,
                _ => authority.port_u16().filter(|port| *port > 0)?,
            };
            let query = url
                .query()
                .map(|query| format!("?{query}"))
                .unwrap_or_default();
            let is_name = !service.starts_with('[') && service.parse::<std::net::IpAddr>().is_err();
            is_name.then_some(Self {
                service: service.to_owned(),
                is_site,
                port,
                target: format!("{}{query}", url.path()).parse().ok()?,
            })
        };
        parse().ok_or_else(|| {
            // The user and the query may hold a password.
            let text = text.rsplit('@').next().unwrap_or_default();
            let text = text.split('?').next().unwrap_or_default();
            format!(
                "expected http://SERVICE:PORT/PATH with a service of this cluster, not {text:?}"
            )
        })
    }
}

/// Writes an option of a route, with quotes if its value needs them.
pub fn field(key: &str, value: &str) -> String {
    if value.contains([',', ';', '"']) || value.trim() != value {
        return format!("{key}=\"{}\"", value.replace('"', "\"\""));
    }
    format!("{key}={value}")
}

/// Splits the value of the label into the texts of its routes.
pub fn split_list(text: &str) -> Vec<&str> {
    split(text, ';')
}

/// Splits at each separator that is not between double quotes.
pub(super) fn split(text: &str, separator: char) -> Vec<&str> {
    let mut is_quoted = false;
    let is_separator = |character: char| {
        is_quoted ^= character == '"';
        character == separator && !is_quoted
    };
    text.split(is_separator).collect()
}

pub(super) fn unquoted(value: &str) -> Result<String, &'static str> {
    if !value.contains('"') {
        return Ok(value.to_owned());
    }
    let inner = value
        .strip_prefix('"')
        .and_then(|rest| rest.strip_suffix('"'));
    match inner.filter(|inner| !inner.replace("\"\"", "").contains('"')) {
        Some(inner) => Ok(inner.replace("\"\"", "\"")),
        None => Err("put double quotes around the whole value, and write a quote in it twice"),
    }
}
