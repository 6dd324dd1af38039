//! Creating, joining, leaving, locking and configuring the cluster.

use std::time::Duration;

use anyhow::Context;
use data_encoding::BASE64;
use http::StatusCode;
use skep_docker::model::{Model, SwarmSpec, given};
use skep_docker::read::{self, choice, finish_body, named};
use skep_docker::{DockerFields, nanoseconds};
use skep_proto::cluster::{ClusterSpec, KEPT_ENTRIES, SNAPSHOT_INTERVAL};
use skep_proto::ids::{ClusterId, NodeId};
use skep_proto::node::{Node, NodeState};
use skep_proto::wire;

use crate::error::{Error, Result};
use crate::host::Addresses;
use crate::models::{JoinTokens, Swarm, TlsInfo, UnlockKey};
use crate::phrases::Phrase;
use crate::request::Call;
use crate::response::{Reply, empty, ok};
use crate::rpc::{self, Backend};
use crate::time::rfc3339;

/// Docker counts a node as down after this many heartbeats, so its users set only the period.
const MISSED_HEARTBEATS: u32 = 3;

/// How long `init` waits for the node to be ready, and how often it looks.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
const REPORT_POLL: Duration = Duration::from_millis(20);

/// Docker's `TLSInfo` of a root certificate.
pub fn tls_info(root: &[u8]) -> Result<TlsInfo> {
    let (_, certificate) = x509_parser::parse_x509_certificate(root).map_err(Error::internal)?;
    Ok(TlsInfo {
        root: skep_docker::pem(root),
        subject: BASE64.encode(certificate.subject().as_raw()),
        public_key: BASE64.encode(certificate.public_key().raw),
    })
}

pub async fn cluster(backend: &Backend) -> Result<wire::ClusterEntry> {
    backend.query(rpc::GET_CLUSTER).await
}

/// The cluster without its join tokens.
pub async fn cluster_info(backend: &Backend) -> Result<Swarm> {
    let cluster = cluster(backend).await?;
    let root = backend.query(rpc::SWARM_ROOT).await?;
    let spec: ClusterSpec = wire::message(cluster.spec, "spec")?;
    let mut shown = SwarmSpec {
        name: "default".to_owned(),
        labels: Some(spec.labels.clone()),
        ..SwarmSpec::default()
    };
    shown.orchestration.task_history = Some(spec.task_history);
    shown.raft.snapshot_interval = spec.snapshot_interval.unwrap_or(SNAPSHOT_INTERVAL);
    shown.raft.kept_entries = spec.kept_entries.unwrap_or(KEPT_ENTRIES);
    shown.dispatcher.heartbeat = nanoseconds(spec.heartbeat);
    shown.ca.expiry = nanoseconds(spec.certificate_expiry);
    shown.ca.force_rotate = spec.force_rotate;
    shown.encryption.autolock = Some(cluster.autolock);
    Ok(Swarm {
        id: wire::id::<ClusterId>(&cluster.id, "id")?.to_string(),
        version: cluster.version.into(),
        created: rfc3339(cluster.created_ms),
        updated: rfc3339(cluster.created_ms),
        spec: shown,
        tls: tls_info(&root.root)?,
        is_rotating: root.next.is_some(),
        pools: spec.pools().map(|pool| pool.to_string()).collect(),
        pool_prefix: spec.pool_prefix,
        data_path_port: spec.data_path_port,
        tokens: None,
    })
}

pub async fn inspect(call: Call) -> Reply {
    let mut shown = cluster_info(&call.backend).await?;
    let tokens = join_tokens(&call.backend, Vec::new()).await?;
    let (worker, manager) = (tokens.worker, tokens.manager);
    shown.tokens = Some(JoinTokens { worker, manager });
    ok(&shown)
}

async fn join_tokens(backend: &Backend, rotate: Vec<i32>) -> Result<wire::JoinTokensAnswer> {
    let request = wire::JoinTokensRequest {
        rotate,
        ..Default::default()
    };
    backend.call(rpc::JOIN_TOKENS, &request).await
}

