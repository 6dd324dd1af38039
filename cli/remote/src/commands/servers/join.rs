//! `skep swarm bootstrap` and `skep node add`.

use std::net::SocketAddr;

use anyhow::{Context, bail, ensure};
use futures_util::future::join_all;
use skep_client::rpc;
use skep_deploy::query;
use skep_proto::cluster::ClusterSpec;
use skep_proto::ids::ClusterId;
use skep_proto::node::{Node, NodeState, Role};
use skep_proto::wire;

use super::args::{AddArgs, BootstrapArgs};
use super::binary::Binaries;
use super::host::{Host, Logins};
use super::machines::Machines;
use super::preflight::{self, Layout, Target};
use super::{admit, cluster};
use crate::commands::client::{Client, ssh};
use crate::commands::swarm::args::RoleArg;
use crate::commands::{context, encryption, node};
use crate::endpoint::ssh::SCHEME;
use crate::endpoint::{Store, TargetOptions};
use crate::node::STAGED;
use crate::output;

pub(super) async fn bootstrap(
    logins: &mut Logins,
    args: BootstrapArgs,
    options: &TargetOptions,
) -> anyhow::Result<()> {
    let (machines, name) = (&args.machines, &args.name);
    let count = machines.hosts.len();
    let managers = args
        .managers
        .map_or(if count < 3 { 1 } else { 3 }, usize::from);
    ensure!(
        managers <= count,
        "--managers {managers} is more than the number of hosts"
    );
    let spec = ClusterSpec {
        data_path_port: args.data_path_port,
        ..ClusterSpec::default()
    };
    let (store, endpoint) = (Store::open()?, format!("{SCHEME}{}", machines.hosts[0]));
    let has_context = store.exists(name)?;
    ensure!(
        !has_context || store.describe(name)?.host == endpoint,
        "context \"{name}\" already exists for another host; choose another with --name"
    );
    let ports = [args.control_port, args.data_path_port];
    let hosts = logins
        .inspect(&machines.hosts, &Binaries::read(&machines.binary)?, &ports)
        .await?;
    let first = &hosts[0];
    let mut target = match first.report.member {
        Some(_) => resume(&hosts, ports)
            .await
            .with_context(|| format!("{first} is already in a cluster"))?,
        None => Target {
            id: None,
            control_port: args.control_port,
            data_path_port: args.data_path_port,
            nodes: Vec::new(),
            node_names: Vec::new(),
            encrypts: None,
        },
    };
    // An earlier run may have stopped before it turned encryption on.
    target.encrypts = args.encrypt.or(target.encrypts.filter(|is_on| *is_on));
    let layout = preflight::check(&hosts, &target, machines, None).await?;
    let addresses = &layout.addresses;
    install(&hosts).await?;
    let manager = first.connect().await?;
    if target.id.is_none() {
        first.say("creating the cluster");
        init(&manager, addresses[0], &spec)
            .await
            .with_context(|| first.stopped())?;
    }
    if !has_context {
        store.create_ssh(name, "Created by skep swarm bootstrap", &endpoint)?;
    }
    ssh::adopt_cluster(&manager, name).await?;
    let encrypted = set_encryption(first, &manager, &layout, args.encrypt).await;
    encrypted.with_context(|| first.stopped())?;
    let nodes = admit::all(&manager, &hosts, addresses, managers, machines.timeout).await?;
    for (host, node) in hosts.iter().zip(nodes) {
        store.record_machine(name, node.to_string(), host.to_string())?;
    }
    if first.login.uses_password() {
        first.say("each command through the context asks for the password, unless the user is in the group skep");
    }
    select_context(&store, name, options).await
}

/// Runs before the other machines join, so that the overlay test takes the path of later traffic.
async fn set_encryption(
    first: &Host,
    manager: &Client,
    layout: &Layout,
    asked: Option<bool>,
) -> anyhow::Result<()> {
    if layout.encrypts {
        first.say("turning on the encryption of all traffic between nodes");
    } else if asked.is_none() {
        // To turn it off would allow cleartext also to the nodes with public addresses that join later.
        return Ok(());
    }
    encryption::set(manager, layout.encrypts).await
}

async fn select_context(store: &Store, name: &str, options: &TargetOptions) -> anyhow::Result<()> {
    let through_context = Client::connect(&TargetOptions::of(Some(name.to_owned()), None)).await;
    let failed = || format!("the cluster is ready, but context \"{name}\" does not work");
    let client = through_context.with_context(failed)?;
    ssh::learn_managers(&client, name)
        .await
        .with_context(failed)?;
    store.turn_to(name)?;
    output::line(&format!(
        "The cluster is ready, and \"{name}\" is now the current context. Try: skep node ls"
    ))?;
    context::overridden(options);
    Ok(())
}

/// Returns the cluster of the first host, if an earlier run with these hosts can have created it.
async fn resume(hosts: &[Host], ports: [u16; 2]) -> anyhow::Result<Target> {
    let (target, nodes) = describe(&hosts[0].connect().await?).await?;
    let is_named = |node: &Node| {
        hosts.iter().any(|host| {
            let mut own = host.report.addresses.iter();
            own.any(|(_, address)| *address == node.address)
                || host.ssh_addresses.contains(&node.address)
        })
    };
    if let Some(other) = nodes.iter().find(|node| !is_named(node)) {
        bail!(
            "that has other nodes, such as {}; extend it with: skep node add",
            other.description.hostname
        );
    }
    let (control, data_path) = (target.control_port, target.data_path_port);
    ensure!(
        ports == [control, data_path],
        "that has --control-port {control} --data-path-port {data_path}"
    );
    Ok(target)
}

