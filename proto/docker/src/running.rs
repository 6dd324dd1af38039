//! A container of this node in the format of Docker's API.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use anyhow::Context;
use serde_json::{Map, Value, json};
use skep_proto::ids::NetworkId;
use skep_proto::network::Predefined;
use skep_proto::spec::{MountSource, PortSpec, Protocol, Seccomp, Swap, TaskSpec};
use skep_proto::standalone::{BRIDGE, StandaloneOptions};
use skep_proto::time::WallTime;
use skep_proto::wire::{self, v1};

use super::container::{devices, health, signal, ulimits};
use super::values::{texts, time};

/// Docker's value for an unset time.
const NEVER: &str = "0001-01-01T00:00:00Z";
/// The init binary that skep prepends to the command of a container with `--init`.
const INIT: &str = "/dev/skep-init";

/// Converts an inspect response.
///
/// # Errors
/// Fails if the response is malformed.
pub fn running(response: &v1::InspectContainerAnswer) -> anyhow::Result<Value> {
    let entry = response.container.as_ref();
    let it = entry.context("the response has no container")?;
    let spec = response.spec.clone().map(TaskSpec::try_from).transpose()?;
    let spec = spec.as_ref();
    let digest = spec.and_then(|spec| spec.container.image.digest);
    let ports = bindings(&published_ports(it)?, &Default::default());
    let networks = it
        .networks
        .iter()
        .map(|it| Ok((it.name.clone(), network(it)?)));
    let networks = networks.collect::<anyhow::Result<Map<_, _>>>()?;
    let mut shown = json!({
        "Id": it.id,
        "ID": it.id,
        "Name": format!("/{}", it.name),
        "Created": at(it.created_ms),
        "Path": it.command.first(),
        "Args": it.command.get(1..).unwrap_or_default(),
        "State": state(it, response.out_of_memory),
        "Image": digest.map_or_else(|| it.image.clone(), |digest| digest.to_string()),
        "LogPath": it.log_path,
        "RestartCount": 0,
        "Driver": "overlay",
        "Platform": "linux",
        "AppArmorProfile": "",
        "MountLabel": "",
        "ProcessLabel": "",
        "Mounts": it.mounts.iter().map(|it| mount(it, spec)).collect::<Value>(),
        "Config": config(it, response, spec),
        "HostConfig": host(it, spec, &ports),
        "NetworkSettings": {
            "Ports": ports,
            "Networks": networks,
            // Those of Docker's default bridge.
            "IPAddress": "",
            "IPPrefixLen": 0,
            "Gateway": "",
            "MacAddress": "",
        },
    });
    if let Some(state) = &it.standalone {
        add_standalone(&mut shown, state)?;
    }
    Ok(shown)
}

fn add_standalone(shown: &mut Value, state: &v1::StandaloneState) -> anyhow::Result<()> {
    let options: StandaloneOptions = wire::message(state.options.clone(), "options")?;
    shown["RestartCount"] = state.restarts.into();
    super::network::add_endpoints(shown, &options);
    let config = &mut shown["Config"];
    config["Domainname"] = options.domainname.clone().into();
    config["OpenStdin"] = options.open_stdin.into();
    config["StdinOnce"] = options.stdin_once.into();
    config["AttachStdin"] = options.stdin_once.into();
    shown["HostConfig"]["NetworkMode"] = options.first_network().into();
    crate::written::show(&options.written, shown);
    let host = &mut shown["HostConfig"];
    host["PortBindings"] = bindings(&options.ports, &options.range_ends);
    host["UTSMode"] = if options.host_uts { "host" } else { "" }.into();
    host["DeviceCgroupRules"] = json!(texts(&options.device_rules));
    host["PublishAllPorts"] = options.publish_all.into();
    host["AutoRemove"] = options.auto_remove.into();
    host["VolumesFrom"] = options.volumes_from.into();
    host["RestartPolicy"] = json!({ "Name": options.restart.name(), "MaximumRetryCount": options.restart.max_retries() });
    let settings = &mut shown["NetworkSettings"];
    if let Some(bridge) = settings["Networks"].get(BRIDGE).cloned() {
        for key in ["IPAddress", "IPPrefixLen", "Gateway", "MacAddress"] {
            settings[key] = bridge[key].clone();
        }
    }
    Ok(())
}