/// What Docker's `Spec` of a swarm asks for besides the settings.
struct Actions {
    autolock: Option<bool>,
    /// The new value of the counter, if the root is to be rotated.
    rotate_root: Option<u64>,
}

/// Applies Docker's `Spec` of a swarm. These requests have no warnings, so what cannot be honoured is an error.
fn read_spec(fields: DockerFields, spec: &mut ClusterSpec) -> anyhow::Result<Actions> {
    let it = SwarmSpec::read_strictly(fields)?;
    named("Name", &it.name, &[("default", ())])?;
    let duration = |nanos, current| given(nanos).map_or(current, Duration::from_nanos);
    spec.task_history = it.orchestration.task_history.unwrap_or(spec.task_history);
    spec.heartbeat = duration(it.dispatcher.heartbeat, spec.heartbeat);
    let missed = spec.heartbeat.saturating_mul(MISSED_HEARTBEATS);
    spec.down_after = spec.down_after.max(missed);
    spec.certificate_expiry = duration(it.ca.expiry, spec.certificate_expiry);
    if let Some(labels) = it.labels {
        spec.labels = labels;
    }
    // Clients write back the defaults that they have read, which must not become settings.
    let set = |setting: &mut Option<u64>, new, default| {
        if new > 0 && new != setting.unwrap_or(default) {
            *setting = Some(new);
        }
    };
    set(
        &mut spec.snapshot_interval,
        it.raft.snapshot_interval,
        SNAPSHOT_INTERVAL,
    );
    set(&mut spec.kept_entries, it.raft.kept_entries, KEPT_ENTRIES);
    Ok(Actions {
        autolock: it.encryption.autolock,
        rotate_root: given(it.ca.force_rotate).filter(|it| *it != spec.force_rotate),
    })
}

fn addresses(fields: &mut DockerFields) -> Addresses {
    Addresses {
        advertise: fields.text("AdvertiseAddr"),
        listen: fields.text("ListenAddr"),
        data_path: fields.text("DataPathAddr"),
        managers: fields.texts("RemoteAddrs"),
    }
}

pub const AVAILABILITIES: [(&str, wire::Availability); 3] = [
    ("active", wire::Availability::Active),
    ("pause", wire::Availability::Pause),
    ("drain", wire::Availability::Drain),
];

fn read_pool(fields: &mut DockerFields, spec: &mut ClusterSpec) -> anyhow::Result<()> {
    let pools = fields.texts("DefaultAddrPool");
    for pool in &pools {
        skep_proto::validate::refuse_ipv6(pool)
            .with_context(|| format!("DefaultAddrPool: \"{pool}\""))?;
    }
    let parse = |it: &String| {
        it.parse()
            .with_context(|| format!("DefaultAddrPool: \"{it}\""))
    };
    if let Some((first, others)) = pools.split_first() {
        spec.pool = parse(first)?;
        spec.extra_pools = others.iter().map(parse).collect::<anyhow::Result<_>>()?;
    }
    spec.pool_prefix = read::nonzero(fields, "SubnetSize")?.unwrap_or(spec.pool_prefix);
    spec.data_path_port = read::nonzero(fields, "DataPathPort")?.unwrap_or(spec.data_path_port);
    Ok(())
}

/// Docker's status for a node that is in the wrong state for a change of its membership.
fn wrong_state(error: Error) -> Error {
    error.refused_as(StatusCode::SERVICE_UNAVAILABLE)
}

/// Fails if the node is in a cluster, with the words that scripts look for.
async fn check_inactive(backend: &Backend) -> Result<()> {
    match backend.status().await?.state() {
        wire::LocalState::Active => Err(Error::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "This node is already part of a swarm. To leave it, use: docker swarm leave",
        )),
        _ => Ok(()),
    }
}

/// Waits for a new cluster's node to report. Clients update it next, and its first report would be a conflict.
async fn until_reported(backend: &Backend, node: &str) -> Result<()> {
    loop {
        let entry = backend.call(rpc::GET_NODE, &rpc::get(node)).await?;
        let node: Node = wire::message(entry.node, "node")?;
        if node.status.state == NodeState::Up && entry.rooted.is_some() {
            return Ok(());
        }
        tokio::time::sleep(REPORT_POLL).await;
    }
}

