//! The flags of `skep daemon`, and the address and group of its socket.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::bail;
use skep_proto::unit;

/// The group that may use the sockets by default, if it exists.
pub const DEFAULT_GROUP: &str = "skep";

/// Arguments of `skep daemon`. They override the configuration file.
#[derive(clap::Args, Debug, Default)]
pub struct DaemonArgs {
    /// Configuration file (TOML) [default: /etc/skep/skep.toml, if it exists].
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Socket to listen on for clients [default: unix:///run/skep/skep.sock].
    #[arg(long, short = 'H', value_name = "ADDRESS")]
    pub host: Option<String>,
    /// Root directory of persistent state [default: /var/lib/skep].
    #[arg(long, value_name = "DIR")]
    pub data_root: Option<PathBuf>,
    /// Root directory of runtime state [default: /run/skep].
    #[arg(long, value_name = "DIR")]
    pub exec_root: Option<PathBuf>,
    /// Link /var/run/docker.sock to the Docker Engine API, unless Docker is installed [default: true].
    #[arg(long, value_name = "BOOL")]
    pub docker_socket: Option<bool>,
    /// Set an engine label, for constraints on engine.labels.NAME.
    #[arg(long, value_name = "NAME=VALUE")]
    pub label: Vec<String>,
    /// Advertise a generic resource that tasks can reserve.
    #[arg(long, value_name = "KIND=AMOUNT")]
    pub node_generic_resource: Vec<String>,
    /// Serve metrics for Prometheus at http://ADDRESS/metrics, such as 127.0.0.1:9323 [default: off].
    #[arg(long, value_name = "ADDRESS")]
    pub metrics_addr: Option<std::net::SocketAddr>,
    /// Raft election timeout, from 100ms to 2s [default: 150ms]. Use the same value on all managers, at least three
    /// quarters of the longest round trip.
    #[arg(long, value_name = "DURATION", value_parser = unit::duration)]
    pub election_timeout: Option<Duration>,
    /// Remove unused pulled images while the disk is fuller than this; 100 turns that off [default: 85].
    #[arg(long, value_name = "PERCENT")]
    pub image_gc_threshold: Option<u32>,
    /// Run containers with unprivileged ids: default, or those of `USER[:GROUP]` in /etc/subuid and /etc/subgid
    /// [default: off].
    #[arg(long, value_name = "USER")]
    pub userns_remap: Option<String>,
    /// Log level: error, warn, info, debug or trace [default: info]. Levels per module may follow, as in
    /// info,openraft=debug.
    #[arg(long, value_name = "LEVEL", env = "SKEP_LOG_LEVEL")]
    pub log_level: Option<String>,
    /// Log to this file instead of standard error.
    #[arg(long, value_name = "FILE")]
    pub log_file: Option<PathBuf>,
    /// Allow plain HTTP or an untrusted certificate for this registry or address range.
    #[arg(long, value_name = "HOST[:PORT]|RANGE")]
    pub insecure_registry: Vec<String>,
    /// Mirror to try first, for docker.io or the named registry.
    #[arg(long, value_name = "[REGISTRY=]URL")]
    pub registry_mirror: Vec<String>,
    /// The Docker Engine API's TCP listener.
    #[command(flatten)]
    pub engine_api: EngineApiArgs,
}

/// The Docker Engine API's TCP listener.
#[derive(clap::Args, Debug, Default, Clone, PartialEq, Eq)]
pub struct EngineApiArgs {
    /// On a manager, serve the Docker Engine API with mutual TLS, such as at 0.0.0.0:2376 [default: off].
    #[arg(long, value_name = "ADDRESS")]
    pub engine_api_addr: Option<SocketAddr>,
    /// Another host name or address by which clients reach that API, for its certificate.
    #[arg(long, value_name = "NAME")]
    pub engine_api_name: Vec<String>,
}

/// Returns the socket path of an address such as `unix:///run/skep/skep.sock`.
///
/// # Errors
/// Fails if the address is not `unix:///PATH`.
pub fn socket_of(address: &str) -> anyhow::Result<PathBuf> {
    match address.strip_prefix("unix://") {
        Some(path) if path.starts_with('/') => Ok(path.into()),
        _ => bail!("host \"{address}\": expected unix:///PATH, such as unix:///run/skep/skep.sock"),
    }
}
