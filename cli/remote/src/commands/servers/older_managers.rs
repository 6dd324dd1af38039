//! Moves tasks before a reboot, waits for them after it, and checks an uninstall, in a cluster below feature level 9. From
//! that level on, the leader does all three.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::ensure;
use skep_client::rpc;
use skep_deploy::query;
use skep_proto::ids::{NodeId, ServiceId};
use skep_proto::wire;

use super::cluster;
use super::host::Login;
use crate::commands::client::Client;

/// Moves one task of each such service to another node, and warns of the services that can never be moved. Returns a line for
/// each service that could be moved, but was not.
pub(super) async fn evacuate(
    manager: &Client,
    node: NodeId,
    login: &Login,
    timeout: Duration,
) -> anyhow::Result<Vec<String>> {
    let (before, only_here) = (hosts(manager).await?, BTreeSet::from([node]));
    let (mut moving, mut failures) = (BTreeSet::new(), Vec::new());
    for service in query::services(manager).await? {
        if service.spec.mode.is_job() || before.get(&service.id) != Some(&only_here) {
            continue;
        }
        let name = &service.spec.name;
        match start_move(manager, service.id, node).await {
            Ok(None) => {
                login.say(&format!("moving a task of {name}, which runs only here"));
                moving.insert(service.id);
            }
            Ok(Some(obstacle)) => login.say(&format!(
                "warning: {name} runs only here, so it is down until it has started again; it cannot move, because {obstacle}"
            )),
            Err(error) => failures.push(format!(
                "{name} runs only on this node, and cannot move now: {error:#}"
            )),
        }
    }

    // What counts is where the tasks run in the end, also after a timeout.
    let _ = cluster::wait(timeout, Duration::ZERO, async || {
        let services = query::services(manager).await?;
        let mut rebalancing = services
            .iter()
            .filter(|service| service.rebalance.is_some());
        ensure!(
            rebalancing.all(|service| !moving.contains(&service.id)),
            "a task is still moving"
        );
        Ok(())
    })
    .await;

    let after = hosts(manager).await?;
    for service in query::services(manager).await? {
        let mut nodes = after.get(&service.id).into_iter().flatten();
        if moving.contains(&service.id) && nodes.all(|host| *host == node) {
            let name = &service.spec.name;
            failures.push(format!(
                "no task of {name} has started on another node; see: skep service ps {name}"
            ));
        }
    }
    Ok(failures)
}

/// Returns the nodes on which each service runs.
async fn hosts(manager: &Client) -> anyhow::Result<BTreeMap<ServiceId, BTreeSet<NodeId>>> {
    let mut hosts: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for task in query::tasks(manager).await? {
        if cluster::is_running(&task) {
            hosts.entry(task.service).or_default().extend(task.node);
        }
    }
    Ok(hosts)
}

/// Returns the reason if the service can never move.
async fn start_move(
    manager: &Client,
    service: ServiceId,
    node: NodeId,
) -> anyhow::Result<Option<String>> {
    let message = wire::MoveTaskRequest {
        service: service.to_string(),
        node: node.to_string(),
        ..Default::default()
    };
    let obstacle = manager.api().call(rpc::MOVE_TASK, &message).await?.obstacle;
    Ok(Some(obstacle).filter(|reason| !reason.is_empty()))
}

pub(super) async fn running_tasks(manager: &Client) -> anyhow::Result<BTreeMap<ServiceId, u32>> {
    let mut counts = BTreeMap::new();
    for task in query::tasks(manager).await? {
        if cluster::is_running(&task) {
            *counts.entry(task.service).or_default() += 1;
        }
    }
    Ok(counts)
}

/// Checks that each service runs as many tasks as `before`, unless it wants fewer now.
pub(super) async fn check_services(
    manager: &Client,
    before: &BTreeMap<ServiceId, u32>,
) -> anyhow::Result<()> {
    let now = running_tasks(manager).await?;
    for service in query::services(manager).await? {
        let (name, mode) = (&service.spec.name, service.spec.mode);
        let count =
            |counts: &BTreeMap<ServiceId, u32>| counts.get(&service.id).copied().unwrap_or(0);
        let (running, expected) = (
            count(&now),
            count(before).min(mode.replicas().unwrap_or(u32::MAX)),
        );
        ensure!(
            running >= expected || mode.is_job(),
            "service {name} runs {running} of the {expected} tasks that it ran before; see: skep service ps {name}"
        );
    }
    Ok(())
}

/// No drain stops them, and they would keep skep from being uninstalled.
pub(super) async fn check_no_standalone(login: &Login) -> anyhow::Result<()> {
    let daemon = login.connect_installed().await?;
    let mut running = crate::node::running(&daemon).await?;
    running.retain(|container| container.standalone.is_some());
    let names = Vec::from_iter(running.into_iter().map(|container| container.name));
    ensure!(
        names.is_empty(),
        "{login} runs standalone containers; stop them with: skep -H ssh://{login} stop {}",
        names.join(" ")
    );
    Ok(())
}