/// Returns the ports that a container publishes on its node.
///
/// # Errors
/// Fails if the entry is malformed.
pub fn published_ports(it: &v1::ContainerEntry) -> anyhow::Result<Vec<PortSpec>> {
    let of_task = it.ports.iter().map(|port| v1::PortSpec {
        protocol: port.protocol,
        target: port.target,
        published: Some(port.published),
        mode: port.mode,
        address: None,
    });
    let ports: Vec<v1::PortSpec> = match &it.standalone {
        Some(state) => state.ports.clone(),
        None => of_task.collect(),
    };
    Ok(wire::list(ports, "ports")?)
}

/// Returns where a port is open on its node; the port is 0 if it is not chosen yet.
pub fn host_endpoint(port: &PortSpec) -> SocketAddr {
    let address = port.address.unwrap_or(Ipv4Addr::UNSPECIFIED.into());
    SocketAddr::new(address, port.published.unwrap_or_default())
}

/// Whether `container prune` removes it. A task's container goes with its task.
pub fn is_prunable(it: &v1::ContainerEntry) -> bool {
    use v1::ContainerState::{Created, Exited};
    it.standalone.is_some() && matches!(it.state(), Created | Exited)
}

fn at(millis: u64) -> Value {
    match millis {
        0 => NEVER.into(),
        millis => time(WallTime::from_unix_millis(millis)),
    }
}

fn state(it: &v1::ContainerEntry, out_of_memory: bool) -> Value {
    let state = it.state();
    let is = |one| state == one;
    json!({
        "Status": state_name(state),
        "Running": is(v1::ContainerState::Running) || is(v1::ContainerState::Paused) || is(v1::ContainerState::Restarting),
        "Paused": is(v1::ContainerState::Paused),
        "Restarting": is(v1::ContainerState::Restarting),
        "OOMKilled": out_of_memory,
        "Dead": false,
        "Pid": it.pid.unwrap_or_default(),
        "ExitCode": it.exit_code.unwrap_or_default(),
        "Error": it.reason,
        "StartedAt": at(it.started_ms),
        "FinishedAt": at(it.ended_ms),
        "Health": it.health.as_ref().map(|health| json!({
            "Status": condition(health),
            "FailingStreak": health.failing,
            "Log": health.runs.iter().map(|run| json!({
                "Start": at(run.began_ms),
                "End": at(run.ended_ms),
                "ExitCode": run.code.unwrap_or(-1),
                "Output": run.output,
            })).collect::<Value>(),
        })),
    })
}

/// Returns Docker's name for a container state.
pub fn state_name(state: v1::ContainerState) -> &'static str {
    match state {
        v1::ContainerState::Running => "running",
        v1::ContainerState::Paused => "paused",
        v1::ContainerState::Exited => "exited",
        v1::ContainerState::Restarting => "restarting",
        v1::ContainerState::Created | v1::ContainerState::Unspecified => "created",
    }
}

/// Returns Docker's name for a health status.
pub fn condition(health: &v1::ContainerHealth) -> &'static str {
    match health.condition() {
        v1::HealthCondition::Healthy => "healthy",
        v1::HealthCondition::Unhealthy => "unhealthy",
        v1::HealthCondition::Starting | v1::HealthCondition::Unspecified => "starting",
    }
}

/// Returns the plugin of the volume that a spec mounts at `target`.
fn plugin_at<'a>(spec: &'a TaskSpec, target: &str) -> Option<&'a str> {
    let mut mounts = spec.container.mounts.iter();
    match &mounts
        .find(|it| Path::new(&it.target) == Path::new(target))?
        .source
    {
        MountSource::Volume(volume) => volume.plugin(),
        _ => None,
    }
}

