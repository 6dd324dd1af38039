//! Ping, version, information and disk usage.

use std::net::SocketAddr;
use std::time::Duration;

use http::{HeaderValue, StatusCode};
use serde_json::{Value, json};
use skep_docker::read::ApiVersion;
use skep_proto::ids::NodeId;
use skep_proto::node::Node;
use skep_proto::wire::{self, v1};

use crate::error::{Error, Result};
use crate::request::{Call, now_ms};
use crate::response::{self, Reply, ok, without_nulls};
use crate::rpc::{self, Backend};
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

fn state_name(status: &v1::StatusAnswer) -> &'static str {
    match status.state() {
        v1::LocalState::Unspecified | v1::LocalState::Inactive => "inactive",
        v1::LocalState::Pending => "pending",
        v1::LocalState::Active => "active",
        v1::LocalState::Error => "error",
        v1::LocalState::Locked => "locked",
    }
}

pub async fn ping(call: Call) -> Reply {
    let swarm = match tokio::time::timeout(STATUS_TIMEOUT, call.backend.status()).await {
        Ok(Ok(status)) if rpc::is_manager(&status) => "active/manager",
        Ok(Ok(status)) if status.state() == v1::LocalState::Active => "active/worker",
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
    let machine = call
        .backend
        .call(rpc::DESCRIBE, &v1::DescribeRequest {})
        .await?;
    let arch = match machine.arch.as_str() {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    let details = json!({
        "ApiVersion": NEWEST.to_string(),
        "MinAPIVersion": OLDEST.to_string(),
        "Os": "linux",
        "Arch": arch,
        "KernelVersion": machine.kernel,
        "GitCommit": skep_proto::version::commit().unwrap_or_default(),
        "GoVersion": "",
    });
    let version = env!("CARGO_PKG_VERSION");
    let mut shown = details.clone();
    shown["Platform"] = json!({ "Name": "skep" });
    shown["Version"] = version.into();
    shown["Components"] = json!([{ "Name": "Engine", "Version": version, "Details": details }]);
    shown["Components"][0]["Details"]["Experimental"] = "false".into();
    ok(&shown)
}

pub async fn info(call: Call) -> Reply {
    let status = call.backend.status().await?;
    let machine = call
        .backend
        .call(rpc::DESCRIBE, &v1::DescribeRequest {})
        .await?;
    let swarm = swarm_info(&call.backend, &status).await?;
    let has = |controller: &str| machine.controllers.iter().any(|it| it == controller);
    let missing = machine.features.iter().filter(|it| !it.present);
    let warnings = missing.map(|it| format!("WARNING: the kernel has no {}", it.name));
    let warnings = Some(warnings.collect::<Vec<_>>()).filter(|it| !it.is_empty());
    let drivers = Vec::from_iter(skep_proto::volume_plugin::drivers(&machine.labels));
    let labels = machine
        .labels
        .iter()
        .map(|(name, value)| format!("{name}={value}"));
    ok(&json!({
        "ID": swarm["NodeID"],
        "Name": status.hostname,
        "ServerVersion": status.engine,
        "Containers": machine.running + machine.paused + machine.stopped,
        "ContainersRunning": machine.running,
        "ContainersPaused": machine.paused,
        "ContainersStopped": machine.stopped,
        "Images": machine.images,
        "Driver": "overlay",
        "DriverStatus": [],
        "DockerRootDir": machine.data_root,
        "Plugins": { "Volume": drivers, "Network": NETWORK_DRIVERS, "Authorization": null, "Log": LOG_DRIVERS },
        "MemoryLimit": has("memory"),
        "CpuCfsQuota": has("cpu"),
        "CpuCfsPeriod": has("cpu"),
        "PidsLimit": has("pids"),
        "CPUShares": has("cpu"),
        "CPUSet": has("cpuset"),
        "OomKillDisable": has("memory") && machine.cgroups != "unified",
        "LoggingDriver": "json-file",
        "CgroupDriver": "cgroupfs",
        "CgroupVersion": if machine.cgroups == "unified" { "2" } else { "1" },
        "KernelVersion": machine.kernel,
        "OperatingSystem": machine.system,
        "OSType": "linux",
        "Architecture": machine.arch,
        "NCPU": machine.cpus,
        "MemTotal": machine.memory,
        "SystemTime": skep_docker::time(skep_proto::time::WallTime::from_unix_millis(now_ms())),
        "IndexServerAddress": "https://index.docker.io/v1/",
        "Labels": labels.collect::<Value>(),
        "SecurityOptions": ["name=seccomp,profile=builtin"],
        "Debug": false,
        "ExperimentalBuild": false,
        "LiveRestoreEnabled": true,
        "Warnings": warnings,
        "Swarm": swarm,
    }))
}

async fn swarm_info(backend: &Backend, status: &v1::StatusAnswer) -> Result<Value> {
    let node = status
        .node
        .as_ref()
        .map(|id| wire::id::<NodeId>(id, "node"));
    let address: Option<SocketAddr> = wire::optional(status.advertise.clone(), "advertise")?;
    let managers: Vec<SocketAddr> = wire::list(status.managers.clone(), "managers")?;
    let managers = managers
        .iter()
        .map(|it| json!({ "NodeID": "", "Addr": it.to_string() }));
    let mut shown = json!({
        "NodeID": node.transpose()?.map(|it| it.to_string()).unwrap_or_default(),
        "NodeAddr": address.map(|it| it.ip().to_string()).unwrap_or_default(),
        "LocalNodeState": state_name(status),
        "ControlAvailable": rpc::is_manager(status),
        "Error": status.message,
        "RemoteManagers": managers.collect::<Value>(),
    });
    if rpc::is_manager(status) {
        let added = tokio::time::timeout(LEADER_TIMEOUT, add_cluster(backend, &mut shown)).await;
        let no_leader = |_| {
            Err(Error::internal(
                "the cluster has no leader; more than half of the managers must be up",
            ))
        };
        if let Err(error) = added.unwrap_or_else(no_leader) {
            shown["Error"] = error.message.into();
        }
    }
    Ok(without_nulls(shown))
}

async fn add_cluster(backend: &Backend, shown: &mut Value) -> Result<()> {
    let nodes = backend
        .call(rpc::LIST_NODES, &Default::default())
        .await?
        .nodes;
    shown["Nodes"] = nodes.len().into();
    let mut managers = Vec::new();
    for entry in nodes {
        let node: Node = wire::message(entry.node, "node")?;
        let shown = |it: &skep_proto::node::ManagerStatus| json!({ "NodeID": node.id.to_string(), "Addr": it.address.to_string() });
        managers.extend(node.manager.as_ref().map(shown));
    }
    shown["Managers"] = managers.len().into();
    shown["RemoteManagers"] = managers.into();
    shown["Cluster"] = swarm::cluster_info(backend).await?;
    Ok(())
}

pub async fn disk_usage(call: Call) -> Reply {
    let backend = &call.backend;
    let stored = backend.call(rpc::STORED, &v1::StoredRequest {}).await?;
    let mut images = Vec::new();
    for image in backend
        .call(rpc::LIST_IMAGES, &Default::default())
        .await?
        .images
    {
        let mut shown = images::summary(&image)?;
        shown["Containers"] = u8::from(image.used).into();
        shown["SharedSize"] = 0.into();
        images.push(shown);
    }
    let mut containers = Vec::new();
    for container in containers::all(backend).await? {
        let size = stored.container_bytes.get(&container.id).copied();
        let mut shown = containers::summary(container, call.access)?;
        shown["SizeRw"] = size.unwrap_or_default().into();
        containers.push(shown);
    }
    let mut volumes = Vec::new();
    for volume in backend
        .call(rpc::LIST_VOLUMES, &Default::default())
        .await?
        .volumes
    {
        let size = stored.volume_bytes.get(&volume.name).copied();
        let mut shown = volumes::shown(&volume);
        shown["UsageData"] =
            json!({ "Size": size.unwrap_or_default(), "RefCount": volume.users.len() });
        volumes.push(shown);
    }
    let mut shown = json!({});
    let legacy = call.version < ApiVersion(1, 52);
    if legacy {
        shown = json!({ "LayersSize": stored.images.unwrap_or_default().bytes });
    }
    for (kind, usage, items) in [
        ("Image", stored.images, images),
        ("Container", stored.containers, containers),
        ("Volume", stored.volumes, volumes),
        (
            "BuildCache",
            stored.build_cache,
            crate::build::cache(&stored),
        ),
    ] {
        let usage = usage.unwrap_or_default();
        match legacy {
            true if kind == "BuildCache" => shown[kind] = items.into(),
            true => shown[format!("{kind}s")] = items.into(),
            false => {
                shown[format!("{kind}Usage")] = json!({
                    "TotalCount": usage.total,
                    "ActiveCount": usage.active,
                    "TotalSize": usage.bytes,
                    "Reclaimable": usage.reclaimable,
                    "Items": items,
                });
            }
        }
    }
    ok(&shown)
}

pub async fn plugins(_: Call) -> Reply {
    ok(&json!([]))
}
