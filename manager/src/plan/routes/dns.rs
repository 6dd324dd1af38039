//! What steps and problems know of public names: wildcards, the addresses of nodes, and the leader's findings. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use skep_proto::encryption::is_public;
use skep_proto::node::Node;
use skep_proto::route::{Issuer, wildcard_of};

use super::Served;
use crate::state::State;
use crate::state::routes::Settings;
use crate::state::routes::dns::{DnsSettings, RecordOwner};

/// The node label with the addresses at which visitors reach the node.
pub(crate) const ADDRESS_LABEL: &str = "skep.public-address";

/// What this leader's calls have found.
#[derive(Clone, Debug, Default)]
pub(crate) struct DnsReport {
    pub records: Option<CallResult>,
    pub hook: Option<CallResult>,
    /// Why the TXT record of a challenge is still there.
    pub cleanup_error: Option<String>,
    /// The routed names by the addresses that they resolve to. They are looked up only while [`lookup_interval`] asks for it.
    pub resolved: Arc<Resolved>,
}

/// Names by their addresses.
pub(crate) type Resolved = BTreeMap<IpAddr, Vec<String>>;

#[derive(Clone, Debug)]
pub(crate) struct CallResult {
    /// The version of the settings with which it was made.
    pub settings: u64,
    /// By the name or the address that has failed.
    pub errors: BTreeMap<String, String>,
}

impl CallResult {
    /// Returns the errors, unless the settings have changed since.
    pub(crate) fn current_errors(&self, state: &State) -> Option<&BTreeMap<String, String>> {
        (self.settings == state.route_settings_version()).then_some(&self.errors)
    }
}

/// Returns the addresses of a node for records. A private one may be behind NAT, so only a label publishes it.
pub(crate) fn public_addresses(node: &Node) -> Vec<IpAddr> {
    match node.spec.labels.get(ADDRESS_LABEL) {
        Some(list) => {
            let items = list.split([',', ' ']);
            items.filter_map(|item| item.parse().ok()).collect()
        }
        None => Vec::from_iter(is_public(node.address).then_some(node.address)),
    }
}

/// Returns the addresses by which a record of the user may name a node.
pub(crate) fn known_addresses(node: &Node) -> BTreeSet<IpAddr> {
    let own = node.description.interface_addresses().chain([node.address]);
    own.chain(public_addresses(node)).collect()
}

/// Returns how often the routed names are looked up, if a problem may depend on their addresses: a node is down, or only
/// they can show that a node has IPv6 visitors.
pub(crate) fn lookup_interval(state: &State) -> Option<Duration> {
    let has_ipv6 = |node: &Node| {
        node.description
            .interface_addresses()
            .any(|own| own.is_ipv6())
    };
    let runs_proxy = |node: &Node| super::runs_proxy(state, node);
    if state.down_nodes().any(|node| runs_proxy(node)) {
        Some(Duration::from_secs(10))
    } else {
        let is_needed = state.nodes().any(|node| has_ipv6(node) && runs_proxy(node));
        is_needed.then_some(Duration::from_mins(1))
    }
}

/// Says why no record can be written, if no node with a proxy has an address for it.
pub(crate) fn lack_of_addresses(state: &State) -> Option<String> {
    let dns = &state.route_settings().dns;
    let has_address = |node| super::runs_proxy(state, node) && !public_addresses(node).is_empty();
    let is_needed = dns.keeps_records && dns.floating.is_empty();
    (is_needed && !state.nodes().any(|node| has_address(node))).then(|| {
        format!(
            "no node with a proxy has a public address; give each its own with: skep node update --label-add {ADDRESS_LABEL}=ADDRESS NODE"
        )
    })
}

/// The wildcards whose certificates come from ACME.
#[derive(Default)]
pub(crate) struct Wildcards(pub BTreeSet<String>);

impl Wildcards {
    pub(crate) fn of(settings: &Settings, served: &Served) -> Self {
        let routes = served.routes.iter().map(|(_, route)| route);
        let routed = routes
            .filter(|route| route.host.starts_with('*') && route.tls == Some(Issuer::Acme))
            .map(|route| &route.host);
        Self(routed.chain(&settings.dns.wildcards).cloned().collect())
    }

    /// Whether a host needs no order of its own. One that has a certificate renews it until the wildcard has one.
    pub(crate) fn cover(&self, state: &State, host: &str) -> bool {
        let is_issued = |name: &str| {
            state
                .certificate(name)
                .is_some_and(|own| own.is_from_acme())
        };
        wildcard_of(host).is_some_and(|wildcard| {
            wildcard != host
                && self.0.contains(&wildcard)
                && (is_issued(&wildcard) || !is_issued(host))
        })
    }
}

/// Returns the name of the TXT record that marks the address records of `name` as a cluster's. It is not below `name`,
/// where it would keep a wildcard record from resolving that.
pub(crate) fn mark_name(dns: &DnsSettings, name: &str) -> String {
    let domain = dns.domain_of(name).unwrap_or(name);
    let labels = name.trim_suffix(domain).replace('*', "_wildcard");
    format!("{labels}_skep.{domain}")
}

/// Returns the value of this cluster's marks.
pub(crate) fn mark(state: &State) -> String {
    let cluster = state.cluster().map(|cluster| cluster.id.to_string());
    format!("skep-cluster={}", cluster.unwrap_or_default())
}

/// Names the hosts whose records do not follow the cluster although that was requested.
pub(crate) fn warnings(state: &State) -> Vec<String> {
    let names = state.published().names.iter();
    let foreign = names.filter(|(name, owner)| {
        **owner == RecordOwner::Other && state.route_settings().dns.wants_records(name)
    });
    let warning = |(name, _): (&String, _)| {
        format!(
            "the DNS records of {name} are not skep's, so they do not follow the cluster; to hand them over, add this record: {} TXT \"{}\"",
            mark_name(&state.route_settings().dns, name),
            mark(state)
        )
    };
    foreign.map(warning).collect()
}

/// Says what the records of a host hold, if the cluster was asked to keep them.
pub(crate) fn describe(state: &State, host: &str) -> String {
    let dns = &state.route_settings().dns;
    let published = state.published();
    if !dns.keeps_records || dns.domain_of(host).is_none() {
        return String::new();
    }
    let on = |address: &IpAddr, node| format!("{address} ({})", state.host(node));
    let floating = published.floating.iter();
    let floating = floating.filter_map(|address| Some(on(address, published.holder?)));
    let listed = published.addresses.iter();
    match published.names.get(host) {
        _ if dns.is_paused => "paused".to_owned(),
        None => "not written yet".to_owned(),
        Some(RecordOwner::Other) => "not skep's".to_owned(),
        Some(RecordOwner::Alias) => "a wildcard or a CNAME".to_owned(),
        Some(RecordOwner::Cluster) => {
            let listed = listed.map(|(address, node)| on(address, *node));
            Vec::from_iter(floating.chain(listed)).join(", ")
        }
    }
}
