//! `skep provision`: the remote end of `ssh://` contexts, `swarm bootstrap`, `node add` and `swarm upgrade`.

use std::io::{self, ErrorKind};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use anyhow::Context;
use serde::Serialize;
use skep_daemon::config::{self, DaemonArgs};
use skep_remote::connect_stdio;
use skep_remote::node::install::ProvisionCommand;
use skep_remote::node::ports::{self, Port};
use skep_remote::node::{GREETING, NeedsPassword, access_advice};

use super::report;
use super::service::{self, Service};
use crate::args::DEFAULT_HOST;
use crate::output;

pub(super) async fn run(command: ProvisionCommand) -> anyhow::Result<()> {
    match command {
        ProvisionCommand::Relay { socket } => relay(socket).await,
        ProvisionCommand::Report { ports } => respond(&report::of_machine(
            <[u16; 2]>::try_from(ports).ok().map(Into::into),
        )?),
        ProvisionCommand::Listen { tcp, udp } => {
            let responder = ports::listen(tcp, &udp).await?;
            greet()?;
            let closed =
                tokio::task::spawn_blocking(|| io::copy(&mut io::stdin(), &mut io::sink()));
            tokio::select! {
                () = responder => Ok(()),
                _ = closed => Ok(()),
            }
        }
        ProvisionCommand::Reach { ports } => {
            let ports: Vec<Port> = serde_json::from_str(&ports).context("invalid list of ports")?;
            respond(&ports::unreachable(&ports).await)
        }
        ProvisionCommand::Install => install(),
        ProvisionCommand::Save => Service::find()?.save(),
        ProvisionCommand::Restore => Service::find()?.restore(),
        ProvisionCommand::Discard => Service::find()?.discard(),
    }
}

fn install() -> anyhow::Result<()> {
    let service = Service::find()?;
    // An upgrade leaves the daemon's environment as it is.
    let has_new_proxy = !service.has_unit && service.set_proxy()?;
    service.install(has_new_proxy).map(drop)
}

fn greet() -> io::Result<()> {
    output::line(GREETING.trim_end())
}

fn respond(value: &impl Serialize) -> anyhow::Result<()> {
    greet()?;
    Ok(output::line(&serde_json::to_string(value)?)?)
}

/// Relays as this user if the socket allows that, and otherwise through sudo.
async fn relay(socket: Option<PathBuf>) -> anyhow::Result<()> {
    // The configuration may be unreadable, or half edited, while the daemon runs.
    let configured = || {
        config::read(DaemonArgs::default(), None)
            .ok()
            .map(|it| it.socket)
    };
    let path = socket
        .clone()
        .or_else(configured)
        .map_or_else(|| config::socket_of(DEFAULT_HOST), Ok)?;
    match UnixStream::connect(&path) {
        Ok(connection) => {
            greet()?;
            connect_stdio(connection).await
        }
        Err(error)
            if error.kind() == ErrorKind::PermissionDenied
                && !rustix::process::geteuid().is_root() =>
        {
            let program = std::env::current_exe()?;
            if service::run("sudo", &["-n", &program.to_string_lossy(), "--version"]).is_err() {
                anyhow::bail!(NeedsPassword(format!(
                    "this user may neither open {} nor use sudo without a password; on that machine, {}",
                    path.display(),
                    access_advice(&path)
                )));
            }
            let error = Command::new("sudo")
                .arg("-n")
                .arg(program)
                .args(["provision", "relay"])
                .args(socket)
                .exec();
            Err(error).context("cannot run sudo")
        }
        Err(error) => anyhow::bail!(
            "no daemon listens on {}: {error}; on that machine, see: systemctl status skep",
            path.display()
        ),
    }
}
