//! The daemon's settings: defaults, then the configuration file, then the command line.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use serde::Deserialize;

use skep_image::registry::{DEFAULT_REGISTRY, RegistrySettings, normal};
use skep_manager::ElectionTimeout;
use skep_proto::limits::INPUT_FILE;
use skep_proto::node::NodeDescription;
use skep_proto::{pair, unit};
use skep_runtime::cgroup::GuardSettings;
use skep_worker::UserRemap;
use skep_worker::api_socket::DEFAULT_EXEC_ROOT;

use skep_fs::input;
pub use skep_machine::daemon::{DEFAULT_GROUP, DaemonArgs, EngineApiArgs, socket_of};

/// The configuration file that is read by default, if it exists.
pub const DEFAULT_FILE: &str = "/etc/skep/skep.toml";
const DEFAULT_IMAGE_GC_THRESHOLD: u32 = 85;
pub(crate) const DEFAULT_DATA_ROOT: &str = "/var/lib/skep";
/// The parent cgroup of all containers.
pub(crate) const CGROUP: &str = "skep";

/// The daemon's settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// The root directory of persistent state.
    pub data_root: PathBuf,
    /// The root directory of runtime state, which need not survive a reboot.
    pub exec_root: PathBuf,
    /// The client socket.
    pub socket: PathBuf,
    /// Whether to link Docker's default socket path to the Engine API, where that path is free.
    pub docker_socket: bool,
    /// The engine labels.
    pub labels: BTreeMap<String, String>,
    /// The generic resources that tasks can reserve, by kind.
    pub generic: BTreeMap<String, u64>,
    /// The metrics listen address; `None` disables metrics.
    pub metrics: Option<SocketAddr>,
    /// The Raft election timeout.
    pub election_timeout: ElectionTimeout,
    /// The disk use, in percent, above which unused pulled images are removed.
    pub image_gc_threshold: u8,
    /// How the users of containers are remapped.
    pub remap: UserRemap,
    /// The log filter.
    pub log_level: String,
    /// The log file; `None` is standard error.
    pub log_file: Option<PathBuf>,
    /// Registry mirrors and TLS settings.
    pub(crate) registries: RegistrySettings,
    /// The name of the credential helper of each registry.
    pub(crate) credential_helpers: BTreeMap<String, String>,
    /// The Docker Engine API's TCP listener.
    pub engine_api: EngineApiArgs,
    /// The name or ID of the group that may use the sockets. Empty is none, and `None` is [`DEFAULT_GROUP`].
    pub group: Option<String>,
    /// What containers must leave to the machine.
    pub(crate) guard: GuardSettings,
}

/// The configuration file. Unknown keys are rejected.
#[derive(Deserialize, Default, Clone)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct File {
    data_root: Option<PathBuf>,
    exec_root: Option<PathBuf>,
    group: Option<String>,
    host: Option<String>,
    docker_socket: Option<bool>,
    #[serde(default)]
    labels: BTreeMap<String, String>,
    #[serde(default)]
    node_generic_resources: Vec<String>,
    log_level: Option<String>,
    log_file: Option<PathBuf>,
    #[serde(default)]
    insecure_registries: Vec<String>,
    #[serde(default)]
    registry_mirrors: Mirrors,
    #[serde(default)]
    credential_helpers: BTreeMap<String, String>,
    engine_api_addr: Option<SocketAddr>,
    #[serde(default)]
    engine_api_names: Vec<String>,
    metrics_addr: Option<SocketAddr>,
    election_timeout: Option<String>,
    image_gc_threshold: Option<u32>,
    userns_remap: Option<String>,
    system_reserved_memory: Option<String>,
    system_reserved_pids: Option<u64>,
    memory_eviction_threshold: Option<String>,
}

/// Registry mirrors: a list for docker.io, as in Docker, or a list for each registry.
#[derive(Deserialize, Clone)]
#[serde(untagged)]
enum Mirrors {
    OfDefault(Vec<String>),
    ByRegistry(BTreeMap<String, Vec<String>>),
}

impl Default for Mirrors {
    fn default() -> Self {
        Self::OfDefault(Vec::new())
    }
}

/// Merges the defaults, the file and the flags. `host` is the value of `--host` or `SKEP_HOST`.
///
/// # Errors
/// Fails with the invalid file or option.
pub fn read(args: DaemonArgs, host: Option<&str>) -> anyhow::Result<Settings> {
    let file = read_file(args.config.as_deref())?;
    let path = args.config.clone().unwrap_or_else(|| DEFAULT_FILE.into());

    // The file is to blame if it fails without the flags too.
    merge(file.clone(), args, host).or_else(|error| {
        merge(file, DaemonArgs::default(), None)
            .with_context(|| format!("the configuration {} is invalid", path.display()))?;
        Err(error)
    })
}

