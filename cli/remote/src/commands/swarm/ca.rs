//! `skep swarm ca`.

use std::process::ExitCode;
use std::time::Duration;

use data_encoding::HEXLOWER;
use skep_client::rpc;
use skep_docker::pem;
use skep_proto::channel::root_digest;
use skep_proto::wire;

use super::args::CaArgs;
use crate::commands::client::Client;
use crate::output;

/// The interval between polls of the rotation's progress.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Prints the cluster's root certificate.
///
/// # Errors
/// Returns an error to show to the user.
pub(crate) async fn print(client: &Client) -> anyhow::Result<ExitCode> {
    let cluster = client.query(rpc::GET_CLUSTER).await?;
    output::line(pem(&cluster.root).trim_end())?;
    Ok(ExitCode::SUCCESS)
}

/// Rotates the root CA, and prints the new certificate once every node uses it.
///
/// # Errors
/// Returns an error to show to the user.
pub(crate) async fn rotate(client: &Client, args: &CaArgs) -> anyhow::Result<ExitCode> {
    let expiry = args.cert_expiry.map(|it| it.as_millis());
    let begin = wire::SwarmRootRequest {
        force_rotate: None,
        rotate: true,
        certificate_expiry_ms: expiry.map(|it| u64::try_from(it).unwrap_or(u64::MAX)),
        ..Default::default()
    };
    let mut state = request_root(client, &begin).await?;
    if args.detach {
        return Ok(ExitCode::SUCCESS);
    }
    let mut printed = Vec::new();
    let mut changes = client.changes(POLL_INTERVAL);
    loop {
        let now = progress_lines(&state);
        if now != printed && !args.quiet {
            now.iter().for_each(|line| output::notice(line));
            printed = now;
        }
        if state.settled {
            break;
        }
        changes.wait().await;
        state = request_root(client, &wire::SwarmRootRequest::default()).await?;
    }
    output::line(pem(&state.root).trim_end())?;
    Ok(ExitCode::SUCCESS)
}

async fn request_root(
    client: &Client,
    message: &wire::SwarmRootRequest,
) -> anyhow::Result<wire::SwarmRootAnswer> {
    Ok(client.call(rpc::SWARM_ROOT, message).await?)
}

/// Formats the rotation's progress in Docker's wording.
fn progress_lines(state: &wire::SwarmRootAnswer) -> Vec<String> {
    let newest = state.next.as_ref().unwrap_or(&state.root);
    let digest = HEXLOWER.encode(&root_digest(newest));
    let mut lines = vec![
        format!("desired root digest: sha256:{digest}"),
        format!(
            "  rotated TLS certificates:  {}/{} nodes",
            state.issued, state.nodes
        ),
        format!(
            "  rotated CA certificates:   {}/{} nodes",
            state.trusting, state.nodes
        ),
    ];
    if !state.waiting.is_empty() {
        lines.push(format!("  waiting for: {}", state.waiting.join(", ")));
    }
    lines
}
