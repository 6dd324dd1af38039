//! `skep swarm`.

mod addresses;
pub(crate) mod args;
pub(super) mod backup;
mod backup_file;
mod ca;
pub(super) mod unlock;

use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use skep_client::rpc;
use skep_machine::listen_addr::resolve;
use skep_proto::cluster::ClusterSpec;
use skep_proto::ids::NodeId;
use skep_proto::level::Feature;
use skep_proto::node::Availability;
use skep_proto::option::VolumeLoss;
use skep_proto::wire;

use super::client::Client;
use super::objects::labels;
use super::{encryption, level};
use crate::output;
use addresses::Addresses;
use args::{
    AvailabilityArg, ClusterArgs, InitArgs, JoinArgs, JoinTokenArgs, LeaveArgs, RoleArg,
    SwarmRequest,
};

/// How long a node that has joined may take to open its session.
const SESSION_TIMEOUT: Duration = Duration::from_secs(10);
const SESSION_POLL: Duration = Duration::from_millis(20);

/// Runs a `skep swarm` command.
pub(crate) async fn run(client: &Client, command: SwarmRequest) -> anyhow::Result<ExitCode> {
    match command {
        SwarmRequest::Init(args) => init(client, args).await,
        SwarmRequest::Join(args) => join(client, args).await,
        SwarmRequest::JoinToken(args) => join_token(client, args).await,
        SwarmRequest::Ca(args) if args.rotate => ca::rotate(client, &args).await,
        SwarmRequest::Ca(_) => ca::print(client).await,
        SwarmRequest::Leave(args) => leave(client, args).await,
        SwarmRequest::Unlock => unlock::unlock(client).await,
        SwarmRequest::UnlockKey(args) => unlock::key(client, &args).await,
        SwarmRequest::Update(args) => update(client, args).await,
        SwarmRequest::Backup(args) => backup::save(client, &args)
            .await
            .map(|()| ExitCode::SUCCESS),
        SwarmRequest::Restore(args) => backup::restore(client, &args).await,
    }
}

fn available(typed: AvailabilityArg) -> i32 {
    wire::Availability::from(Availability::from(typed)).into()
}

/// Returns the initial settings of a new cluster.
fn settings(args: &InitArgs) -> ClusterSpec {
    let usual = ClusterSpec::default();
    let heartbeat = args.heartbeat_period.unwrap_or(usual.heartbeat);
    ClusterSpec {
        heartbeat,
        // At least three heartbeats, as in Docker, whose users set only the period (such as 5s).
        down_after: usual.down_after.max(heartbeat.saturating_mul(3)),
        task_history: args.task_history_limit.unwrap_or(usual.task_history),
        snapshot_interval: args.snapshot_interval,
        certificate_expiry: args.cert_expiry.unwrap_or(usual.certificate_expiry),
        pool: args
            .default_addr_pool
            .first()
            .copied()
            .unwrap_or(usual.pool),
        extra_pools: args.default_addr_pool.iter().skip(1).copied().collect(),
        pool_prefix: args.default_addr_pool_mask_length,
        data_path_port: args.data_path_port,
        ..usual
    }
}

async fn init(client: &Client, args: InitArgs) -> anyhow::Result<ExitCode> {
    let addresses = Addresses::read(client, &args.addresses)?;
    let (advertise, listen) = (addresses.advertise, addresses.listen);
    // With `--force-new-cluster` the manager keeps its listen address; only an explicit port is checked against it.
    let place = args.addresses.advertise_addr.as_ref();
    let is_typed = place.is_some_and(|place| place.port.is_some());
    let listen = (is_typed || !args.force_new_cluster).then_some(listen);
    let message = wire::InitRequest {
        advertise: advertise.map(wire::Address::from),
        listen: listen.map(wire::Address::from),
        spec: Some(wire::ClusterSpec::from(&settings(&args))),
        availability: available(args.availability),
        force_new_cluster: args.force_new_cluster,
        autolock: args.autolock,
    };
    let response = client.call(rpc::INIT, &message).await?;
    client.adopt_cluster().await;
    addresses.finish(client).await?;
    if args.force_new_cluster {
        return backup::report_recovered(client, &response).await;
    }
    let node = wire::id::<NodeId>(&response.node, "node")?;
    let manager = SocketAddr::try_from(response.advertise.unwrap_or_default())?;
    output::line(&format!(
        "Swarm initialized: this node ({node}) is now a manager.\n\nTo add a worker to this swarm, run on another \
         machine:\n\n    skep swarm join --token {} {manager}\n\nTo add a manager, run 'skep swarm join-token \
         manager' and follow the instructions.",
        response.worker_token
    ))?;
    if args.autolock {
        unlock::print_key(&response.unlock_key)?;
    }
    warn_of_firewall(client, Some((manager.port(), args.data_path_port)));
    Ok(ExitCode::SUCCESS)
}

fn warn_of_firewall(client: &Client, ports: Option<(u16, u16)>) {
    if client.ssh().is_none()
        && let Some(node) = crate::node::registered()
        && let Some(text) = node.firewall_warning(ports)
    {
        output::notice(&text);
    }
}