fn merge(mut file: File, mut args: DaemonArgs, host: Option<&str>) -> anyhow::Result<Settings> {
    let log_level = match (&args.log_level, &file.log_level) {
        (Some(flag), _) => log_filter(flag).context("--log-level")?,
        (None, Some(key)) => log_filter(key).context("log-level")?,
        (None, None) => "info".to_owned(),
    };
    let engine_api = merge_engine_api(&mut file, std::mem::take(&mut args.engine_api))?;
    let guard = guard(&file)?;
    let registries = registries(&mut file, &args)?;
    let mut labels = file.labels;
    for text in &args.label {
        let (name, value) = pair::label(text)
            .map_err(anyhow::Error::msg)
            .context("--label")?;
        labels.insert(name, value);
    }
    let generic = generic(&file.node_generic_resources, &args.node_generic_resource)?;
    let description = NodeDescription {
        labels: labels.clone(),
        generic: generic.clone(),
        ..NodeDescription::default()
    };
    skep_proto::validate::node_description(&description, None)?;
    let exec_root = absolute(
        "exec-root",
        args.exec_root
            .or(file.exec_root)
            .unwrap_or_else(|| DEFAULT_EXEC_ROOT.into()),
    )?;
    let host = args.host.or(host.map(str::to_owned)).or(file.host);
    let socket = match host.as_deref() {
        None => exec_root.join("skep.sock"),
        Some(address) => socket_of(address)?,
    };
    Ok(Settings {
        data_root: absolute(
            "data-root",
            args.data_root
                .or(file.data_root)
                .unwrap_or_else(|| DEFAULT_DATA_ROOT.into()),
        )?,
        exec_root,
        socket,
        docker_socket: args.docker_socket.or(file.docker_socket).unwrap_or(true),
        labels,
        generic,
        election_timeout: election_timeout(args.election_timeout, file.election_timeout)?,
        image_gc_threshold: image_gc_threshold(
            args.image_gc_threshold.or(file.image_gc_threshold),
        )?,
        metrics: args.metrics_addr.or(file.metrics_addr),
        remap: remap(args.userns_remap.or(file.userns_remap))?,
        log_level,
        log_file: args.log_file.or(file.log_file),
        registries,
        credential_helpers: file.credential_helpers,
        engine_api,
        group: file.group,
        guard,
    })
}

/// Checks a log filter, and writes the level at its start in lower case.
fn log_filter(text: &str) -> anyhow::Result<String> {
    let (level, rest) = text.split_at(text.find(',').unwrap_or(text.len()));
    let level = level.to_ascii_lowercase();
    if !["error", "warn", "info", "debug", "trace"].contains(&level.as_str()) {
        bail!("{text:?}: expected error, warn, info, debug or trace");
    }
    let filter = level + rest;
    tracing_subscriber::EnvFilter::try_new(&filter).with_context(|| format!("{text:?}"))?;
    Ok(filter)
}

/// Returns the settings of the TCP listener; names in flags add to those in the file.
fn merge_engine_api(file: &mut File, mut args: EngineApiArgs) -> anyhow::Result<EngineApiArgs> {
    args.engine_api_addr = args.engine_api_addr.or(file.engine_api_addr);
    args.engine_api_name.append(&mut file.engine_api_names);
    for name in &args.engine_api_name {
        if !is_host_name(name) && name.parse::<IpAddr>().is_err() {
            bail!("engine-api-name {name:?}: expected a host name or an address, without a port");
        }
    }
    Ok(args)
}

fn guard(file: &File) -> anyhow::Result<GuardSettings> {
    let machine = rustix::system::sysinfo();
    let total = machine.totalram * u64::from(machine.mem_unit);
    let bytes = |key: &'static str, text: &Option<String>| {
        let text = text.as_deref().filter(|text| *text != "auto");
        let bytes = text
            .map(unit::bytes)
            .transpose()
            .map_err(anyhow::Error::msg)
            .context(key)?;
        if bytes >= Some(total) {
            bail!(
                "{key}: expected less than this machine's {} MiB",
                total >> 20
            );
        }
        Ok(bytes)
    };

    Ok(GuardSettings {
        reserved_memory: bytes("system-reserved-memory", &file.system_reserved_memory)?,
        eviction_threshold: bytes("memory-eviction-threshold", &file.memory_eviction_threshold)?,
        reserved_pids: file.system_reserved_pids,
    })
}

