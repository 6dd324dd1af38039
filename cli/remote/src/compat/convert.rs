//! Converts the released commands into their successors. The flags that a released command lacks are not set.

use clap::Args;
use skep_machine::daemon::EngineApiArgs;

use super::grammar::{
    BuilderCommand, Command, ContainerCommand, ContextCommand, DrillCommand, NodeCommand,
    ServiceCommand, StackCommand, StandaloneCommand, SwarmCommand, TokenCommand, VolumeCommand,
};
use crate::args::options::OptionArgs;
use crate::args::profiles::WithProfiles;
use crate::commands::build::args::BuilderSubcommand;
use crate::commands::container::args::{
    ContainerSubcommand, KillArgs, LsOptions, PauseArgs, StatsOptions, TopArgs,
};
use crate::commands::context::args::{self as context, ContextSubcommand};
use crate::commands::drill::args::DrillSubcommand;
use crate::commands::file::args::{FileCommand, FileSubcommand};
use crate::commands::grammar::{NodeSubcommand, RootCommand, SwarmSubcommand};
use crate::commands::service::args::{self as service, ServiceSubcommand};
use crate::commands::stack::args::StackSubcommand;
use crate::commands::standalone::args::{self as standalone, StandaloneSubcommand};
use crate::commands::swarm::args::{NodeRequest, SwarmRequest};
use crate::commands::task::args::{NamingArgs, TaskSubcommand};
use crate::commands::token::args::TokenSubcommand;
use crate::commands::volume::args::VolumeSubcommand;
use crate::commands::watch::args::WaitArgs;

impl From<Command> for RootCommand {
    fn from(command: Command) -> Self {
        match command {
            Command::Daemon(args) => Self::Daemon {
                args,
                engine_api: EngineApiArgs::default(),
            },
            Command::Swarm(command) => Self::Swarm(SwarmSubcommand::Request(command.into())),
            Command::Node(command) => Self::Node(NodeSubcommand::Request(command.into())),
            Command::Service(command) => Self::Service(command.into()),
            Command::Rollout(command) => Self::Rollout(command),
            Command::Task(command) => Self::Task(TaskSubcommand::Released(command)),
            Command::Container(command) => Self::Container(command.into()),
            Command::Token(command) => Self::Token(command.into()),
            Command::Context(command) => Self::Context(command.into()),
            Command::Network(command) => Self::Network(command),
            Command::Secret(command) => Self::Secret(command.into()),
            Command::Config(command) => Self::Config(command.into()),
            Command::Volume(command) => Self::Volume(command.into()),
            Command::Image(command) => Self::Image(command),
            Command::Build(args) => Self::Build(args),
            Command::Builder(command) => Self::Builder(command.into()),
            Command::Stack(command) => Self::Stack(Box::new((*command).into())),
            Command::Import(command) => Self::Import(command),
            Command::Login(args) => Self::Login(args),
            Command::Logout(args) => Self::Logout(args),
            Command::Events(args) => Self::Events(args),
            Command::Dashboard(args) => Self::Dashboard(args),
            Command::System(command) => Self::System(command),
            Command::Drill(command) => Self::Drill(command.into()),
            Command::Lab(args) => Self::Lab(args),
            Command::Demo(args) => Self::Demo(args),
            Command::Check(args) => Self::Check { args, fix: false },
            Command::Completion(args) => Self::Completion(args),
            Command::Man(args) => Self::Man(args),
            Command::Short(short) => short.meant().into(),
        }
    }
}

impl From<SwarmCommand> for SwarmRequest {
    fn from(command: SwarmCommand) -> Self {
        match command {
            SwarmCommand::Init(args) => Self::Init(args),
            SwarmCommand::Join(args) => Self::Join(args),
            SwarmCommand::JoinToken(args) => Self::JoinToken(args),
            SwarmCommand::Ca(args) => Self::Ca(args),
            SwarmCommand::Leave(args) => Self::Leave(args),
            SwarmCommand::Unlock => Self::Unlock,
            SwarmCommand::UnlockKey(args) => Self::UnlockKey(args),
            SwarmCommand::Update(args) => Self::Update {
                args,
                on_volume_loss: None,
                encrypt: None,
            },
            SwarmCommand::Backup(args) => Self::Backup(args),
            SwarmCommand::Restore(args) => Self::Restore(args),
        }
    }
}