pub(super) async fn add(
    logins: &mut Logins,
    args: AddArgs,
    options: &TargetOptions,
) -> anyhow::Result<()> {
    let machines = &args.machines;
    let binaries = Binaries::read(&machines.binary)?;
    let manager = Client::connect(options).await?;
    // Fails before any change if this user may not add nodes.
    admit::tokens(&manager).await?;
    let (target, nodes) = describe(&manager).await?;
    let hosts = logins
        .inspect(
            &machines.hosts,
            &binaries,
            &[target.control_port, target.data_path_port],
        )
        .await?;
    let version = cluster::release(&hosts[0].report.version);
    if let Some(other) = nodes
        .iter()
        .find(|node| node.manages() && node.description.engine != version)
    {
        let (name, theirs) = (&other.description.hostname, &other.description.engine);
        output::notice(&format!(
            "Warning: this installs skep {version}, but manager {name} runs {theirs}"
        ));
    }
    let layout = preflight::check(&hosts, &target, machines, Some(&manager)).await?;
    let addresses = layout.addresses;
    install(&hosts).await?;
    take_votes_of_predecessors(&manager, &hosts, &addresses).await?;
    let managers = if args.role == RoleArg::Manager {
        hosts.len()
    } else {
        0
    };
    let nodes = admit::all(&manager, &hosts, &addresses, managers, machines.timeout).await?;
    let known = Machines::of(options)?;
    for (host, node) in hosts.iter().zip(nodes) {
        output::line(&node.to_string())?;
        known.record(node, host.login.destination())?;
    }
    known.learn_managers(&manager).await;
    Ok(())
}

/// Demotes each unreachable manager whose address a new machine has taken: it cannot return, and its vote would count
/// against the quorum. Warns of any other unreachable manager.
async fn take_votes_of_predecessors(
    manager: &Client,
    hosts: &[Host],
    addresses: &[SocketAddr],
) -> anyhow::Result<()> {
    for (old, is_reachable) in query::nodes(manager).await? {
        if is_reachable || old.spec.role != Role::Manager {
            continue;
        }
        let (id, name) = (old.id, &old.description.hostname);
        let mut new = hosts.iter().zip(addresses);
        let successor =
            new.find(|(host, address)| host.report.member.is_none() && address.ip() == old.address);
        let Some((host, _)) = successor else {
            output::notice(&format!(
                "Warning: manager {name} is unreachable, and still counts for the quorum; if it is lost, run: skep node \
                 demote {id} && skep node rm {id}"
            ));
            continue;
        };

        let demoted = node::change(manager, &id.to_string(), |spec| {
            spec.role = Role::Worker;
            Ok(())
        })
        .await;
        demoted.with_context(|| {
            format!("cannot demote {id}, the former manager at the address of {host}")
        })?;
        host.say(&format!(
            "demoted the former manager {name} at this address; remove it from the list with: skep node rm {id}"
        ));
    }
    Ok(())
}

async fn describe(manager: &Client) -> anyhow::Result<(Target, Vec<Node>)> {
    let entry = cluster::entry(manager).await?;
    let spec: ClusterSpec = wire::message(entry.spec, "spec")?;
    let (nodes, reachable): (Vec<_>, Vec<_>) = query::nodes(manager).await?.into_iter().unzip();
    let control = nodes
        .iter()
        .find_map(|node| node.manager.as_ref())
        .context("the cluster has no manager")?;
    // A failed manager is unreachable before it is down, and must not delay its replacement.
    let up = nodes.iter().zip(reachable).filter(|(member, reachable)| {
        member.status.state == NodeState::Up && (*reachable || !member.manages())
    });
    let up = Vec::from_iter(up.map(|(node, _)| node));
    let setting = encryption::get(manager).await?;
    let target = Target {
        id: Some(wire::id::<ClusterId>(&entry.id, "id")?.to_string()),
        control_port: control.address.port(),
        data_path_port: spec.data_path_port,
        nodes: up.iter().filter_map(|node| node.listen_addr()).collect(),
        node_names: Vec::from_iter(up.iter().map(|node| node.description.hostname.clone())),
        encrypts: Some(setting.enabled || setting.sends_encrypted),
    };
    Ok((target, nodes))
}

/// Members keep their binary: replacing it is an upgrade.
async fn install(hosts: &[Host]) -> anyhow::Result<()> {
    let results = join_all(hosts.iter().map(|host| async move {
        // The checks let such a host pass only with --fix-firewall.
        if host.report.verdict.forwarding.is_some() {
            let changes = host.login.run(&[STAGED, "check", "--fix"]).await;
            changes
                .with_context(|| host.stopped())?
                .lines()
                .for_each(|line| host.say(line));
        }
        if host.report.member.is_none() {
            host.say(&format!("installing skep {}", host.report.version));
            host.login
                .step(&["install"])
                .await
                .with_context(|| host.stopped())?;
        }
        Ok(())
    }));
    results.await.into_iter().collect()
}

async fn init(client: &Client, address: SocketAddr, spec: &ClusterSpec) -> anyhow::Result<()> {
    let message = wire::InitRequest {
        advertise: Some(address.into()),
        listen: Some(admit::listen_address(address)),
        spec: Some(spec.into()),
        availability: wire::Availability::Active.into(),
        ..Default::default()
    };
    client.call(rpc::INIT, &message).await?;
    Ok(())
}
