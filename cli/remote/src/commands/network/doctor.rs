//! `skep network doctor`: takes all nodes through a diagnosis, and names the cause of each problem.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use futures_util::future::join_all;
use serde::Serialize;
use skep_client::{Code, RpcError, rpc};
use skep_proto::cluster::ClusterSpec;
use skep_proto::ids::NodeId;
use skep_proto::network::{KeySlot, WIREGUARD_OVERHEAD};
use skep_proto::node::{Node, NodeState};
use skep_proto::wire::{self, WireId};

use super::args::DoctorArgs;
use super::members;
use crate::args::objects::ListArgs;
use crate::commands::client::Client;
use crate::commands::encryption;
use crate::output::{self, Column, Format};

/// How long a node may take for one phase.
const PHASE_TIMEOUT: Duration = Duration::from_secs(15);
const VXLAN_OVERHEAD: u32 = 50;

/// One result. A node without problems has one that is ok.
#[derive(Serialize, Debug, PartialEq, Eq)]
struct Finding {
    node: String,
    /// `ok` or `failed`.
    state: &'static str,
    found: String,
    fix: Option<String>,
}

const FAILED: &str = "failed";

const COLUMNS: &[Column<Finding>] = &[
    ("NODE", |it, _| it.node.clone()),
    ("STATE", |it, _| it.state.to_owned()),
    ("FOUND", |it, _| it.found.clone()),
];

type Outcome = (Node, Result<wire::DiagnoseNetworkAnswer, RpcError>);

/// How the traffic of containers gets from node to node.
#[derive(Clone, Copy)]
struct DataPath {
    port: u16,
    /// All of it goes through WireGuard, and so do the probes.
    is_encrypted: bool,
}

impl DataPath {
    /// Returns the UDP ports that it needs, for a message.
    fn ports(self) -> String {
        let [first, second] = KeySlot::ALL.map(|slot| slot.port(self.port));
        if self.is_encrypted {
            format!("{first}/udp and {second}/udp")
        } else {
            format!("{}/udp", self.port)
        }
    }

    /// Returns the bytes that it adds to a packet over IPv4.
    fn overhead(self) -> u32 {
        let wireguard = self.is_encrypted.then_some(WIREGUARD_OVERHEAD);
        VXLAN_OVERHEAD + u32::from(wireguard.unwrap_or(0))
    }
}

/// Returns the response of each node, and the path that was tested.
async fn diagnose(client: &Client, nodes: Vec<Node>) -> anyhow::Result<(Vec<Outcome>, DataPath)> {
    let cluster = client.query(rpc::GET_CLUSTER);
    let spec: ClusterSpec =
        wire::message(cluster.await?.spec, "spec").context("invalid response")?;
    let data_path = DataPath {
        port: spec.data_path_port,
        is_encrypted: encryption::get(client).await?.sends_encrypted,
    };
    let nodes = nodes.into_iter();
    let mut outcomes: Vec<Outcome> = nodes.map(|node| (node, Ok(Default::default()))).collect();
    let run = rand::random();
    for phase in [
        wire::DiagnosisPhase::Listen,
        wire::DiagnosisPhase::Send,
        wire::DiagnosisPhase::Collect,
    ] {
        let taking_part = outcomes.iter_mut().filter(|(_, result)| result.is_ok());
        join_all(taking_part.map(|(node, result)| async move {
            let request = wire::DiagnoseNetworkRequest {
                node: node.id.to_bytes(),
                phase: phase.into(),
                run,
                ..Default::default()
            };
            *result = match tokio::time::timeout(
                PHASE_TIMEOUT,
                client.once().call(rpc::DIAGNOSE_NETWORK, &request),
            )
            .await
            {
                Ok(response) => response,
                Err(_) => Err(RpcError::new(
                    Code::DeadlineExceeded,
                    "the node does not respond",
                )),
            };
        }))
        .await;
    }

    // A refusal is about the caller, and says nothing of a node.
    let mut errors = outcomes
        .iter()
        .filter_map(|(_, result)| result.as_ref().err());
    if let Some(refusal) =
        errors.find(|error| matches!(error.code, Code::PermissionDenied | Code::Unauthenticated))
    {
        return Err(refusal.clone().into());
    }
    Ok((outcomes, data_path))
}

