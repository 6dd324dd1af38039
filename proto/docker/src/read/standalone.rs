//! Reads the body of `POST /containers/create`. Pure.
//!
//! A field that skep cannot honour is an error.

use anyhow::{Context, Error, Result, bail};
use serde_json::Value;
use skep_proto::endpoint::{EndpointConfig, Link, exposed_ports};
use skep_proto::spec::{
    ContainerSpec, LogDriver, MountSource, PortSpec, Privileges, Protocol, PublishMode, Seccomp,
    TaskSpec, host,
};
use skep_proto::standalone::{Restart, StandaloneOptions, StandaloneSpec, stop_timeout};
use skep_proto::{mount as mount_syntax, port, unit};

use super::container::{device, health, ulimits};
use super::{Reader, choice, finish_strictly, mount, nonzero, number, parse};
use crate::DockerFields;

/// Removes a member whose keys are data, which [`DockerFields`] cannot list.
fn take(object: &mut Value, key: &str) -> Value {
    let members = object.as_object_mut();
    members.and_then(|it| it.remove(key)).unwrap_or_default()
}

fn entries(key: &str, value: Value) -> Result<serde_json::Map<String, Value>> {
    match value {
        Value::Object(entries) => Ok(entries),
        Value::Null => Ok(serde_json::Map::new()),
        _ => bail!("{key}: the value has the wrong JSON type"),
    }
}

/// Reads a standalone container.
///
/// # Errors
/// Names the field that is invalid or not supported.
pub fn standalone(reader: &mut Reader, mut json: Value) -> Result<StandaloneSpec> {
    let written = crate::written::record(&json);
    let mut host = take(&mut json, "HostConfig");
    let bindings = entries("PortBindings", take(&mut host, "PortBindings"))?;
    let size: Option<(u16, u16)> = serde_json::from_value(take(&mut host, "ConsoleSize"))
        .context("ConsoleSize: expected rows and columns")?;
    let volumes = entries("Volumes", take(&mut json, "Volumes"))?;
    let exposed = entries("ExposedPorts", take(&mut json, "ExposedPorts"))?;
    let endpoints = json
        .get_mut("NetworkingConfig")
        .map(|it| take(it, "EndpointsConfig"));
    let endpoints = entries("EndpointsConfig", endpoints.unwrap_or_default())?;
    let (mut fields, mut host) = (DockerFields::new(json), DockerFields::new(host));
    let mut task = TaskSpec::new(config(reader, &mut fields)?);
    let mut options = StandaloneOptions {
        publish_all: host.flag("PublishAllPorts"),
        restart: restart_policy(host.below("RestartPolicy"))?,
        auto_remove: host.flag("AutoRemove"),
        open_stdin: fields.flag("OpenStdin"),
        stdin_once: fields.flag("StdinOnce"),
        written,
        host_uts: choice(&mut host, "UTSMode", &[("private", false), ("host", true)])?,
        domainname: fields.text("Domainname").unwrap_or_default(),
        device_rules: parsed_list(&mut host, "DeviceCgroupRules")?,
        terminal: size.filter(|(rows, columns)| *rows > 0 && *columns > 0),
        volumes_from: host.texts("VolumesFrom"),
        ..StandaloneOptions::default()
    };
    options
        .set_networks(networks(&mut fields, &mut host, endpoints)?)
        .map_err(Error::msg)?;
    let mode = options.first_network();
    crate::written::record_network_mode(&mut options.written, &mode);
    for text in exposed.keys() {
        let ports = exposed_ports(text).map_err(Error::msg);
        options.exposed.extend(ports.context("ExposedPorts")?);
    }
    for (target, bound) in bindings {
        ports(&target, bound, &mut options).context("PortBindings")?;
    }
    reader.warnings.extend(options.discard_unusable_ports());
    let driver = host.text("VolumeDriver").filter(|it| it != "local");
    options.create_sources = mounts(reader, &mut host, &mut task.container, driver.as_ref())?;
    for text in volumes.keys() {
        let mut anonymous = mount_syntax::short(text)
            .map_err(Error::msg)
            .context("Volumes")?;
        set_driver(&mut anonymous.source, driver.as_ref());
        let mounts = &mut task.container.mounts;
        if mounts.iter().all(|it| it.target != anonymous.target) {
            mounts.push(anonymous);
        }
    }
    resources(&mut host, &mut task)?;
    settings(&mut host, &mut task.container)?;
    privileges(&mut host, &mut task.container.privileges)?;
    // The first three say what the client does next, and the others are for images or for the client itself.
    fields.forget(&["AttachStdin", "AttachStdout", "AttachStderr", "ArgsEscaped"]);
    // The name is a query parameter, which some clients repeat here.
    fields.forget(&["Name"]);
    host.forget(&["ContainerIDFile"]);
    finish_strictly("HostConfig", host)?;
    finish_strictly("", fields)?;
    Ok(StandaloneSpec { task, options })
}

