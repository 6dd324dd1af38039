//! The rules for the published ports that the firewall of a node blocks, or that pass it. Pure.

use skep_proto::node::Node;

use super::kind;
use super::report::{Report, Subject, listed};
use crate::plan::firewall::conflicts;

pub(super) fn examine(report: &mut Report<'_>, node: &Node) {
    let Some(firewall) = report.facts.firewalls.get(&node.id) else {
        return;
    };
    let found = conflicts(report.state, node, firewall, &report.facts.dns.resolved);
    let name = &node.description.hostname;

    if !found.blocked.is_empty() {
        let cause = format!(
            "its firewall blocks the published port {}",
            listed(&found.blocked.names())
        );
        let advice = format!("stop publishing that; or to open it, run on {name}");
        report
            .add(kind::PORT_BLOCKED, Subject::Node(node), &cause)
            .advise(&advice, &found.blocked.command_to_open(firewall));
    }
    if !found.unfiltered.is_empty() {
        let cause = format!(
            "its firewall does not apply to {}, which an earlier release has published",
            listed(&found.unfiltered.names())
        );
        let advice =
            "allow the ports that clients need in the firewall of each node; then close the others";
        report
            .add(kind::PORT_UNFILTERED, Subject::Node(node), &cause)
            .advise(advice, "skep swarm update --host-firewall");
    }
}
