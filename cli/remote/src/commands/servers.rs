//! The commands that install, join, upgrade, reboot and uninstall other machines over SSH.

mod admit;
pub(crate) mod args;
mod binary;
mod clones;
mod cluster;
mod host;
mod join;
mod machines;
mod new_defaults;
mod preflight;
mod reboot;
mod retire;
mod upgrade;

use std::process::ExitCode;

use crate::endpoint::TargetOptions;
use args::ServersCommand;
use host::Logins;

pub(crate) async fn run(
    command: ServersCommand,
    options: &TargetOptions,
) -> anyhow::Result<ExitCode> {
    let mut logins = Logins::new()?;
    let work = Box::pin(async {
        match command {
            ServersCommand::Bootstrap(args) => join::bootstrap(&mut logins, args, options).await,
            ServersCommand::Add(args) => join::add(&mut logins, args, options).await,
            ServersCommand::Upgrade(args) => upgrade::run(&mut logins, args, options).await,
            ServersCommand::Reboot(args) => reboot::run(&mut logins, args, options).await,
            ServersCommand::Uninstall(args) => retire::run(&mut logins, args, options).await,
        }
    });
    let result = tokio::select! {
        result = work => result,
        Ok(()) = super::maintenance::interrupted() => Err(anyhow::anyhow!("interrupted; run the command again to continue")),
    };
    logins.close().await;
    result.map(|()| ExitCode::SUCCESS)
}