/// Lists the networks, that of `NetworkMode` first. That one gets the container's `MacAddress` and `Links`.
fn networks(
    config: &mut DockerFields,
    host: &mut DockerFields,
    mut endpoints: serde_json::Map<String, Value>,
) -> Result<Vec<EndpointConfig>> {
    // Clients send this mode along with the endpoints that they mean.
    let mode = host.text("NetworkMode").filter(|it| it != "default");
    let mode = mode.or_else(|| endpoints.is_empty().then(|| "default".to_owned()));
    let first = mode.map(|name| (endpoints.remove(&name).unwrap_or_default(), name));
    let all = first
        .map(|(settings, name)| (name, settings))
        .into_iter()
        .chain(endpoints);
    let all = all.map(|(name, settings)| endpoint(name, DockerFields::new(settings)));
    let mut all: Vec<EndpointConfig> = all.collect::<Result<_>>()?;
    if let Some(first) = all.first_mut() {
        first.mac = first.mac.or(parsed(config, "MacAddress")?);
        let mut more: Vec<Link> = parsed_list(host, "Links")?;
        more.retain(|it| !first.links.contains(it));
        first.links.append(&mut more);
    }
    Ok(all)
}

fn parsed<T: std::str::FromStr<Err: std::fmt::Display>>(
    fields: &mut DockerFields,
    key: &str,
) -> Result<Option<T>> {
    let value = fields.text(key).map(|it| it.parse()).transpose();
    value.map_err(|reason| Error::msg(format!("{key}: {reason}")))
}

fn parsed_list<T: std::str::FromStr<Err = String>>(
    fields: &mut DockerFields,
    key: &'static str,
) -> Result<Vec<T>> {
    let all: Result<Vec<T>, String> = fields.texts(key).iter().map(|it| it.parse()).collect();
    all.map_err(Error::msg).context(key)
}

/// Reads Docker's `EndpointSettings` for a network.
///
/// # Errors
/// Fails on a setting that is not supported, such as an IPv6 address.
pub fn endpoint(network: String, mut fields: DockerFields) -> Result<EndpointConfig> {
    let mut ipam = fields.below("IPAMConfig");
    let used = EndpointConfig {
        aliases: fields.texts("Aliases"),
        address: parsed(&mut ipam, "IPv4Address")?,
        mac: parsed(&mut fields, "MacAddress")?,
        links: parsed_list(&mut fields, "Links")?,
        ..EndpointConfig::on(network)
    };
    // They describe an existing endpoint. Clients send them back, and Docker ignores them.
    fields.forget(&[
        "NetworkID",
        "EndpointID",
        "IPAddress",
        "IPPrefixLen",
        "Gateway",
        "DNSNames",
    ]);
    finish_strictly("IPAMConfig", ipam)?;
    finish_strictly("EndpointConfig", fields)?;
    Ok(used)
}

/// Reads Docker's `RestartPolicy`.
///
/// # Errors
/// Fails if it is invalid.
pub fn restart_policy(mut fields: DockerFields) -> Result<Restart> {
    let name = fields.text("Name").unwrap_or_default();
    let text = match nonzero::<u32>(&mut fields, "MaximumRetryCount")? {
        Some(limit) => format!("{name}:{limit}"),
        None => name,
    };
    finish_strictly("RestartPolicy", fields)?;
    text.parse().map_err(Error::msg::<String>)
}

