//! `skep install`, `skep uninstall`, and the steps that are run over SSH.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Args, Subcommand};

#[derive(Subcommand, Debug)]
pub enum MachineCommand {
    /// Install this binary as a systemd service on this machine, and start it.
    Install,
    /// Remove skep from this machine; its data stays.
    Uninstall(UninstallArgs),
    /// Steps that another skep runs here over SSH.
    #[command(subcommand, hide = true)]
    Provision(ProvisionCommand),
}

#[derive(Args, Debug)]
pub struct UninstallArgs {
    /// Also delete all volumes, images and containers, and the configuration.
    #[arg(long)]
    pub purge: bool,
    /// Do not prompt for confirmation.
    #[arg(long, short, requires = "purge")]
    pub force: bool,
}

// The caller may be of another release, so these only grow.
#[derive(Subcommand, Debug)]
pub enum ProvisionCommand {
    /// Connect standard input and output to the daemon.
    Relay { socket: Option<PathBuf> },
    /// Describe and check this machine, with the control port and the data path port.
    Report {
        #[arg(num_args = 2)]
        ports: Vec<u16>,
    },
    /// Respond on these addresses until standard input ends.
    Listen {
        tcp: SocketAddr,
        #[arg(required = true)]
        udp: Vec<SocketAddr>,
    },
    /// List the ports that do not respond, of those in a JSON array.
    Reach { ports: String },
    /// Install this binary without the checks.
    Install,
    /// Save the binary of the running daemon.
    Save,
    /// Return to the saved binary.
    Restore,
    /// Remove the saved binary.
    Discard,
}
