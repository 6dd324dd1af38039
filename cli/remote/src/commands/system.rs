//! `skep system`.

pub(crate) mod args;
pub(crate) mod dial_stdio;
pub(crate) mod machine;

use std::process::ExitCode;

use super::client::Client;
use super::{events, usage};
use args::SystemCommand;

/// Runs a `skep system` command.
///
/// # Errors
/// Returns an error to show to the user.
pub(crate) async fn run(client: &Client, command: SystemCommand) -> anyhow::Result<ExitCode> {
    match command {
        SystemCommand::Events(args) => events::run(client, args).await,
        SystemCommand::Info(args) => machine::about(client, args).await,
        SystemCommand::Df(args) => usage::run(client, args).await,
        SystemCommand::DialStdio(args) => dial_stdio::run(client, args).await,
        SystemCommand::Prune(args) => machine::prune(client, args).await,
    }
}