fn mount(mount: &v1::ContainerMount, spec: Option<&TaskSpec>) -> Value {
    let mut shown = json!({
        "Type": match (mount.volume.as_str(), mount.source.as_str()) {
            ("", "") => "tmpfs",
            ("", _) => "bind",
            _ => "volume",
        },
        "Source": mount.source,
        "Destination": mount.target,
        "Mode": if mount.read_only { "ro" } else { "" },
        "RW": !mount.read_only,
        "Propagation": mount.propagation,
    });
    if !mount.volume.is_empty() {
        shown["Name"] = mount.volume.clone().into();
        let plugin = spec.and_then(|it| plugin_at(it, &mount.target));
        shown["Driver"] = plugin.unwrap_or("local").into();
    }
    shown
}

/// As `{"80/tcp": [{"HostIp": "0.0.0.0", "HostPort": "8080"}]}`.
/// The inverse of [`skep_proto::standalone::stop_timeout`].
fn stop_timeout(grace: std::time::Duration) -> i64 {
    let is_limited = grace < skep_proto::standalone::stop_timeout(-1);
    i64::try_from(grace.as_secs())
        .ok()
        .filter(|_| is_limited)
        .unwrap_or(-1)
}

fn bindings(ports: &[PortSpec], range_ends: &std::collections::BTreeMap<usize, u16>) -> Value {
    let mut shown = Map::new();
    for (index, port) in ports.iter().enumerate() {
        let protocol = match port.protocol {
            Protocol::Tcp => "tcp",
            Protocol::Udp => "udp",
        };
        let name = format!("{}/{protocol}", port.target);
        let mut published = port.published.map(|it| it.to_string()).unwrap_or_default();
        published.extend(range_ends.get(&index).map(|end| format!("-{end}")));
        let open = json!({ "HostIp": host_endpoint(port).ip().to_string(), "HostPort": published });
        let all = shown.entry(name).or_insert_with(|| json!([]));
        all.as_array_mut()
            .into_iter()
            .for_each(|all| all.push(open.clone()));
    }
    Value::Object(shown)
}

fn network(it: &v1::ContainerNetwork) -> anyhow::Result<Value> {
    Ok(json!({
        "NetworkID": wire::id::<NetworkId>(&it.id, "network")?.to_string(),
        "IPAddress": it.address,
        "IPPrefixLen": it.prefix,
        "Gateway": it.gateway,
        "MacAddress": it.mac,
        "Aliases": it.aliases,
    }))
}

/// Splits the command into Docker's `Entrypoint` and `Cmd`.
fn program<'a>(command: &'a [String], spec: Option<&TaskSpec>) -> (&'a [String], &'a [String]) {
    let typed = match command {
        [first, rest @ ..] if first == INIT => rest,
        whole => whole,
    };
    let (entrypoint, args) = spec.map_or((0, 0), |spec| {
        (spec.container.entrypoint.len(), spec.container.args.len())
    });
    let at = match (entrypoint, args) {
        (0, 0) => 0,
        (0, args) => typed.len().saturating_sub(args),
        (entrypoint, _) => entrypoint.min(typed.len()),
    };
    typed.split_at(at)
}