/// Returns whether a certificate can hold `name` as a DNS name.
pub(crate) fn is_host_name(name: &str) -> bool {
    tokio_rustls::rustls::pki_types::DnsName::try_from(name).is_ok() && !name.ends_with('.')
}

fn remap(given: Option<String>) -> anyhow::Result<UserRemap> {
    let read = UserRemap::read(&given.unwrap_or_default());
    read.map_err(anyhow::Error::msg).context("userns-remap")
}

fn image_gc_threshold(given: Option<u32>) -> anyhow::Result<u8> {
    let percent = given.unwrap_or(DEFAULT_IMAGE_GC_THRESHOLD);
    let valid = u8::try_from(percent)
        .ok()
        .filter(|it| (1..=100).contains(it));
    valid.with_context(|| {
        format!("image-gc-threshold {percent}: expected a percentage from 1 to 100")
    })
}

fn election_timeout(
    line: Option<Duration>,
    file: Option<String>,
) -> anyhow::Result<ElectionTimeout> {
    let file = file.as_deref().map(unit::duration).transpose();
    let file = file
        .map_err(anyhow::Error::msg)
        .context("election-timeout")?;
    let Some(timeout) = line.or(file) else {
        return Ok(ElectionTimeout::default());
    };
    ElectionTimeout::new(timeout).context("election-timeout")
}

/// Returns the registry settings; flags add to those in the file.
fn registries(file: &mut File, args: &DaemonArgs) -> anyhow::Result<RegistrySettings> {
    let mut mirrors = match std::mem::take(&mut file.registry_mirrors) {
        Mirrors::OfDefault(urls) => BTreeMap::from([(DEFAULT_REGISTRY.to_owned(), urls)]),
        Mirrors::ByRegistry(by) => by
            .into_iter()
            .map(|(registry, urls)| (normal(&registry).to_owned(), urls))
            .collect(),
    };
    for mirror in &args.registry_mirror {
        let (registry, url) = match mirror.split_once('=') {
            Some((registry, url)) => (normal(registry), url),
            None => (DEFAULT_REGISTRY, mirror.as_str()),
        };
        mirrors
            .entry(registry.to_owned())
            .or_default()
            .push(url.to_owned());
    }
    let named = args.config.as_deref().and_then(Path::parent);
    let beside = named.unwrap_or(Path::new("/etc/skep")).join("certs.d");
    let settings = RegistrySettings {
        insecure: [&file.insecure_registries[..], &args.insecure_registry].concat(),
        mirrors,
        certificates: vec![absolute("--config", beside)?, "/etc/docker/certs.d".into()],
    };
    settings.check()?;
    Ok(settings)
}

/// Merges generic resources: a flag overrides the file's amount of the same kind. Docker's named resources
/// (`gpu=UUID1`) count as one each.
fn generic(file: &[String], line: &[String]) -> anyhow::Result<BTreeMap<String, u64>> {
    let mut found = BTreeMap::new();
    for (place, texts) in [
        ("node-generic-resources", file),
        ("--node-generic-resource", line),
    ] {
        let mut here: BTreeMap<String, u64> = BTreeMap::new();
        for text in texts {
            let (kind, amount) = pair::generic(text)
                .map_err(anyhow::Error::msg)
                .context(place)?;
            let sum = here.entry(kind).or_default();
            *sum = sum.saturating_add(amount);
        }
        found.extend(here);
    }
    Ok(found)
}

fn read_file(named: Option<&Path>) -> anyhow::Result<File> {
    let path = named.unwrap_or(Path::new(DEFAULT_FILE));
    let text = match input::text_file(path, INPUT_FILE) {
        Ok(text) => text,
        Err(error) if named.is_none() && error.kind() == std::io::ErrorKind::NotFound => {
            return Ok(File::default());
        }
        Err(error) => {
            return Err(error)
                .with_context(|| format!("cannot read the configuration {}", path.display()));
        }
    };
    toml::from_str(&text)
        .with_context(|| format!("the configuration {} is invalid", path.display()))
}

fn absolute(option: &str, path: PathBuf) -> anyhow::Result<PathBuf> {
    std::path::absolute(&path).with_context(|| format!("{option} {}", path.display()))
}

#[cfg(test)]
#[path = "config_tests.rs"]
mod tests;
