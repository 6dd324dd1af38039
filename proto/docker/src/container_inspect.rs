//! A container of this node in the format of Docker's API.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use anyhow::Context;
use serde_json::{Map, Value};
use skep_proto::endpoint::Link;
use skep_proto::ids::NetworkId;
use skep_proto::network::Predefined;
use skep_proto::spec::host::address_text;
use skep_proto::spec::{MountSource, PortSpec, Seccomp, Swap, TaskSpec, profiles};
use skep_proto::standalone::{BRIDGE, StandaloneOptions};
use skep_proto::time::WallTime;
use skep_proto::wire;

use crate::container::{device, health, signal, ulimit};
use crate::isolation;
use crate::model::{self, PortMap, given, to_json};
use crate::names::{PROTOCOLS, name};
use crate::values::{rfc3339, signed, texts};

/// Docker's value for an unset time.
const NEVER: &str = "0001-01-01T00:00:00Z";
/// The init binary that skep prepends to the command of a container with `--init`.
const INIT: &str = "/dev/skep-init";

/// Converts an inspect response.
///
/// # Errors
/// Fails if the response is malformed.
pub fn running(response: &wire::InspectContainerAnswer) -> anyhow::Result<Value> {
    let entry = response.container.as_ref();
    let it = entry.context("the response has no container")?;
    let spec = response.spec.clone().map(TaskSpec::try_from).transpose()?;
    let spec = spec.as_ref();
    let digest = spec.and_then(|spec| spec.container.image.digest);
    let ports = bindings(&published_ports(it)?, &Default::default());
    let networks = it.networks.iter().map(network);
    let mut shown = model::Container {
        id: it.id.clone(),
        template_id: it.id.clone(),
        name: format!("/{}", it.name),
        created: at(it.created_ms),
        path: it.command.first().cloned(),
        args: texts(it.command.iter().skip(1)),
        state: state(it, response.out_of_memory),
        image: digest.map_or_else(|| it.image.clone(), |digest| digest.to_string()),
        log_path: it.log_path.clone(),
        driver: "overlay",
        platform: "linux",
        mounts: it.mounts.iter().map(|it| mount(it, spec)).collect(),
        config: config(it, response, spec),
        host: host(it, spec, ports.clone()),
        network: model::NetworkSettings {
            ports,
            networks: networks.collect::<anyhow::Result<_>>()?,
            bridge: address(&Default::default()),
        },
        ..Default::default()
    };
    shown.apparmor_profile = shown
        .config
        .labels
        .remove(profiles::APPLIED_LABEL)
        .unwrap_or_default();
    let Some(state) = &it.standalone else {
        return Ok(to_json(&shown));
    };
    let options: StandaloneOptions = wire::message(state.options.clone(), "options")?;
    shown.restarts = state.restarts;
    if spec.is_some_and(|it| skep_proto::standalone::has_host_cgroupns(&it.container)) {
        shown.host.cgroupns_mode = "host".to_owned();
    }
    add_options(&mut shown, &options);
    add_endpoints(&mut shown, &options);
    let mut shown = to_json(&shown);
    crate::container_as_submitted::show(&options.written, &mut shown);
    Ok(shown)
}

fn add_options(shown: &mut model::Container, options: &StandaloneOptions) {
    let (config, host) = (&mut shown.config, &mut shown.host);
    config.domainname = options.domainname.clone();
    config.open_stdin = options.open_stdin;
    config.stdin_once = options.stdin_once;
    config.attach_stdin = options.stdin_once;
    config.mac = options.mac.map(|it| it.to_string());
    let exposed = |port: &String| (port.clone(), Map::new().into());
    config.exposed = given(options.exposed.iter().map(exposed).collect());
    let legacy = |it: &Link| format!("/{}:{}/{}", it.container, shown.name, it.alias);
    host.links = given(options.links.iter().map(legacy).collect());
    host.network_mode = options.first_network();
    host.port_bindings = bindings(&options.ports, &options.range_ends);
    host.uts_mode = if options.host_uts { "host" } else { "" }.to_owned();
    host.device_rules = Some(texts(&options.device_rules));
    host.publish_all = options.publish_all;
    host.auto_remove = options.auto_remove;
    host.volumes_from = Some(options.volumes_from.clone());
    host.restart.name = options.restart.name().to_owned();
    host.restart.max_retries = options.restart.max_retries();
}

/// Adds what the user set for a container's networks.
fn add_endpoints(shown: &mut model::Container, options: &StandaloneOptions) {
    let settings = &mut shown.network;
    for port in options.exposed.iter().filter(|_| shown.state.running) {
        settings.ports.entry(port.clone()).or_default();
    }
    for used in &options.endpoints {
        let endpoint = settings.networks.entry(used.network.clone()).or_default();
        let address = used.address.map(|it| it.to_string());
        endpoint.ipam = Some(address.map(|address| model::EndpointIpam { address }));
        endpoint.links = Some(given(texts(&used.links)));
    }
    if let Some(bridge) = settings.networks.get(BRIDGE) {
        settings.bridge = bridge.address.clone().unwrap_or_default();
    }
}

