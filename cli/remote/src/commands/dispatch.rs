//! Runs a parsed command line: selects the command's code, connects to the daemon, and chooses the exit code of a failure.

#[cfg(test)]
mod tests;

use std::process::ExitCode;

use anyhow::Context;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use skep_deploy::rollout::{RolloutResult, result_of_error};
use skep_proto::file::FileKind;

use super::backup::args::BackupCommand;
use super::build::args::BuilderCommand;
use super::client::{Client, Scope, is_not_found, is_unreachable};
use super::container::args::ContainerCommand;
use super::file::args::FileCommand;
use super::grammar::{CommandLine, NodeCommand, RootCommand, SwarmCommand};
use super::servers::args::ServersCommand;
use super::service::args::{RolloutCommand, ServiceCommand};
use super::standalone::args::StandaloneCommand;
use super::swarm::args::SwarmRequest;
use super::task::args::TaskCommand;
use super::volume::args::VolumeCommand;
use super::watch::args::WaitArgs;
use super::{
    backup, build, container, context, dashboard, deadline, drill, events, file, image, import,
    job, login, network, node, notify, rollout, route, servers, service, shell, stack, standalone,
    status, swarm, system, task, token, volume, watch,
};
use crate::endpoint::TargetOptions;
use crate::node::LocalCommand;
use crate::node::install::MachineCommand;
use crate::output;

/// The exit code of a command, or an error that is not printed yet.
type Outcome = anyhow::Result<ExitCode>;

/// Runs the command of `line`.
pub(crate) fn run(line: CommandLine) -> Outcome {
    let options = TargetOptions::of(line.global.context, line.global.host);
    if acts_on_this_machine(&line.command)
        && let Some(target) = options.remote_name()
    {
        output::notice(&format!(
            "Warning: this command acts on this machine, not on {target}"
        ));
    }

    match handler(line.command, &options) {
        Handler::Blocking(work) => work(),
        Handler::Async(work) => runtime()?.block_on(work),
        Handler::Connected(call) => runtime()?.block_on(call.run(&options)),
    }
}

/// Whether a command examines or changes the machine that it runs on, whatever host or context is selected.
fn acts_on_this_machine(command: &RootCommand) -> bool {
    use RootCommand::{Check, Demo, Import, Lab, Machine};
    matches!(
        command,
        Check(_)
            | Demo(_)
            | Import(_)
            | Lab(_)
            | Machine(MachineCommand::Install | MachineCommand::Uninstall(_))
    )
}

/// Returns what a command that needs the daemon acts on.
fn scope(command: &RootCommand) -> Scope {
    use RootCommand::{Build, Builder, Container, Image, Swarm, System, Volume};
    use SwarmRequest::{Init, Join, Leave, Restore, Unlock};
    use VolumeCommand::{Ls, Move, Promote, Rm, Use};
    match command {
        // These are needed most when a node is lost, which may be the host of the context.
        Volume(Ls { cluster: true, .. } | Move(_) | Promote { .. } | Use(_)) => Scope::Cluster,
        Volume(Rm(args)) if args.node.is_some() => Scope::Cluster,
        Build(_) | Builder(_) | Container(_) | Image(_) | System(_) | Volume(_) => Scope::Node,
        Swarm(SwarmCommand::Request(Init(_) | Join(_) | Leave(_) | Restore(_) | Unlock)) => {
            Scope::Node
        }
        RootCommand::Backup(BackupCommand::RestoreCluster(_)) => Scope::Node,
        _ => Scope::Cluster,
    }
}

/// Returns what does the work of a node's command for a task on any node.
fn cluster_command(command: &RootCommand) -> Option<&'static str> {
    match command {
        RootCommand::Container(ContainerCommand::Stats(_)) => Some("service stats"),
        RootCommand::Container(ContainerCommand::Top(_)) => Some("task debug"),
        RootCommand::Container(ContainerCommand::Standalone(StandaloneCommand::Cp(_))) => {
            Some("task cp")
        }
        _ => None,
    }
}

/// Returns the flags of a command that waits for the rollout of services.
fn wait_args(command: &RootCommand) -> Option<WaitArgs> {
    use RolloutCommand::{Abort, Promote, Resume, Status, Undo};
    Some(match command {
        RootCommand::Service(ServiceCommand::Create(args)) => args.wait,
        RootCommand::Service(ServiceCommand::Update(args)) => args.wait,
        RootCommand::Service(ServiceCommand::Scale(args)) => args.wait,
        RootCommand::Service(ServiceCommand::Rollback(args)) | RootCommand::Rollout(Undo(args)) => {
            args.wait
        }
        RootCommand::Rollout(Status(args)) => args.wait,
        RootCommand::Rollout(Resume(args) | Promote(args) | Abort(args)) => args.wait,
        RootCommand::Secret(FileCommand::Rotate(args))
        | RootCommand::Config(FileCommand::Rotate(args)) => args.wait,
        _ => return None,
    })
}

