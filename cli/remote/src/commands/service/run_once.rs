//! `skep service run`.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use futures_util::{StreamExt, stream};
use skep_client::rpc;
use skep_proto::wire;

use crate::commands::client::Client;
use crate::commands::exec::owned::{self, ProcessArgs};
use crate::output;

/// After this time the removal of the job is left to the leader.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Args, Debug)]
pub(crate) struct RunArgs {
    #[command(flatten)]
    process: ProcessArgs,
    /// Run in the background, and print the name to use with service logs.
    #[arg(long, short, conflicts_with_all = ["interactive", "tty"])]
    detach: bool,
    /// Override the entrypoint of the service and its image.
    #[arg(long, value_name = "PROGRAM")]
    entrypoint: Option<String>,
    /// A service, or one of its slots or tasks.
    service: String,
    /// Command and arguments [default: the service's].
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    command: Vec<String>,
}

pub(super) async fn run(client: &Client, args: RunArgs) -> anyhow::Result<ExitCode> {
    let mut start = args.process.start(args.service, args.command)?;
    start.detach = args.detach;
    let request = wire::StartRunRequest {
        start: Some(start.clone()),
        entrypoint: args.entrypoint,
        ..Default::default()
    };
    let job = client.api().call(rpc::START_RUN, &request).await?;
    for warning in &job.warnings {
        output::notice(&format!("Warning: {warning}"));
    }
    if args.detach {
        output::line(&job.name)?;
        return Ok(ExitCode::SUCCESS);
    }

    start.reference.clone_from(&job.name);
    let what = Some(wire::exec_input::What::Start(start.clone()));
    let first = stream::iter([wire::ExecInput { what }]);
    let outcome = owned::attach(&start, |rest| {
        client.api().exchange(rpc::ATTACH_RUN, first.chain(rest))
    })
    .await;

    let request = wire::RemoveServiceRequest {
        reference: job.name,
        ..Default::default()
    };
    let removal = client.api().once().call(rpc::REMOVE_SERVICE, &request);
    drop(tokio::time::timeout(REMOVE_TIMEOUT, removal).await);
    outcome
}