/// Fails with the problems of the nodes in `tested`, and of their paths to and from every node that responds.
pub(crate) async fn verify(client: &Client, tested: &[NodeId]) -> anyhow::Result<()> {
    let mut nodes = members::nodes(client).await?;
    nodes.retain(|it| it.status.state != NodeState::Down || tested.contains(&it.id));
    let (all, data_path) = diagnose(client, nodes).await?;
    let (own, mut others): (Vec<_>, Vec<_>) =
        all.into_iter().partition(|it| tested.contains(&it.0.id));
    others.retain_mut(|(_, result)| match result {
        Ok(response) => {
            response.problems.clear();
            true
        }
        // It is up but did not take part, as during another diagnosis.
        Err(error) => error.code == Code::FailedPrecondition,
    });
    let all = [&own[..], &others].concat();
    let inbound = own
        .iter()
        .flat_map(|outcome| findings(outcome, &all, data_path));
    let outbound = others
        .iter()
        .flat_map(|outcome| findings(outcome, &own, data_path));
    let failed = inbound.chain(outbound).filter(|it| it.state == FAILED);
    let lines: String = failed
        .map(|finding| match finding.fix {
            Some(fix) => format!("\n  {}: {}; {fix}", finding.node, finding.found),
            None => format!("\n  {}: {}", finding.node, finding.found),
        })
        .collect();
    anyhow::ensure!(lines.is_empty(), "{lines}");
    Ok(())
}

pub(super) async fn run(client: &Client, args: DoctorArgs) -> anyhow::Result<ExitCode> {
    let (all, data_path) = diagnose(client, members::nodes(client).await?).await?;
    let findings = Vec::from_iter(
        all.iter()
            .flat_map(|outcome| findings(outcome, &all, data_path)),
    );
    let checked = all.iter().any(|(_, result)| result.is_ok());
    let is_table = args.format == Format::Table;
    let form = ListArgs {
        format: args.format,
        filter: Vec::new(),
        quiet: false,
        no_trunc: true,
    };
    output::list(&findings, COLUMNS, |it| &it.node, &form)?;
    for finding in findings.iter().filter(|_| is_table) {
        if let Some(fix) = &finding.fix {
            output::line(&format!("{}: {fix}", finding.node))?;
        }
    }
    Ok(
        match checked && findings.iter().all(|it| it.state != FAILED) {
            true => ExitCode::SUCCESS,
            false => ExitCode::FAILURE,
        },
    )
}

/// Returns the findings for one node: its own problems, and those of the paths that lead to it.
fn findings((node, result): &Outcome, all: &[Outcome], data_path: DataPath) -> Vec<Finding> {
    let finding = |state, found, fix| Finding {
        node: node.description.hostname.clone(),
        state,
        found,
        fix,
    };
    let own = match result {
        Ok(own) => own,
        Err(error) => {
            return vec![finding(FAILED, format!("not checked: {error}"), None)];
        }
    };
    let mut problems: Vec<_> = own
        .problems
        .iter()
        .map(|it| (it.cause.clone(), it.fix.clone()))
        .collect();
    let peers = all.iter().filter(|(peer, _)| peer.id != node.id);
    let peers: Vec<_> = peers
        .filter_map(|(peer, result)| Some((peer, result.as_ref().ok()?.sent)))
        .collect();
    let paths = peers.iter().map(|(peer, sent)| Path {
        from: &peer.description.hostname,
        sent: (*sent).min(own.sent),
        received: own.received.get(&u32::from(peer.number)).copied(),
    });
    problems.extend(path_problems(&paths.collect::<Vec<_>>(), data_path));
    let blocked = peers.iter().filter(|(peer, _)| {
        let number = u32::from(peer.number);
        own.wireguard_blocked.contains(&number)
            || (data_path.is_encrypted && !own.received.contains_key(&number))
    });
    let blocked: Vec<_> = blocked
        .map(|(peer, _)| peer.description.hostname.as_str())
        .collect();
    problems.extend(wireguard_problem(&blocked, data_path.port));
    let avoided = all
        .iter()
        .filter(|(peer, _)| own.unreachable.contains(&peer.id.to_bytes()));
    let avoided: Vec<_> = avoided
        .map(|(peer, _)| peer.description.hostname.as_str())
        .collect();
    problems.extend(unreachable_problem(&avoided, data_path));
    if problems.is_empty() {
        let found = all_arrive(peers.len(), own.sent, data_path);
        return vec![finding("ok", found, None)];
    }
    problems
        .into_iter()
        .map(|(found, fix)| finding(FAILED, found, Some(fix)))
        .collect()
}

