//! `skep node drain`.

mod replacements;

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use futures_util::future::join_all;
use skep_client::{Code, rpc};
use skep_proto::ids::{NodeId, ServiceId};
use skep_proto::node::{Node, NodeState};
use skep_proto::rollout::Request;
use skep_proto::task::{Slot, Task, TaskState};
use skep_proto::wire;

use crate::commands::client::Client;
use crate::commands::maintenance::{self, Stop};
use crate::commands::swarm::args::DrainArgs;
use crate::commands::volume::{cluster, moves};
use crate::commands::{deadline, node_lookup};
use crate::output;
use replacements::Replacements;

/// The exit code on timeout, as of timeout(1). The drain continues.
const EXIT_TIMED_OUT: u8 = 124;
/// The interval between polls.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Limits the wait for the state of the moved services, which only leads to warnings.
const WARNING_TIMEOUT: Duration = Duration::from_secs(3);

type Slots = BTreeSet<(ServiceId, Slot)>;

/// Drains a node. With `--wait`, waits until no task runs on it and, without `--force`, until the replacements have
/// proved themselves.
pub(super) async fn run(client: &Client, args: DrainArgs) -> anyhow::Result<ExitCode> {
    let node = args.node.clone();
    let code = without_output(client, args).await?;
    if code == ExitCode::SUCCESS {
        output::line(&node)?;
    }
    Ok(code)
}

pub(super) async fn plan(client: &Client, args: &DrainArgs) -> anyhow::Result<ExitCode> {
    let node: Node = wire::message(node_lookup::get(client, &args.node).await?.node, "node")?;
    let stop = Stop {
        kind: wire::StopKind::Drain,
        force: args.force,
        timeout: args.timeout,
    };
    stop.print_drain_plan(client, &[node], args.move_volumes)
        .await?;
    Ok(ExitCode::SUCCESS)
}

/// Returns the costs of a drain that goes ahead. Volumes get a longer text, with the way back to their data.
pub(super) async fn warnings(
    client: &Client,
    node: &str,
    force: bool,
) -> anyhow::Result<Vec<String>> {
    let costs = maintenance::costs(client, node, wire::StopKind::Drain).await?;
    let mut warnings = cluster::drain_warnings(client, node).await;
    for cost in costs
        .iter()
        .filter(|cost| cost.kind != "volume" && cost.volume.is_empty())
    {
        let waits = cost.effect() == wire::CostEffect::Wait && !force;
        warnings.push(format!(
            "{}: {}",
            if waits { "Waiting" } else { "Warning" },
            cost.text
        ));
    }
    Ok(warnings)
}

/// Like [`run`], but prints only to standard error.
pub(crate) async fn without_output(client: &Client, args: DrainArgs) -> anyhow::Result<ExitCode> {
    let deadline = deadline::after(Some(args.timeout).filter(|timeout| !timeout.is_zero()));
    let ended = deadline::limit(deadline, drain(client, &args, deadline)).await;
    ended.unwrap_or_else(|| {
        let (node, timeout) = (&args.node, args.timeout);
        output::notice(&format!(
            "Error: {node} is not drained after {timeout:?}: a volume is still being moved, or the cluster does not \
             respond; run the command again to continue"
        ));
        Ok(ExitCode::from(EXIT_TIMED_OUT))
    })
}

async fn drain(
    client: &Client,
    args: &DrainArgs,
    deadline: Option<Instant>,
) -> anyhow::Result<ExitCode> {
    let reference = node_lookup::reference(client, &args.node).await?;
    if args.move_volumes {
        // The tasks leave with their volumes, and without their other data.
        let costs = maintenance::costs(client, &reference, wire::StopKind::Drain).await?;
        for cost in costs.iter().filter(|cost| cost.kind == "data") {
            output::notice(&format!("Warning: {}", cost.text));
        }
        moves::off_node(client, &reference).await?;
    } else if !args.force {
        let costs = maintenance::costs(client, &reference, wire::StopKind::Drain).await?;
        moves::to_standby(client, &reference, &costs).await?;
    }
    let moving = match args.wait && !args.force {
        true => to_move(client, &reference).await?,
        false => Slots::new(),
    };
    let services = BTreeSet::from_iter(moving.iter().map(|(service, _)| *service));
    let replacements = Replacements::new(client, moving).await?;
    let warnings = warnings(client, &reference, args.force).await?;
    let message = wire::DrainNodeRequest {
        reference: reference.clone(),
        force: args.force,
        ..Default::default()
    };
    client.call(rpc::DRAIN_NODE, &message).await?;
    warnings.iter().for_each(|warning| output::notice(warning));
    if !args.wait {
        return Ok(ExitCode::SUCCESS);
    }

    let code = wait(client, args, &reference, replacements, deadline).await?;
    if code == ExitCode::SUCCESS {
        let checks = services
            .into_iter()
            .map(|service| tokio::time::timeout(WARNING_TIMEOUT, service_warning(client, service)));
        for warning in join_all(checks).await.into_iter().flatten().flatten() {
            output::notice(&warning);
        }
    }
    Ok(code)
}