fn config(
    it: &v1::ContainerEntry,
    response: &v1::InspectContainerAnswer,
    spec: Option<&TaskSpec>,
) -> Value {
    let (entrypoint, args) = program(&it.command, spec);
    let container = spec.map(|spec| &spec.container);
    let hostname = response
        .env
        .iter()
        .find_map(|it| it.strip_prefix("HOSTNAME="));
    json!({
        "Hostname": hostname.unwrap_or_default(),
        "Domainname": "",
        "User": response.user,
        "AttachStdin": false,
        "AttachStdout": false,
        "AttachStderr": false,
        "OpenStdin": false,
        "StdinOnce": false,
        "Tty": container.is_some_and(|it| it.tty),
        "Env": response.env,
        "Entrypoint": entrypoint,
        "Cmd": args,
        "Image": it.image,
        "WorkingDir": response.workdir,
        "Labels": it.labels,
        "StopSignal": container.and_then(|it| it.stop_signal).map(signal).unwrap_or_default(),
        "StopTimeout": container.map(|it| stop_timeout(it.stop_grace)).unwrap_or_default(),
        "Healthcheck": container.and_then(|it| it.health.as_ref()).map(health),
    })
}

fn host(it: &v1::ContainerEntry, spec: Option<&TaskSpec>, ports: &Value) -> Value {
    let binds = it.mounts.iter().filter(|mount| !mount.source.is_empty());
    let binds = binds.map(|mount| {
        let from = match mount.volume.as_str() {
            "" => &mount.source,
            _ => &mount.volume,
        };
        let access = if mount.read_only { ":ro" } else { "" };
        format!("{from}:{}{access}", mount.target)
    });
    let predefined = spec.and_then(Predefined::of_task).map(Predefined::name);
    let mut shown = json!({
        "Binds": texts(binds),
        "PortBindings": ports,
        "NetworkMode": it.networks.first().map_or(predefined.unwrap_or("none"), |it| it.name.as_str()),
        "AutoRemove": false,
        "PublishAllPorts": false,
        "IpcMode": "private",
        "PidMode": "",
        "UTSMode": "",
        "CgroupnsMode": "private",
        "UsernsMode": "",
        "RestartPolicy": { "Name": "no", "MaximumRetryCount": 0 },
    });
    let Some(spec) = spec else { return shown };
    let (limits, container) = (&spec.limits, &spec.container);
    let privileges = &container.privileges;
    let security = [
        (privileges.no_new_privileges, "no-new-privileges"),
        (
            privileges.seccomp == Seccomp::Unconfined,
            "seccomp=unconfined",
        ),
    ];
    let asked = json!({
        "SecurityOpt": texts(security.into_iter().filter_map(|(is_set, name)| is_set.then_some(name))),
        "Devices": devices(&privileges.devices),
        "GroupAdd": container.groups,
        "MemorySwap": container.cgroup.swap.unwrap_or(Swap::Bytes(0)).plus(limits.memory.unwrap_or_default()),
        "MemorySwappiness": container.cgroup.swappiness,
        "Memory": limits.memory.unwrap_or_default(),
        "MemoryReservation": spec.reservations.memory,
        "NanoCpus": limits.nano_cpus.unwrap_or_default(),
        "PidsLimit": limits.pids.unwrap_or_default(),
        "Privileged": privileges.privileged,
        "ReadonlyRootfs": container.read_only,
        "CapAdd": privileges.cap_add,
        "CapDrop": privileges.cap_drop,
        "Dns": texts(&container.dns.servers),
        "DnsSearch": container.dns.search,
        "DnsOptions": container.dns.options,
        "ExtraHosts": texts(container.hosts.iter().map(|(name, address)| format!("{name}:{}", skep_proto::spec::host::address_text(*address)))),
        "Init": container.init,
        "OomScoreAdj": container.oom_score_adj,
        "ShmSize": container.shm_size.unwrap_or(64 << 20),
        "Sysctls": container.sysctls,
        "Ulimits": ulimits(&container.ulimits),
        "LogConfig": {
            "Type": spec.log.as_ref().map_or("json-file", |log| log.name.as_str()),
            "Config": spec.log.as_ref().map(|log| &log.options),
        },
    });
    if let (Value::Object(shown), Value::Object(asked)) = (&mut shown, asked) {
        shown.extend(asked);
        shown.extend(super::isolation::fields(container));
    }
    shown
}

#[cfg(test)]
#[path = "running_tests.rs"]
mod tests;
