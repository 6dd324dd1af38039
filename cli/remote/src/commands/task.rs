//! `skep task`.

pub(crate) mod args;
mod debug;
mod why;

use std::process::ExitCode;

use skep_client::rpc;
use skep_proto::wire;

use super::client::Client;
use super::rows::TaskRow;
use super::task_list::{Naming, list};
use super::{docker, exec, logs};
use crate::args::objects::InspectArgs;
use crate::output;
use args::TaskCommand;

/// Runs a `skep task` command.
///
/// # Errors
/// Returns an error to show to the user.
pub(crate) async fn run(client: &Client, command: TaskCommand) -> anyhow::Result<ExitCode> {
    match command {
        TaskCommand::Ls(args) => list(client, Default::default(), &args, Naming::Names).await,
        TaskCommand::Inspect(args) => inspect(client, args).await,
        TaskCommand::Logs(args) => logs::run(client, args, logs::LogTarget::Services).await,
        TaskCommand::Exec(args) => exec::run(client, args, exec::ExecScope::Cluster).await,
        TaskCommand::Why(args) => why::run(client, args).await,
        TaskCommand::Debug(args) => debug::run(client, args).await,
        TaskCommand::Cp(args) => super::standalone::task_cp(client, args).await,
    }
}

async fn inspect(client: &Client, args: InspectArgs) -> anyhow::Result<ExitCode> {
    let (form, mut rows, mut details) = (args.form(), Vec::new(), Vec::new());
    for reference in args.objects {
        let message = wire::GetRequest {
            reference,
            read: None,
        };
        let entry = client.call(rpc::GET_TASK, &message).await?;
        details.push(docker::task(&entry)?);
        rows.push(TaskRow::read(entry)?);
    }
    output::inspected(&rows, &details, form)?;
    Ok(ExitCode::SUCCESS)
}
