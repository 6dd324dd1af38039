//! Finds the route of a request, and the certificate of a host.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use ipnet::IpNet;
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use skep_proto::route::{DEFAULT_CERTIFICATE, Route};

use crate::access_log::Queue;
use crate::auth::Users;
use crate::backend::Balancer;
use crate::cookies::Sticky;
use crate::headers::Origin;
use crate::metrics::RouteMetrics;
use crate::options::Prepared;
use crate::path::normalized;
use crate::rate_limit::RateLimit;

#[derive(Default)]
pub(crate) struct Table {
    pub hosts: HashMap<String, Vec<Arc<Entry>>>,
    pub certificates: HashMap<String, Arc<Certificate>>,
    pub challenges: BTreeMap<String, String>,
    pub trusted: Vec<IpNet>,
    pub https_port: u32,
    /// The peers that send a header of the PROXY protocol.
    pub proxy_protocol: Vec<IpNet>,
    pub health_path: String,
    /// `None` while the access log is off.
    pub access_log: Option<Arc<Queue>>,
}

#[derive(Default)]
pub(crate) struct Entry {
    pub url: String,
    pub route: Route,
    pub prepared: Prepared,
    /// The tasks that `forward-auth` names.
    pub auth_service: Option<Box<Entry>>,
    /// The tasks that `error-page` names.
    pub page_service: Option<Box<Entry>>,
    pub sticky: Option<Sticky>,
    /// It is a router on Traefik's entrypoint for HTTP.
    pub is_http_only: bool,
    pub service: String,
    pub users: Option<Users>,
    /// Shared with earlier versions of the entry, whose requests may be waiting.
    pub balancer: Arc<Balancer>,
    pub metrics: Arc<RouteMetrics>,
    /// Shared with earlier versions that had the same limit, so that a new task resets no count.
    pub rate_limit: Option<Arc<RateLimit>>,
}

impl Entry {
    /// The backends to which it sends requests, with those for authentication and error pages.
    pub fn balancers(&self) -> impl Iterator<Item = &Arc<Balancer>> {
        let others = self.auth_service.iter().chain(&self.page_service);
        others
            .map(|service| &service.balancer)
            .chain([&self.balancer])
    }

    /// Whether it admits every request that `earlier` has admitted, and trusts no header that `earlier` has passed on.
    fn admits_all_of(&self, earlier: &Self) -> bool {
        let new = &self.route;
        let old = &earlier.route;
        let keeps_clients = new.allow.is_empty()
            || !old.allow.is_empty()
                && old
                    .allow
                    .iter()
                    .all(|range| new.allow.iter().any(|wide| wide.contains(range)));
        let keeps_users = self.users.as_ref().is_none_or(|users| {
            earlier
                .users
                .as_ref()
                .is_some_and(|known| known.are_among(users))
        });
        let keeps_login = new.options.forward_auth.is_none()
            || new.options.forward_auth == old.options.forward_auth;
        let mut trusted = new.options.forward_auth_headers.iter();
        keeps_clients
            && keeps_users
            && keeps_login
            && trusted.all(|name| old.options.forward_auth_headers.contains(name))
    }

    /// Whether this `http://` route answers a request over HTTPS ahead of `secure`, the best `https://` route for it.
    fn precedes(&self, secure: Option<&Arc<Self>>, origin: &Origin) -> bool {
        let is_protected = secure.is_some_and(|entry| entry.route.is_restricted());
        if self.is_http_only && (origin.is_tls || secure.is_some() && self.route.port == 0) {
            // It may still add a restriction to an open site. A blocked path has no service.
            return self.route.is_restricted()
                && secure.is_some_and(|entry| entry.route.port != 0 && !entry.service.is_empty())
                && !is_protected;
        }
        self.route.is_restricted() || !is_protected
    }
}

impl Table {
    /// Finds the route of a request. One for HTTP never opens what one for HTTPS protects.
    pub fn find(&self, host: &str, path: &str, origin: &Origin) -> Option<&Arc<Entry>> {
        let best = self.best(host, path, origin.is_secure, |_| true)?;
        if !origin.is_secure || best.route.tls.is_some() {
            return Some(best);
        }
        let secure = self.best(host, path, true, |entry| entry.route.tls.is_some());
        self.best(host, path, true, |entry| {
            entry.route.tls.is_some() || entry.precedes(secure, origin)
        })
    }