fn runtime() -> anyhow::Result<tokio::runtime::Runtime> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime.context("cannot start the async runtime")
}

/// The code of a command, which has not started yet.
enum Handler<'a> {
    /// Runs outside an async runtime, and may start its own.
    Blocking(Box<dyn FnOnce() -> Outcome + 'a>),
    /// Needs no daemon, or decides itself when to connect.
    Async(LocalBoxFuture<'a, Outcome>),
    /// Needs a connection to the daemon.
    Connected(Call),
}

/// Returns the code of `command`.
fn handler(command: RootCommand, options: &TargetOptions) -> Handler<'_> {
    use RootCommand as Root;

    let policy = Policy::of(&command);
    let over_ssh = |command| Handler::Async(servers::run(command, options).boxed_local());
    match command {
        Root::Shortcut(shortcut) => handler(shortcut.expand(), options),

        Root::Daemon(args) => local(LocalCommand::Daemon {
            args,
            host: options.host.clone(),
        }),
        Root::Lab(args) => local(LocalCommand::Lab(args)),
        Root::Demo(args) => local(LocalCommand::Demo(args)),
        Root::Check(args) => local(LocalCommand::Check(args)),
        Root::Machine(command) => local(LocalCommand::Machine(command)),
        Root::Completion(args) => blocking(move || shell::complete(args)),
        Root::Man(args) => blocking(move || shell::manual(&args)),
        Root::Context(command) => blocking(move || context::run(command, options)),

        Root::Stack(command) => Handler::Async(stack::run(options, *command).boxed_local()),
        Root::Import(command) => Handler::Async(import::run(command).boxed_local()),
        Root::Swarm(SwarmCommand::Bootstrap(args)) => over_ssh(ServersCommand::Bootstrap(args)),
        Root::Swarm(SwarmCommand::Upgrade(args)) => over_ssh(ServersCommand::Upgrade(args)),
        Root::Node(NodeCommand::Add(args)) => over_ssh(ServersCommand::Add(args)),
        Root::Node(NodeCommand::Reboot(args)) => over_ssh(ServersCommand::Reboot(args)),
        Root::Node(NodeCommand::Uninstall(args)) => over_ssh(ServersCommand::Uninstall(args)),

        Root::Swarm(SwarmCommand::Request(SwarmRequest::Restore(args)))
            if args.repository.is_some() =>
        {
            policy.call(backup::restore::cluster, args)
        }
        Root::Swarm(SwarmCommand::Request(command)) => policy.call(swarm::run, command),
        Root::Node(NodeCommand::Request(command)) => policy.call(node::run, command),
        Root::Service(command) => policy.call(service::run, command),
        Root::Rollout(command) => policy.call(rollout::run, command),
        Root::Task(command) => policy.call(task::run, command),
        Root::Audit(args) => policy.call(super::audit::run, args),
        Root::Container(command) => policy.call(container::run, command),
        Root::Token(command) => policy.call(token::run, command),
        Root::Network(command) => policy.call(network::run, command),
        Root::Secret(command) => policy.call(
            async |client, command| file::run(client, FileKind::Secret, command).await,
            command,
        ),
        Root::Config(command) => policy.call(
            async |client, command| file::run(client, FileKind::Config, command).await,
            command,
        ),
        Root::Volume(command) => policy.call(volume::run, command),
        Root::Image(command) => policy.call(image::run, command),
        Root::Build(args) => policy.call(build::run, BuilderCommand::Build(args)),
        Root::Builder(command) => policy.call(build::run, command),
        Root::Login(args) => policy.call(login::log_in, args),
        Root::Logout(args) => policy.call(async |_, args| login::log_out(&args), args),
        Root::Events(args) => policy.call(events::run, args),
        Root::Dashboard(args) => policy.call(dashboard::run, args),
        Root::System(command) => policy.call(system::run, command),
        Root::Drill(command) => policy.call(drill::run, command),
        Root::Job(command) => policy.call(job::run, command),
        Root::Route(command) => policy.call(route::run, command),
        Root::Status(args) => policy.call(status::run, args),
        Root::Notify(command) => policy.call(notify::run, command),
        Root::Backup(command) => policy.call(backup::run, command),
    }
}