async fn join(client: &Client, args: JoinArgs) -> anyhow::Result<ExitCode> {
    let mut managers = Vec::new();
    for remote in &args.remotes {
        managers.extend(resolve(remote).await?.into_iter().map(wire::Address::from));
    }
    let addresses = Addresses::read(client, &args.addresses)?;
    let (advertise, listen) = (addresses.advertise, addresses.listen);
    let message = wire::JoinClusterRequest {
        token: args.token,
        managers,
        advertise: advertise.map(wire::Address::from),
        listen: Some(listen.into()),
        availability: available(args.availability),
        labels: labels(&args.label).context("--label")?,
    };
    let response = client.call(rpc::JOIN, &message).await?;
    client.adopt_cluster().await;
    addresses.finish(client).await?;
    let role = match response.role() {
        wire::Role::Manager => "manager",
        _ => "worker",
    };
    output::line(&format!("This node joined a swarm as a {role}."))?;
    // The data path port is a cluster setting, which is not known here.
    warn_of_firewall(client, None);
    warn_without_session(client).await;
    Ok(ExitCode::SUCCESS)
}

/// A node joins through the address that the user gave, but opens its session at those that the managers advertise.
async fn warn_without_session(client: &Client) {
    let mut managers = Vec::new();
    let connected = async {
        while let Ok(status) = client.query(rpc::STATUS).await {
            if status.connected {
                return;
            }
            managers = status.managers;
            tokio::time::sleep(SESSION_POLL).await;
        }
    };
    if tokio::time::timeout(SESSION_TIMEOUT, connected)
        .await
        .is_ok()
    {
        return;
    }

    let addresses = managers
        .into_iter()
        .filter_map(|address| SocketAddr::try_from(address).ok());
    let addresses = Vec::from_iter(addresses.map(|address| address.to_string()));
    output::notice(&format!(
        "Warning: this node has no session with a manager after {SESSION_TIMEOUT:?}, so it gets no tasks. Check that it \
         can reach the addresses that the managers advertise: {}",
        addresses.join(", ")
    ));
}

async fn join_token(client: &Client, args: JoinTokenArgs) -> anyhow::Result<ExitCode> {
    let role = match args.role {
        RoleArg::Worker => wire::Role::Worker,
        RoleArg::Manager => wire::Role::Manager,
    };
    let rotate = if args.rotate {
        vec![role.into()]
    } else {
        Vec::new()
    };
    let message = wire::JoinTokensRequest {
        rotate,
        ..Default::default()
    };
    let response = client.call(rpc::JOIN_TOKENS, &message).await?;
    let (name, token) = match args.role {
        RoleArg::Worker => ("worker", response.worker),
        RoleArg::Manager => ("manager", response.manager),
    };
    if args.quiet {
        output::line(&token)?;
        return Ok(ExitCode::SUCCESS);
    }
    if args.rotate {
        output::line(&format!(
            "The {name} token was rotated; the old one no longer works.\n"
        ))?;
    }
    let manager = response.managers.into_iter().next().unwrap_or_default();
    let manager = SocketAddr::try_from(manager)?;
    output::line(&format!(
        "To add a {name} to this swarm, run on another machine:\n\n    \
         skep swarm join --token {token} {manager}"
    ))?;
    Ok(ExitCode::SUCCESS)
}

/// Updates the cluster settings.
async fn update(client: &Client, args: ClusterArgs) -> anyhow::Result<ExitCode> {
    // First, so that a refusal changes nothing else.
    if args.host_firewall {
        level::require(client, Feature::HostFirewall).await?;
    }
    if let Some(enabled) = args.encrypt {
        encryption::set(client, enabled).await?;
    }

    let millis = |duration: Option<Duration>| {
        duration.map(|it| u64::try_from(it.as_millis()).unwrap_or(u64::MAX))
    };
    let message = wire::UpdateClusterRequest {
        host_firewall: args.host_firewall,
        heartbeat_ms: millis(args.heartbeat_period),
        down_after_ms: millis(args.down_after),
        orphan_after_ms: millis(args.orphan_after),
        stateful_lost_after_ms: millis(args.stateful_lost_after),
        rebalance_after_ms: millis(args.rebalance_after),
        task_history: args.task_history_limit,
        snapshot_interval: args.snapshot_interval,
        kept_entries: None,
        labels: None,
        certificate_expiry_ms: millis(args.cert_expiry),
        add_pools: args
            .default_addr_pool_add
            .iter()
            .map(|pool| (*pool).into())
            .collect(),
        autolock: args.autolock,
        ..Default::default()
    };
    client.call(rpc::UPDATE_CLUSTER, &message).await?;

    if let Some(value) = args.on_volume_loss {
        // `auto` is no `VolumeLoss`, and restores the default.
        let on_loss = wire::VolumeLoss::from(value.parse::<VolumeLoss>().ok());
        let message = wire::SetVolumeLossRequest {
            on_loss: on_loss.into(),
            ..Default::default()
        };
        client.call(rpc::SET_VOLUME_LOSS, &message).await?;
    }
    output::line("Swarm updated.")?;
    if let Some(enabled) = args.autolock {
        unlock::report_autolock(client, enabled).await?;
    }
    Ok(ExitCode::SUCCESS)
}

async fn leave(client: &Client, args: LeaveArgs) -> anyhow::Result<ExitCode> {
    let message = wire::LeaveRequest { force: args.force };
    client.call(rpc::LEAVE, &message).await?;
    output::line("Node left the swarm.")?;
    Ok(ExitCode::SUCCESS)
}