impl From<NodeCommand> for NodeRequest {
    fn from(command: NodeCommand) -> Self {
        match command {
            NodeCommand::Ls(args) => Self::Ls(args),
            NodeCommand::Inspect(args) => Self::Inspect(args),
            NodeCommand::Ps(args) => Self::Ps {
                args,
                naming: NamingArgs::default(),
            },
            NodeCommand::Update(args) => Self::Update(args),
            NodeCommand::Promote(args) => Self::Promote(args),
            NodeCommand::Demote(args) => Self::Demote(args),
            NodeCommand::Drain(args) => Self::Drain { args, plan: false },
            NodeCommand::Rm(args) => Self::Rm(args),
        }
    }
}

impl From<ServiceCommand> for ServiceSubcommand {
    fn from(command: ServiceCommand) -> Self {
        match command {
            ServiceCommand::Create(args) => Self::Create(Box::new(service::CreateOptions {
                base: WithProfiles::new(*args),
                options: OptionArgs::default(),
            })),
            ServiceCommand::Ls(args) => Self::Ls(args),
            ServiceCommand::Ps(args) => Self::Ps {
                args,
                naming: NamingArgs::default(),
            },
            ServiceCommand::Logs(args) => Self::Logs(args),
            ServiceCommand::Inspect(args) => Self::Inspect(args),
            ServiceCommand::Update(args) => Self::Update(Box::new(service::UpdateOptions {
                base: WithProfiles::new(*args),
                options: OptionArgs::default(),
            })),
            ServiceCommand::Rollback(args) => Self::Rollback(args),
            ServiceCommand::Scale(args) => Self::Scale(args),
            ServiceCommand::Rebalance(args) => Self::Rebalance(args),
            ServiceCommand::Rm(args) => Self::Rm(args),
        }
    }
}

impl From<ContainerCommand> for ContainerSubcommand {
    fn from(command: ContainerCommand) -> Self {
        match command {
            ContainerCommand::Standalone(command) => Self::Standalone(command.into()),
            ContainerCommand::Prune(args) => Self::Prune(args),
            ContainerCommand::Ls(args) => Self::Ls(LsOptions { args, size: false }),
            ContainerCommand::Inspect(args) => Self::Inspect(args),
            ContainerCommand::Logs(args) => Self::Logs(args),
            ContainerCommand::Exec(args) => Self::Exec(args),
            ContainerCommand::Stats(args) => Self::Stats(StatsOptions { args, all: false }),
            ContainerCommand::Top { container } => Self::Top(TopArgs { container }),
            ContainerCommand::Kill { signal, containers } => {
                Self::Kill(KillArgs { signal, containers })
            }
            ContainerCommand::Pause { containers } => Self::Pause(PauseArgs { containers }),
            ContainerCommand::Unpause { containers } => Self::Unpause(PauseArgs { containers }),
        }
    }
}

impl From<StandaloneCommand> for StandaloneSubcommand {
    fn from(command: StandaloneCommand) -> Self {
        match command {
            StandaloneCommand::Run(args) => Self::Run(create_options(*args)),
            StandaloneCommand::Create(args) => Self::Create(create_options(*args)),
            StandaloneCommand::Start(args) => Self::Start(args),
            StandaloneCommand::Stop(args) => Self::Stop(args),
            StandaloneCommand::Restart(args) => Self::Restart(args),
            StandaloneCommand::Rm(args) => Self::Rm(args),
            StandaloneCommand::Attach(args) => Self::Attach(args),
            StandaloneCommand::Wait { containers } => Self::Wait { containers },
            StandaloneCommand::Rename { container, name } => Self::Rename { container, name },
            StandaloneCommand::Update(args) => Self::Update(args),
            StandaloneCommand::Commit(args) => Self::Commit(args),
            StandaloneCommand::Cp(args) => Self::Cp(args),
            StandaloneCommand::Export { output, container } => Self::Export { output, container },
            StandaloneCommand::Diff { container } => Self::Diff { container },
            StandaloneCommand::Port { container, port } => Self::Port { container, port },
        }
    }
}

fn create_options<T: Args>(args: T) -> Box<standalone::CreateOptions<T>> {
    Box::new(standalone::CreateOptions {
        base: WithProfiles::new(args),
        cgroupns: None,
        volume_driver: None,
    })
}

