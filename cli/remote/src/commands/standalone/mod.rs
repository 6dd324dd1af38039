//! `skep run` and the other commands for containers that belong to no service.

pub(crate) mod args;
pub(crate) mod commit;
mod copy;
mod ignored;
mod launch;
pub(crate) mod networks;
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
use crate::output;
use args::{RmArgs, StandaloneCommand, StopArgs, UpdateArgs};
pub(super) use copy::task_cp;
pub(super) use launch::NOT_STARTED;
pub(crate) use prune::prune;
pub(super) use prune::prune_now;

/// Runs a command for standalone containers.
pub(crate) async fn run(client: &Client, command: StandaloneCommand) -> anyhow::Result<ExitCode> {
    match command {
        StandaloneCommand::Run(args) => launch::run(client, *args).await,
        StandaloneCommand::Create(args) => {
            output::line(&launch::create(client, *args, true).await?)?;
            Ok(ExitCode::SUCCESS)
        }
        StandaloneCommand::Start(args) => launch::start(client, args).await,
        StandaloneCommand::Attach(args) => launch::attach(client, args).await,
        StandaloneCommand::Stop(args) => stop(client, &args, false).await,
        StandaloneCommand::Restart(args) => stop(client, &args, true).await,
        StandaloneCommand::Rm(args) => remove(client, &args).await,
        StandaloneCommand::Wait { containers } => {
            for_each(&containers, |it| wait(client, it)).await
        }
        StandaloneCommand::Rename { container, name } => {
            let request = wire::RenameContainerRequest {
                reference: container,
                name,
            };
            client.call(rpc::RENAME_CONTAINER, &request).await?;
            Ok(ExitCode::SUCCESS)
        }
        StandaloneCommand::Update(args) => update(client, &args).await,
        StandaloneCommand::Commit(args) => commit::run(client, args).await,
        StandaloneCommand::Cp(args) => copy::cp(client, args).await,
        StandaloneCommand::Export { output, container } => {
            copy::export(client, container, output).await
        }
        StandaloneCommand::Diff { container } => copy::diff(client, container).await,
        StandaloneCommand::Port { container, port } => ports(client, container, port).await,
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
        client.call(rpc::UPDATE_CONTAINER, &request).await?;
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
            client.call(rpc::RESTART_CONTAINER, &request).await?.failure
        } else {
            client.call(rpc::STOP_CONTAINER, &request).await?;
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
        match client.call(rpc::REMOVE_CONTAINER, &request).await {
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
    let mut exits = client.stream(rpc::WAIT_CONTAINER, &request).await?;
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
    let details = client.call(rpc::INSPECT_CONTAINER, &request).await?;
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
