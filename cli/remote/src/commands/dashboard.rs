//! `skep dashboard`.

use std::process::ExitCode;

use anyhow::Context;
use clap::Args;
use skep_dashboard::Dashboard;

use super::client::Client;
use crate::output;

/// Arguments of `skep dashboard`.
#[derive(Args, Debug)]
pub(crate) struct DashboardArgs {
    /// Port to listen on at 127.0.0.1; 0 picks a free one.
    #[arg(long, short, value_name = "PORT", default_value = "8377")]
    pub port: u16,
}

/// Serves the dashboard until the process is stopped.
///
/// # Errors
/// Fails if the cluster cannot be read or the port is taken.
pub(crate) async fn run(client: &Client, args: DashboardArgs) -> anyhow::Result<ExitCode> {
    // Unlike the other lists, the status needs no quorum.
    client.cluster_status(false).await?;
    let dashboard = Dashboard::bind(skep_client::Client::clone(client), args.port).await;
    let dashboard = dashboard.with_context(|| {
        format!(
            "cannot listen on 127.0.0.1:{}; choose another --port",
            args.port
        )
    })?;
    output::line(&dashboard.url())?;
    output::notice("Open this URL in a browser. It contains a token. Press Ctrl-C to stop.");
    match dashboard.serve().await {}
}
