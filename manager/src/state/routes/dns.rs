//! The settings for public DNS, and what the cluster publishes there. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use skep_proto::ids::NodeId;
use skep_proto::route;
use skep_proto::time::ClusterTime;

use crate::state::{State, Stop, Turn, TurnPhase};

/// The lowest that Cloudflare accepts on most plans.
const DEFAULT_TTL: Duration = Duration::from_secs(60);
/// A reboot waits this long, and a lost node gets visitors for as long.
const MAX_TTL: Duration = Duration::from_secs(300);

/// How records are changed. The names are those of lego, which Traefik uses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ProviderKind {
    Cloudflare,
    Rfc2136,
    Exec,
    Httpreq,
}

#[derive(Debug, thiserror::Error)]
#[error("expected {0}, not {1:?}")]
pub(super) struct Expected(&'static str, String);

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct DnsSettings {
    pub provider: Option<ProviderKind>,
    /// The provider is asked only about these names, and those below them.
    pub domains: BTreeSet<String>,
    pub resolver: Option<SocketAddr>,
    /// Each gets a certificate and a record, with or without a route.
    pub wildcards: BTreeSet<String>,
    pub keeps_records: bool,
    ttl: Option<Duration>,
    /// Nothing outside the cluster is changed.
    pub is_paused: bool,
    pub floating: BTreeSet<IpAddr>,
    pub hook: String,
}

impl DnsSettings {
    pub(super) const NAMES: [&str; 9] = [
        "dns-domain",
        "dns-paused",
        "dns-provider",
        "dns-records",
        "dns-resolver",
        "dns-ttl",
        "floating-address",
        "floating-hook",
        "wildcard",
    ];

    pub(super) fn set(&mut self, name: &str, text: &str, items: &[&str]) -> Result<(), Expected> {
        let expected = |what| Expected(what, text.to_owned());
        let hosts = || {
            let hosts = items
                .iter()
                .map(|item| route::host(item).map_err(|_| expected("host names in ASCII")));
            hosts.collect::<Result<BTreeSet<_>, _>>()
        };
        match name {
            "dns-provider" => {
                self.provider = match text {
                    "" => None,
                    "cloudflare" => Some(ProviderKind::Cloudflare),
                    "rfc2136" => Some(ProviderKind::Rfc2136),
                    "exec" => Some(ProviderKind::Exec),
                    "httpreq" => Some(ProviderKind::Httpreq),
                    _ => return Err(expected("cloudflare, rfc2136, exec or httpreq")),
                }
            }
            "dns-domain" if text.contains('*') => return Err(expected("a domain without *")),
            "dns-domain" => self.domains = hosts()?,
            "wildcard" if items.iter().any(|item| !item.starts_with("*.")) => {
                return Err(expected("a name such as *.example.com"));
            }
            "wildcard" => self.wildcards = hosts()?,
            "dns-resolver" if text.is_empty() => self.resolver = None,
            "dns-resolver" => {
                self.resolver =
                    Some(route::resolver(text).ok_or_else(|| expected("an IP address"))?);
            }
            "dns-ttl" if text.is_empty() => self.ttl = None,
            "dns-ttl" => {
                let ttl = text.trim_suffix('s').parse().ok().map(Duration::from_secs);
                let ttl = ttl.filter(|ttl| !ttl.is_zero() && *ttl <= MAX_TTL);
                self.ttl = Some(ttl.ok_or_else(|| expected("1 to 300 seconds"))?);
            }
            "dns-records" => self.keeps_records = text == "on",
            "dns-paused" => self.is_paused = text == "on",
            "floating-address" => {
                let addresses: Result<_, _> = items.iter().map(|item| item.parse()).collect();
                self.floating = addresses.map_err(|_| expected("an IP address"))?;
            }
            _ if text.is_empty() || text.starts_with('/') => text.clone_into(&mut self.hook),
            _ => return Err(expected("the absolute path of a program")),
        }
        Ok(())
    }

    pub(super) fn check(&self) -> Result<(), &'static str> {
        if self.provider.is_some() == self.domains.is_empty() {
            return Err("--dns-provider and --dns-domain need each other");
        }
        if self.provider.is_none() && (self.keeps_records || !self.wildcards.is_empty()) {
            return Err("--dns-records and --wildcard need --dns-provider");
        }
        if self.floating.is_empty() != self.hook.is_empty() {
            return Err("--floating-address and --floating-hook need each other");
        }
        Ok(())
    }

    pub(crate) fn ttl(&self) -> Duration {
        self.ttl.unwrap_or(DEFAULT_TTL)
    }

    /// Returns the longest of the domains that holds `name`.
    pub(crate) fn domain_of(&self, name: &str) -> Option<&str> {
        let holding = self.domains.iter().filter(|domain| is_within(name, domain));
        holding
            .max_by_key(|domain| domain.len())
            .map(String::as_str)
    }

    /// Whether the leader keeps the address records of `name`, unless they are somebody else's.
    pub(crate) fn wants_records(&self, name: &str) -> bool {
        self.keeps_records && !self.is_paused && self.domain_of(name).is_some()
    }

    /// Whether visitors are directed to the nodes that serve, by records or by a floating address.
    pub(crate) fn directs_visitors(&self) -> bool {
        !self.is_paused && (self.keeps_records || !self.floating.is_empty())
    }
}