async fn set_data_path(backend: &Backend, address: Option<std::net::IpAddr>) -> Result<()> {
    if let Some(address) = address.map(wire::address_bytes) {
        let request = wire::SetDataPathRequest { address };
        backend.call(rpc::SET_DATA_PATH, &request).await?;
    }
    Ok(())
}

pub async fn init(mut call: Call) -> Reply {
    let mut fields = call.fields().await?;
    let mut spec = ClusterSpec::default();
    let written = fields.below("Spec");
    let Actions {
        autolock,
        rotate_root,
    } = read_spec(written.clone(), &mut spec)?;
    // A new cluster has a new root anyway.
    spec.force_rotate = rotate_root.unwrap_or_default();
    read_pool(&mut fields, &mut spec)?;
    let addresses = call.host.addresses(addresses(&mut fields)).await?;
    // Outside a cluster there is nothing to recover, and Docker creates one.
    let force_new_cluster = fields.flag("ForceNewCluster")
        && call.backend.status().await?.state() != wire::LocalState::Inactive;
    if !force_new_cluster {
        check_inactive(&call.backend).await?;
    }
    let request = wire::InitRequest {
        advertise: addresses.advertise.map(Into::into),
        // Clients always send a listen address, and a recovered manager keeps its own.
        listen: (!force_new_cluster).then(|| addresses.listen.into()),
        spec: Some((&spec).into()),
        availability: choice(&mut fields, "Availability", &AVAILABILITIES)?.into(),
        force_new_cluster,
        autolock: fields.flag("AutoLockManagers") || autolock == Some(true),
    };
    finish_body(fields, &[])?;
    let response = call
        .backend
        .call(rpc::INIT, &request)
        .await
        .map_err(wrong_state)?;
    set_data_path(&call.backend, addresses.data_path).await?;
    let node = wire::id::<NodeId>(&response.node, "node")?.to_string();
    // The cluster exists either way.
    drop(tokio::time::timeout(REPORT_TIMEOUT, until_reported(&call.backend, &node)).await);
    if force_new_cluster {
        // Clients send `false` by default, which must not take the lock off a recovered cluster.
        let autolock = |_| request.autolock.then_some(true);
        let current = cluster(&call.backend).await?;
        let merged = merge_spec(&call.backend, current, written, autolock).await;
        merged.map_err(|error| Error {
            message: format!("the cluster was recovered, but Spec was not applied: {error}"),
            ..error
        })?;
    }
    ok(&node)
}

pub async fn join(mut call: Call) -> Reply {
    let mut fields = call.fields().await?;
    check_inactive(&call.backend).await?;
    let addresses = call.host.addresses(addresses(&mut fields)).await?;
    if addresses.managers.is_empty() {
        return Err(Error::invalid(
            "RemoteAddrs: the address of a manager is required",
        ));
    }
    let request = wire::JoinClusterRequest {
        token: fields.text("JoinToken").unwrap_or_default(),
        managers: addresses.managers.into_iter().map(Into::into).collect(),
        advertise: addresses.advertise.map(Into::into),
        listen: Some(addresses.listen.into()),
        availability: choice(&mut fields, "Availability", &AVAILABILITIES)?.into(),
        ..Default::default()
    };
    finish_body(fields, &[])?;
    call.backend
        .call(rpc::JOIN, &request)
        .await
        .map_err(wrong_state)?;
    set_data_path(&call.backend, addresses.data_path).await?;
    empty(StatusCode::OK)
}

const MANAGER_LEAVES: &str = "You are attempting to leave the swarm on a node that is participating as a manager. Use \
                              `--force` to suppress this message, or first run: docker node demote NODE. If the last \
                              manager leaves, the cluster and all of its state are deleted";

