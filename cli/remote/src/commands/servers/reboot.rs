//! `skep node reboot`.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use skep_client::rpc;
use skep_deploy::query;
use skep_proto::node::Node;
use skep_proto::wire::{self, WireId};
use zeroize::Zeroizing;

use super::args::RebootArgs;
use super::host::{Login, Logins, all_pass};
use super::machines::Machines;
use super::{admit, cluster};
use crate::commands::client::Client;
use crate::commands::maintenance::{SSH_INTERVAL, Stop};
use crate::commands::swarm::unlock;
use crate::endpoint::TargetOptions;
use crate::output;

/// How long the overlay test is repeated. The node has had its time to become healthy by then.
const OVERLAY_TIMEOUT: Duration = Duration::from_secs(60);

struct Reboot {
    manager: Client,
    /// Empty without autolock.
    unlock_key: Zeroizing<String>,
    stop: Stop,
}

pub(super) async fn run(
    logins: &mut Logins,
    args: RebootArgs,
    options: &TargetOptions,
) -> anyhow::Result<()> {
    let manager = Client::connect(options).await?;
    let nodes = select(&manager, &args).await?;
    let stop = Stop {
        kind: wire::StopKind::Reboot,
        force: args.force,
        timeout: args.timeout,
    };
    if args.plan {
        return stop.print_plan(&manager, &nodes).await;
    }
    let machines = Machines::of(options)?;

    let mut checked = Vec::new();
    for node in &nodes {
        checked.push(log_in(logins, &machines, &manager, node).await);
    }
    let names = Vec::from_iter(nodes.iter().map(|node| &node.description.hostname));
    let checked = all_pass(&names, checked)?;

    let reboot = Reboot {
        unlock_key: Zeroizing::new(unlock::fetch_key(&manager, false).await?.key),
        manager,
        stop,
    };
    let count = nodes.len();
    for (done, (node, login)) in nodes.iter().zip(&checked).enumerate() {
        let name = &node.description.hostname;
        let rebooted = reboot.one(node, login).await;
        rebooted.with_context(|| format!("stopped at {name}, after {done} of {count} nodes"))?;
        output::line(name)?;
    }
    Ok(())
}

/// Returns the nodes in the order of their reboot. With `--all` the leader comes last, which saves an election.
async fn select(manager: &Client, args: &RebootArgs) -> anyhow::Result<Vec<Node>> {
    if args.all {
        let leader = cluster::entry(manager).await?.leader;
        let mut nodes = Vec::from_iter(
            query::nodes(manager)
                .await?
                .into_iter()
                .map(|(node, _)| node),
        );
        nodes.sort_by_key(|node| {
            (
                leader == Some(node.id.to_bytes()),
                node.manages(),
                node.number,
            )
        });
        return Ok(nodes);
    }

    let mut nodes: Vec<Node> = Vec::new();
    for reference in &args.nodes {
        let node = cluster::find_node(manager, reference).await?;
        if nodes.iter().all(|other| other.id != node.id) {
            nodes.push(node);
        }
    }
    Ok(nodes)
}

/// Logs in to the machine of a healthy node, and checks that it is that node and another machine than this one.
async fn log_in(
    logins: &mut Logins,
    machines: &Machines,
    manager: &Client,
    node: &Node,
) -> anyhow::Result<Login> {
    let id = node.id;
    let if_stale =
        format!("if its machine has joined again, remove this entry with: skep node rm {id}");
    if let Err(error) = cluster::healthy_node(manager, id).await {
        bail!("{error:#}; {if_stale}");
    }
    let login = logins.log_in(&machines.destination(node)?).await?;
    let status = cluster::status(&login.connect_installed().await?).await?;
    ensure!(
        status.node == Some(node.id.to_bytes()),
        "{login} does not run this node; {if_stale}"
    );
    ensure!(
        !login.is_this_machine(),
        "it is this machine, so the command would end with it; run it on another one"
    );
    Ok(login)
}

impl Reboot {
    async fn one(&self, node: &Node, login: &Login) -> anyhow::Result<()> {
        let is_out_of_sight = self.is_out_of_sight(node).await?;
        let turn = self.stop.take_turn(&self.manager, node).await?;
        login.say("rebooting");
        // Another command may have rebooted the node while this one waited.
        let started = match login.boot_id().await {
            Ok(boot) => login.reboot().await.map(|()| boot),
            Err(error) => Err(error),
        };
        if started.is_err() {
            turn.cancel().await;
        }
        let boot = started?;
        if is_out_of_sight || !turn.detects_reboot {
            self.await_over_ssh(login, &boot).await?;
            turn.finish().await?;
        } else {
            turn.wait().await?;
        }

        // A firewall rule or a route that was never saved is gone now, and the next node would lose it too.
        let timeout = self.stop.timeout.min(OVERLAY_TIMEOUT);
        let tested = admit::test_overlay(&self.manager, &[node.id], timeout).await;
        tested.context("the overlay network fails its test after the reboot")
    }

    /// Whether the managers cannot report the node's return: it has to be unlocked, or this command is connected to it.
    async fn is_out_of_sight(&self, node: &Node) -> anyhow::Result<bool> {
        let is_host = self.manager.ssh().is_some()
            && cluster::status(&self.manager).await?.node == Some(node.id.to_bytes());
        Ok(is_host || node.manages() && !self.unlock_key.is_empty())
    }

    /// Waits for the machine, with few enough logins for a rate limit, and then for its daemon over that connection.
    async fn await_over_ssh(&self, login: &Login, boot: &str) -> anyhow::Result<()> {
        let timeout = self.stop.timeout;
        let is_back = cluster::wait(timeout, Duration::ZERO, async || {
            tokio::time::sleep(SSH_INTERVAL.min(timeout / 2)).await;
            ensure!(login.boot_id().await? != boot, "it has not rebooted");
            Ok(())
        });
        is_back.await?;
        cluster::wait(timeout, Duration::ZERO, async || {
            self.check_daemon(login).await
        })
        .await
    }

    /// Unlocks the daemon if needed, and checks that it has a session.
    async fn check_daemon(&self, login: &Login) -> anyhow::Result<()> {
        let client = login.connect_installed().await?;
        let status = cluster::status(&client).await?;
        if status.state() == wire::LocalState::Locked {
            let key = self.unlock_key.to_string();
            client
                .call(rpc::UNLOCK, &wire::UnlockRequest { key })
                .await?;
        }
        ensure!(status.connected, "its daemon has no session with a manager");
        Ok(())
    }
}
