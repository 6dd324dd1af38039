//! `skep service`.

pub(crate) mod args;
mod change;
mod change_container;
mod change_placement;
pub(super) mod container;
mod create;
mod details;
mod diff;
pub(crate) mod files;
#[cfg(test)]
mod grammar_tests;
pub(super) mod list;
mod networks;
mod options;
mod port_forward;
mod rebalance;
mod run_once;
pub(super) mod shared;
mod stats;
mod update;
mod values;

pub(super) use update::restart;

use std::cell::RefCell;
use std::process::ExitCode;

use skep_client::{Code, rpc};
use skep_deploy::query;
use skep_proto::ids::ServiceId;
use skep_proto::rollout::{Request, RequestKind};
use skep_proto::service::Service;
use skep_proto::spec::ServiceSpec;
use skep_proto::wire;

use super::client::Client;
use super::objects::for_each;
use super::user::current_user;
use super::{docker, logs, task_list, watch};
use crate::args::objects::{InspectArgs, ListArgs, RemoveArgs};
use crate::output::{self, Format};
use args::{PsArgs, ScaleArgs, ServiceCommand};

pub(crate) use details::ServiceDetails;
pub(crate) use diff::differences;
pub(crate) use networks::NetworkNames;
pub(crate) use update::rollback;

/// Runs a `skep service` command.
pub(crate) async fn run(client: &Client, command: ServiceCommand) -> anyhow::Result<ExitCode> {
    match command {
        ServiceCommand::Create(args) => create::run(client, *args).await,
        ServiceCommand::Ls(args) => ls(client, args).await,
        ServiceCommand::Ps(args) => ps(client, args).await,
        ServiceCommand::Logs(args) => logs::run(client, args, logs::LogTarget::Services).await,
        ServiceCommand::Run(args) => run_once::run(client, args).await,
        ServiceCommand::PortForward(args) => port_forward::run(client, args).await,
        ServiceCommand::Stats(args) => stats::run(client, args).await,
        ServiceCommand::Inspect(args) => inspect(client, args).await,
        ServiceCommand::Update(args) => update::run(client, *args).await,
        ServiceCommand::Rollback(args) => rollback(client, args).await,
        ServiceCommand::Scale(args) => scale(client, args).await,
        ServiceCommand::Rebalance(args) => rebalance::run(client, args).await,
        ServiceCommand::Rm(args) => rm(client, args).await,
    }
}

async fn ls(client: &Client, args: ListArgs) -> anyhow::Result<ExitCode> {
    let response = client.list_services(Default::default()).await?;
    list::print(client, response.services, &args).await?;
    Ok(ExitCode::SUCCESS)
}

async fn ps(client: &Client, args: PsArgs) -> anyhow::Result<ExitCode> {
    task_list::list(
        client,
        wire::ListTasksRequest {
            services: args.services,
            ..Default::default()
        },
        &args.list,
        args.naming.into(),
    )
    .await
}

async fn inspect(client: &Client, args: InspectArgs) -> anyhow::Result<ExitCode> {
    let (form, mut rows, mut details) = (args.form(), Vec::new(), Vec::new());
    for reference in &args.objects {
        let entry = query::service_entry(client, reference).await?;
        // Machine-readable formats show network IDs, as in Docker.
        let names = match &form {
            Format::Table => {
                let service = query::service_of(entry.clone())?;
                NetworkNames::of(client, [&*service.spec]).await?
            }
            _ => NetworkNames::default(),
        };
        details.push(docker::service(&entry)?);
        rows.push(ServiceDetails::read(entry, &names)?);
    }
    output::inspected(&rows, &details, form)?;
    Ok(ExitCode::SUCCESS)
}

async fn scale(client: &Client, args: ScaleArgs) -> anyhow::Result<ExitCode> {
    let mut scaled = Vec::new();
    for (reference, replicas) in &args.services {
        let entry = query::service_entry(client, reference).await?;
        let service = entry
            .service
            .ok_or_else(|| anyhow::anyhow!("the response has no service"))?;
        let service = Service::try_from(service)?;
        update::refuse_autoscaled(&service.spec)?;
        let (name, mode) = (&service.spec.name, service.spec.mode);
        let spec = ServiceSpec {
            mode: change_placement::scaled(name, mode, *replicas)?,
            ..ServiceSpec::clone(&service.spec)
        };
        let message = wire::UpdateServiceRequest {
            client_level: skep_proto::level::KNOWN,
            reference: service.id.to_string(),
            version: None,
            spec: Some(wire::ServiceSpec::from(&spec)),
            revision: Some(service.revision),
            by: current_user(),
            ..Default::default()
        };
        let response = client.call(rpc::UPDATE_SERVICE, &message).await?;
        update::warn(&response);
        output::line(&format!("{} scaled to {replicas}", service.spec.name))?;
        scaled.push((service.id, response.revision));
    }
    for (service, revision) in scaled {
        let request = Request::new(revision, RequestKind::Scale);
        let code = watch::unless_detached(client, &service.to_string(), request, args.wait).await?;
        if code != ExitCode::SUCCESS {
            return Ok(code);
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn rm(client: &Client, args: RemoveArgs) -> anyhow::Result<ExitCode> {
    let is_named = |id: &str, name: &str| {
        // A short name may be the start of another service's id.
        let mut references = args.objects.iter();
        references
            .any(|reference| reference == name || reference.len() > 3 && id.starts_with(reference))
    };
    super::route::warn_of_removal(client, is_named).await;
    // Removing a service also removes its `--before-update` job, which may be named later in the arguments.
    let gone = RefCell::new(Vec::<(String, String)>::new());
    for_each(&args.objects, |reference| {
        let gone = &gone;
        async move {
            let message = wire::RemoveServiceRequest {
                reference: reference.clone(),
                ..Default::default()
            };
            let removed = client.call(rpc::REMOVE_SERVICE, &message).await;
            let went =
                |(id, name): &(String, String)| id.starts_with(&reference) || *name == reference;
            match removed {
                Ok(removed) if removed.job.is_empty() => {}
                Ok(removed) => {
                    let job = wire::id::<ServiceId>(&removed.job, "job")?;
                    gone.borrow_mut().push((job.to_string(), removed.job_name));
                }
                Err(error) if error.code == Code::NotFound && gone.borrow().iter().any(went) => {}
                Err(error) => return Err(error.into()),
            }
            Ok(output::line(&reference)?)
        }
    })
    .await
}
