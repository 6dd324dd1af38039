//! The container flags of `skep service update`. Settings without a flag are unchanged.

use std::net::IpAddr;
use std::time::Duration;

use clap::Args;
use skep_proto::spec::{Device, Mount, Ulimit};

use super::container::HealthArgs;
use super::shared::SharedContainerArgs;
use crate::args::read;
use crate::args::security::SecurityArgs;

/// Changes to a service's container options.
#[derive(Args, Debug, Default)]
pub(crate) struct UpdateContainerArgs {
    /// Add or update a ulimit: NAME=SOFT or NAME=SOFT:HARD.
    #[arg(long, value_name = "LIMIT", value_parser = read::container::ulimit)]
    pub ulimit_add: Vec<Ulimit>,
    /// Remove a ulimit.
    #[arg(long, value_name = "NAME", value_parser = read::remove::name)]
    pub ulimit_rm: Vec<String>,
    /// The options that create and update share.
    #[command(flatten)]
    pub shared: SharedContainerArgs,
    /// Add a supplementary group.
    #[arg(long, value_name = "GROUP")]
    pub group_add: Vec<String>,
    /// Remove a supplementary group.
    #[arg(long, value_name = "GROUP")]
    pub group_rm: Vec<String>,
    /// Make the container's root file system read-only.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    pub read_only: Option<bool>,
    /// Allocate a pseudo-TTY.
    #[arg(long, short, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    pub tty: Option<bool>,
    /// Run an init process.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    pub init: Option<bool>,
    /// Add a line to /etc/hosts.
    #[arg(long, value_name = "NAME:ADDRESS", value_parser = read::container::host)]
    pub host_add: Vec<(String, IpAddr)>,
    /// Remove a line from /etc/hosts; NAME alone removes all lines with that name.
    #[arg(long, value_name = "NAME[:ADDRESS]", value_parser = read::container::host_to_remove)]
    pub host_rm: Vec<(String, Option<IpAddr>)>,
    /// Add a DNS server.
    #[arg(long, value_name = "ADDRESS")]
    pub dns_add: Vec<IpAddr>,
    /// Remove a DNS server.
    #[arg(long, value_name = "ADDRESS")]
    pub dns_rm: Vec<IpAddr>,
    /// Add a search domain.
    #[arg(long, value_name = "DOMAIN")]
    pub dns_search_add: Vec<String>,
    /// Remove a search domain.
    #[arg(long, value_name = "DOMAIN")]
    pub dns_search_rm: Vec<String>,
    /// Add a resolver option.
    #[arg(long, value_name = "OPTION")]
    pub dns_option_add: Vec<String>,
    /// Remove a resolver option.
    #[arg(long, value_name = "OPTION")]
    pub dns_option_rm: Vec<String>,
    /// Add or update a sysctl.
    #[arg(long, value_name = "NAME=VALUE", value_parser = read::container::sysctl)]
    pub sysctl_add: Vec<(String, String)>,
    /// Remove a sysctl.
    #[arg(long, value_name = "NAME", value_parser = read::remove::name)]
    pub sysctl_rm: Vec<String>,
    /// Add a capability, also one that was dropped; RESET clears the added ones.
    #[arg(long, value_name = "CAPABILITY", value_parser = read::container::capability_or_reset)]
    pub cap_add: Vec<String>,
    /// Drop a capability, also one that was added; RESET clears the dropped ones.
    #[arg(long, value_name = "CAPABILITY", value_parser = read::container::capability_or_reset)]
    pub cap_drop: Vec<String>,
    /// Grant all capabilities and devices.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    pub privileged: Option<bool>,
    /// Security options.
    #[command(flatten)]
    pub security: SecurityArgs,
    /// Add or replace a host device; same forms as --device.
    #[arg(long, value_name = "DEVICE", value_parser = read::container::device)]
    pub device_add: Vec<Device>,
    /// Remove the device at this container path.
    #[arg(long, value_name = "PATH", value_parser = read::remove::device)]
    pub device_rm: Vec<String>,
    /// Add or replace a mount; same forms as --mount.
    #[arg(long, value_name = "MOUNT", value_parser = read::mount::mount)]
    pub mount_add: Vec<Mount>,
    /// Remove the mount at this target.
    #[arg(long, value_name = "TARGET", value_parser = read::remove::mount)]
    pub mount_rm: Vec<String>,
    /// Add or replace a secret; same forms as --secret.
    #[arg(long, value_name = "SECRET", value_parser = read::file::file_options)]
    pub secret_add: Vec<read::file::FileOptions>,
    /// Remove a secret.
    #[arg(long, value_name = "NAME", value_parser = read::remove::stored)]
    pub secret_rm: Vec<String>,
    /// Add or replace a config; same forms as --config.
    #[arg(long, value_name = "CONFIG", value_parser = read::file::file_options)]
    pub config_add: Vec<read::file::FileOptions>,
    /// Remove a config.
    #[arg(long, value_name = "NAME", value_parser = read::remove::stored)]
    pub config_rm: Vec<String>,
    /// Shell command that exits with 0 if the container is healthy.
    #[arg(long, value_name = "COMMAND")]
    pub health_cmd: Option<String>,
    /// Time between checks; 0s restores the image's.
    #[arg(long, value_name = "DURATION", value_parser = read::duration)]
    pub health_interval: Option<Duration>,
    /// Maximum time for one check; 0s restores the image's.
    #[arg(long, value_name = "DURATION", value_parser = read::duration)]
    pub health_timeout: Option<Duration>,
    /// Consecutive failures after which the task is replaced; 0 restores the image's.
    #[arg(long, value_name = "NUMBER")]
    pub health_retries: Option<u32>,
    /// Time after the start in which failures do not count; 0s restores the image's.
    #[arg(long, value_name = "DURATION", value_parser = read::duration)]
    pub health_start_period: Option<Duration>,
    /// Time between checks during the start period; 0s restores the image's.
    #[arg(long, value_name = "DURATION", value_parser = read::duration)]
    pub health_start_interval: Option<Duration>,
    /// Disable the health check; any --health option enables it again.
    #[arg(
        long,
        conflicts_with_all = [
            "health_cmd",
            "health_interval",
            "health_timeout",
            "health_retries",
            "health_start_period",
            "health_start_interval",
        ]
    )]
    pub no_healthcheck: bool,
}

impl UpdateContainerArgs {
    /// Returns the health check options, which have their own help and conflicts here.
    pub(crate) fn health(&self) -> HealthArgs {
        HealthArgs {
            health_cmd: self.health_cmd.clone(),
            health_interval: self.health_interval,
            health_timeout: self.health_timeout,
            health_retries: self.health_retries,
            health_start_period: self.health_start_period,
            health_start_interval: self.health_start_interval,
            no_healthcheck: self.no_healthcheck,
        }
    }
}
