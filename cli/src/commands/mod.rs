//! The CLI commands: turns arguments into RPCs and prints the responses.

mod archive;
pub mod build;
pub mod client;
pub mod container;
pub mod context;
pub mod dashboard;
mod deadline;
pub mod docker;
pub mod drill;
pub mod events;
pub mod exec;
pub mod file;
pub mod grammar;
pub mod image;
pub mod import;
pub(crate) mod install;
mod job;
pub mod login;
pub mod logs;
mod models;
pub mod network;
pub mod node;
mod node_lookup;
mod objects;
pub mod rollout;
mod route;
pub mod rows;
pub(crate) mod servers;
pub mod service;
pub mod shell;
pub mod stack;
pub mod standalone;
pub mod swarm;
pub mod system;
pub mod task;
pub mod token;
mod usage;
pub(crate) mod user;
pub mod volume;
pub mod watch;

use std::process::ExitCode;

use skep_proto::file::FileKind;

#[doc(hidden)]
pub use crate::compat::in_commands::*;
use crate::endpoint::TargetOptions;
use build::args::BuilderCommand;
use client::Client;
use grammar::Command;
use grammar::additions::Addition;
use service::args::ServiceCommand;
use watch::args::WaitArgs;

/// Runs a command that needs a running daemon.
///
/// # Errors
/// Returns an error to show to the user, with the object, the cause and the next step.
pub async fn run(command: Command, options: &TargetOptions) -> anyhow::Result<ExitCode> {
    let command = match command {
        Command::Short(short) => short.meant(),
        command => command,
    };
    let wait = deadline::wait_args(&command).unwrap_or_default();
    let deadline = deadline::after(wait.timeout);
    let ended = deadline::limit(deadline, Box::pin(dispatch(command, options))).await;
    ended.unwrap_or_else(|| {
        let end = skep_deploy::rollout::RolloutResult::TimedOut(deadline::UNCONFIRMED.to_owned());
        watch::report("", &end, wait)
    })
}

async fn dispatch(command: Command, options: &TargetOptions) -> anyhow::Result<ExitCode> {
    if let Command::Stack(command) = command {
        return stack::run(options, *command).await;
    }
    if let Command::Import(command) = command {
        return import::run(command).await;
    }
    let client = match Client::connect(options).await {
        Ok(client) => client,
        Err(error) if uses_rollout_exit_codes(&command) => {
            let text = format!("{error:#}");
            let end = match client::is_unreachable(&error) {
                true => skep_deploy::rollout::RolloutResult::NoAnswer(text),
                false => skep_deploy::rollout::RolloutResult::Refused(text),
            };
            return watch::report("", &end, WaitArgs::default());
        }
        Err(error) if is_run(&command) => {
            crate::output::error(&error);
            return Ok(ExitCode::from(standalone::NOT_STARTED));
        }
        Err(error) => return Err(error),
    };
    match command {
        Command::Swarm(command) => swarm::run(&client, command).await,
        Command::Node(command) => node::run(&client, command).await,
        Command::Service(command) => service::run(&client, command).await,
        Command::Rollout(command) => rollout::run(&client, command).await,
        Command::Task(command) => task::run(&client, command).await,
        Command::Container(command) => container::run(&client, command).await,
        Command::Token(command) => token::run(&client, command).await,
        Command::Network(command) => network::run(&client, command).await,
        Command::Secret(command) => file::run(&client, FileKind::Secret, command).await,
        Command::Config(command) => file::run(&client, FileKind::Config, command).await,
        Command::Volume(command) => volume::run(&client, command).await,
        Command::Image(command) => image::run(&client, command).await,
        Command::Build(args) => build::run(&client, BuilderCommand::Build(args)).await,
        Command::Builder(command) => build::run(&client, command).await,
        Command::Login(args) => login::log_in(&client, args).await,
        Command::Drill(command) => drill::run(&client, command).await,
        Command::Dashboard(args) => dashboard::run(&client, args).await,
        Command::Events(args) => events::run(&client, args).await,
        Command::System(command) => system::run(&client, command).await,
        // These need no daemon, or were handled above.
        Command::Short(_)
        | Command::Stack(_)
        | Command::Import(_)
        | Command::Daemon(_)
        | Command::Demo(_)
        | Command::Lab(_)
        | Command::Check(_)
        | Command::Context(_)
        | Command::Completion(_)
        | Command::Man(_) => Ok(ExitCode::SUCCESS),
        Command::Logout(args) => login::log_out(&args),
    }
}

/// Like [`run`], for a command that [`Command`] cannot hold.
pub(crate) async fn run_addition(
    addition: Addition,
    options: &TargetOptions,
) -> anyhow::Result<ExitCode> {
    let client = &Client::connect(options).await?;
    match addition {
        Addition::BuilderPrune(args, keep) => build::prune(client, &args, keep)
            .await
            .map(|()| ExitCode::SUCCESS),
        Addition::ContainerSizes(args) => container::ls(client, args, true).await,
        Addition::AllStats(args) => container::stats::run(client, args, true).await,
        Addition::ServicePs(args) => service::ps(client, args, task::Naming::Ids).await,
        Addition::NodePs(args) => node::ps(client, args, task::Naming::Ids).await,
        Addition::StackPs(args) => stack::ps(client, args, task::Naming::Ids).await,
        Addition::Route(command) => route::run(client, command).await,
        Addition::Job(command) => job::run(client, command).await,
        Addition::DrillCapacity(args) => drill::capacity::run(client, args).await,
        Addition::DrillReboot(args) => drill::reboot(client, args).await,
        Addition::TokenCertificate(args, directory) => {
            token::create_certificate(client, args, &directory).await
        }
        Addition::VolumeBackup(args) => volume::backup::back_up_any_copy(client, args).await,
        Addition::VolumeLs(args) => volume::cluster::ls(client, args).await,
        Addition::VolumeRm(args, node) => volume::cluster::rm(client, args, &node).await,
        Addition::VolumeUse(args) => volume::cluster::use_copy(client, args).await,
        Addition::SwarmUpdate(args, on_loss) => {
            swarm::update(client, args, Some(on_loss.into())).await
        }
    }
}

/// Returns whether a command uses the rollout exit codes.
fn uses_rollout_exit_codes(command: &Command) -> bool {
    matches!(
        command,
        Command::Rollout(_)
            | Command::Drill(_)
            | Command::Service(ServiceCommand::Update(_) | ServiceCommand::Rollback(_))
    )
}

/// Other exit codes of `run` are the container's.
fn is_run(command: &Command) -> bool {
    use container::args::ContainerCommand::Standalone;
    use standalone::args::StandaloneCommand::Run;
    matches!(command, Command::Container(Standalone(Run(_))))
}