fn config(reader: &mut Reader, fields: &mut DockerFields) -> Result<ContainerSpec> {
    let mut spec = ContainerSpec::new(
        fields
            .text("Image")
            .context("Image: an image is required")?,
    );
    spec.labels = fields.table("Labels");
    spec.entrypoint = fields.texts("Entrypoint");
    spec.args = fields.texts("Cmd");
    spec.env = fields.texts("Env");
    spec.hostname = fields.text("Hostname");
    spec.workdir = fields.text("WorkingDir");
    spec.user = fields.text("User");
    spec.tty = fields.flag("Tty");
    let signal = fields.text("StopSignal").map(|it| unit::signal(&it));
    spec.stop_signal = signal
        .transpose()
        .map_err(Error::msg)
        .context("StopSignal")?;
    if let Some(seconds) = number(fields, "StopTimeout")? {
        spec.stop_grace = stop_timeout(seconds);
    }
    spec.health = health(reader, fields.below("Healthcheck"), None)?;
    Ok(spec)
}

/// Reads the bindings of one port, such as `80/tcp`.
fn ports(target: &str, bound: Value, options: &mut StandaloneOptions) -> Result<()> {
    let mut outer = DockerFields::new(serde_json::json!({ target: bound }));
    for mut binding in outer.items(target) {
        let published = binding.text("HostPort").unwrap_or_default();
        let address = port::host_address(&binding.text("HostIp").unwrap_or_default());
        finish_strictly(target, binding)?;
        let text = format!("{published}:{target}");
        let parsed =
            port::ports(&text).map_err(|reason| Error::msg(format!("\"{text}\" {reason}")))?;
        let address = address.map_err(Error::msg)?;
        let all = parsed.iter().map(|one| {
            Ok(PortSpec {
                protocol: match one.protocol.as_str() {
                    "tcp" => Protocol::Tcp,
                    "udp" => Protocol::Udp,
                    other => bail!("the protocol {other} is not supported; use tcp or udp"),
                },
                target: one.target,
                published: one.published,
                mode: PublishMode::Host,
                address,
            })
        });
        options.publish(all.collect::<Result<_>>()?);
    }
    finish_strictly("", outer)
}

/// Applies `VolumeDriver`, which is for the volumes of `Binds` and `Volumes`.
fn set_driver(source: &mut MountSource, driver: Option<&String>) {
    if let MountSource::Volume(volume) = source {
        volume.driver = driver.cloned();
    }
}

/// Returns the bind sources that are created if they are missing.
fn mounts(
    reader: &mut Reader,
    host: &mut DockerFields,
    spec: &mut ContainerSpec,
    driver: Option<&String>,
) -> Result<Vec<String>> {
    let mut sources = Vec::new();
    for text in host.texts("Binds") {
        let mut mount = mount_syntax::short(&text)
            .map_err(Error::msg)
            .context("Binds")?;
        if let MountSource::Bind { path, .. } = &mount.source {
            sources.push(path.clone());
        }
        set_driver(&mut mount.source, driver);
        spec.mounts.push(mount);
    }
    for fields in host.items("Mounts") {
        spec.mounts.push(mount::read(reader, fields, &[])?);
    }
    for (target, options) in host.table("Tmpfs") {
        let mount = mount_syntax::tmpfs(&format!("{target}:{options}"));
        spec.mounts
            .push(mount.map_err(Error::msg).context("Tmpfs")?);
    }
    Ok(sources)
}

fn resources(host: &mut DockerFields, task: &mut TaskSpec) -> Result<()> {
    super::resources(host)?.apply(task)?;
    let mut log = host.below("LogConfig");
    let (name, options) = (log.text("Type"), log.table("Config"));
    if name.is_some() || !options.is_empty() {
        let name = name.unwrap_or_else(|| "json-file".to_owned());
        task.log = Some(LogDriver { name, options });
    }
    finish_strictly("LogConfig", log)
}

fn settings(fields: &mut DockerFields, spec: &mut ContainerSpec) -> Result<()> {
    spec.groups = fields.texts("GroupAdd");
    spec.read_only = fields.flag("ReadonlyRootfs");
    spec.init = fields.flag("Init");
    spec.sysctls = fields.table("Sysctls");
    spec.oom_score_adj = number(fields, "OomScoreAdj")?.unwrap_or_default();
    spec.shm_size = nonzero(fields, "ShmSize")?;
    ulimits(fields.items("Ulimits"), &mut spec.ulimits)?;
    for server in fields.texts("Dns") {
        spec.dns.servers.push(parse("Dns", &server)?);
    }
    spec.dns.search = fields.texts("DnsSearch");
    spec.dns.options = fields.texts("DnsOptions");
    for text in fields.texts("ExtraHosts") {
        let entry = text.split_once([':', '=']).and_then(|(name, address)| {
            Some((
                name.to_owned(),
                host::parse_address(address.trim_matches(['[', ']']))?,
            ))
        });
        spec.hosts
            .push(entry.with_context(|| format!("ExtraHosts: \"{text}\" is not NAME:ADDRESS"))?);
    }
    super::isolation::namespaces(fields, &mut spec.namespaces)?;
    for (key, only) in [
        ("CgroupnsMode", "private"),
        ("Isolation", "default"),
        // The name of Docker's default runtime.
        ("Runtime", "runc"),
    ] {
        choice(fields, key, &[(only, ())])?;
    }
    Ok(())
}

