//! Rewrites headers between one connection and the next. Pure.

use std::net::{IpAddr, SocketAddr};

use http::header::{CONNECTION, CONTENT_LENGTH, COOKIE, HOST, TE, TRANSFER_ENCODING, UPGRADE};
use http::{HeaderMap, HeaderName, HeaderValue};
use ipnet::IpNet;

const FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
pub(crate) const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");
pub(crate) const PREFIX: HeaderName = HeaderName::from_static("x-forwarded-prefix");
pub(crate) const USER: HeaderName = HeaderName::from_static("x-forwarded-user");

/// The other end of a connection.
pub(crate) struct Peer {
    address: IpAddr,
    text: HeaderValue,
    is_tls: bool,
}

/// The client of a request, which may be behind trusted proxies.
pub(crate) struct Origin {
    /// `None` if a trusted proxy gave something that is no address.
    pub address: Option<IpAddr>,
    pub is_secure: bool,
    /// Whether the connection to this proxy has TLS.
    pub is_tls: bool,
    is_relayed: bool,
}

fn text_of(address: Option<IpAddr>) -> HeaderValue {
    address
        .and_then(|it| it.to_string().try_into().ok())
        .unwrap_or(HeaderValue::from_static("unknown"))
}

/// The items of a header that is a list. One that is not text is empty.
pub(crate) fn items(
    headers: &HeaderMap,
    name: HeaderName,
) -> impl DoubleEndedIterator<Item = &str> {
    let items = headers
        .get_all(name)
        .into_iter()
        .flat_map(|it| it.as_bytes().split(|it| *it == b','));
    items.map(|it| str::from_utf8(it).unwrap_or_default().trim())
}

impl Peer {
    pub fn new(address: IpAddr, is_tls: bool) -> Self {
        let address = address.to_canonical();
        Self {
            address,
            text: text_of(Some(address)),
            is_tls,
        }
    }

    pub fn origin(&self, headers: &HeaderMap, trusted: &[IpNet]) -> Origin {
        let is_trusted = |address: IpAddr| trusted.iter().any(|it| it.contains(&address));
        let mut origin = Origin {
            address: Some(self.address),
            is_secure: self.is_tls,
            is_tls: self.is_tls,
            is_relayed: is_trusted(self.address),
        };
        if origin.is_relayed {
            // Each proxy appends its peer, so everything before the last untrusted address is the client's claim.
            let mut hops = items(headers, FOR).rev();
            while origin.address.is_some_and(is_trusted)
                && let Some(hop) = hops.next()
            {
                let address = hop
                    .parse()
                    .or_else(|_| hop.parse::<SocketAddr>().map(|it| it.ip()));
                origin.address = address.ok().map(|it| it.to_canonical());
            }
            origin.is_secure = items(headers, PROTO)
                .next_back()
                .map_or(self.is_tls, |it| matches!(it, "https" | "wss"));
        }
        origin
    }

    /// Turns the headers of a client's request into those for a task.
    pub fn rewrite(
        &self,
        headers: &mut HeaderMap,
        origin: &Origin,
        host: HeaderValue,
        port: Option<u16>,
    ) {
        let takes_trailers = items(headers, TE).any(|it| it == "trailers");
        remove_hop_by_hop(headers);
        remove_if(headers, |name| {
            name == "proxy" || is_forwarding(name) && (!origin.is_relayed || is_respelled(name))
        });
        if takes_trailers {
            headers.insert(TE, HeaderValue::from_static("trailers"));
        }
        headers.reserve(6);
        // HTTP/2 sends each cookie as a header.
        join(headers, COOKIE, b"; ");
        headers.append(FOR, self.text.clone());
        join(headers, FOR, b", ");
        headers.insert(
            REAL_IP,
            if origin.is_relayed {
                text_of(origin.address)
            } else {
                self.text.clone()
            },
        );
        let (scheme, default_port) = if origin.is_secure {
            ("https", "443")
        } else {
            ("http", "80")
        };
        headers.insert(PROTO, HeaderValue::from_static(scheme));
        headers.entry(PORT).or_insert_with(|| {
            port.map_or(HeaderValue::from_static(default_port), HeaderValue::from)
        });
        headers
            .entry(FORWARDED_HOST)
            .or_insert_with(|| host.clone());
        headers.insert(HOST, host);
    }
}

/// CGI and its descendants read `_` as `-`, and PHP does that with `.` too.
fn plain(byte: u8) -> u8 {
    if byte.is_ascii_alphanumeric() {
        byte
    } else {
        b'-'
    }
}

fn is_respelled(name: &str) -> bool {
    name.bytes().any(|byte| plain(byte) != byte)
}

/// Whether a task may take two names in lower case for the same.
fn is_spelling_of(one: &str, other: &str) -> bool {
    one.len() == other.len() && one.bytes().map(plain).eq(other.bytes().map(plain))
}

fn is_forwarding(name: &str) -> bool {
    const FAMILY: &str = "x-forwarded-";
    let start = name.get(..FAMILY.len());
    start.is_some_and(|start| is_spelling_of(start, FAMILY))
        || name == "forwarded"
        || is_spelling_of(name, "x-real-ip")
}

/// Removes a header whose name is given in lower case, in each spelling that a task may read as that name.
pub(crate) fn remove_spellings(headers: &mut HeaderMap, name: &str) {
    remove_if(headers, |other| is_spelling_of(other, name));
}

fn remove_if(headers: &mut HeaderMap, is_unwanted: impl Fn(&str) -> bool) {
    for name in Vec::from_iter(
        headers
            .keys()
            .filter(|it| is_unwanted(it.as_str()))
            .cloned(),
    ) {
        headers.remove(name);
    }
}

fn join(headers: &mut HeaderMap, name: HeaderName, separator: &[u8]) {
    let values = headers.get_all(&name);
    if values.iter().nth(1).is_some()
        && let Ok(joined) = Vec::from_iter(values.iter().map(HeaderValue::as_bytes))
            .join(separator)
            .try_into()
    {
        headers.insert(name, joined);
    }
}

pub(crate) fn remove_hop_by_hop(headers: &mut HeaderMap) {
    if headers.remove(TRANSFER_ENCODING).is_some() {
        headers.remove(CONTENT_LENGTH);
    }
    let named = items(headers, CONNECTION).filter(|it| headers.contains_key(*it));
    for name in Vec::from_iter(named.map(str::to_owned)) {
        headers.remove(name);
    }
    remove_if(headers, |name| {
        matches!(
            name,
            "connection"
                | "keep-alive"
                | "proxy-connection"
                | "proxy-authorization"
                | "te"
                | "upgrade"
        )
    });
}

/// The protocol that a request asks to switch to. After a switch to HTTP/2, its requests would bypass the routes.
pub(crate) fn upgrade(headers: &HeaderMap) -> Option<HeaderValue> {
    let protocol = headers.get(UPGRADE)?;
    let is_http = items(headers, UPGRADE)
        .map(str::to_ascii_lowercase)
        .any(|it| {
            ["h2", "http", "tls"]
                .iter()
                .any(|name| it.starts_with(name))
        });
    let is_asked = items(headers, CONNECTION).any(|it| it.eq_ignore_ascii_case("upgrade"));
    (is_asked && !is_http).then(|| protocol.clone())
}