/// Describes a node that gets packets of `size` bytes from all its peers.
fn all_arrive(peers: usize, size: u32, data_path: DataPath) -> String {
    if peers == 0 {
        return "no other node to probe".to_owned();
    }
    let kind = if data_path.is_encrypted {
        "encrypted overlay"
    } else {
        "overlay"
    };
    format!("{kind} packets of {size} bytes arrive from {peers} of {peers} nodes")
}

/// Returns the cause and the fix if a node avoids the tasks of others.
fn unreachable_problem(peers: &[&str], data_path: DataPath) -> Option<(String, String)> {
    let (names, ports) = (peers.join(", "), data_path.ports());
    (!peers.is_empty()).then(|| {
        (
            format!("cannot reach the tasks on {names}; new connections go to other replicas"),
            format!("check the state of {names}, and the routes and firewalls for {ports} in both directions"),
        )
    })
}

/// Returns the cause and the fix if the WireGuard packets of some nodes do not arrive.
fn wireguard_problem(from: &[&str], data_path_port: u16) -> Option<(String, String)> {
    let [first, second] = KeySlot::ALL.map(|slot| slot.port(data_path_port));
    (!from.is_empty()).then(|| {
        (
            format!("{first}/udp or {second}/udp is blocked: WireGuard packets from {} do not arrive", from.join(", ")),
            format!("allow {first}/udp and {second}/udp between all nodes; encrypted networks use them in turn"),
        )
    })
}

/// What arrived from one node.
struct Path<'a> {
    from: &'a str,
    sent: u32,
    received: Option<u32>,
}

/// Returns the cause and the fix of each kind of broken path, except blocked WireGuard ports.
fn path_problems(paths: &[Path<'_>], data_path: DataPath) -> Vec<(String, String)> {
    let port = data_path.port;
    let names = |paths: &[&Path<'_>]| {
        paths
            .iter()
            .map(|path| path.from)
            .collect::<Vec<_>>()
            .join(", ")
    };
    let broken = paths.iter().filter(|path| path.received < Some(path.sent));
    let (narrow, blocked): (Vec<_>, Vec<_>) = broken.partition(|path| path.received.is_some());
    let mut problems = Vec::new();
    if !blocked.is_empty() && !data_path.is_encrypted {
        problems.push((
            format!("{port}/udp is blocked: no tunnel packet arrives from {}", names(&blocked)),
            format!("allow {port}/udp from the other nodes in its firewall (see skep check), in theirs, and in any between them; a router must not change the source address of these packets"),
        ));
    }
    if let Some((fits, sent)) = narrow
        .iter()
        .filter_map(|path| Some((path.received?, path.sent)))
        .min()
    {
        problems.push((
            format!("the path MTU from {} is too small: overlay packets of {fits} bytes arrive, but networks use {sent}", names(&narrow)),
            format!(
                "raise the MTU of the path, or lower that of a node's interface to {}; networks without an MTU option follow it",
                fits.saturating_add(data_path.overhead())
            ),
        ));
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_path_is_blocked_and_a_lossy_one_is_narrow() {
        let path = |from, received| Path {
            from,
            sent: 1450,
            received,
        };
        let plain = DataPath {
            port: 4789,
            is_encrypted: false,
        };
        assert_eq!(path_problems(&[path("a", Some(1450))], plain), []);
        let paths = [
            path("a", None),
            path("b", Some(1350)),
            path("c", Some(1450)),
            path("d", None),
        ];
        let problems = path_problems(&paths, plain);
        assert_eq!(problems.len(), 2);
        assert!(problems[0].0.starts_with("4789/udp") && problems[0].0.ends_with("from a, d"));
        assert!(problems[1].0.contains("from b is") && problems[1].1.contains("1400"));

        let encrypted = DataPath {
            is_encrypted: true,
            ..plain
        };
        let problems = path_problems(&paths, encrypted);
        assert!(matches!(&problems[..], [(_, fix)] if fix.contains("1460")));
    }
}
