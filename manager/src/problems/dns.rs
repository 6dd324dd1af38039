//! The rules for public names and floating addresses. Pure.

use std::collections::BTreeSet;

use super::kind;
use super::report::{Report, Subject, listed};
use crate::plan::routes::dns::{known_addresses, lack_of_addresses};

pub(super) fn examine(report: &mut Report<'_>) {
    if report.state.route_settings().dns.is_paused {
        let cause = "skep changes no DNS record, moves no floating address, and renews no certificate in the provider's domains";
        report
            .add(kind::DNS_PAUSED, Subject::Cluster, cause)
            .advise(
                "unless another cluster still serves these names, go on with",
                "skep route config --dns-paused off",
            );
    } else {
        failing_calls(report);
    }
    down_nodes(report);
}

fn failing_calls(report: &mut Report<'_>) {
    let state = report.state;
    let found = &report.facts.dns;
    let results = found.records.iter().chain(&found.hook);
    let errors = results.filter_map(|result| result.current_errors(state)?.values().next());
    let mut errors = Vec::from_iter(errors.cloned());
    errors.extend(lack_of_addresses(state));
    errors.extend(found.cleanup_error.clone());
    if !errors.is_empty() {
        report
            .add(kind::DNS_FAILING, Subject::Cluster, &errors.join("; "))
            .advise(
                "skep keeps trying; to see the settings",
                "skep route config",
            );
    }
}

fn down_nodes(report: &mut Report<'_>) {
    let state = report.state;
    let resolved = &report.facts.dns.resolved;
    for node in state.down_nodes().take_while(|_| !resolved.is_empty()) {
        let mut addresses = known_addresses(node);
        // Several nodes may be behind one address.
        addresses.retain(|address| {
            let mut others = state.nodes().filter(|other| !state.is_down(other.id));
            resolved.contains_key(address)
                && !others.any(|other| known_addresses(other).contains(address))
        });
        let names = addresses.iter().flat_map(|address| &resolved[address]);
        let names = Vec::from_iter(BTreeSet::from_iter(names.cloned()));
        if names.is_empty() {
            continue;
        }

        let is_kept = |name: &String| {
            state.route_settings().dns.wants_records(name)
                && state.published().names.get(name) == Some(&crate::state::RecordOwner::Cluster)
        };
        let advice = if names.iter().all(is_kept) {
            "skep changes these records if another node serves; resolvers follow within the TTL"
        } else if state.route_settings().dns.keeps_records {
            "not all of these records are skep's; point them at other nodes, or hand them over as skep route ls says"
        } else {
            "point the records at other nodes, or let skep do that with skep route config --dns-records on"
        };
        let cause = format!(
            "it is down, and visitors of {} are sent to it",
            listed(&names)
        );
        report
            .add(kind::NAME_AT_DOWN_NODE, Subject::Node(node), &cause)
            .critical_if(true)
            .advise(advice, "");
    }
}