    /// Whether a path has reached `found` only because its case differs from that of a longer, restricted route. Many servers
    /// ignore the case.
    pub fn evades_by_case(&self, found: &Arc<Entry>, host: &str, path: &str) -> bool {
        let is_evaded = |entry: &Arc<Entry>| {
            let route = &entry.route;
            let prefix = route.prefix();
            let differs_in_case = |(start, rest): (&str, &str)| {
                start != prefix
                    && start.eq_ignore_ascii_case(prefix)
                    && route.matches(&format!("{prefix}{rest}"))
            };
            prefix.len() > found.route.prefix().len()
                && route.is_restricted()
                && path
                    .split_at_checked(prefix.len())
                    .is_some_and(differs_in_case)
        };
        let own = self.hosts.get(host).map_or(&[][..], Vec::as_slice);
        let wildcard = || self.hosts.get(&skep_proto::route::wildcard_of(host)?);
        own.iter().any(is_evaded)
            || !own.iter().any(|entry| Arc::ptr_eq(entry, found))
                && wildcard().is_some_and(|entries| entries.iter().any(is_evaded))
    }

    /// Returns the route for HTTPS ahead of which an HTTP router has got a request. Its redirects and rate limit still apply.
    pub fn overtaken(
        &self,
        found: &Entry,
        host: &str,
        path: &str,
        origin: &Origin,
    ) -> Option<&Arc<Entry>> {
        if !found.is_http_only || !origin.is_tls {
            return None;
        }
        self.best(host, path, true, |entry| entry.route.tls.is_some())
    }

    /// Whether a request that has passed the checks of `entry` would pass those that its path has now.
    pub fn still_admits(&self, entry: &Entry, host: &str, path: &str) -> bool {
        let is_secure = entry.route.tls.is_some();
        // Only the routes of its service matter, so none does for the proxy's own request to a login.
        let is_rival = |other: &Entry| {
            other.service == entry.service
                && !entry.url.is_empty()
                && (other.route.tls.is_some() || !is_secure)
        };
        let normal = normalized(path);
        let current = self.best(host, normal.as_deref().unwrap_or(path), is_secure, is_rival);
        current.is_none_or(|current| current.admits_all_of(entry))
    }

    /// Prefers the exact host, then the longest prefix, then the scheme of the request.
    fn best(
        &self,
        host: &str,
        path: &str,
        is_secure: bool,
        is_eligible: impl Fn(&Entry) -> bool,
    ) -> Option<&Arc<Entry>> {
        let of = |host: &str| {
            let entries = self
                .hosts
                .get(host)?
                .iter()
                .filter(|entry| entry.route.matches(path) && is_eligible(entry));
            entries.max_by_key(|entry| {
                let route = &entry.route;
                (
                    route.prefix().len(),
                    !route.path.ends_with('*'),
                    route.tls.is_some() == is_secure,
                )
            })
        };
        of(host).or_else(|| of(&skep_proto::route::wildcard_of(host)?))
    }
}

/// A chain and its key, which are parsed at the first handshake.
pub(crate) struct Certificate {
    pem: Vec<u8>,
    parsed: OnceLock<Option<Arc<CertifiedKey>>>,
}

impl Certificate {
    pub fn new(pem: Vec<u8>) -> Self {
        Self {
            pem,
            parsed: OnceLock::new(),
        }
    }

    fn parse(&self) -> Option<Arc<CertifiedKey>> {
        let chain: Result<_, _> = CertificateDer::pem_slice_iter(&self.pem).collect();
        let key = any_supported_type(&PrivateKeyDer::from_pem_slice(&self.pem).ok()?).ok()?;
        Some(Arc::new(CertifiedKey::new(chain.ok()?, key)))
    }
}

pub(crate) struct Resolver(pub Arc<ArcSwap<Table>>);

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Resolver")
    }
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let table = self.0.load();
        let all = &table.certificates;
        let own = hello.server_name().and_then(|host| {
            let host = host.trim_end_matches('.');
            all.get(host)
                .or_else(|| all.get(&skep_proto::route::wildcard_of(host)?))
        });
        let found = own.or_else(|| all.get(DEFAULT_CERTIFICATE))?;
        found.parsed.get_or_init(|| found.parse()).clone()
    }
}
