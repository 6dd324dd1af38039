//! `skep system info` and `skep system prune`.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::process::ExitCode;

use serde_json::{Value, json};
use skep_client::{Prune, rpc};
use skep_proto::ids::{ClusterId, NodeId};
use skep_proto::wire;
use skep_proto::wire::DescribeAnswer;

use super::args::{InfoArgs, PruneArgs};
use crate::commands::client::Client;
use crate::commands::image;
use crate::commands::objects::{prune_options, run_prune};
use crate::output::size::{binary, decimal};
use crate::output::{self, Format};

/// The status of a daemon and the description of its machine.
struct SystemInfo {
    status: wire::StatusAnswer,
    machine: DescribeAnswer,
    /// The numbers of managers and nodes, if this node is a manager that can list them.
    nodes: Option<(usize, usize)>,
}

async fn fetch_info(client: &Client) -> anyhow::Result<SystemInfo> {
    let status = client.query(rpc::STATUS).await?;
    let machine = client.query(rpc::DESCRIBE).await?;
    // A stale read works on a manager without a quorum.
    let stale = wire::ListNodesRequest {
        read: Some(wire::Read { stale: true }),
        references: Vec::new(),
    };
    let nodes = if status.role() == wire::Role::Manager {
        client.once().call(rpc::LIST_NODES, &stale).await.ok()
    } else {
        None
    };
    let nodes = nodes.map(|response| {
        let nodes = response.nodes;
        let manages = |entry: &&wire::NodeEntry| {
            let node = entry.node.as_ref();
            node.is_some_and(|node| node.manager.is_some())
        };
        (nodes.iter().filter(manages).count(), nodes.len())
    });
    Ok(SystemInfo {
        status,
        machine,
        nodes,
    })
}

