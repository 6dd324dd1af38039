//! `skep swarm upgrade`.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use skep_client::rpc;
use skep_deploy::query;
use skep_proto::level::MINIMUM_VERSION;
use skep_proto::node::{Node, NodeDescription, NodeState};
use skep_proto::wire::{self, WireId};
use tokio::time::Instant;
use zeroize::Zeroizing;

use super::args::UpgradeArgs;
use super::binary::Binaries;
use super::cluster;
use super::host::{Host, Logins, all_pass};
use crate::commands::client::Client;
use crate::commands::maintenance::Stop;
use crate::commands::swarm::args::BackupArgs;
use crate::commands::swarm::{backup, unlock};
use crate::endpoint::ssh::Destination;
use crate::endpoint::{DEFAULT, Store, TargetOptions};
use crate::output;

/// How long a node must stay healthy. A daemon that fails just after its start must not let the next one stop.
const STABLE: Duration = Duration::from_secs(3);
/// A restored daemon gets at least this long, also if a short `--timeout` was the reason to restore it.
const MIN_RESTORE_TIMEOUT: Duration = Duration::from_secs(120);

/// A host with its daemon, and its node before the upgrade.
struct Member<'a> {
    host: &'a Host,
    client: Client,
    node: Node,
    /// The version of that daemon, with its commit.
    version: String,
}

struct Upgrade<'a> {
    members: Vec<Member<'a>>,
    manager: Client,
    /// Empty without autolock.
    unlock_key: Zeroizing<String>,
    timeout: Duration,
}

pub(super) async fn run(
    logins: &mut Logins,
    args: UpgradeArgs,
    options: &TargetOptions,
) -> anyhow::Result<()> {
    ensure!(
        args.backup.as_deref() != Some(Path::new("-")),
        "--backup must be a file"
    );
    let binaries = Binaries::read(&args.binary)?;
    let destinations = if args.hosts.is_empty() {
        recorded(options).await?
    } else {
        args.hosts
    };
    let hosts = logins.inspect(&destinations, &binaries, &[]).await?;
    let upgrade = Upgrade::check(&hosts, args.timeout).await?;
    let (current, mut pending): (Vec<_>, Vec<_>) = upgrade
        .members
        .iter()
        .partition(|member| member.host.report.is_current);
    for member in current {
        member.host.say("already runs this binary");
    }
    let stop = Stop {
        kind: wire::StopKind::DaemonRestart,
        force: args.force,
        timeout: args.timeout.max(MIN_RESTORE_TIMEOUT),
    };
    if args.plan {
        super::new_defaults::print(&upgrade.manager).await?;
        let nodes = Vec::from_iter(pending.iter().map(|member| member.node.clone()));
        return stop.print_plan(&upgrade.manager, &nodes).await;
    }

    let count = pending.len();
    if count > 0 {
        let output = args
            .backup
            .map_or_else(|| Store::open()?.new_backup(), Ok)?;
        backup::save(&upgrade.manager, &BackupArgs { output }).await?;
    }
    while !pending.is_empty() {
        // Followers, then the leader, then workers. Leadership may move meanwhile.
        let leader = cluster::entry(&upgrade.manager).await?.leader;
        pending.sort_by_key(|member| {
            (
                !member.node.manages(),
                leader == Some(member.node.id.to_bytes()),
            )
        });
        let done = count - pending.len();
        let member = pending.remove(0);
        let replaced = stop.in_turn(
            &upgrade.manager,
            &member.node,
            Box::pin(upgrade.replace(member)),
        );
        replaced.await.with_context(|| {
            format!(
                "the upgrade stopped at {}, after {done} of {count} nodes",
                member.host
            )
        })?;
    }
    let level = cluster::entry(&upgrade.manager).await?.feature_level;
    Ok(output::line(&format!(
        "Upgraded {count} of {} nodes. The cluster's feature level is {level}.",
        hosts.len()
    ))?)
}

/// Returns the destinations that the selected context has recorded for the nodes of its cluster.
async fn recorded(options: &TargetOptions) -> anyhow::Result<Vec<Destination>> {
    const ADVICE: &str = "name the machines: skep swarm upgrade USER@HOST...";
    let name = options
        .context()?
        .filter(|name| name != DEFAULT)
        .context(ADVICE)?;
    let machines = Store::open()?.describe(&name)?.machines;
    let mut nodes = query::nodes(&*Client::connect(options).await?).await?;
    nodes.sort_by_key(|entry| entry.0.number);
    let (down, up): (Vec<_>, Vec<_>) = nodes
        .iter()
        .map(|entry| &entry.0)
        .partition(|node| node.status.state == NodeState::Down);
    // After a restore or a second join, a machine is a new node at the address of its former one.
    let find = |node: &Node| {
        let former = down
            .iter()
            .filter(|other| other.address == node.address)
            .map(|other| other.id);
        std::iter::once(node.id)
            .chain(former)
            .find_map(|id| machines.get(&id.to_string()))
    };
    let destination = |node: &Node| match find(node) {
        Some(text) => text.parse(),
        None => bail!(
            "context \"{name}\" has no SSH destination for node {}; {ADVICE}",
            node.description.hostname
        ),
    };
    up.into_iter().map(destination).collect()
}

