//! `skep node drain`.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use skep_proto::ids::ServiceId;
use skep_proto::node::{Node, NodeState};
use skep_proto::task::{Slot, Task, TaskState};
use skep_proto::wire::{self, v1};
use tonic::{Code, Response};

use super::client::{Client, persist, request};
use super::{node, task};
use crate::args::swarm::DrainArgs;
use crate::output;

/// The drain goes on, but time ran out: as `timeout` ends.
const OUT_OF_TIME: u8 = 124;
/// From one look to the next.
const LOOK: Duration = Duration::from_millis(200);

type Slots = BTreeSet<(ServiceId, Slot)>;

/// Drains a node; where asked to, waits until nothing runs there and, without `--force`, until what did runs elsewhere.
pub(super) async fn run(client: &Client, args: DrainArgs) -> anyhow::Result<ExitCode> {
    let reference = node::reference(client, &args.node).await?;
    let mut moving = match args.wait && !args.force {
        true => to_move(client, &reference).await?,
        false => Slots::new(),
    };
    let message = v1::DrainNodeRequest {
        request: request(),
        reference: reference.clone(),
        force: args.force,
    };
    persist(|| {
        let (mut control, message) = (client.control.clone(), message.clone());
        async move { control.drain_node(message).await }
    })
    .await?;
    if !args.wait {
        output::line(&args.node)?;
        return Ok(ExitCode::SUCCESS);
    }
    let begin = Instant::now();
    let (mut last, mut lagged) = (None, Vec::new());
    loop {
        let here = still_there(client, &reference).await?;
        let lagging = lagging(client, &(&moving - &here)).await?;
        // The next attempt is made at once, even one that has to wait.
        let given_up = |it: &&Task| {
            it.status.state.ended() && it.desired == TaskState::Running && lagged.contains(*it)
        };
        if let Some(task) = lagging.iter().find(given_up) {
            bail!(
                "a task of {} failed elsewhere and is not tried again; see: skep task why {}",
                args.node,
                task.id
            );
        }
        moving = &moving & &here;
        moving.extend(lagging.iter().map(slot));
        lagged = lagging;
        let left = here.union(&moving).count();
        if left == 0 {
            output::line(&args.node)?;
            return Ok(ExitCode::SUCCESS);
        }
        if last.replace(left) != Some(left) {
            let tasks = if left == 1 { "task" } else { "tasks" };
            output::notice(&format!("{left} {tasks} left to move from {}", args.node));
        }
        if !args.timeout.is_zero() && begin.elapsed() >= args.timeout {
            output::notice(&format!(
                "Error: {left} still to move from {} after {:?}; the drain goes on, see what it waits for with: skep \
                 node ps {}, and skep service ls",
                args.node, args.timeout, args.node
            ));
            return Ok(ExitCode::from(OUT_OF_TIME));
        }
        tokio::time::sleep(LOOK).await;
    }
}

/// Slots that run on the node; where it drains already, also those that were stopped there.
async fn to_move(client: &Client, reference: &str) -> anyhow::Result<Slots> {
    let node: Node = wire::message(node::get(client, reference).await?.node, "node")?;
    let moves = |task: &&Task| match (task.slot, task.status.state) {
        (Slot::Replica(_), TaskState::Running) => true,
        (Slot::Replica(_), TaskState::Shutdown) => node.spec.availability.drains(),
        _ => false,
    };
    let there = tasks(client, Vec::new(), vec![reference.to_owned()]).await?;
    Ok(there.iter().filter(moves).map(slot).collect())
}

/// Slots with a task on the node that has not ended. One that is down will not say so: there it is enough that it is to.
async fn still_there(client: &Client, reference: &str) -> anyhow::Result<Slots> {
    let node: Node = wire::message(node::get(client, reference).await?.node, "node")?;
    ensure!(
        node.spec.availability.drains(),
        "the drain of {} was called off; see by whom with: skep events --since 1h --until 0s -f type=node",
        node.description.hostname
    );
    let down = node.status.state == NodeState::Down;
    let gone =
        |task: &Task| task.status.state.ended() || (down && task.desired > TaskState::Running);
    let there = tasks(client, Vec::new(), vec![reference.to_owned()]).await?;
    Ok(there.iter().filter(|task| !gone(task)).map(slot).collect())
}

/// Tasks of these slots that are to run and do not.
async fn lagging(client: &Client, slots: &Slots) -> anyhow::Result<Vec<Task>> {
    let lags = |task: &Task| {
        let arrived = matches!(task.status.state, TaskState::Running | TaskState::Complete);
        task.desired <= TaskState::Running && !arrived && slots.contains(&slot(task))
    };
    let mut found = Vec::new();
    for service in slots.iter().map(|it| it.0).collect::<BTreeSet<_>>() {
        let all = tasks(client, vec![service.to_string()], Vec::new()).await?;
        found.extend(all.into_iter().filter(lags));
    }
    Ok(found)
}

/// What is not there, such as a service that was removed meanwhile, has none.
async fn tasks(
    client: &Client,
    services: Vec<String>,
    nodes: Vec<String>,
) -> anyhow::Result<Vec<Task>> {
    let message = v1::ListTasksRequest {
        services,
        nodes,
        ..Default::default()
    };
    let answer = persist(|| {
        let message = message.clone();
        async move {
            match task::fetch(client, message).await {
                Err(status) if status.code() == Code::NotFound => {
                    Ok(Response::new(v1::ListTasksAnswer::default()))
                }
                answer => answer,
            }
        }
    })
    .await?;
    let entries = answer.tasks.into_iter();
    entries
        .map(|entry| Ok(wire::message(entry.task, "task")?))
        .collect()
}

fn slot(task: &Task) -> (ServiceId, Slot) {
    (task.service, task.slot)
}
