//! `skep install`, and the other commands that change this machine's installation.

mod provision;
mod proxy;
mod report;
mod service;
mod uninstall;

use std::process::ExitCode;

use anyhow::ensure;
use skep_remote::node::install::MachineCommand;
use skep_remote::node::{NEEDS_PASSWORD, NeedsPassword};

use crate::output;
use service::Service;

pub(crate) async fn run(command: MachineCommand) -> anyhow::Result<ExitCode> {
    match command {
        MachineCommand::Install => install()?,
        MachineCommand::Uninstall(args) => return uninstall::run(&args).await,
        MachineCommand::Provision(command) => match provision::run(command).await {
            Err(error) if error.is::<NeedsPassword>() => {
                output::error(&error);
                return Ok(ExitCode::from(NEEDS_PASSWORD));
            }
            result => result?,
        },
    }
    Ok(ExitCode::SUCCESS)
}

fn install() -> anyhow::Result<()> {
    let service = Service::find()?;
    let verdict = report::verdict(&service.settings, None);
    for warning in &verdict.warnings {
        output::notice(&format!("Warning: {warning}"));
    }
    ensure!(
        verdict.problems.is_empty(),
        "this machine cannot run skep; nothing was changed:\n  {}",
        verdict.problems.join("\n  ")
    );
    let has_new_proxy = service.set_proxy()?;
    if has_new_proxy {
        output::notice(&format!(
            "The daemon gets this machine's proxy variables from {}",
            proxy::DROP_IN
        ));
    }
    let changed = service.install(has_new_proxy)?;
    let (program, version) = (service.program.display(), skep_proto::version::full());
    Ok(output::line(&if service.is_packaged {
        format!(
            "{program} belongs to a package and was left to the package manager. The daemon is running."
        )
    } else if changed {
        format!("Installed skep {version} as {program}. The daemon is running.")
    } else {
        format!("skep {version} is already installed and running.")
    })?)
}