impl<'a> Upgrade<'a> {
    async fn check(hosts: &'a [Host], timeout: Duration) -> anyhow::Result<Self> {
        let mut daemons = Vec::new();
        for host in hosts {
            daemons.push(connect(host).await);
        }
        let daemons = all_pass(hosts, daemons)?;
        let manager = daemons
            .iter()
            .find(|daemon| daemon.1.role() == wire::Role::Manager);
        let manager = manager
            .context("name a manager too; it is skipped if it runs this binary")?
            .0
            .clone();
        let mut others = query::nodes(&manager).await?;
        require_supported(others.iter().map(|(node, _)| &node.description))?;

        let level = cluster::entry(&manager).await?.feature_level;
        let members = hosts.iter().zip(daemons).map(|(host, (client, status))| {
            let index = others
                .iter()
                .position(|entry| status.node == Some(entry.0.id.to_bytes()));
            let entry =
                others.remove(index.context("it is not a node of the first manager's cluster")?);
            cluster::check_health(&entry)?;
            let known = host.report.level;
            ensure!(
                known >= level,
                "the binary knows feature level {known}, but the cluster is at {level}"
            );
            Ok(Member {
                host,
                client,
                node: entry.0,
                version: status.engine,
            })
        });
        let members = all_pass(hosts, members)?;
        for (node, _) in &others {
            let about = &node.description;
            let overtakes = |member: &Member<'_>| {
                !member.node.manages() && member.host.report.level > about.level
            };
            ensure!(
                !(node.manages() && members.iter().any(overtakes)),
                "managers are upgraded before workers; name {} too",
                about.hostname
            );
            output::notice(&format!(
                "Warning: node {} ({}, {}) is left out, and keeps skep {}",
                about.hostname, node.id, node.status.state, about.engine
            ));
        }
        let unlock_key = Zeroizing::new(unlock::fetch_key(&manager, false).await?.key);
        Ok(Self {
            members,
            manager,
            unlock_key,
            timeout,
        })
    }

    async fn replace(&self, member: &Member<'_>) -> anyhow::Result<()> {
        let Member { host, node, .. } = member;
        let before = Levels::read(&self.manager, node).await?;
        host.say(&format!(
            "upgrading from {} to {}",
            member.version, host.report.version
        ));
        host.login.step(&["save"]).await?;
        let Err(error) = self
            .restart(member, "install", &host.report.version, self.timeout)
            .await
        else {
            host.say("healthy");
            return host.login.step(&["discard"]).await.map(drop);
        };
        host.say("the upgrade failed");
        match self.restore(member, before).await {
            Ok(()) => bail!("{error:#}\nIts previous binary was restored, and is healthy."),
            Err(cause) => bail!("{error:#}\nIt could not return to its previous binary: {cause:#}"),
        }
    }

    /// Runs a step that restarts the daemon, and waits until the node is healthy with `version`.
    async fn restart(
        &self,
        member: &Member<'_>,
        step: &str,
        version: &str,
        timeout: Duration,
    ) -> anyhow::Result<()> {
        let begin = Instant::now();
        let started = tokio::time::timeout(timeout, member.host.login.step(&[step])).await;
        started
            .ok()
            .context("the daemon did not start within --timeout")??;
        let left = timeout.saturating_sub(Duration::from_secs(begin.elapsed().as_secs()));
        cluster::wait(left, STABLE, async || {
            let status = cluster::status(&member.client).await?;
            if status.state() == wire::LocalState::Locked {
                let key = self.unlock_key.to_string();
                member
                    .client
                    .call(rpc::UNLOCK, &wire::UnlockRequest { key })
                    .await?;
            }
            ensure!(status.connected, "the daemon has no session with a manager");
            let node = cluster::healthy_node(&self.manager, member.node.id).await?;
            let running = node.description.engine;
            ensure!(
                running == cluster::release(version),
                "the node reports version {running}"
            );
            ensure!(
                status.engine == version,
                "the daemon runs version {}",
                status.engine
            );
            Ok(())
        })
        .await
    }

    async fn restore(&self, member: &Member<'_>, before: Levels) -> anyhow::Result<()> {
        let Member { host, node, .. } = member;
        let (old, new) = (node.description.level, host.report.level);
        let worst = Levels {
            own: before.own.map(|_| new),
            ..before
        };
        if !worst.allow_return(old, new) {
            let refusal = format!(
                "that knows feature level {old}, and the cluster's is or may be higher; repair the node, and run the command again"
            );
            let other = self
                .members
                .iter()
                .find(|other| other.node.manages() && other.node.id != node.id);
            let Some(other) = other.filter(|_| before.allow_return(old, new)) else {
                bail!(refusal);
            };
            // The last manager raises the level when it reports its own, which it must not do after this is read.
            host.login
                .run(&["systemctl", "stop", "skep.service"])
                .await?;
            if !Levels::read(&other.client, node)
                .await
                .is_ok_and(|now| now.allow_return(old, new))
            {
                host.login
                    .run(&["systemctl", "start", "--no-block", "skep.service"])
                    .await?;
                bail!(refusal);
            }
        }
        host.say("restoring the previous binary");
        self.restart(
            member,
            "restore",
            &member.version,
            self.timeout.max(MIN_RESTORE_TIMEOUT),
        )
        .await
    }
}

