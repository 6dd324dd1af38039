//! The rules for the published ports that the firewall of a node blocks, or that pass it. Pure.

use skep_proto::firewall::port_text;
use skep_proto::node::Node;

use super::kind;
use super::report::{Report, Subject, listed};
use crate::plan::firewall::{Ports, command_to_open, conflicts};

fn named(ports: &Ports) -> String {
    listed(&Vec::from_iter(ports.iter().copied().map(port_text)))
}

pub(super) fn examine(report: &mut Report<'_>, node: &Node) {
    let Some(filter) = report.facts.firewalls.get(&node.id) else {
        return;
    };
    let found = conflicts(report.state, node, filter);
    let name = &node.description.hostname;

    if !found.blocked.is_empty() {
        let cause = format!(
            "its firewall blocks the published port {}",
            named(&found.blocked)
        );
        let advice = format!("stop publishing that; or to open it, run on {name}");
        report
            .add(kind::PORT_BLOCKED, Subject::Node(node), &cause)
            .advise(&advice, &command_to_open(filter, &found.blocked));
    }
    if !found.unfiltered.is_empty() {
        let cause = format!(
            "its firewall does not apply to {}, which an earlier release has published",
            named(&found.unfiltered)
        );
        let advice =
            "allow the ports that clients need in the firewall of each node; then close the others";
        report
            .add(kind::PORT_UNFILTERED, Subject::Node(node), &cause)
            .advise(advice, "skep swarm update --host-firewall");
    }
}