impl From<FileCommand> for FileSubcommand {
    fn from(command: FileCommand) -> Self {
        match command {
            FileCommand::Create(args) => Self::Create(args),
            FileCommand::Ls(args) => Self::Ls(args),
            FileCommand::Inspect(args) => Self::Inspect(args),
            FileCommand::Rm(args) => Self::Rm(args),
            FileCommand::Rotate(args) => Self::Rotate {
                args,
                wait: WaitArgs::default(),
            },
        }
    }
}

impl From<TokenCommand> for TokenSubcommand {
    fn from(command: TokenCommand) -> Self {
        match command {
            TokenCommand::Create(args) => Self::Create {
                args,
                docker_certs: None,
                rights: Default::default(),
            },
            TokenCommand::Ls(args) => Self::Ls(args),
            TokenCommand::Inspect(args) => Self::Inspect(args),
            TokenCommand::Rm(args) => Self::Rm(args),
        }
    }
}

impl From<ContextCommand> for ContextSubcommand {
    fn from(command: ContextCommand) -> Self {
        match command {
            ContextCommand::Create(args) => Self::Create(context::CreateOptions {
                name: args.name,
                address: args.address,
                token: Some(args.token),
                description: args.description,
            }),
            ContextCommand::Ls(args) => Self::Ls(args),
            ContextCommand::Use(args) => Self::Use(args),
            ContextCommand::Show => Self::Show,
            ContextCommand::Inspect(args) => Self::Inspect(args),
            ContextCommand::Rm(args) => Self::Rm(args),
        }
    }
}

impl From<VolumeCommand> for VolumeSubcommand {
    fn from(command: VolumeCommand) -> Self {
        match command {
            VolumeCommand::Create(args) => Self::Create(args),
            VolumeCommand::Ls(args) => Self::Ls {
                args,
                cluster: false,
            },
            VolumeCommand::Inspect(args) => Self::Inspect(args),
            VolumeCommand::Rm(args) => Self::Rm { args, node: None },
            VolumeCommand::Prune(args) => Self::Prune(args),
            VolumeCommand::Move(args) => Self::Move(args),
            VolumeCommand::Backup(args) => Self::Backup {
                args,
                allow_outdated: false,
                consistent: false,
                max_pause: None,
            },
            VolumeCommand::Restore(args) => Self::Restore(args),
        }
    }
}

impl From<BuilderCommand> for BuilderSubcommand {
    fn from(command: BuilderCommand) -> Self {
        match command {
            BuilderCommand::Build(args) => Self::Build(args),
            BuilderCommand::Prune(args) => Self::Prune {
                args,
                keep_storage: None,
            },
        }
    }
}

impl From<StackCommand> for StackSubcommand {
    fn from(command: StackCommand) -> Self {
        match command {
            StackCommand::Deploy(args) => Self::Deploy {
                args,
                release: Default::default(),
                backups: Default::default(),
            },
            StackCommand::Diff(args) => Self::Diff {
                args,
                origin: crate::commands::stack::args::OriginArgs {
                    resolve_image: crate::commands::stack::args::ResolveArg::Always,
                    with_registry_auth: false,
                },
                backups: Default::default(),
            },
            StackCommand::Ls(args) => Self::Ls(args),
            StackCommand::Ps(args) => Self::Ps {
                args,
                naming: NamingArgs::default(),
            },
            StackCommand::Services(args) => Self::Services(args),
            StackCommand::Rm(args) => Self::Rm(args),
            StackCommand::Config(args) => Self::Config {
                args,
                skip_interpolation: false,
            },
        }
    }
}

impl From<DrillCommand> for DrillSubcommand {
    fn from(command: DrillCommand) -> Self {
        match command {
            DrillCommand::Task(args) => Self::Task(args),
            DrillCommand::RestartDaemon(args) => Self::RestartDaemon(args),
            DrillCommand::Node(args) => Self::Node(args),
            DrillCommand::Link(args) => Self::Link(args),
            DrillCommand::Disk(args) => Self::Disk(args),
            DrillCommand::Leader(args) => Self::Leader(args),
            DrillCommand::GameDay(args) => Self::GameDay(args),
            DrillCommand::Plan(args) => Self::Plan(args),
            DrillCommand::Ls(args) => Self::Ls(args),
            DrillCommand::Inspect(args) => Self::Inspect(args),
            DrillCommand::Stop(args) => Self::Stop(args),
        }
    }
}
