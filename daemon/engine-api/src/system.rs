//! Ping, version, information and disk usage.

use std::net::SocketAddr;
use std::time::Duration;

use http::{HeaderValue, StatusCode};
use serde_json::Map;
use skep_docker::model::{given, to_json};
use skep_docker::read::ApiVersion;
use skep_proto::ids::NodeId;
use skep_proto::node::Node;
use skep_proto::time::WallTime;
use skep_proto::wire;

use crate::error::{Error, Result};
use crate::host::architecture;
use crate::models::{self, Peer, SwarmInfo};
use crate::request::Call;
use crate::response::{self, Reply, ok};
use crate::rpc::{self, Backend};
use crate::time::rfc3339;
use crate::{containers, images, swarm, volumes};

pub const OLDEST: ApiVersion = ApiVersion(1, 24);
pub const NEWEST: ApiVersion = ApiVersion(1, 55);

const NETWORK_DRIVERS: [&str; 4] = ["bridge", "host", "null", "overlay"];
const LOG_DRIVERS: [&str; 6] = [
    "fluentd",
    "gelf",
    "journald",
    "json-file",
    "local",
    "syslog",
];

/// How long a ping waits for the status, which is not available while the node joins or leaves.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// How long `info` waits for a leader. It must also work in a cluster without one.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

fn state_name(status: &wire::StatusAnswer) -> &'static str {
    match status.state() {
        wire::LocalState::Unspecified | wire::LocalState::Inactive => "inactive",
        wire::LocalState::Pending => "pending",
        wire::LocalState::Active => "active",
        wire::LocalState::Error => "error",
        wire::LocalState::Locked => "locked",
    }
}

pub async fn ping(call: Call) -> Reply {
    let swarm = match tokio::time::timeout(STATUS_TIMEOUT, call.backend.status()).await {
        Ok(Ok(status)) if rpc::is_manager(&status) => "active/manager",
        Ok(Ok(status)) if status.state() == wire::LocalState::Active => "active/worker",
        Ok(status) => state_name(&status?),
        Err(_) => "pending",
    };
    let mut response =
        response::with_body(StatusCode::OK, "text/plain; charset=utf-8", "OK".into());
    let headers = response.headers_mut();
    headers.insert("swarm", HeaderValue::from_static(swarm));
    headers.insert(
        "cache-control",
        HeaderValue::from_static("no-cache, no-store, must-revalidate"),
    );
    Ok(response)
}

pub async fn version(call: Call) -> Reply {
    let machine = call.backend.query(rpc::DESCRIBE).await?;
    let arch = architecture(&machine);
    let details = |experimental| models::VersionDetails {
        newest: NEWEST.to_string(),
        oldest: OLDEST.to_string(),
        os: "linux",
        arch: arch.to_owned(),
        kernel: machine.kernel.clone(),
        commit: skep_proto::version::commit().unwrap_or_default().to_owned(),
        go: "",
        experimental,
    };
    let version = env!("CARGO_PKG_VERSION");
    ok(&models::SystemVersion {
        platform: "skep".into(),
        version,
        components: [models::Component {
            name: "Engine",
            version,
            details: details(Some("false")),
        }],
        details: details(None),
    })
}

fn security_options(features: &[wire::Feature]) -> Vec<&'static str> {
    let apparmor = features.iter().filter(|it| it.name == "apparmor");
    apparmor
        .map(|_| "name=apparmor")
        .chain(["name=seccomp,profile=builtin"])
        .collect()
}

pub async fn info(call: Call) -> Reply {
    let status = call.backend.status().await?;
    if !call.backend.is_for_stacks {
        return node_info(call, status).await;
    }
    // `docker stack deploy` asks whether this is a manager.
    let swarm = SwarmInfo {
        state: state_name(&status),
        is_manager: rpc::is_manager(&status),
        ..SwarmInfo::default()
    };
    ok(&models::Info {
        swarm,
        os: "linux",
        ..Default::default()
    })
}

async fn node_info(call: Call, status: wire::StatusAnswer) -> Reply {
    let machine = call.backend.query(rpc::DESCRIBE).await?;
    let mut swarm = swarm_info(&call.backend, &status).await?;
    if call.access != crate::Access::Full && !swarm.error.is_empty() {
        "see the full socket for the error".clone_into(&mut swarm.error);
    }
    let has = |controller: &str| machine.controllers.iter().any(|it| it == controller);
    let missing = machine.features.iter().filter(|it| !it.present);
    let warnings = missing.map(|it| format!("WARNING: the kernel has no {}", it.name));
    let drivers = skep_proto::volume_plugin::drivers(&machine.labels);
    let label = |(name, value)| format!("{name}={value}");
    let is_unified = machine.cgroups == "unified";
    ok(&models::Info {
        id: swarm.node.clone(),
        name: status.hostname,
        version: status.engine,
        containers: machine.running + machine.paused + machine.stopped,
        running: machine.running,
        paused: machine.paused,
        stopped: machine.stopped,
        images: machine.images,
        driver: "overlay",
        root: machine.data_root,
        plugins: models::Plugins {
            volume: drivers.map(str::to_owned).collect(),
            network: NETWORK_DRIVERS,
            authorization: (),
            log: LOG_DRIVERS,
        },
        memory_limit: has("memory"),
        cpu_quota: has("cpu"),
        cpu_period: has("cpu"),
        pids_limit: has("pids"),
        cpu_shares: has("cpu"),
        cpuset: has("cpuset"),
        oom_kill_disable: has("memory") && !is_unified,
        log_driver: "json-file",
        cgroup_driver: "cgroupfs",
        cgroup_version: if is_unified { "2" } else { "1" },
        kernel: machine.kernel,
        system: machine.system,
        os: "linux",
        arch: machine.arch,
        cpus: machine.cpus,
        memory: machine.memory,
        time: rfc3339(WallTime::now().unix_millis()),
        index: "https://index.docker.io/v1/",
        labels: machine.labels.iter().map(label).collect(),
        security: security_options(&machine.features),
        live_restore: true,
        warnings: given(warnings.collect()),
        swarm,
        ..Default::default()
    })
}