/// Whether `name` is `domain`, or below it.
pub(crate) fn is_within(name: &str, domain: &str) -> bool {
    name.strip_suffix(domain)
        .is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

/// Where visitors are directed. It is committed before anything outside is changed, so the next leader continues.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Published {
    /// The log index of its last change.
    pub(crate) version: u64,
    /// What the cluster's own records hold, unless `floating` has an address.
    pub addresses: BTreeMap<IpAddr, NodeId>,
    /// The node that has the floating addresses.
    pub holder: Option<NodeId>,
    /// The floating addresses that the hook has once put on a node.
    pub(crate) floating: BTreeSet<IpAddr>,
    /// It rises with each new holder, also after a restore.
    pub(crate) generation: u64,
    pub(crate) withdrawal: Option<Withdrawal>,
    /// The names that have been examined at the provider.
    pub names: BTreeMap<String, RecordOwner>,
    /// The addresses of the cluster that resolvers may have for its names.
    pub(crate) caching: BTreeMap<IpAddr, Caching>,
}

impl Published {
    /// Whether it is known that a name server may have `address` with such a TTL.
    pub fn knows_ttl(&self, address: IpAddr, ttl: Duration) -> bool {
        let caching = self.caching.get(&address);
        ttl <= caching.map_or(Duration::ZERO, |caching| caching.ttl)
    }
}

/// For how long resolvers may keep an address. That is longer than `--dns-ttl` after a handover, after the setting was
/// lowered, and with a script that ignores it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Caching {
    /// The longest TTL with which a name server may have it now. Zero if none has it.
    pub ttl: Duration,
    /// When the responses with an earlier, longer TTL have expired.
    pub expires: ClusterTime,
}

/// Whose the address records of a name are.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RecordOwner {
    /// They have this cluster's mark.
    Cluster,
    /// The name has none: a CNAME or the cluster's wildcard record resolves it.
    Alias,
    /// They are never changed.
    Other,
}

/// Nothing directs visitors to the node of a maintenance turn any more, or no other node can take them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Withdrawal {
    pub node: NodeId,
    /// When that turn was requested.
    pub requested: ClusterTime,
    /// When the last cached record has expired.
    pub ends: ClusterTime,
}

impl Withdrawal {
    pub(crate) fn is_for(&self, turn: &Turn) -> bool {
        (self.node, self.requested) == (turn.node, turn.requested)
    }
}

impl State {
    /// Where visitors are directed.
    pub fn published(&self) -> &Arc<Published> {
        &self.routes.published
    }

    /// The turn whose node is about to stop its proxy, or has.
    pub(crate) fn departure(&self) -> Option<&Arc<Turn>> {
        self.active_turn().filter(|turn| {
            matches!(turn.stop, Stop::Reboot | Stop::Removal) && turn.phase <= TurnPhase::Granted
        })
    }
}
