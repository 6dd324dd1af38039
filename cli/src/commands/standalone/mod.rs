//! `skep run` and the other commands for containers that belong to no service.

pub mod args;
mod copy;
mod launch;
mod spec;

use std::process::ExitCode;

use anyhow::{bail, ensure};
use futures_util::future::join_all;
use skep_proto::spec::{PortSpec, Protocol};
use skep_proto::wire::v1;
use tonic::Code;

use super::client::{Client, rpc_error};
use super::image::local::confirm;
use super::objects::for_each;
use crate::args::read;
use crate::output;
use crate::output::size::decimal;
use args::{PruneArgs, RmArgs, StandaloneCommand, StopArgs};
pub(super) use launch::NOT_STARTED;

/// Runs a command for standalone containers.
///
/// # Errors
/// Fails if the daemon refuses the request.
pub async fn run(client: &Client, command: StandaloneCommand) -> anyhow::Result<ExitCode> {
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
            let request = v1::RenameContainerRequest {
                reference: container,
                name,
            };
            let response = client.standalone.clone().rename(request).await;
            response.map_err(|status| rpc_error(&status))?;
            Ok(ExitCode::SUCCESS)
        }
        StandaloneCommand::Update {
            restart,
            containers,
        } => {
            for_each(&containers, |reference| async move {
                let request = v1::UpdateContainerRequest {
                    reference: reference.clone(),
                    restart: restart.to_string(),
                };
                let response = client.standalone.clone().update(request).await;
                response.map_err(|status| rpc_error(&status))?;
                Ok(output::line(&reference)?)
            })
            .await
        }
        StandaloneCommand::Cp(args) => copy::cp(client, args).await,
        StandaloneCommand::Export { output, container } => {
            copy::export(client, container, output).await
        }
        StandaloneCommand::Diff { container } => copy::diff(client, container).await,
        StandaloneCommand::Port { container, port } => ports(client, container, port).await,
    }
}

/// Stops the containers side by side, since each may take its whole grace period.
async fn stop(client: &Client, args: &StopArgs, starts: bool) -> anyhow::Result<ExitCode> {
    let millis = |seconds: i64| {
        u64::try_from(seconds)
            .unwrap_or(u64::MAX)
            .saturating_mul(1000)
    };
    let one = |reference: String| async move {
        let request = v1::StopContainerRequest {
            reference: reference.clone(),
            signal: args.signal,
            timeout_ms: args.timeout.map(millis),
        };
        let mut standalone = client.standalone.clone();
        let failure = match starts {
            true => standalone
                .restart(request)
                .await
                .map(|it| it.into_inner().failure),
            false => standalone.stop(request).await.map(|_| None),
        };
        match failure.map_err(|status| rpc_error(&status))? {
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
        let request = v1::RemoveContainerRequest {
            reference: reference.clone(),
            force: args.force,
            volumes: args.volumes,
        };
        match client.standalone.clone().remove(request).await {
            Ok(_) => Ok(output::line(&reference)?),
            Err(status) if args.force && status.code() == Code::NotFound => {
                output::notice(status.message());
                Ok(())
            }
            Err(status) => Err(rpc_error(&status)),
        }
    })
    .await
}

async fn wait(client: &Client, reference: String) -> anyhow::Result<()> {
    let request = v1::WaitContainerRequest {
        reference,
        condition: v1::WaitCondition::Unspecified.into(),
    };
    let exit = async {
        client
            .standalone
            .clone()
            .wait(request)
            .await?
            .into_inner()
            .message()
            .await
    };
    match exit.await.map_err(|status| rpc_error(&status))? {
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
    let request = v1::InspectContainerRequest { reference };
    let response = client.containers.clone().inspect(request).await;
    let details = response.map_err(|status| rpc_error(&status))?.into_inner();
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

/// Removes the standalone containers that do not run.
///
/// # Errors
/// Fails if a filter is invalid or the daemon cannot be asked.
pub async fn prune(client: &Client, args: PruneArgs) -> anyhow::Result<ExitCode> {
    let response = client
        .containers
        .clone()
        .list(v1::ListContainersRequest {})
        .await;
    let mut unused = response
        .map_err(|status| rpc_error(&status))?
        .into_inner()
        .containers;
    unused.retain(super::docker::is_prunable);
    for filter in &args.filter {
        match filter.split_once('=') {
            Some(("until", _)) => {
                let until = read::until(filter).map_err(anyhow::Error::msg)?;
                unused.retain(|it| it.created_ms < until);
            }
            Some(("label", label)) => unused.retain(|it| match label.split_once('=') {
                Some((name, value)) => it.labels.get(name).is_some_and(|it| it == value),
                None => it.labels.contains_key(label),
            }),
            _ => bail!("--filter {filter}: expected until=WHEN or label=NAME[=VALUE]"),
        }
    }
    let prompt =
        "This removes the stopped standalone containers of this node. Are you sure? [y/N] ";
    if !args.force && !confirm(prompt)? {
        return Ok(ExitCode::SUCCESS);
    }
    let stored = client.local.clone().stored(v1::StoredRequest {}).await;
    let sizes = stored
        .map_err(|status| rpc_error(&status))?
        .into_inner()
        .container_bytes;
    let mut reclaimed = 0;
    for container in unused {
        let request = v1::RemoveContainerRequest {
            reference: container.id.clone(),
            ..v1::RemoveContainerRequest::default()
        };
        match client.standalone.clone().remove(request).await {
            Ok(_) => {
                reclaimed += sizes.get(&container.id).copied().unwrap_or(0);
                output::line(&container.id)?;
            }
            // It was started or removed meanwhile.
            Err(status) if matches!(status.code(), Code::FailedPrecondition | Code::NotFound) => {}
            Err(status) => return Err(rpc_error(&status)),
        }
    }
    output::line(&format!("Total reclaimed space: {}", decimal(reclaimed)))?;
    Ok(ExitCode::SUCCESS)
}
