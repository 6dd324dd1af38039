//! `skep check`.

use std::path::PathBuf;

use clap::Args;

use crate::output::Format;

/// Arguments of `skep check`.
#[derive(Args, Debug, Clone)]
#[command(
    after_help = "Exit codes: 0 if all requirements are met, 1 if one is missing.\n\
    The checks run in temporary namespaces; only --fix changes the machine."
)]
pub struct CheckArgs {
    /// Daemon configuration file (TOML) [default: /etc/skep/skep.toml, if it exists].
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Root directory of persistent state [default: as configured, or /var/lib/skep].
    #[arg(long, value_name = "DIR")]
    pub data_root: Option<PathBuf>,
    /// Port for control traffic between nodes.
    #[arg(long, value_name = "PORT", default_value_t = 2377)]
    pub control_port: u16,
    /// UDP port of the overlay networks.
    #[arg(long, value_name = "PORT", default_value_t = 4789)]
    pub data_path_port: u16,
    /// `table`, `json`, or a template such as `{{.Check}}`.
    #[arg(long, value_name = "FORMAT", default_value = "table")]
    pub format: Format,
    /// Let the traffic of containers pass ufw, firewalld or Docker's rules, also after a reboot; shows each change.
    #[arg(long, conflicts_with = "format")]
    pub fix: bool,
}