fn local<'a>(command: LocalCommand) -> Handler<'a> {
    blocking(move || crate::node::run(command))
}

fn blocking<'a>(work: impl FnOnce() -> Outcome + 'a) -> Handler<'a> {
    Handler::Blocking(Box::new(work))
}

/// How a command that needs the daemon ends if it fails or takes too long.
#[derive(Clone, Copy)]
struct Policy {
    codes: ExitCodes,
    wait: WaitArgs,
    scope: Scope,
    cluster_command: Option<&'static str>,
}

impl Policy {
    fn of(command: &RootCommand) -> Self {
        Self {
            codes: ExitCodes::of(command),
            wait: wait_args(command).unwrap_or_default(),
            scope: scope(command),
            cluster_command: cluster_command(command),
        }
    }

    /// Returns a handler that connects, and then calls `run` with `args`.
    fn call<'a, T: 'static>(
        self,
        run: impl AsyncFnOnce(&Client, T) -> Outcome + 'static,
        args: T,
    ) -> Handler<'a> {
        let work = move |client: Client| async move { run(&client, args).await }.boxed_local();
        Handler::Connected(Call {
            policy: self,
            work: Box::new(work),
        })
    }
}

/// A command that needs a connection to the daemon.
struct Call {
    policy: Policy,
    work: Box<dyn FnOnce(Client) -> LocalBoxFuture<'static, Outcome>>,
}

impl Call {
    /// Connects and runs the command, both within its `--timeout`.
    async fn run(self, options: &TargetOptions) -> Outcome {
        let Policy {
            codes,
            wait,
            scope,
            cluster_command,
        } = self.policy;
        let advise = |error: anyhow::Error| match cluster_command.filter(|_| is_not_found(&error)) {
            Some(command) => anyhow::anyhow!(
                "{error:#}; for a service, or a task on another node, use: skep {command}"
            ),
            None => error,
        };
        let deadline = deadline::after(wait.timeout);
        let work = Box::pin(async {
            match Client::connect_for(scope, options).await {
                Ok(client) => (self.work)(client)
                    .await
                    .or_else(|error| codes.command_failed(advise(error))),
                Err(error) => codes.connection_failed(error),
            }
        });

        deadline::limit(deadline, work).await.unwrap_or_else(|| {
            let end = RolloutResult::TimedOut(deadline::UNCONFIRMED.to_owned());
            watch::report("", &end, wait)
        })
    }
}

/// The table of exit codes that the manual gives for a command.
#[derive(Clone, Copy)]
enum ExitCodes {
    /// Those of [`super::client::code_of`], where most errors are 1.
    General,
    /// Those of [`RolloutResult`]. For a drill, 1 means that it ran and failed.
    Rollout,
    /// Those of `run`, where most codes are the container's.
    Container,
}

impl ExitCodes {
    fn of(command: &RootCommand) -> Self {
        use ServiceCommand::{Create, Rollback, Scale, Update};
        match command {
            RootCommand::Rollout(_)
            | RootCommand::Drill(_)
            | RootCommand::Service(Create(_) | Scale(_) | Update(_) | Rollback(_)) => Self::Rollout,
            RootCommand::Container(ContainerCommand::Standalone(StandaloneCommand::Run(_)))
            | RootCommand::Service(ServiceCommand::Run(_))
            | RootCommand::Task(TaskCommand::Debug(_)) => Self::Container,
            _ => Self::General,
        }
    }

    fn connection_failed(self, error: anyhow::Error) -> Outcome {
        match self {
            Self::General => Err(error),
            Self::Rollout => {
                let text = format!("{error:#}");
                let end = if is_unreachable(&error) {
                    RolloutResult::NoAnswer(text)
                } else {
                    RolloutResult::Refused(text)
                };
                watch::report("", &end, WaitArgs::default())
            }
            Self::Container => {
                output::error(&error);
                Ok(ExitCode::from(standalone::NOT_STARTED))
            }
        }
    }

    /// Reports a cluster without a quorum, or a lost connection, for the commands that have a code for it.
    fn command_failed(self, error: anyhow::Error) -> Outcome {
        match (self, result_of_error(&error)) {
            (Self::Rollout, end @ RolloutResult::NoAnswer(_)) => {
                output::error(&error);
                Ok(ExitCode::from(end.code()))
            }
            (Self::Container, _) if super::client::code_of(&error) == ExitCode::FAILURE => {
                self.connection_failed(error)
            }
            _ => Err(error),
        }
    }
}
