//! `skep node uninstall`. Each step looks at what is left to do, so that the command can be repeated.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, ensure};
use skep_client::rpc;
use skep_deploy::query;
use skep_proto::ids::{ClusterId, NodeId};
use skep_proto::node::{Node, NodeState, Role};
use skep_proto::wire::{self, WireId};

use super::args::UninstallNodeArgs;
use super::cluster;
use super::host::{Login, Logins};
use super::machines::Machines;
use crate::commands::client::{Client, ssh};
use crate::commands::maintenance::{self, Stop};
use crate::commands::node;
use crate::commands::swarm::args::DrainArgs;
use crate::commands::volume::cluster::removal_warnings;
use crate::endpoint::TargetOptions;
use crate::output;

/// The least wait for the turn: long enough for the reboot of another node.
const TURN_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a manager may take to become a worker.
const DEMOTION_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) async fn run(
    logins: &mut Logins,
    args: UninstallNodeArgs,
    options: &TargetOptions,
) -> anyhow::Result<()> {
    let (first, machines) = (Client::connect(options).await?, Machines::of(options)?);
    let node = cluster::find_node(&first, &args.node).await?;
    let stop = Stop {
        kind: wire::StopKind::Removal,
        force: args.force,
        timeout: args.timeout.max(TURN_TIMEOUT),
    };
    if args.plan {
        return stop
            .print_drain_plan(&first, &[node], args.move_volumes)
            .await;
    }

    let (id, name) = (node.id, &node.description.hostname);
    let is_host = cluster::status(&first)
        .await
        .is_ok_and(|status| status.node == Some(id.to_bytes()));
    let manager = if is_host {
        other_manager(&first, &machines, &node).await?
    } else {
        first
    };

    let login = logins.log_in(&machines.destination(&node)?).await;
    let login = login.with_context(|| {
        format!("cannot log in to {name}; if it is lost, use: skep node rm {name}")
    })?;
    let daemon = login.connect_installed().await?;
    let member = cluster::status(&daemon).await?.node;
    // A node that is down and in no cluster has left in an earlier run.
    ensure!(
        member
            .as_ref()
            .map_or(node.status.state == NodeState::Down, |member| *member
                == id.to_bytes()),
        "{login} is another machine than node {name}"
    );

    if member.is_some() {
        check_plan(&manager, &login, &node, &args).await?;
    }

    let steps = async {
        if member.is_some() {
            drain(&manager, &login, &node, &args).await?;
            if is_host {
                machines.switch_to(&manager)?;
            }
            stop.in_turn(&manager, &node, leave(&manager, &login, &node))
                .await?;
        }
        login.run_installed(&["uninstall"]).await
    };
    let removed = steps.await;
    let removed = removed
        .with_context(|| format!("stopped at {login} (run the command again to continue)"))?;
    removed
        .lines()
        .last()
        .into_iter()
        .for_each(|line| login.say(line));

    forget(&manager, &machines, id).await?;
    Ok(output::line(&args.node)?)
}

/// Removes a node from the cluster's list and from the context.
async fn forget(manager: &Client, machines: &Machines, id: NodeId) -> anyhow::Result<()> {
    let warnings = removal_warnings(manager, &id.to_string()).await;
    let forgotten = node::remove(manager, &id.to_string(), true).await;
    forgotten
        .with_context(|| format!("skep is uninstalled; remove the node with: skep node rm {id}"))?;
    warnings.iter().for_each(|text| output::notice(text));
    machines.forget(id)?;
    machines.learn_managers(manager).await;
    Ok(())
}

/// Fails before anything is changed if the leader would refuse the node's turn after the drain.
async fn check_plan(
    manager: &Client,
    login: &Login,
    node: &Node,
    args: &UninstallNodeArgs,
) -> anyhow::Result<()> {
    let costs = maintenance::costs(manager, &node.id.to_string(), wire::StopKind::Removal).await?;
    for cost in &costs {
        let is_accepted = args.force || args.move_volumes;
        ensure!(
            !maintenance::refuses(cost, is_accepted),
            maintenance::describe(cost, is_accepted)
        );
    }

    // Such a cost that does not refuse says that the node has not answered the managers.
    if costs.iter().any(|cost| cost.kind == "container") {
        check_no_standalone(login).await?;
    }
    Ok(())
}

/// No drain stops them, and they would keep skep from being uninstalled.
async fn check_no_standalone(login: &Login) -> anyhow::Result<()> {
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

/// Connects to a manager that stays.
async fn other_manager(
    client: &Client,
    machines: &Machines,
    leaving: &Node,
) -> anyhow::Result<Client> {
    let name = &leaving.description.hostname;
    let mut destinations = Vec::new();
    for (node, is_reachable) in query::nodes(client).await? {
        if node.manages() && is_reachable && node.id != leaving.id {
            destinations.push(machines.destination(&node)?);
        }
    }
    ensure!(
        !destinations.is_empty(),
        "{name} is the only manager that works; promote or add another first"
    );

    let id: ClusterId = wire::id(&cluster::entry(client).await?.id, "id")?;
    let manager = ssh::first_manager(&destinations, &id.to_string()).await;
    manager.context("cannot log in to another manager; run the command on one, or name it with -H")
}

async fn drain(
    manager: &Client,
    login: &Login,
    node: &Node,
    args: &UninstallNodeArgs,
) -> anyhow::Result<()> {
    login.say("moving its tasks to other nodes");
    let drain = DrainArgs {
        node: node.id.to_string(),
        wait: true,
        timeout: args.timeout,
        move_volumes: args.move_volumes,
        force: args.force,
        plan: false,
    };
    let code = node::drain::without_output(manager, drain).await?;
    ensure!(code == ExitCode::SUCCESS, "it is not drained yet");
    Ok(())
}

/// Demotes the node if it is a manager, and lets it leave the cluster.
async fn leave(manager: &Client, login: &Login, node: &Node) -> anyhow::Result<()> {
    node::change(manager, &node.id.to_string(), |spec| {
        spec.role = Role::Worker;
        Ok(())
    })
    .await?;

    let daemon = login.connect_installed().await?;
    cluster::wait(DEMOTION_TIMEOUT, Duration::ZERO, async || {
        let (current, _) = cluster::node(manager, node.id).await?;
        let role = cluster::status(&daemon).await?.role();
        ensure!(
            current.manager.is_none() && role == wire::Role::Worker,
            "it is still a manager"
        );
        Ok(())
    })
    .await?;

    login.say("leaving the cluster");
    daemon
        .call(rpc::LEAVE, &wire::LeaveRequest { force: false })
        .await?;
    Ok(())
}