/// Returns the ports that a container publishes on its node.
///
/// # Errors
/// Fails if the entry is malformed.
pub fn published_ports(it: &wire::ContainerEntry) -> anyhow::Result<Vec<PortSpec>> {
    let of_task = it.ports.iter().map(|port| wire::PortSpec {
        protocol: port.protocol,
        target: port.target,
        published: Some(port.published),
        mode: port.mode,
        address: None,
    });
    let ports: Vec<wire::PortSpec> = match &it.standalone {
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
pub fn is_prunable(it: &wire::ContainerEntry) -> bool {
    use wire::ContainerState::{Created, Exited};
    it.standalone.is_some() && matches!(it.state(), Created | Exited)
}

fn at(millis: u64) -> String {
    match millis {
        0 => NEVER.into(),
        millis => rfc3339(WallTime::from_unix_millis(millis)),
    }
}

fn state(it: &wire::ContainerEntry, oom_killed: bool) -> model::State {
    use wire::ContainerState::{Paused, Restarting, Running};
    let run = |run: &wire::HealthRun| model::HealthRun {
        start: at(run.began_ms),
        end: at(run.ended_ms),
        exit_code: run.code.unwrap_or(-1),
        output: run.output.clone(),
    };
    model::State {
        status: state_name(it.state()),
        running: matches!(it.state(), Running | Paused | Restarting),
        paused: it.state() == Paused,
        restarting: it.state() == Restarting,
        oom_killed,
        dead: false,
        pid: it.pid(),
        exit_code: it.exit_code(),
        error: it.reason.clone(),
        started: at(it.started_ms),
        finished: at(it.ended_ms),
        health: it.health.as_ref().map(|health| model::Health {
            status: condition(health),
            failing: health.failing,
            log: health.runs.iter().map(run).collect(),
        }),
    }
}

/// Returns Docker's name for a container state.
pub fn state_name(state: wire::ContainerState) -> &'static str {
    match state {
        wire::ContainerState::Running => "running",
        wire::ContainerState::Paused => "paused",
        wire::ContainerState::Exited => "exited",
        wire::ContainerState::Restarting => "restarting",
        wire::ContainerState::Created | wire::ContainerState::Unspecified => "created",
    }
}

/// Returns Docker's name for a health status.
pub fn condition(health: &wire::ContainerHealth) -> &'static str {
    match health.condition() {
        wire::HealthCondition::Healthy => "healthy",
        wire::HealthCondition::Unhealthy => "unhealthy",
        wire::HealthCondition::Starting | wire::HealthCondition::Unspecified => "starting",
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

fn mount(mount: &wire::ContainerMount, spec: Option<&TaskSpec>) -> model::MountPoint {
    let plugin = spec.and_then(|it| plugin_at(it, &mount.target));
    model::MountPoint {
        kind: match (mount.volume.as_str(), mount.source.as_str()) {
            ("", "") => "tmpfs",
            ("", _) => "bind",
            _ => "volume",
        },
        name: given(mount.volume.clone()),
        driver: (!mount.volume.is_empty()).then(|| plugin.unwrap_or("local").to_owned()),
        source: mount.source.clone(),
        target: mount.target.clone(),
        mode: if mount.read_only { "ro" } else { "" },
        writable: !mount.read_only,
        propagation: mount.propagation.clone(),
    }
}

/// The inverse of [`skep_proto::standalone::stop_timeout`].
fn stop_timeout(grace: std::time::Duration) -> i64 {
    let is_limited = grace < skep_proto::standalone::stop_timeout(-1);
    i64::try_from(grace.as_secs())
        .ok()
        .filter(|_| is_limited)
        .unwrap_or(-1)
}

fn bindings(ports: &[PortSpec], range_ends: &BTreeMap<usize, u16>) -> PortMap {
    let mut shown = PortMap::new();
    for (index, it) in ports.iter().enumerate() {
        let key = format!("{}/{}", it.target, name(PROTOCOLS, it.protocol));
        let mut port = it.published.map(|it| it.to_string()).unwrap_or_default();
        port.extend(range_ends.get(&index).map(|end| format!("-{end}")));
        let address = host_endpoint(it).ip().to_string();
        let all = shown.entry(key).or_default().get_or_insert_default();
        all.push(model::PortBinding { address, port });
    }
    shown
}

fn network(it: &wire::ContainerNetwork) -> anyhow::Result<(String, model::EndpointSettings)> {
    let settings = model::EndpointSettings {
        network: Some(wire::id::<NetworkId>(&it.id, "network")?.to_string()),
        aliases: Some(it.aliases.clone()),
        address: Some(address(it)),
        ..Default::default()
    };
    Ok((it.name.clone(), settings))
}

fn address(it: &wire::ContainerNetwork) -> model::EndpointAddress {
    model::EndpointAddress {
        ip: Some(it.address.clone()),
        prefix: Some(it.prefix),
        gateway: Some(it.gateway.clone()),
        mac: Some(it.mac.clone()),
    }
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
        // `[""]` has cleared the entrypoint.
        _ if spec.is_some_and(|it| it.container.entrypoint == [""]) => 0,
        (0, 0) => 0,
        (0, args) => typed.len().saturating_sub(args),
        (entrypoint, _) => entrypoint.min(typed.len()),
    };
    typed.split_at(at)
}

fn config(
    it: &wire::ContainerEntry,
    response: &wire::InspectContainerAnswer,
    spec: Option<&TaskSpec>,
) -> model::Config {
    let (entrypoint, args) = program(&it.command, spec);
    let container = spec.map(|spec| &spec.container);
    let mut env = response.env.iter();
    let hostname = env.find_map(|it| it.strip_prefix("HOSTNAME="));
    let stop_signal = container.and_then(|it| it.stop_signal);
    model::Config {
        hostname: hostname.unwrap_or_default().to_owned(),
        user: response.user.clone(),
        tty: container.is_some_and(|it| it.tty),
        env: response.env.clone(),
        entrypoint: Some(model::Words(entrypoint.to_vec())),
        cmd: model::Words(args.to_vec()),
        image: it.image.clone(),
        working_dir: response.workdir.clone(),
        labels: it.labels.clone(),
        stop_signal: stop_signal.map(signal).unwrap_or_default(),
        stop_timeout: Some(container.map_or(0, |it| stop_timeout(it.stop_grace))),
        healthcheck: container.and_then(|it| it.health.as_ref()).map(health),
        ..Default::default()
    }
}

fn host(it: &wire::ContainerEntry, spec: Option<&TaskSpec>, ports: PortMap) -> model::HostConfig {
    let binds = it.mounts.iter().filter(|mount| !mount.source.is_empty());
    let binds = binds.map(|mount| {
        let from = match mount.volume.as_str() {
            "" => &mount.source,
            _ => &mount.volume,
        };
        let access = if mount.read_only { ":ro" } else { "" };
        format!("{from}:{}{access}", mount.target)
    });
    let predefined = spec
        .and_then(TaskSpec::predefined_network)
        .map(Predefined::name);
    let network = it.networks.first().map(|it| it.name.as_str());
    let namespaces = spec.map(|it| it.container.namespaces.clone());
    model::HostConfig {
        binds: binds.collect(),
        port_bindings: ports,
        network_mode: network.or(predefined).unwrap_or("none").to_owned(),
        cgroupns_mode: "private".to_owned(),
        restart: model::ContainerRestart {
            name: "no".to_owned(),
            max_retries: 0,
        },
        namespaces: isolation::namespaces(&namespaces.unwrap_or_default(), true),
        settings: spec.map(settings),
        ..Default::default()
    }
}

fn settings(spec: &TaskSpec) -> model::HostSettings {
    let (limits, container) = (&spec.limits, &spec.container);
    let privileges = &container.privileges;
    let is_unconfined = privileges.seccomp == Seccomp::Unconfined;
    let profile = container.labels.get(Seccomp::PROFILE_LABEL);
    let profile = profile.map(|json| format!("seccomp={json}"));
    let apparmor = container.labels.get(profiles::APPARMOR_LABEL);
    let apparmor = apparmor.map(|name| format!("apparmor={name}"));
    let security = [
        privileges.no_new_privileges.then_some("no-new-privileges"),
        is_unconfined.then_some("seccomp=unconfined"),
        profile.as_deref(),
        apparmor.as_deref(),
    ];
    let host = |(name, address): &(String, _)| format!("{name}:{}", address_text(*address));
    let memory = limits.memory.unwrap_or_default();
    let swap = container.cgroup.swap.unwrap_or(Swap::Bytes(0));
    let log = spec.log.as_ref();
    model::HostSettings {
        security: texts(security.into_iter().flatten()),
        devices: privileges.devices.iter().map(device).collect(),
        groups: container.groups.clone(),
        privileged: privileges.privileged,
        read_only: container.read_only,
        cap_add: privileges.cap_add.clone(),
        cap_drop: privileges.cap_drop.clone(),
        dns: texts(&container.dns.servers),
        dns_search: container.dns.search.clone(),
        dns_options: container.dns.options.clone(),
        extra_hosts: container.hosts.iter().map(host).collect(),
        init: container.init,
        oom_score_adj: container.oom_score_adj,
        shm_size: container.shm_size.unwrap_or(64 << 20),
        sysctls: container.sysctls.clone(),
        ulimits: container.ulimits.iter().map(ulimit).collect(),
        log: model::LogConfig {
            driver: log.map_or("json-file", |it| &it.name).to_owned(),
            options: log.map(|it| it.options.clone()),
        },
        resources: model::HostResources {
            memory: signed(memory),
            memory_reservation: signed(spec.reservations.memory),
            memory_swap: swap.plus(memory),
            nano_cpus: limits.nano_cpus.map_or(0, signed),
            pids: Some(limits.pids.map_or(0, signed)),
            cgroup: isolation::cgroup(&container.cgroup, true),
        },
    }
}

#[cfg(test)]
mod tests;