pub async fn leave(call: Call) -> Reply {
    let request = wire::LeaveRequest {
        force: call.flag("force"),
    };
    // `skep swarm leave` takes a manager out safely. Those who use Docker's clients rely on the refusal.
    if !request.force && rpc::is_manager(&call.backend.status().await?) {
        return Err(Error::new(StatusCode::SERVICE_UNAVAILABLE, MANAGER_LEAVES));
    }
    let Err(error) = call.backend.call(rpc::LEAVE, &request).await else {
        return empty(StatusCode::OK);
    };

    let status = call.backend.status().await?;
    let text = match status.state() {
        wire::LocalState::Inactive => "This node is not part of a swarm",
        wire::LocalState::Locked => "Swarm is encrypted and locked",
        _ => return Err(wrong_state(error)),
    };
    Err(Phrase::unavailable(text).start(wrong_state(error)))
}

/// Changes the settings that Docker's `Spec` sets. `autolock` turns the written value into the one to apply.
async fn merge_spec(
    backend: &Backend,
    current: wire::ClusterEntry,
    fields: DockerFields,
    autolock: impl FnOnce(Option<bool>) -> Option<bool>,
) -> Result<()> {
    let old: ClusterSpec = wire::message(current.spec, "spec")?;
    let mut new = old.clone();
    let actions = read_spec(fields, &mut new)?;
    // Only changed settings are sent, so that a concurrent change of another one stays.
    let changed = |old: Duration, new: Duration| (old != new).then(|| wire::millis(new));
    let request = wire::UpdateClusterRequest {
        heartbeat_ms: changed(old.heartbeat, new.heartbeat),
        down_after_ms: changed(old.down_after, new.down_after),
        certificate_expiry_ms: changed(old.certificate_expiry, new.certificate_expiry),
        task_history: Some(new.task_history).filter(|it| *it != old.task_history),
        snapshot_interval: new
            .snapshot_interval
            .filter(|it| Some(*it) != old.snapshot_interval),
        kept_entries: new.kept_entries.filter(|it| Some(*it) != old.kept_entries),
        labels: (new.labels != old.labels).then_some(wire::ClusterLabels { labels: new.labels }),
        autolock: autolock(actions.autolock).filter(|it| *it != current.autolock),
        ..Default::default()
    };
    backend.call(rpc::UPDATE_CLUSTER, &request).await?;
    if actions.rotate_root.is_some() {
        let request = wire::SwarmRootRequest {
            rotate: true,
            force_rotate: actions.rotate_root,
            ..Default::default()
        };
        backend.call(rpc::SWARM_ROOT, &request).await?;
    }
    Ok(())
}

pub async fn update(mut call: Call) -> Reply {
    let fields = call.fields().await?;
    let backend = &call.backend;
    let current = cluster(backend).await?;
    if call.object_version()? != current.version {
        return Err(Error::out_of_sequence());
    }
    merge_spec(backend, current, fields, |it| it).await?;
    let tokens = [
        ("rotateWorkerToken", wire::Role::Worker),
        ("rotateManagerToken", wire::Role::Manager),
    ];
    let rotate = tokens.into_iter().filter(|(flag, _)| call.flag(flag));
    let rotate = rotate.map(|(_, role)| role.into()).collect();
    join_tokens(backend, rotate).await?;
    if call.flag("rotateManagerUnlockKey") {
        key(backend, true).await?;
    }
    empty(StatusCode::OK)
}

async fn key(backend: &Backend, rotate: bool) -> Result<String> {
    let request = wire::UnlockKeyRequest {
        rotate,
        ..Default::default()
    };
    Ok(backend.call(rpc::UNLOCK_KEY, &request).await?.key)
}

pub async fn unlock_key(call: Call) -> Reply {
    let key = key(&call.backend, false).await?;
    ok(&UnlockKey { key })
}

pub async fn unlock(mut call: Call) -> Reply {
    let key = call.fields().await?.text("UnlockKey").unwrap_or_default();
    let status = match call.backend.status().await?.state() {
        wire::LocalState::Locked => StatusCode::UNAUTHORIZED,
        wire::LocalState::Active => StatusCode::CONFLICT,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    let unlocked = call
        .backend
        .call(rpc::UNLOCK, &wire::UnlockRequest { key })
        .await;
    unlocked.map_err(|error| match error.status.is_client_error() {
        true => Error { status, ..error },
        false => error,
    })?;
    empty(StatusCode::OK)
}
