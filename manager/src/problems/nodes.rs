//! The rules for nodes and their machines. Pure.

use std::collections::BTreeSet;
use std::time::Duration;

use skep_proto::host_problem::HostProblem;
use skep_proto::ids::NodeId;
use skep_proto::node::{Node, NodeState, Role};
use skep_proto::unit::duration_text;

use super::kind;
use super::report::{Report, Subject, listed, node_reference};
use crate::plan::Unresponsive;
use crate::plan::probes::{FaultyPaths, ProbeReport};

/// The time that a node has from joining to its first session.
const JOIN_GRACE_MS: u64 = 60_000;

pub(super) fn examine(report: &mut Report<'_>) {
    let (state, now) = (report.state, report.facts.wall.unix_millis());
    for node in state.nodes() {
        match node.status.state {
            NodeState::Unknown
                if now.saturating_sub(node.created.unix_millis()) < JOIN_GRACE_MS => {}
            NodeState::Unknown | NodeState::Down => down(report, node),
            // What a node reported before it went down may no longer be true.
            NodeState::Up => {
                daemon(report, node);
                network(report, node);
                ports(report, node);
                super::firewall::examine(report, node);
                machine(report, node);
                steadiness(report, node);
                slow_disk(report, node);
                super::memory::examine(report, node);
            }
        }
    }
    packet_loss(report);
}

fn down(report: &mut Report<'_>, node: &Node) {
    let (state, name) = (report.state, &node.description.hostname);
    let mut cause = match node.status.message.as_str() {
        "" => "it has not connected to a manager".to_owned(),
        message => {
            let seconds = report.facts.now.since(node.status.since).as_secs();
            format!(
                "{message}; down for {}",
                duration_text(Duration::from_secs(seconds))
            )
        }
    };
    if state.serving_since(node.id).is_some() {
        cause.push_str("; its containers still answer");
    }

    let verb = match node.spec.role {
        Role::Manager => "demote",
        Role::Worker => "rm",
    };
    let has_rejoined = state.nodes().any(|other| {
        other.status.state == NodeState::Up
            && other.address == node.address
            && other.description.hostname == *name
    });
    let advice = if has_rejoined {
        "its machine has joined again as another node; once that has its volumes, drop this one"
            .to_owned()
    } else {
        format!("start {name} and its daemon, or repair its network; if it is lost for good")
    };
    let command = format!("skep node {verb} {}", node_reference(state, node));
    report
        .add(kind::NODE_DOWN, Subject::Node(node), &cause)
        .critical_if(!node.spec.availability.drains())
        .since(node.status.since)
        .advise(&advice, &command);
}

fn daemon(report: &mut Report<'_>, node: &Node) {
    let name = &node.description.hostname;
    let (why, advice) = match report.facts.unresponsive.get(&node.id).copied() {
        Some(why @ Unresponsive::Stopped) => (why, format!("start the daemon on {name}")),
        Some(why @ Unresponsive::Refusing) => (why, format!("free disk space on {name}")),
        // It responds again or is down within seconds.
        Some(Unresponsive::Overdue) | None => return,
    };
    let cause = format!("{}; it gets no new tasks", why.text());
    report
        .add(kind::NODE_UNRESPONSIVE, Subject::Node(node), &cause)
        .advise(&advice, "");
}

fn network(report: &mut Report<'_>, node: &Node) {
    let (state, health) = (report.state, &node.description.network);
    let (advice, command) = ("to find the cause", "skep network doctor");
    if !health.fault.is_empty() {
        report
            .add(kind::NETWORK_FAULT, Subject::Node(node), &health.fault)
            .critical_if(true)
            .advise(advice, command);
    }

    let probes = report.facts.probes.get(&node.id).into_iter();
    let mut unreachable =
        BTreeSet::from_iter(probes.flat_map(|probes| probes.never_reached(state)));
    unreachable.extend(&health.unreachable);

    // A peer that is down has a problem of its own.
    let peers = unreachable.iter().filter_map(|id| state.node(*id));
    let peers = peers.filter(|peer| peer.status.state == NodeState::Up);
    let peers = Vec::from_iter(peers.map(|peer| peer.description.hostname.clone()));
    if !peers.is_empty() {
        let cause = format!("its containers cannot reach those on {}", listed(&peers));
        report
            .add(kind::PEERS_UNREACHABLE, Subject::Node(node), &cause)
            .advise(advice, command);
    }
}

