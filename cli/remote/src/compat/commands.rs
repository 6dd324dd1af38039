//! The released functions that run a command. Each converts the command and calls its successor.

use std::process::ExitCode;

use super::grammar::{
    BuilderCommand, Command, ContainerCommand, ContextCommand, DrillCommand, NodeCommand,
    ServiceCommand, StackCommand, StandaloneCommand, SwarmCommand, TokenCommand, VolumeCommand,
};
use crate::commands::client::Client;
use crate::commands::dispatch::{self, Handler};
use crate::commands::{
    build, container, context, drill, node, service, stack, standalone, swarm, token, volume,
};
use crate::endpoint::TargetOptions;

/// Runs a command that needs a running daemon.
///
/// # Errors
/// Returns an error to show to the user, with the object, the cause and the next step.
pub async fn run(command: Command, options: &TargetOptions) -> anyhow::Result<ExitCode> {
    match dispatch::handler(command.into(), options) {
        // These cannot run inside the caller's runtime, and were never run by this function.
        Handler::Blocking(_) => Ok(ExitCode::SUCCESS),
        Handler::Async(work) => work.await,
        Handler::Connected(call) => call.run(options).await,
    }
}

/// Runs a `skep builder` command.
///
/// # Errors
/// Returns an error to show to the user.
pub async fn run_builder(client: &Client, command: BuilderCommand) -> anyhow::Result<ExitCode> {
    build::execute(client, command.into()).await
}

/// Runs a `skep container` command.
///
/// # Errors
/// Returns an error to show to the user.
pub async fn run_container(client: &Client, command: ContainerCommand) -> anyhow::Result<ExitCode> {
    container::execute(client, command.into()).await
}

/// Runs a `skep drill` command.
///
/// # Errors
/// Returns an error to show to the user.
pub async fn run_drill(client: &Client, command: DrillCommand) -> anyhow::Result<ExitCode> {
    drill::execute(client, command.into()).await
}

/// Runs a `skep node` command.
///
/// # Errors
/// Returns an error to show to the user.
pub async fn run_node(client: &Client, command: NodeCommand) -> anyhow::Result<ExitCode> {
    node::execute(client, command.into()).await
}

/// Runs a `skep service` command.
///
/// # Errors
/// Returns an error to show to the user.
pub async fn run_service(client: &Client, command: ServiceCommand) -> anyhow::Result<ExitCode> {
    service::execute(client, command.into()).await
}

/// Runs a command for standalone containers.
///
/// # Errors
/// Returns an error to show to the user.
pub async fn run_standalone(
    client: &Client,
    command: StandaloneCommand,
) -> anyhow::Result<ExitCode> {
    standalone::execute(client, command.into()).await
}

/// Runs a `skep swarm` command.
///
/// # Errors
/// Returns an error to show to the user.
pub async fn run_swarm(client: &Client, command: SwarmCommand) -> anyhow::Result<ExitCode> {
    swarm::execute(client, command.into()).await
}

/// Runs a `skep token` command.
///
/// # Errors
/// Returns an error to show to the user.
pub async fn run_token(client: &Client, command: TokenCommand) -> anyhow::Result<ExitCode> {
    token::execute(client, command.into()).await
}

/// Runs a `skep volume` command.
///
/// # Errors
/// Returns an error to show to the user.
pub async fn run_volume(client: &Client, command: VolumeCommand) -> anyhow::Result<ExitCode> {
    volume::execute(client, command.into()).await
}

/// Runs a `skep context` command.
///
/// # Errors
/// Returns an error to show to the user.
pub fn run_context(command: ContextCommand, options: &TargetOptions) -> anyhow::Result<ExitCode> {
    context::execute(command.into(), options)
}

/// Runs a `skep stack` command.
///
/// # Errors
/// Returns an error to show to the user.
pub async fn run_stack(options: &TargetOptions, command: StackCommand) -> anyhow::Result<ExitCode> {
    stack::execute(options, command.into()).await
}
