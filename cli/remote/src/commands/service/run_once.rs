//! `skep service run`.

use std::process::ExitCode;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use skep_client::rpc;
use skep_proto::wire;

use super::args::RunArgs;
use crate::commands::client::Client;
use crate::commands::exec::owned;
use crate::output;

/// After this time the removal of the job is left to the leader.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) async fn run(client: &Client, args: RunArgs) -> anyhow::Result<ExitCode> {
    let mut start = args.process.start(args.service, args.command)?;
    start.detach = args.detach;
    let request = wire::StartRunRequest {
        start: Some(start.clone()),
        entrypoint: args.entrypoint,
        ..Default::default()
    };
    let job = client.call(rpc::START_RUN, &request).await?;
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
        client.exchange(rpc::ATTACH_RUN, first.chain(rest))
    })
    .await;

    let request = wire::RemoveServiceRequest {
        reference: job.name,
        ..Default::default()
    };
    let removal = client.once().call(rpc::REMOVE_SERVICE, &request);
    drop(tokio::time::timeout(REMOVE_TIMEOUT, removal).await);
    outcome
}
