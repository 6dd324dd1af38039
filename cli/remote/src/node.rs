//! The interface to the full binary: the arguments of the node's commands, and what both ends of SSH share.

#![expect(missing_docs, reason = "these are public only for skep-cli")]

pub mod check;
pub mod demo;
pub mod install;
pub mod lab;
pub mod ports;
pub mod report;

use std::io::Read;
use std::process::ExitCode;
use std::sync::OnceLock;

use anyhow::Context;
use skep_client::{Client, rpc};
use skep_machine::daemon::DaemonArgs;
use skep_proto::state_file::BackupError;
use skep_proto::wire::{self, ContainerState};

pub use crate::endpoint::access::advice as access_advice;
pub use crate::endpoint::ssh::GREETING;
pub use crate::endpoint::sudo::{NEEDS_PASSWORD, NeedsPassword};

/// Where a binary is copied over SSH. Unlike /tmp, only root can write there, and it is never mounted `noexec`.
pub const STAGED: &str = "/usr/local/bin/.skep-staged";

static NODE: OnceLock<&dyn Node> = OnceLock::new();

/// A command that only the full binary runs.
pub enum LocalCommand {
    Daemon {
        args: Box<DaemonArgs>,
        /// The global `--host`.
        host: Option<String>,
    },
    Lab(lab::LabArgs),
    Demo(demo::DemoArgs),
    Check(check::CheckArgs),
    Machine(install::MachineCommand),
}

/// What the full binary adds to the client.
pub trait Node: Sync {
    /// Runs a command, outside any async runtime.
    fn run(&self, command: LocalCommand) -> anyhow::Result<ExitCode>;

    /// Returns a warning if this machine's firewall drops the cluster's traffic. `ports` are the control and data path ports.
    fn firewall_warning(&self, ports: Option<(u16, u16)>) -> Option<String>;

    /// Decodes a backup as a manager would.
    fn verify_backup(&self, input: &mut dyn Read) -> Result<(), BackupError>;
}

/// Makes this process the full binary. Only the first call counts.
pub fn register(node: &'static dyn Node) {
    NODE.get_or_init(|| node);
}

/// Returns `None` in the client-only binary.
pub(crate) fn registered() -> Option<&'static dyn Node> {
    NODE.get().copied()
}

pub(crate) fn run(command: LocalCommand) -> anyhow::Result<ExitCode> {
    let node = registered().with_context(|| {
        format!(
            "this command needs the full skep binary on Linux, and this is only the client; use the release file {}",
            release_file("ARCHITECTURE")
        )
    })?;
    node.run(command)
}

/// Returns the name of the full binary among the files of this release.
pub(crate) fn release_file(architecture: &str) -> String {
    format!("skep-{}-linux-{architecture}", env!("CARGO_PKG_VERSION"))
}

/// Returns the containers that keep skep from being uninstalled.
pub async fn running(client: &Client) -> anyhow::Result<Vec<wire::ContainerEntry>> {
    let mut running = client.query(rpc::LIST_CONTAINERS).await?.containers;
    running.retain(|container| {
        matches!(
            container.state(),
            ContainerState::Running | ContainerState::Paused | ContainerState::Restarting
        )
    });
    Ok(running)
}
