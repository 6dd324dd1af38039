//! `skep node reboot`.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use skep_client::rpc;
use skep_deploy::query;
use skep_proto::ids::{NodeId, ServiceId};
use skep_proto::node::{Node, Role};
use skep_proto::wire::{WireId, v1};
use zeroize::Zeroizing;

use super::args::RebootArgs;
use super::host::{Login, Logins, all_pass};
use super::machines::Machines;
use super::{admit, cluster, evacuate};
use crate::commands::client::Client;
use crate::commands::swarm::unlock;
use crate::endpoint::TargetOptions;
use crate::output;

/// How long a node and the services must stay healthy. A task that fails just after its start must not let the next node go.
const STABLE: Duration = Duration::from_secs(3);
/// How long the overlay test is repeated. The node has had its time to become healthy by then.
const OVERLAY_TIMEOUT: Duration = Duration::from_secs(60);

struct Reboot {
    manager: Client,
    /// Empty without autolock.
    unlock_key: Zeroizing<String>,
    timeout: Duration,
    force: bool,
}

pub(super) async fn run(
    logins: &mut Logins,
    args: RebootArgs,
    options: &TargetOptions,
) -> anyhow::Result<()> {
    let manager = Client::connect(options).await?;
    let nodes = select(&manager, &args).await?;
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
        timeout: args.timeout,
        force: args.force,
    };
    let count = nodes.len();
    for (done, (node, login)) in nodes.iter().zip(&checked).enumerate() {
        let name = &node.description.hostname;
        let rebooted = reboot.one(node.id, login).await;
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
    async fn one(&self, node: NodeId, login: &Login) -> anyhow::Result<()> {
        // A reboot beside a manager that is down could cost the quorum.
        let ready = cluster::wait(self.timeout, Duration::ZERO, async || {
            let nodes = query::nodes(&self.manager).await?;
            let mut managers = nodes
                .iter()
                .filter(|(node, _)| node.spec.role == Role::Manager);
            managers.try_for_each(cluster::check_health)
        });
        ready
            .await
            .context("it was not rebooted, because of the managers")?;

        let failures = evacuate::run(&self.manager, node, login, self.timeout).await?;
        ensure!(
            failures.is_empty() || self.force,
            "it was not rebooted, because services would be down; to accept that, add --force:\n  {}",
            failures.join("\n  ")
        );
        for failure in failures {
            login.say(&format!("warning: {failure}"));
        }
        let (before, boot) = (self.running_tasks().await?, login.boot_id().await?);

        login.say("rebooting");
        login.reboot().await?;
        let is_back = cluster::wait(self.timeout, Duration::ZERO, async || {
            ensure!(login.boot_id().await? != boot, "it has not rebooted");
            self.check_daemon(login).await
        });
        is_back.await?;

        login.say("waiting for its tasks");
        let works = cluster::wait(self.timeout, STABLE, async || {
            cluster::healthy_node(&self.manager, node).await?;
            self.check_services(&before).await
        });
        works.await?;

        // A firewall rule or a route that was never saved is gone now, and the next node would lose it too.
        let tested =
            admit::test_overlay(&self.manager, &[node], self.timeout.min(OVERLAY_TIMEOUT)).await;
        tested.context("the overlay network fails its test after the reboot")
    }

    /// Unlocks the daemon if needed, and checks that it has a session.
    async fn check_daemon(&self, login: &Login) -> anyhow::Result<()> {
        let client = login.connect_installed().await?;
        let status = cluster::status(&client).await?;
        if status.state() == v1::LocalState::Locked {
            let key = self.unlock_key.to_string();
            client
                .api()
                .call(rpc::UNLOCK, &v1::UnlockRequest { key })
                .await?;
        }
        ensure!(status.connected, "its daemon has no session with a manager");
        Ok(())
    }

    async fn running_tasks(&self) -> anyhow::Result<BTreeMap<ServiceId, u32>> {
        let mut counts = BTreeMap::new();
        for task in query::tasks(&self.manager).await? {
            if cluster::is_running(&task) {
                *counts.entry(task.service).or_default() += 1;
            }
        }
        Ok(counts)
    }

    /// Checks that each service runs as many tasks as `before`, unless it wants fewer now.
    async fn check_services(&self, before: &BTreeMap<ServiceId, u32>) -> anyhow::Result<()> {
        let now = self.running_tasks().await?;
        for service in query::services(&self.manager).await? {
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
}
