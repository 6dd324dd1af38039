//! `skep run` and the other commands for containers that belong to no service.

pub mod args;
pub mod commit;
mod copy;
mod ignored;
mod launch;
pub mod networks;
mod prune;
mod spec;

use std::process::ExitCode;

use anyhow::{bail, ensure};
use futures_util::future::join_all;
use skep_client::{Code, rpc};
use skep_proto::spec::{PortSpec, Protocol, ResourceChange};
use skep_proto::wire;

use super::client::Client;
use super::objects::for_each;
use crate::args::read;
pub use crate::compat::commands::run_standalone as run;
use crate::output;
use args::{RmArgs, StandaloneSubcommand, StopArgs, UpdateArgs};
pub(super) use copy::task_cp;
pub(super) use launch::NOT_STARTED;
pub use prune::prune;
pub(super) use prune::prune_now;

/// Runs a command for standalone containers.
pub(crate) async fn execute(
    client: &Client,
    command: StandaloneSubcommand,
) -> anyhow::Result<ExitCode> {
    match command {
        StandaloneSubcommand::Run(options) => {
            let args = options.into_args(|run| &mut run.create);
            launch::run(client, args).await
        }
        StandaloneSubcommand::Create(options) => {
            let args = options.into_args(|create| create);
            output::line(&launch::create(client, args, true).await?)?;
            Ok(ExitCode::SUCCESS)
        }
        StandaloneSubcommand::Start(args) => launch::start(client, args).await,
        StandaloneSubcommand::Attach(args) => launch::attach(client, args).await,
        StandaloneSubcommand::Stop(args) => stop(client, &args, false).await,
        StandaloneSubcommand::Restart(args) => stop(client, &args, true).await,
        StandaloneSubcommand::Rm(args) => remove(client, &args).await,
        StandaloneSubcommand::Wait { containers } => {
            for_each(&containers, |it| wait(client, it)).await
        }
        StandaloneSubcommand::Rename { container, name } => {
            let request = wire::RenameContainerRequest {
                reference: container,
                name,
            };
            client.api().call(rpc::RENAME_CONTAINER, &request).await?;
            Ok(ExitCode::SUCCESS)
        }
        StandaloneSubcommand::Update(args) => update(client, &args).await,
        StandaloneSubcommand::Commit(args) => commit::run(client, args).await,
        StandaloneSubcommand::Cp(args) => copy::cp(client, args).await,
        StandaloneSubcommand::Export { output, container } => {
            copy::export(client, container, output).await
        }
        StandaloneSubcommand::Diff { container } => copy::diff(client, container).await,
        StandaloneSubcommand::Port { container, port } => ports(client, container, port).await,
    }
}

async fn update(client: &Client, args: &UpdateArgs) -> anyhow::Result<ExitCode> {
    let resources = &args.limits.change(&args.cgroup);
    ensure!(
        args.restart.is_some() || *resources != ResourceChange::default(),
        "nothing to change; give an option such as --memory or --restart"
    );
    let has_swappiness = resources.cgroup.swappiness.is_some_and(|it| it >= 0);
    ignored::warn(
        client,
        has_swappiness,
        resources.cgroup.oom_kill_disable == Some(true),
    )
    .await;
    for_each(&args.containers, |reference| async move {
        let request = wire::UpdateContainerRequest {
            reference: reference.clone(),
            restart: args.restart.map(|it| it.to_string()).unwrap_or_default(),
            resources: Some(resources.into()),
        };
        client.api().call(rpc::UPDATE_CONTAINER, &request).await?;
        Ok(output::line(&reference)?)
    })
    .await
}

/// Stops the containers side by side, since each may take its whole grace period.
async fn stop(client: &Client, args: &StopArgs, starts: bool) -> anyhow::Result<ExitCode> {
    let millis = |seconds: i64| {
        u64::try_from(seconds)
            .unwrap_or(u64::MAX)
            .saturating_mul(1000)
    };
    let one = |reference: String| async move {
        let request = wire::StopContainerRequest {
            reference: reference.clone(),
            signal: args.signal,
            timeout_ms: args.timeout.map(millis),
        };
        let failure = if starts {
            client
                .api()
                .call(rpc::RESTART_CONTAINER, &request)
                .await?
                .failure
        } else {
            client.api().call(rpc::STOP_CONTAINER, &request).await?;
            None
        };
        match failure {
            Some(failure) => bail!("{reference}: {}", failure.reason),
            None => anyhow::Ok(reference),
        }
    };
    let mut code = ExitCode::SUCCESS;
    for done in join_all(args.containers.iter().cloned().map(one)).await {
        match done {
            Ok(reference) => output::line(&reference)?,
            Err(error) => {
                output::error(&error);
                code = ExitCode::FAILURE;
            }
        }
    }
    Ok(code)
}

async fn remove(client: &Client, args: &RmArgs) -> anyhow::Result<ExitCode> {
    for_each(&args.containers, |reference| async move {
        let request = wire::RemoveContainerRequest {
            reference: reference.clone(),
            force: args.force,
            volumes: args.volumes,
        };
        match client.api().call(rpc::REMOVE_CONTAINER, &request).await {
            Ok(_) => Ok(output::line(&reference)?),
            Err(error) if args.force && error.code == Code::NotFound => {
                output::notice(&error.to_string());
                Ok(())
            }
            Err(error) => Err(error.into()),
        }
    })
    .await
}

async fn wait(client: &Client, reference: String) -> anyhow::Result<()> {
    let request = wire::WaitContainerRequest {
        reference,
        condition: wire::WaitCondition::Unspecified.into(),
    };
    let mut exits = client.api().stream(rpc::WAIT_CONTAINER, &request).await?;
    match exits.message().await? {
        Some(exit) => Ok(output::line(&exit.code.to_string())?),
        None => bail!("the connection to the daemon ended before the container exited"),
    }
}

async fn ports(
    client: &Client,
    reference: String,
    only: Option<String>,
) -> anyhow::Result<ExitCode> {
    let wanted = only.as_deref().map(read::target_port).transpose();
    let wanted = wanted.map_err(anyhow::Error::msg)?;
    let request = wire::InspectContainerRequest { reference };
    let details = client.api().call(rpc::INSPECT_CONTAINER, &request).await?;
    let entry = details.container.unwrap_or_default();
    let mut ports: Vec<PortSpec> = super::docker::published_ports(&entry)?;
    ports.retain(|it| wanted.is_none_or(|wanted| wanted == (it.target, it.protocol)));
    if let Some(port) = only {
        ensure!(
            !ports.is_empty(),
            "container {} does not publish port {port}",
            entry.name
        );
    }
    for port in &ports {
        let (at, target) = (super::docker::host_endpoint(port), port.target);
        output::line(&match (wanted, port.protocol) {
            (Some(_), _) => at.to_string(),
            (None, Protocol::Tcp) => format!("{target}/tcp -> {at}"),
            (None, Protocol::Udp) => format!("{target}/udp -> {at}"),
        })?;
    }
    Ok(ExitCode::SUCCESS)
}