/// Fails if a node runs a release that cannot be in one cluster with this one. A node that is down or not named counts too: the
/// upgraded managers would refuse it.
fn require_supported<'a>(nodes: impl Iterator<Item = &'a NodeDescription>) -> anyhow::Result<()> {
    let mut too_old = Vec::new();
    for node in nodes.filter(|node| !node.is_supported()) {
        let version = if node.engine.is_empty() {
            "version unknown"
        } else {
            &node.engine
        };
        too_old.push(format!("{} ({version})", node.hostname));
    }
    too_old.sort();

    ensure!(
        too_old.is_empty(),
        "nothing was changed, because these nodes run a release before {MINIMUM_VERSION}: {}\n\
         Upgrade the cluster to {MINIMUM_VERSION} first, with that release's `skep swarm upgrade`. Remove a node that is \
         gone for good with: skep node rm NODE",
        too_old.join(", ")
    );
    Ok(())
}

async fn connect(host: &Host) -> anyhow::Result<(Client, wire::StatusAnswer)> {
    let report = &host.report;
    ensure!(
        report.member.is_some(),
        "it is not in a cluster; add it with: skep node add"
    );
    ensure!(
        report.package.is_none() || report.is_current,
        "a package has installed skep there; upgrade it with the package manager"
    );
    host.connect_member().await
}

/// The feature levels that decide whether one node can be downgraded.
#[derive(Clone, Copy, Debug)]
struct Levels {
    cluster: u32,
    /// What the node has reported, if it is a manager.
    own: Option<u32>,
    /// The lowest of the other managers.
    others: Option<u32>,
}

impl Levels {
    async fn read(manager: &Client, node: &Node) -> anyhow::Result<Self> {
        let nodes = query::nodes(manager).await?;
        let lowest = |is_own| {
            let managers = nodes
                .iter()
                .filter(|entry| entry.0.manages() && (entry.0.id == node.id) == is_own);
            managers.map(|entry| entry.0.description.level).min()
        };
        Ok(Self {
            cluster: cluster::entry(manager).await?.feature_level,
            own: lowest(true),
            others: lowest(false),
        })
    }

    /// Whether the node can return from a binary of level `new` to one of level `old`.
    fn allow_return(self, old: u32, new: u32) -> bool {
        let imminent = self.own.into_iter().chain(self.others).min().unwrap_or(0);
        new <= old || self.cluster.max(imminent) <= old
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::level::{KNOWN, MINIMUM};

    use super::*;

    #[test]
    fn nodes_below_the_minimum_level_are_named_with_the_step_to_take() {
        let node = |hostname: &str, engine: &str, level| NodeDescription {
            hostname: hostname.to_owned(),
            engine: engine.to_owned(),
            level,
            ..NodeDescription::default()
        };
        let nodes = [
            node("new", "0.5.0", KNOWN),
            node("previous", "0.4.0", MINIMUM),
            node("silent", "", 0),
            node("old", "0.3.0", MINIMUM - 1),
        ];
        require_supported(nodes[..2].iter()).unwrap();

        let error = require_supported(nodes.iter()).unwrap_err().to_string();
        let (found, step) = error.split_once('\n').unwrap();
        assert!(
            found.ends_with(": old (0.3.0), silent (version unknown)"),
            "{error}"
        );
        assert!(
            step.contains("to 0.4.0 first, with that release's `skep swarm upgrade`"),
            "{error}"
        );
    }

    #[test]
    fn no_binary_is_restored_once_the_level_can_rise() {
        for (cluster, own, others, allowed) in [
            (9, Some(10), Some(9), true),
            (9, Some(9), Some(10), true),
            (9, Some(10), Some(10), false),
            (9, Some(10), None, false),
            (9, None, Some(10), false),
            (10, None, Some(10), false),
        ] {
            let levels = Levels {
                cluster,
                own,
                others,
            };
            assert_eq!(levels.allow_return(9, 10), allowed, "{levels:?}");
            assert!(levels.allow_return(10, 10));
        }
    }
}
