//! `skep uninstall`.

use std::path::Path;
use std::process::ExitCode;

use anyhow::ensure;
use skep_client::Client;
use skep_daemon::config::{DEFAULT_FILE, Settings};
use skep_daemon::membership::Membership;
use skep_daemon::teardown;
use skep_remote::confirm;
use skep_remote::node::install::UninstallArgs;
use skep_remote::node::running;

use super::service::{self, Service};
use crate::output;

pub(super) async fn run(args: &UninstallArgs) -> anyhow::Result<ExitCode> {
    let service = Service::find()?;
    ensure!(
        !service.is_packaged,
        "{} belongs to a package; remove it with the package manager",
        service.program.display()
    );
    let config = &service.settings;
    let root = config.data_root.display();
    check_idle(config).await?;
    if args.purge {
        teardown::check_purge(&config.data_root)?;
        let prompt = format!(
            "This deletes all volumes, images and containers in {root}. Are you sure? [y/N] "
        );
        if !args.force && !confirm(&prompt)? {
            return Ok(ExitCode::FAILURE);
        }
    }
    service.stop()?;
    teardown::runtime_state(config).await?;
    if args.purge {
        teardown::purge(&config.data_root)?;
        Path::new(DEFAULT_FILE)
            .parent()
            .map_or(Ok(()), service::remove)?;
    }
    // Last, so that the command can be repeated after a failure.
    service.remove()?;
    output::line(&if args.purge {
        "Removed skep, its data and its configuration.".to_owned()
    } else {
        format!("Removed skep. Its data stays in {root}, and its configuration in {DEFAULT_FILE}.")
    })?;
    Ok(ExitCode::SUCCESS)
}

async fn check_idle(config: &Settings) -> anyhow::Result<()> {
    ensure!(
        Membership::load(&config.data_root)?.is_none(),
        "this node is in a cluster; drain it on a manager with skep node drain, then run here: skep swarm leave"
    );
    // Without a daemon, the teardown finds containers by their cgroups.
    let Ok(client) = Client::local(&config.socket).await else {
        return Ok(());
    };
    let names = Vec::from_iter(
        running(&client)
            .await?
            .into_iter()
            .map(|container| container.name),
    );
    ensure!(
        names.is_empty(),
        "containers are still running; stop them with: skep stop {}",
        names.join(" ")
    );
    Ok(())
}
