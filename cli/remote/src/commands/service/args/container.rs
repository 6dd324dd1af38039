//! The options of a service's containers, with Docker's names.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use skep_proto::spec::{Device, Mount, Ulimit};

use super::shared::SharedContainerArgs;
use crate::args::read;
use crate::args::security::SecurityArgs;

/// The container options of a service, other than the image.
#[derive(Args, Debug, Default)]
pub(crate) struct ContainerArgs {
    /// Read environment variables from a file; --env overrides them.
    #[arg(long, value_name = "FILE")]
    pub env_file: Vec<PathBuf>,
    /// Set a ulimit: NAME=SOFT or NAME=SOFT:HARD, such as nofile=1024:2048; -1 is unlimited.
    #[arg(long, value_name = "LIMIT", value_parser = read::container::ulimit)]
    pub ulimit: Vec<Ulimit>,
    /// The options that create and update share.
    #[command(flatten)]
    pub shared: SharedContainerArgs,
    /// Add a supplementary group, by name or ID.
    #[arg(long, value_name = "GROUP")]
    pub group: Vec<String>,
    /// Make the container's root file system read-only.
    #[arg(long)]
    pub read_only: bool,
    /// Run an init process that forwards signals and reaps children.
    #[arg(long)]
    pub init: bool,
    /// Add a line to /etc/hosts.
    #[arg(id = "hosts", long = "host", value_name = "NAME:ADDRESS", value_parser = read::container::host)]
    pub hosts: Vec<(String, IpAddr)>,
    /// DNS server for names outside the cluster [default: the node's].
    #[arg(long, value_name = "ADDRESS")]
    pub dns: Vec<IpAddr>,
    /// DNS search domain; . means none [default: the node's].
    #[arg(long, value_name = "DOMAIN")]
    pub dns_search: Vec<String>,
    /// DNS resolver option, such as ndots:2.
    #[arg(long, value_name = "OPTION")]
    pub dns_option: Vec<String>,
    /// Set a namespaced sysctl, such as net.core.somaxconn=1024.
    #[arg(long, value_name = "NAME=VALUE", value_parser = read::container::sysctl)]
    pub sysctl: Vec<(String, String)>,
    /// Add a capability, such as NET_ADMIN or ALL.
    #[arg(long, value_name = "CAPABILITY", value_parser = read::container::capability)]
    pub cap_add: Vec<String>,
    /// Drop a capability, such as CHOWN or ALL.
    #[arg(long, value_name = "CAPABILITY", value_parser = read::container::capability)]
    pub cap_drop: Vec<String>,
    /// Grant all capabilities and devices; this is root access to the node.
    #[arg(long)]
    pub privileged: bool,
    /// Security options.
    #[command(flatten)]
    pub security: SecurityArgs,
    /// Add a host device: `PATH[:CONTAINER-PATH[:rwm]]`.
    #[arg(long, value_name = "DEVICE", value_parser = read::container::device)]
    pub device: Vec<Device>,
    /// Add a mount: `type=volume|bind|tmpfs,source=…,target=…[,readonly][,…]`.
    #[arg(long, value_name = "MOUNT", value_parser = read::mount::mount)]
    pub mount: Vec<Mount>,
    /// Mount a volume or host path: NAME|PATH:TARGET[:ro,…].
    #[arg(long, short, value_name = "VOLUME", value_parser = read::mount::short)]
    pub volume: Vec<Mount>,
    /// Add a secret: NAME, or `source=…[,target=…][,uid=…][,gid=…][,mode=…]` [default target: /run/secrets/NAME].
    /// With `env=NAME` in place of the target, it is an environment variable.
    #[arg(long, value_name = "SECRET", value_parser = read::file::file_options)]
    pub secret: Vec<read::file::FileOptions>,
    /// Add a config: NAME, or `source=…[,target=…][,uid=…][,gid=…][,mode=…]` [default target: /NAME].
    #[arg(long, value_name = "CONFIG", value_parser = read::file::file_options)]
    pub config: Vec<read::file::FileOptions>,
}

/// The health check of a service's containers.
#[derive(Args, Debug, Clone, Default)]
pub(crate) struct HealthArgs {
    /// Shell command that exits with 0 if the container is healthy.
    #[arg(long, value_name = "COMMAND")]
    pub health_cmd: Option<String>,
    /// Time between checks [default: the image's, then 30s].
    #[arg(long, value_name = "DURATION", value_parser = read::duration)]
    pub health_interval: Option<Duration>,
    /// Maximum time for one check [default: the image's, then 30s].
    #[arg(long, value_name = "DURATION", value_parser = read::duration)]
    pub health_timeout: Option<Duration>,
    /// Consecutive failures after which the task is replaced [default: the image's, then 3].
    #[arg(long, value_name = "NUMBER")]
    pub health_retries: Option<u32>,
    /// Time after the start in which failures do not count [default: the image's, then 0s].
    #[arg(long, value_name = "DURATION", value_parser = read::duration)]
    pub health_start_period: Option<Duration>,
    /// Time between checks during the start period [default: the image's, then 5s].
    #[arg(long, value_name = "DURATION", value_parser = read::duration)]
    pub health_start_interval: Option<Duration>,
    /// Disable the image's health check.
    #[arg(long)]
    pub no_healthcheck: bool,
}
