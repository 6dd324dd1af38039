//! The rules for the encryption of the traffic between nodes. Pure.

use std::time::Duration;

use skep_proto::encryption::is_public;
use skep_proto::node::NodeState;

use super::kind;
use super::report::{Report, Subject, listed};
use crate::plan::encryption::{CannotEncrypt, is_needed, waits_for};

/// A stage takes seconds, and WireGuard repeats a lost handshake after five.
const STAGE_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) fn examine(report: &mut Report<'_>) {
    let setting = report.state.encryption();
    if setting.is_required() {
        unable_nodes(report);
    } else {
        cleartext(report);
    }
    if setting.next_stage().is_some() && setting.since.after(STAGE_TIMEOUT) <= report.facts.now {
        stalled_change(report);
    }
}

fn cleartext(report: &mut Report<'_>) {
    let state = report.state;
    if !is_needed(state, None) {
        return;
    }
    let public = state
        .nodes()
        .filter(|node| is_public(node.data_path_addr()));
    let public = Vec::from_iter(public.map(|node| node.description.hostname.clone()));

    let cause = format!(
        "routes, published ports and overlay networks cross between nodes in cleartext, at the public addresses of {}",
        listed(&public)
    );
    report
        .add(kind::TRAFFIC_UNENCRYPTED, Subject::Cluster, &cause)
        .advise(
            "allow that with --encrypt=false; or to see why it is not encrypted",
            "skep swarm update --encrypt",
        );
}

fn unable_nodes(report: &mut Report<'_>) {
    let state = report.state;
    for node in state.nodes() {
        let reason = CannotEncrypt::of_node(node);
        if let Some(reason) = reason.filter(|_| node.status.state == NodeState::Up) {
            let cause = format!("the cluster encrypts all traffic between nodes, but {reason}");
            report
                .add(kind::CANNOT_ENCRYPT, Subject::Node(node), &cause)
                .critical_if(state.encryption().stage.sends_encrypted())
                .advise("repair or remove the node", "");
        }
    }
}

fn stalled_change(report: &mut Report<'_>) {
    let (state, facts) = (report.state, report.facts);
    let setting = state.encryption();
    let obstacles = waits_for(state, &facts.encryption);
    if obstacles.is_empty() {
        return;
    }

    let direction = if setting.enabled { "on" } else { "off" };
    let cause = format!(
        "encryption is being turned {direction}, and waits for {}",
        obstacles.join("; ")
    );
    report
        .add(kind::ENCRYPTION_PENDING, Subject::Cluster, &cause)
        .since(setting.since)
        .advise(
            "repair that, and the change continues; to test the paths",
            "skep network doctor",
        );
}