fn privileges(host: &mut DockerFields, privileges: &mut Privileges) -> Result<()> {
    privileges.cap_add = host.texts("CapAdd");
    privileges.cap_drop = host.texts("CapDrop");
    privileges.privileged = host.flag("Privileged");
    let devices = host.items("Devices").into_iter().map(device);
    privileges.devices = devices.collect::<Result<_>>()?;
    for text in host.texts("SecurityOpt") {
        match text.split_once(['=', ':']).unwrap_or((&text, "true")) {
            ("no-new-privileges", value @ ("true" | "false")) => {
                privileges.no_new_privileges = value == "true";
            }
            ("seccomp", "unconfined") => privileges.seccomp = Seccomp::Unconfined,
            // Containers have no AppArmor profile and no SELinux label.
            ("seccomp", "builtin") | ("apparmor", "unconfined") | ("label", "disable") => {}
            (name, _) => bail!(
                "SecurityOpt: this value of {name} is not supported; use no-new-privileges or seccomp=unconfined"
            ),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::ApiVersion;
    use super::*;

    fn read(host: Value) -> Result<StandaloneSpec> {
        let body = json!({
            "Image": "nginx", "AttachStdout": true, "Domainname": "", "HostConfig": host,
            "Volumes": { "/cache": {} }, "ExposedPorts": { "80/tcp": {}, "53/udp": {} },
            "NetworkingConfig": { "EndpointsConfig": { "default": { "Aliases": null, "IPAddress": "" } } },
        });
        standalone(&mut Reader::new(ApiVersion(1, 47)), body)
    }

    #[test]
    fn a_request_of_the_docker_client_is_read() {
        let spec = read(json!({
            "NetworkMode": "default", "MemorySwappiness": -1, "OomKillDisable": false, "ConsoleSize": [0, 0],
            "Binds": ["/srv:/www:ro", "data:/data"], "PublishAllPorts": true,
            "PortBindings": { "80/tcp": [{ "HostIp": "127.0.0.1", "HostPort": "8080" }] },
            "RestartPolicy": { "Name": "on-failure", "MaximumRetryCount": 2 },
        }));
        let StandaloneSpec { task, options } = spec.unwrap();
        let targets = Vec::from_iter(task.container.mounts.iter().map(|it| &*it.target));
        assert_eq!(targets, ["/www", "/data", "/cache"]);
        assert_eq!(options.create_sources, ["/srv"]);
        assert_eq!(
            (options.restart, options.terminal),
            (Restart::OnFailure(2), None)
        );
        let ports = options
            .ports
            .iter()
            .map(|it| (it.target, it.published, it.address.is_some()));
        assert_eq!(Vec::from_iter(ports), [(80, Some(8080), true)]);
        assert!(options.exposed.contains(&"53/udp".to_owned()));
    }

    #[test]
    fn what_is_not_supported_is_refused_by_name() {
        for (host, word) in [
            (json!({ "PidMode": "node" }), "PidMode"),
            (json!({ "IpcMode": "container:" }), "IpcMode"),
            (json!({ "CpuShares": -2 }), "CpuShares"),
            (json!({ "Links": ["db:"] }), "Links"),
            (json!({ "MemorySwap": 9 }), "memory limit"),
            (json!({ "NetworkMode": "host" }), "combined"),
            (json!({ "SecurityOpt": ["seccomp={}"] }), "seccomp"),
            (
                json!({ "PortBindings": { "80/tcp": [{ "HostPort": "9-1" }] } }),
                "9-1",
            ),
            (
                json!({ "PortBindings": { "80/tcp": 1 } }),
                "wrong JSON type",
            ),
        ] {
            let error = format!("{:#}", read(host).unwrap_err());
            assert!(error.contains(word), "{error}");
        }
    }
}