/// Returns the end of each faulty path that has more of them, or both, with the names of its peers.
fn faulty_ends<'a>(
    report: &Report<'a>,
    blamed: fn(&ProbeReport) -> Vec<NodeId>,
) -> Vec<(&'a Node, String)> {
    let state = report.state;
    let paths = FaultyPaths::of(&report.facts.probes, &blamed, &|node| !state.is_down(node));
    let ends = paths.nodes().filter(|node| {
        paths
            .peers(*node)
            .any(|peer| paths.count(peer) <= paths.count(*node))
    });
    let named = ends.filter_map(|node| {
        let peers = Vec::from_iter(paths.peers(node).map(|peer| state.host(peer)));
        Some((&**state.node(node)?, listed(&peers)))
    });
    named.collect()
}

fn packet_loss(report: &mut Report<'_>) {
    for (node, peers) in faulty_ends(report, |probes| probes.lossy.clone()) {
        let cause = format!("packets between it and {peers} keep getting lost");
        let advice = format!(
            "to look for errors and drops, run on {}",
            node.description.hostname
        );
        report
            .add(kind::PACKET_LOSS, Subject::Node(node), &cause)
            .advise(&advice, "ip -s link");
    }
    for (node, peers) in faulty_ends(report, |probes| probes.narrow.clone()) {
        let cause =
            format!("only small packets pass between it and {peers}, so large responses hang");
        report
            .add(kind::LARGE_PACKETS_LOST, Subject::Node(node), &cause)
            .advise("to find the size that passes", "skep network doctor");
    }
}

fn steadiness(report: &mut Report<'_>, node: &Node) {
    let Some(since) = report
        .state
        .condition(node.id)
        .and_then(|condition| condition.unsteady)
    else {
        return;
    };
    let cause = "it keeps going down, so new tasks go to other nodes";
    let command = format!("skep node drain {}", node_reference(report.state, node));
    report
        .add(kind::NODE_UNSTEADY, Subject::Node(node), cause)
        .since(since)
        .advise(
            "repair its network or its power supply; until then",
            &command,
        );
}

fn slow_disk(report: &mut Report<'_>, node: &Node) {
    let probes = report.facts.probes.get(&node.id);
    if node.spec.role == Role::Manager && probes.is_some_and(|probes| probes.has_slow_disk) {
        let cause =
            "writes to its data root keep taking over 100 ms, which delays changes of the cluster";
        report
            .add(kind::SLOW_DISK, Subject::Node(node), cause)
            .advise(
                "move busy services off this manager, or give it a faster disk",
                "",
            );
    }
}

fn ports(report: &mut Report<'_>, node: &Node) {
    let Some(ports) = report.facts.taken_ports.get(&node.id) else {
        return;
    };
    let cause = format!("another program has the published port {}", listed(ports));
    let advice = format!(
        "stop that program on {}, or publish another port",
        node.description.hostname
    );
    report
        .add(kind::PORT_TAKEN, Subject::Node(node), &cause)
        .advise(&advice, "");
}

fn machine(report: &mut Report<'_>, node: &Node) {
    let (description, name) = (&node.description, &node.description.hostname);
    if !description.disk_fault.is_empty() {
        let advice = format!("free space on {name}, or look for disk errors in its kernel log");
        report
            .add(
                kind::DISK_FAULT,
                Subject::Node(node),
                &description.disk_fault,
            )
            .critical_if(true)
            .advise(&advice, "");
    }

    for (problem, found) in HostProblem::read(&description.labels) {
        let (kind, purpose, command) = match problem {
            HostProblem::Firewall => (kind::FIREWALL, "open the firewall", "skep check --fix"),
            HostProblem::DiskSpace => (
                kind::DISK_SPACE,
                "see what takes the space",
                "skep system df",
            ),
            _ => (kind::CANNOT_RUN_CONTAINERS, "find the fix", "skep check"),
        };
        report
            .add(kind, Subject::Node(node), &found)
            .critical_if(problem == HostProblem::Containers)
            .advise(&format!("to {purpose}, run on {name}"), command);
    }
}