async fn swarm_info(backend: &Backend, status: &wire::StatusAnswer) -> Result<SwarmInfo> {
    let node = status
        .node
        .as_ref()
        .map(|id| wire::id::<NodeId>(id, "node"));
    let address: Option<SocketAddr> = wire::optional(status.advertise.clone(), "advertise")?;
    let managers: Vec<SocketAddr> = wire::list(status.managers.clone(), "managers")?;
    let peer = |it: &SocketAddr| Peer {
        node: String::new(),
        address: it.to_string(),
    };
    let node = node.transpose()?;
    let mut shown = SwarmInfo {
        node: node.map(|it| it.to_string()).unwrap_or_default(),
        address: address.map(|it| it.ip().to_string()).unwrap_or_default(),
        state: state_name(status),
        is_manager: rpc::is_manager(status),
        error: status.message.clone(),
        peers: managers.iter().map(peer).collect(),
        ..SwarmInfo::default()
    };
    if rpc::is_manager(status) {
        let added = tokio::time::timeout(LEADER_TIMEOUT, add_cluster(backend, &mut shown)).await;
        let no_leader = |_| Err(Error::internal(crate::phrases::NO_LEADER));
        if let Err(error) = added.unwrap_or_else(no_leader) {
            shown.error = error.message;
        }
    }
    Ok(shown)
}

async fn add_cluster(backend: &Backend, shown: &mut SwarmInfo) -> Result<()> {
    let nodes = backend.query(rpc::LIST_NODES).await?.nodes;
    shown.nodes = Some(nodes.len());
    let mut managers = Vec::new();
    for entry in nodes {
        let node: Node = wire::message(entry.node, "node")?;
        managers.extend(node.manager.map(|it| Peer {
            node: node.id.to_string(),
            address: it.address.to_string(),
        }));
    }
    (shown.managers, shown.peers) = (Some(managers.len()), managers);
    shown.cluster = Some(swarm::cluster_info(backend).await?);
    Ok(())
}

/// Reads the kinds of objects that a request for the disk usage selects. Without any, it selects all.
fn usage_types<'a>(types: impl Iterator<Item = &'a str>) -> Result<[bool; 4]> {
    let names = ["image", "container", "volume", "build-cache"];
    let types = Vec::from_iter(types);
    if let Some(other) = types.iter().find(|it| !names.contains(it)) {
        let names = names.join(", ");
        return Err(Error::invalid(format!(
            "type: \"{other}\" is not supported; use {names}"
        )));
    }
    Ok(names.map(|it| types.is_empty() || types.contains(&it)))
}

pub async fn disk_usage(call: Call) -> Reply {
    let selected = usage_types(call.params("type"))?;
    let backend = &call.backend;
    let stored = backend.query(rpc::STORED).await?;
    let mut images = Vec::new();
    for image in backend.query(rpc::LIST_IMAGES).await?.images {
        let mut shown = images::summary(&image)?;
        (shown.containers, shown.shared_size) = (image.used.into(), 0);
        images.push(shown);
    }
    let mut containers = Vec::new();
    for container in containers::all(backend).await? {
        let size = stored.container_bytes.get(&container.id).copied();
        let mut shown = containers::summary(container, call.access)?;
        shown.size = size.or(Some(0));
        containers.push(shown);
    }
    let mut volumes = Vec::new();
    for volume in backend.query(rpc::LIST_VOLUMES).await?.volumes {
        let size = stored.volume_bytes.get(&volume.name).copied();
        let mut shown = volumes::shown(&volume);
        shown.usage = Some(models::VolumeUsage {
            size: size.unwrap_or_default(),
            users: volume.users.len(),
        });
        volumes.push(shown);
    }
    let (mut shown, cache) = (Map::new(), crate::build::cache(&stored));
    let kinds = [
        ("Image", "Images", stored.images, to_json(&images)),
        (
            "Container",
            "Containers",
            stored.containers,
            to_json(&containers),
        ),
        ("Volume", "Volumes", stored.volumes, to_json(&volumes)),
        (
            "BuildCache",
            "BuildCache",
            stored.build_cache,
            to_json(&cache),
        ),
    ];
    for ((kind, list, usage, items), _) in kinds.into_iter().zip(selected).filter(|it| it.1) {
        let usage = usage.unwrap_or_default();
        if call.version < ApiVersion(1, 52) {
            shown.insert(list.to_owned(), items);
            shown.extend((kind == "Image").then(|| ("LayersSize".to_owned(), usage.bytes.into())));
            continue;
        }
        let usage = models::Usage {
            total: usage.total,
            active: usage.active,
            size: usage.bytes,
            reclaimable: usage.reclaimable,
            items: (call.param("verbose").is_none() || call.flag("verbose")).then_some(items),
        };
        shown.insert(format!("{kind}Usage"), to_json(&usage));
    }
    ok(&shown)
}

pub async fn plugins(_: Call) -> Reply {
    ok(&[(); 0])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_usage_has_the_types_that_are_asked_for() {
        let selected = |types: &[&str]| usage_types(types.iter().copied()).ok();
        assert_eq!(selected(&[]), Some([true; 4]));
        assert_eq!(
            selected(&["build-cache", "image"]),
            Some([true, false, false, true])
        );
        assert_eq!(selected(&["network"]), None);
    }
}