/// Says why the clients of a service may fail although its tasks run, as a deploy would.
async fn service_warning(client: &Client, service: ServiceId) -> Option<String> {
    let message = wire::WatchServiceRequest {
        reference: service.to_string(),
        rollout: Some(Request::NEWEST.into()),
    };
    let mut stream = client.stream(rpc::WATCH_SERVICE, &message).await.ok()?;
    let progress = stream.message().await.ok()??;
    let outcome = progress.outcome?;
    let is_about_tasks = matches!(
        outcome.state(),
        wire::RolloutState::Succeeded | wire::RolloutState::InProgress | wire::RolloutState::Failed
    );
    let name = &progress.tasks.first()?.service_name;
    (is_about_tasks && !outcome.reason.is_empty())
        .then(|| format!("Warning: service {name}: {}", outcome.reason))
}

async fn wait(
    client: &Client,
    args: &DrainArgs,
    reference: &str,
    mut replacements: Replacements,
    deadline: Option<Instant>,
) -> anyhow::Result<ExitCode> {
    let mut last = None;
    let mut changes = client.changes(POLL_INTERVAL);
    loop {
        let (node, here) = still_there(client, reference).await?;
        let moving = replacements.follow(client, node, &here).await;
        let moving = moving.with_context(|| format!("{} is not drained", args.node))?;
        let left = here.union(moving).count();
        if left == 0 {
            return Ok(ExitCode::SUCCESS);
        }
        if last.replace(left) != Some(left) {
            let tasks = if left == 1 { "task" } else { "tasks" };
            output::notice(&format!("{left} {tasks} left to move from {}", args.node));
        }
        if deadline.is_some_and(|at| Instant::now() >= at) {
            output::notice(&format!(
                "Error: {left} still to move from {} after {:?}; the drain continues, see what it waits for with: \
                 skep node ps {}, and skep service ls",
                args.node, args.timeout, args.node
            ));
            return Ok(ExitCode::from(EXIT_TIMED_OUT));
        }
        changes.wait().await;
    }
}

/// Returns the slots that run on the node; if it is already draining, also those that were stopped on it.
async fn to_move(client: &Client, reference: &str) -> anyhow::Result<Slots> {
    let node: Node = wire::message(node_lookup::get(client, reference).await?.node, "node")?;
    let moves = |task: &&Task| match (task.slot, task.status.state) {
        (Slot::Replica(_), TaskState::Running) => true,
        (Slot::Replica(_), TaskState::Shutdown) => node.spec.availability.drains(),
        _ => false,
    };
    let there = tasks(client, Vec::new(), vec![reference.to_owned()]).await?;
    Ok(there.iter().filter(moves).map(slot).collect())
}

/// Returns the node's id, and the slots with an unfinished task on it. A down node reports nothing, so there the desired
/// state decides.
async fn still_there(client: &Client, reference: &str) -> anyhow::Result<(NodeId, Slots)> {
    let node: Node = wire::message(node_lookup::get(client, reference).await?.node, "node")?;
    ensure!(
        node.spec.availability.drains(),
        "the drain of {} was cancelled; see by whom with: skep events --since 1h --until 0s -f type=node",
        node.description.hostname
    );
    let down = node.status.state == NodeState::Down;
    let gone =
        |task: &Task| task.status.state.ended() || (down && task.desired > TaskState::Running);
    let there = tasks(client, Vec::new(), vec![reference.to_owned()]).await?;
    let slots = there.iter().filter(|task| !gone(task)).map(slot).collect();
    Ok((node.id, slots))
}

/// Lists tasks. An object that does not exist, such as a service that was just removed, has none.
async fn tasks(
    client: &Client,
    services: Vec<String>,
    nodes: Vec<String>,
) -> anyhow::Result<Vec<Task>> {
    let message = wire::ListTasksRequest {
        services,
        nodes,
        ..Default::default()
    };
    let response = match client.list_tasks(message).await {
        Err(error) if error.code == Code::NotFound => return Ok(Vec::new()),
        response => response?,
    };
    let entries = response.tasks.into_iter();
    entries
        .map(|entry| Ok(wire::message(entry.task, "task")?))
        .collect()
}

fn slot(task: &Task) -> (ServiceId, Slot) {
    (task.service, task.slot)
}
