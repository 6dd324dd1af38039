//! `skep stack`.

pub(crate) mod args;
mod build;
mod build_inputs;
mod build_order;
mod cancel;
mod connection;
mod deploy;
mod display;
mod files;
mod hints;
mod history;
mod promotion;
mod rebuild;
mod restart;
mod volumes;

use std::collections::BTreeMap;
use std::process::ExitCode;

use anyhow::bail;
use serde::Serialize;
use skep_deploy::stack::{NAMESPACE, apply};
use skep_proto::service::Service;
use skep_proto::wire;

use super::client::Client;
use super::logs::args::LogsArgs;
use super::{logs, service, task_list};
use crate::args::objects::ListArgs;
use crate::endpoint::TargetOptions;
use crate::output::{self, Column};
use args::{ConfigArgs, DeployArgs, NamedArgs, StackCommand};
pub(super) use deploy::follow_refresh;

/// Runs a `skep stack` command.
pub(crate) async fn run(
    options: &TargetOptions,
    command: StackCommand,
) -> anyhow::Result<ExitCode> {
    match command {
        StackCommand::Deploy(args) => deploy::run(options, args).await,
        StackCommand::Diff(args) => deploy::run(options, DeployArgs { plan: true, ..args }).await,
        StackCommand::History(args) => history::list(&Client::connect(options).await?, args).await,
        StackCommand::Rollback(args) => history::roll_back(options, args).await,
        StackCommand::Ls(args) => ls(&Client::connect(options).await?, args).await,
        StackCommand::Ps { args, naming } => {
            ps(&Client::connect(options).await?, args, naming.into()).await
        }
        StackCommand::Services(args) => services(&Client::connect(options).await?, args).await,
        StackCommand::Logs(args) => show_logs(&Client::connect(options).await?, args).await,
        StackCommand::Restart { stack } => {
            let client = Client::connect(options).await?;
            restart::run(&client, &stack, entries_of(&client, &stack).await?).await
        }
        StackCommand::Rm(args) => deploy::remove(&Client::connect(options).await?, args).await,
        StackCommand::Config(args) if args.skip_interpolation => print_merged(&args),
        StackCommand::Config(args) => config(&args),
    }
}

/// Runs `skep stack config`, which needs no cluster.
fn config(args: &ConfigArgs) -> anyhow::Result<ExitCode> {
    // Values are validated only when they are converted into specs. The shortest stack name makes no name too long.
    let preview = files::preview(&args.files, None)?;
    files::wanted("s", &preview.project)?.validate_as_new()?;
    if !args.quiet {
        output::line(preview.canonical.trim_end())?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs `skep stack config --skip-interpolation`.
fn print_merged(args: &ConfigArgs) -> anyhow::Result<ExitCode> {
    let text = files::uninterpolated(&args.files)?;
    if !args.quiet {
        output::line(text.trim_end())?;
    }
    Ok(ExitCode::SUCCESS)
}

/// A stack in a list.
#[derive(Serialize, Debug)]
struct StackRow {
    name: String,
    services: usize,
}

const STACKS: &[Column<StackRow>] = &[
    ("NAME", |row, _| row.name.clone()),
    ("SERVICES", |row, _| row.services.to_string()),
];

async fn ls(client: &Client, args: ListArgs) -> anyhow::Result<ExitCode> {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for entry in apply::services(client, None).await? {
        if let Some(stack) = stack_of(&entry) {
            *counts.entry(stack).or_default() += 1;
        }
    }
    let rows = counts
        .into_iter()
        .map(|(name, services)| StackRow { name, services });
    let rows: Vec<StackRow> = rows.collect();
    output::named(&rows, STACKS, |row| &row.name, &args)?;
    Ok(ExitCode::SUCCESS)
}

fn stack_of(entry: &wire::ServiceEntry) -> Option<String> {
    let spec = entry.service.as_ref()?.spec.as_ref()?;
    spec.labels.get(NAMESPACE).cloned()
}

/// Returns the services of a stack; a stack without services does not exist.
async fn entries_of(client: &Client, stack: &str) -> anyhow::Result<Vec<wire::ServiceEntry>> {
    let entries = apply::services(client, Some(stack)).await?;
    if entries.is_empty() {
        bail!("there is no stack \"{stack}\"; list the stacks with: skep stack ls");
    }
    Ok(entries)
}

async fn services(client: &Client, args: NamedArgs) -> anyhow::Result<ExitCode> {
    let entries = entries_of(client, &args.stack).await?;
    service::list::print(client, entries, &args.list).await?;
    Ok(ExitCode::SUCCESS)
}

async fn service_ids(client: &Client, stack: &str) -> anyhow::Result<Vec<String>> {
    let mut ids = Vec::new();
    for entry in entries_of(client, stack).await? {
        if let Some(service) = entry.service {
            ids.push(Service::try_from(service)?.id.to_string());
        }
    }
    Ok(ids)
}

async fn show_logs(client: &Client, mut args: LogsArgs) -> anyhow::Result<ExitCode> {
    for stack in std::mem::take(&mut args.objects) {
        args.objects.extend(service_ids(client, &stack).await?);
    }
    logs::run(client, args, logs::LogTarget::Services).await
}

async fn ps(
    client: &Client,
    args: NamedArgs,
    naming: task_list::Naming,
) -> anyhow::Result<ExitCode> {
    let ids = service_ids(client, &args.stack).await?;
    let filter = wire::ListTasksRequest {
        services: ids,
        ..Default::default()
    };
    task_list::list(client, filter, &args.list, naming).await
}