/// Runs `skep system info`.
///
/// # Errors
/// Returns an error to show to the user.
pub(crate) async fn about(client: &Client, args: InfoArgs) -> anyhow::Result<ExitCode> {
    let about = fetch_info(client).await?;
    let shown = fields(&about)?;
    match args.format {
        None | Some(Format::Table) => output::line(text(&shown).trim_end())?,
        Some(Format::Json) => output::line(&shown.to_string())?,
        Some(Format::Template(template)) => output::line(&template.run(&shown)?)?,
        Some(Format::Array | Format::TableOf(_)) => {
            anyhow::bail!("--format: \"array\" and \"table TEMPLATE\" are for lists")
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn id<T: wire::WireId + ToString>(bytes: Option<&Vec<u8>>, field: &str) -> anyhow::Result<String> {
    match bytes {
        None => Ok(String::new()),
        Some(bytes) => Ok(wire::id::<T>(bytes, field)?.to_string()),
    }
}

/// Returns the fields under Docker's names, where skep has an equivalent.
fn fields(about: &SystemInfo) -> anyhow::Result<Value> {
    let (status, machine) = (&about.status, &about.machine);
    let containers = [machine.running, machine.paused, machine.stopped];
    let manager = status.role() == wire::Role::Manager;
    let swarm = match status.state() {
        wire::LocalState::Active => "active",
        wire::LocalState::Locked => "locked",
        wire::LocalState::Pending => "pending",
        wire::LocalState::Error => "error",
        wire::LocalState::Inactive | wire::LocalState::Unspecified => "inactive",
    };
    let warnings: Vec<String> = machine
        .features
        .iter()
        .filter(|feature| !feature.present)
        .map(|feature| format!("the kernel has no {}", feature.name))
        .chain(machine.warnings.iter().cloned())
        .collect();
    let (managers, nodes) = about.nodes.unwrap_or_default();
    let own = status.advertise.clone().map(SocketAddr::try_from);
    let known: Vec<SocketAddr> = wire::list(status.managers.clone(), "managers")?;
    let known: BTreeSet<SocketAddr> = known.into_iter().collect();
    Ok(json!({
        "ID": id::<NodeId>(status.node.as_ref(), "node")?,
        "Name": status.hostname,
        "ServerVersion": status.engine,
        "Containers": containers.iter().fold(0_u32, |sum, count| sum.saturating_add(*count)),
        "ContainersRunning": machine.running,
        "ContainersPaused": machine.paused,
        "ContainersStopped": machine.stopped,
        "Images": machine.images,
        "Driver": "overlay",
        "CgroupVersion": if machine.cgroups == "unified" { "2" } else { "1" },
        "CgroupLayout": machine.cgroups,
        "CgroupControllers": machine.controllers,
        "KernelVersion": machine.kernel,
        "OperatingSystem": machine.system,
        "OSType": "linux",
        "Architecture": machine.arch,
        "NCPU": machine.cpus,
        "MemTotal": machine.memory,
        "DataRoot": machine.data_root,
        "ExecRoot": machine.exec_root,
        "Labels": machine.labels,
        "Features": machine.features.iter()
            .map(|feature| (feature.name.clone(), Value::from(feature.present)))
            .collect::<serde_json::Map<_, _>>(),
        "Warnings": warnings,
        "Swarm": {
            "LocalNodeState": swarm,
            "NodeID": id::<NodeId>(status.node.as_ref(), "node")?,
            "NodeAddr": own.transpose()?.map_or_else(String::new, |own| own.ip().to_string()),
            "RemoteManagers": known.iter().map(|it| json!({ "Addr": it.to_string() })).collect::<Value>(),
            "ControlAvailable": manager,
            "Error": status.message,
            "Managers": managers,
            "Nodes": nodes,
            "Connected": status.connected,
            "Cluster": { "ID": id::<ClusterId>(status.cluster.as_ref(), "cluster")? },
        },
    }))
}

/// Formats the fields as text, in the order of `docker info`.
fn text(about: &Value) -> String {
    let plain = |value: &Value| match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => {
            let items = items.iter().filter_map(Value::as_str);
            items.collect::<Vec<_>>().join(" ")
        }
        other => other.to_string(),
    };
    let mut text = String::new();
    let mut tell = |indent: &str, name: &str, value: &Value| {
        text.push_str(&format!("{indent}{name}: {}\n", plain(value)));
    };
    tell("", "Containers", &about["Containers"]);
    tell(" ", "Running", &about["ContainersRunning"]);
    tell(" ", "Paused", &about["ContainersPaused"]);
    tell(" ", "Stopped", &about["ContainersStopped"]);
    for (name, key) in [
        ("Images", "Images"),
        ("Server Version", "ServerVersion"),
        ("Storage Driver", "Driver"),
        ("Cgroup Version", "CgroupVersion"),
        ("Cgroup Layout", "CgroupLayout"),
        ("Cgroup Controllers", "CgroupControllers"),
    ] {
        tell("", name, &about[key]);
    }
    let swarm = &about["Swarm"];
    tell("", "Swarm", &swarm["LocalNodeState"]);
    if swarm["Error"] != "" {
        tell(" ", "Error", &swarm["Error"]);
    }
    if swarm["NodeID"] != "" {
        tell(" ", "NodeID", &swarm["NodeID"]);
        tell(" ", "Is Manager", &swarm["ControlAvailable"]);
        tell(" ", "ClusterID", &swarm["Cluster"]["ID"]);
        tell(" ", "Connected", &swarm["Connected"]);
        tell(" ", "Node Address", &swarm["NodeAddr"]);
    }
    if swarm["Nodes"] != 0 {
        tell(" ", "Managers", &swarm["Managers"]);
        tell(" ", "Nodes", &swarm["Nodes"]);
    }
    for (name, key) in [
        ("Kernel Version", "KernelVersion"),
        ("Operating System", "OperatingSystem"),
        ("OSType", "OSType"),
        ("Architecture", "Architecture"),
        ("CPUs", "NCPU"),
        ("Name", "Name"),
        ("ID", "ID"),
        ("Data Root Dir", "DataRoot"),
        ("Exec Root Dir", "ExecRoot"),
    ] {
        tell("", name, &about[key]);
    }
    let memory = about["MemTotal"].as_u64().unwrap_or_default();
    tell("", "Total Memory", &binary(memory).into());
    for (name, key) in [("Kernel Features", "Features"), ("Labels", "Labels")] {
        let Value::Object(fields) = &about[key] else {
            continue;
        };
        text.push_str(&format!("{name}:\n"));
        for (name, value) in fields {
            text.push_str(&format!(" {name}={}\n", plain(value)));
        }
    }
    for warning in about["Warnings"].as_array().into_iter().flatten() {
        text.push_str(&format!("WARNING: {}\n", plain(warning)));
    }
    text
}

/// Runs `skep system prune`.
///
/// # Errors
/// Returns an error to show to the user.
pub(crate) async fn prune(client: &Client, args: PruneArgs) -> anyhow::Result<ExitCode> {
    let images = if args.all {
        "all unused images"
    } else {
        "all unused untagged images"
    };
    let volumes = if args.volumes {
        ", and all unused anonymous volumes with their data,"
    } else {
        ""
    };
    let prompt = format!(
        "This removes the stopped standalone containers, the build cache and {images}{volumes} from this node. Are you sure? [y/N] "
    );
    if !args.force && !image::local::confirm(&prompt)? {
        return Ok(ExitCode::SUCCESS);
    }
    let mut options = prune_options(&[])?;
    options.before_ms = args.filter;
    // One step may free the space for whose lack another has failed, so all of them run.
    let mut steps = vec![crate::commands::standalone::prune_now(client, &options).await];
    if args.volumes {
        steps.push(prune_volumes(client).await);
    }
    steps.push(image::local::prune_now(client, args.all, args.filter).await);
    steps.push(crate::commands::build::prune_now(client, false, args.filter).await);
    let mut failures = Vec::from_iter(
        steps
            .iter()
            .filter_map(|it| Some(format!("{:#}", it.as_ref().err()?))),
    );
    failures.dedup();
    anyhow::ensure!(failures.is_empty(), "{}", failures.join("; "));
    let reclaimed = steps.into_iter().flatten().fold(0, u64::saturating_add);
    output::line(&format!("Total reclaimed space: {}", decimal(reclaimed)))?;
    Ok(ExitCode::SUCCESS)
}

/// Removes the unused anonymous volumes, and returns the bytes that they took.
async fn prune_volumes(client: &Client) -> anyhow::Result<u64> {
    let prune = Prune::volumes(client, &prune_options(&[])?).await?;
    run_prune(prune).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn info_shows_node_and_manager_addresses() {
        let at = |text: &str| wire::Address::from(text.parse::<SocketAddr>().expect(text));
        let about = SystemInfo {
            status: wire::StatusAnswer {
                advertise: Some(at("192.0.2.7:2377")),
                managers: vec![at("192.0.2.1:2377"), at("192.0.2.1:2377")],
                ..Default::default()
            },
            machine: DescribeAnswer::default(),
            nodes: None,
        };
        let swarm = &fields(&about).expect("fields")["Swarm"];
        assert_eq!(swarm["NodeAddr"], "192.0.2.7");
        assert_eq!(
            swarm["RemoteManagers"],
            json!([{ "Addr": "192.0.2.1:2377" }])
        );
    }

    #[test]
    fn a_node_without_a_cluster_reports_that_and_missing_kernel_features() {
        let about = SystemInfo {
            status: wire::StatusAnswer {
                state: wire::LocalState::Inactive.into(),
                hostname: "n1".into(),
                ..Default::default()
            },
            machine: DescribeAnswer {
                cgroups: "hybrid".into(),
                controllers: vec!["cpu".into(), "memory".into()],
                memory: 2 << 30,
                features: vec![wire::Feature {
                    name: "vxlan".into(),
                    present: false,
                }],
                ..Default::default()
            },
            nodes: None,
        };
        let text = text(&fields(&about).expect("fields"));
        for line in [
            "Swarm: inactive\n",
            "Cgroup Version: 1\n",
            "Cgroup Controllers: cpu memory\n",
            "Total Memory: 2.00GiB\n",
            "Name: n1\n",
            " vxlan=false\n",
            "WARNING: the kernel has no vxlan\n",
        ] {
            assert!(text.contains(line), "{line} is not in {text}");
        }
        assert!(!text.contains("NodeID"), "{text}");
    }
}
