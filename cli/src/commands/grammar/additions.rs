//! The commands and flags that are newer than the types of [`Cli`], which are released and cannot grow.
//!
//! They are added to the grammar at run time. A service option becomes a label, and any other an [`Addition`].

use std::ffi::OsString;
use std::path::PathBuf;

use clap::builder::PossibleValuesParser;
use clap::error::ErrorKind;
use clap::{Arg, ArgMatches, Args, CommandFactory, FromArgMatches, Subcommand};
use skep_daemon::config::{DaemonArgs, EngineApiArgs};
use skep_proto::option::{self, ON_VOLUME_LOSS, ServiceOption, VolumeLoss};

use super::short::ShortForm;
use super::{Cli, Command, docker_flags, profiles};
use crate::args::objects::ListArgs;
use crate::commands::build::args::PruneArgs;
use crate::commands::container::args::{ContainerCommand, ContainerLsArgs, StatsArgs};
use crate::commands::context::args::SshArgs;
use crate::commands::drill::args::{CapacityArgs, RebootArgs};
use crate::commands::install::args::MachineCommand;
use crate::commands::job::args::JobCommand;
use crate::commands::route::args::RouteCommand;
use crate::commands::servers::args::{AddArgs, BootstrapArgs, ServersCommand, UpgradeArgs};
use crate::commands::service::args::{PsArgs, ServiceCommand};
use crate::commands::stack::args::{ConfigArgs, NamedArgs};
use crate::commands::swarm::args::{ClusterArgs, NodePsArgs};
use crate::commands::token;
use crate::commands::volume::args::{BackupArgs, RmArgs, UseArgs};
use crate::endpoint::ssh;

/// A parsed command line.
#[derive(Debug)]
pub(crate) struct Invocation {
    pub(crate) host: Option<String>,
    pub(crate) context: Option<String>,
    pub(crate) action: Action,
}

#[derive(Debug)]
pub(crate) enum Action {
    Command(Command),
    Addition(Addition),
    /// `check --fix`, which needs no daemon.
    FixFirewall,
    /// `stack config --skip-interpolation`, which needs none either.
    MergeStack(ConfigArgs),
    Daemon(DaemonArgs, EngineApiArgs),
    /// `context create --host ssh://…`
    SshContext(SshArgs),
    Machine(MachineCommand),
    Servers(ServersCommand),
}

/// A command that [`Command`] has no variant for.
#[derive(Debug)]
pub(crate) enum Addition {
    /// `builder prune --keep-storage`
    BuilderPrune(PruneArgs, u64),
    /// `container ls --size`
    ContainerSizes(ContainerLsArgs),
    /// `container stats --all`
    AllStats(StatsArgs),
    /// `service ps --no-resolve`
    ServicePs(PsArgs),
    /// `node ps --no-resolve`
    NodePs(NodePsArgs),
    /// `stack ps --no-resolve`
    StackPs(NamedArgs),
    /// `drill reboot`
    DrillReboot(RebootArgs),
    /// `drill capacity`
    DrillCapacity(CapacityArgs),
    /// `job`
    Job(JobCommand),
    /// `route`
    Route(RouteCommand),
    /// `token create --docker-certs`
    TokenCertificate(token::args::CreateArgs, PathBuf),
    /// `volume backup --allow-outdated`
    VolumeBackup(BackupArgs),
    /// `volume ls --cluster`
    VolumeLs(ListArgs),
    /// `volume rm --node`
    VolumeRm(RmArgs, String),
    /// `volume use`
    VolumeUse(UseArgs),
    /// `swarm update --on-volume-loss`
    SwarmUpdate(ClusterArgs, Option<VolumeLoss>),
}

impl From<Cli> for Invocation {
    fn from(cli: Cli) -> Self {
        Self {
            host: cli.host,
            context: cli.context,
            action: Action::Command(cli.command),
        }
    }
}

fn option_flag(option: &'static ServiceOption) -> Arg {
    let mut flag = Arg::new(option.flag).long(option.flag).help(option.help);
    flag = flag
        .value_name(option.value_name)
        .allow_negative_numbers(true);
    if option.is_list {
        flag = flag.action(clap::ArgAction::Append);
    }
    if option.values.is_empty() {
        return flag.value_parser(|text: &str| match text {
            option::AUTO => Ok(text.to_owned()),
            _ => option.check(text).map(|()| text.to_owned()),
        });
    }
    let values = option.values.iter().copied().chain([option::AUTO]);
    flag.value_parser(PossibleValuesParser::new(values))
}

fn add_to_service(service: clap::Command) -> clap::Command {
    let options = || {
        option::ALL
            .iter()
            .map(|it| option_flag(it).help_heading(it.heading))
    };
    service
        .mut_subcommand("ps", |it| it.arg(docker_flags::no_resolve()))
        .mut_subcommand("create", |it| profiles::accept(it).args(options()))
        .mut_subcommand("update", |it| {
            profiles::accept(it).args(options().map(|it| it.conflicts_with("rollback")))
        })
}

/// Matches a `service` command without building the grammar of the others. Help and errors give `None`.
fn match_service(words: &[OsString]) -> Option<ArgMatches> {
    words.iter().find(|it| *it == "service")?;
    let service = ServiceCommand::augment_subcommands(clap::Command::new("service"));
    let grammar = clap::Command::new("skep")
        .arg(Arg::new("host").long("host").short('H').env("SKEP_HOST"))
        .arg(Arg::new("context").long("context"))
        .args_override_self(true)
        .subcommand_required(true)
        .subcommand(add_to_service(service).subcommand_required(true));
    grammar.try_get_matches_from(words).ok()
}

/// Returns the grammar of all commands.
pub fn command() -> clap::Command {
    let cluster = Arg::new("cluster")
        .long("cluster")
        .action(clap::ArgAction::SetTrue);
    let cluster = cluster.help("List the copies on all nodes, with their status and users");
    let node = Arg::new("node").long("node").value_name("NODE");
    let node = node.value_parser(clap::builder::NonEmptyStringValueParser::new());
    let node = node.help("Remove the copy on this node, from any manager");
    let outdated = Arg::new("allow-outdated")
        .long("allow-outdated")
        .action(clap::ArgAction::SetTrue)
        .help("Save this node's copy even if another node has newer data");
    let on_loss = option_flag(&ON_VOLUME_LOSS).group("ClusterArgs");
    let on_loss = on_loss
        .help("The default for services: wait for a lost volume, or start with an empty one");
    let fix = Arg::new("fix").long("fix").action(clap::ArgAction::SetTrue);
    let fix = fix
        .conflicts_with("format")
        .help("Let the traffic of containers pass ufw, firewalld or Docker's rules, also after a reboot; shows each change");
    let certs = Arg::new("docker-certs")
        .long("docker-certs")
        .value_name("DIR")
        .value_parser(clap::value_parser!(PathBuf))
        .conflicts_with("output")
        .help("Write a client certificate for DOCKER_CERT_PATH instead of printing a token");
    let engine_api = EngineApiArgs::augment_args(clap::Command::new("daemon"));
    add_installation(docker_flags::add(Cli::command()))
        .mut_subcommand("daemon", |it| it.args(engine_api.get_arguments()))
        .mut_subcommand("token", |token| {
            token.mut_subcommand("create", |it| it.arg(certs))
        })
        .mut_subcommand("check", |it| it.arg(fix))
        .mut_subcommand("drill", |it| {
            it.subcommand(RebootArgs::augment_args(clap::Command::new("reboot")))
                .subcommand(CapacityArgs::augment_args(clap::Command::new("capacity")))
        })
        .subcommand(JobCommand::command())
        .subcommand(RouteCommand::command())
        .mut_subcommand("service", add_to_service)
        .mut_subcommand("swarm", |swarm| {
            swarm.mut_subcommand("update", |it| it.arg(on_loss))
        })
        .mut_subcommand("volume", |volume| {
            volume
                .mut_subcommand("backup", |backup| backup.arg(outdated))
                .mut_subcommand("ls", |it| it.arg(cluster))
                .mut_subcommand("rm", |it| it.arg(node))
                .subcommand(UseArgs::augment_args(clap::Command::new("use")))
        })
}

/// Adds the commands that install machines, and contexts without a token.
fn add_installation(command: clap::Command) -> clap::Command {
    let new = clap::Command::new;
    MachineCommand::augment_subcommands(command)
        .mut_subcommand("context", |context| {
            context.mut_subcommand("create", |it| {
                it.mut_arg("token", |token| token.required(false))
            })
        })
        .mut_subcommand("node", |it| {
            it.subcommand(AddArgs::augment_args(new("add")))
        })
        .mut_subcommand("swarm", |it| {
            it.subcommand(BootstrapArgs::augment_args(new("bootstrap")))
                .subcommand(UpgradeArgs::augment_args(new("upgrade")))
        })
}

/// Parses `words`, starting with the program name.
pub(super) fn parse(words: &[OsString]) -> Result<Invocation, clap::Error> {
    let matches = match_service(words).map_or_else(|| command().try_get_matches_from(words), Ok)?;
    let (mut path, mut flags) = (Vec::new(), &matches);
    while let Some((name, inner)) = flags.subcommand() {
        path.push(name);
        flags = inner;
    }
    // These groups parse their subcommands themselves.
    if let Some(("job" | "route", group)) = matches.subcommand() {
        flags = group;
    }
    if let Some(action) = added_action(&path, &matches, flags)? {
        return Ok(Invocation {
            host: matches.get_one("host").cloned(),
            context: matches.get_one("context").cloned(),
            action,
        });
    }
    let mut cli = Cli::from_arg_matches(&matches).map_err(|it| it.format(&mut command()))?;
    match &mut cli.command {
        Command::Service(command) => {
            add_option_labels(command, flags);
            profiles::apply_to_service(command, flags)?;
        }
        Command::Short(ShortForm::Standalone(command))
        | Command::Container(ContainerCommand::Standalone(command)) => {
            docker_flags::apply(command, flags)?;
        }
        _ => {}
    }
    Ok(cli.into())
}

fn args<T: FromArgMatches>(flags: &ArgMatches) -> Result<T, clap::Error> {
    T::from_arg_matches(flags)
}

/// Returns the action of a command line that [`Command`] cannot hold.
fn added_action(
    path: &[&str],
    all: &ArgMatches,
    flags: &ArgMatches,
) -> Result<Option<Action>, clap::Error> {
    Ok(match path {
        ["check"] if flags.get_flag("fix") => Some(Action::FixFirewall),
        ["install" | "uninstall"] if all.contains_id("host") || all.contains_id("context") => {
            return Err(command().error(ErrorKind::ArgumentConflict, "this command changes only this machine; run it without --host, SKEP_HOST and --context"));
        }
        ["install" | "uninstall" | "provision", ..] => Some(Action::Machine(args(all)?)),
        ["swarm", "bootstrap"] => Some(Action::Servers(ServersCommand::Bootstrap(args(flags)?))),
        ["swarm", "upgrade"] => Some(Action::Servers(ServersCommand::Upgrade(args(flags)?))),
        ["node", "add"] => Some(Action::Servers(ServersCommand::Add(args(flags)?))),
        ["context", "create"] => ssh_context(flags)?.map(Action::SshContext),
        ["daemon"] => Some(Action::Daemon(args(flags)?, args(flags)?)),
        ["stack", "config"] if flags.get_flag("skip-interpolation") => {
            Some(Action::MergeStack(args(flags)?))
        }
        _ => addition(path, flags)?.map(Action::Addition),
    })
}

fn ssh_context(flags: &ArgMatches) -> Result<Option<SshArgs>, clap::Error> {
    let context: SshArgs = args(flags)?;
    let is_ssh = context.address.starts_with(ssh::SCHEME);
    if is_ssh == flags.contains_id("token") {
        return Err(command().error(
            ErrorKind::ArgumentConflict,
            "a tcp:// host needs --token, and an ssh:// host takes none",
        ));
    }
    Ok(is_ssh.then_some(context))
}

fn addition(path: &[&str], flags: &ArgMatches) -> Result<Option<Addition>, clap::Error> {
    let has = |id| flags.get_flag(id);
    let text = |id| flags.get_one::<String>(id);
    Ok(Some(match path {
        ["builder", "prune"] if let Some(bytes) = flags.get_one("keep-storage") => {
            Addition::BuilderPrune(args(flags)?, *bytes)
        }
        ["ps"] | ["container", "ls"] if has("size") => Addition::ContainerSizes(args(flags)?),
        ["stats"] | ["container", "stats"] if has("all") => Addition::AllStats(args(flags)?),
        ["service", "ps"] if has("no-resolve") => Addition::ServicePs(args(flags)?),
        ["node", "ps"] if has("no-resolve") => Addition::NodePs(args(flags)?),
        ["stack", "ps"] if has("no-resolve") => Addition::StackPs(args(flags)?),
        ["route", _] => Addition::Route(args(flags)?),
        ["job", _] => Addition::Job(args(flags)?),
        ["drill", "capacity"] => Addition::DrillCapacity(args(flags)?),
        ["drill", "reboot"] => Addition::DrillReboot(args(flags)?),
        ["token", "create"] if let Some(directory) = flags.get_one::<PathBuf>("docker-certs") => {
            Addition::TokenCertificate(args(flags)?, directory.clone())
        }
        ["volume", "backup"] if has("allow-outdated") => Addition::VolumeBackup(args(flags)?),
        ["volume", "use"] => Addition::VolumeUse(args(flags)?),
        ["volume", "ls"] if has("cluster") => Addition::VolumeLs(args(flags)?),
        ["volume", "rm"] if let Some(node) = text("node") => {
            Addition::VolumeRm(args(flags)?, node.clone())
        }
        ["swarm", "update"] if let Some(value) = text(ON_VOLUME_LOSS.flag) => {
            Addition::SwarmUpdate(args(flags)?, value.parse().ok())
        }
        _ => return Ok(None),
    }))
}

fn add_option_labels(command: &mut ServiceCommand, flags: &ArgMatches) {
    let (labels, mut removed) = match command {
        ServiceCommand::Create(args) => (&mut args.label, None),
        ServiceCommand::Update(args) => (&mut args.label_add, Some(&mut args.label_rm)),
        _ => return,
    };
    for option in option::ALL {
        let values = flags.get_many::<String>(option.flag);
        let value = values.map(|it| Vec::from_iter(it.cloned()).join(option::SEPARATOR));
        match value.as_deref() {
            None => {}
            Some(option::AUTO) => removed
                .iter_mut()
                .for_each(|it| it.push(option.label.to_owned())),
            Some(value) => labels.push(format!("{}={value}", option.label)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<Action, clap::Error> {
        let words: Vec<OsString> = line.split(' ').map(Into::into).collect();
        parse(&words).map(|it| it.action)
    }

    #[test]
    fn service_commands_match_as_in_the_whole_grammar() {
        for (line, is_matched) in [
            (
                "skep -H unix:///s service create -d -e A=1 app sh -c --version",
                true,
            ),
            ("skep --context service service ps --no-resolve web", true),
            ("skep service ls --help", false),
            ("skep run service", false),
        ] {
            let words = Vec::from_iter(line.split(' ').map(OsString::from));
            let whole = is_matched.then(|| command().get_matches_from(&words));
            let [quick, whole] = [match_service(&words), whole]
                .map(|it| format!("{:?}", it.map(|it| args::<Cli>(&it))));
            assert_eq!(quick, whole);
        }
    }

    #[test]
    fn additions_are_parsed_beside_the_released_commands() {
        command().debug_assert();
        for (line, expected) in [
            (
                "skep service create --on-volume-loss wait app",
                r#"label: ["skep.on-volume-loss=wait"]"#,
            ),
            ("skep service create app --on-volume-loss wait", "label: []"),
            (
                "skep service update --on-volume-loss auto db",
                r#"label_rm: ["skep.on-volume-loss"]"#,
            ),
            (
                "skep service create --priority -1 --affinity with=a --affinity away=b app",
                r#"["skep.affinity=with=a;away=b", "skep.priority=-1"]"#,
            ),
            ("skep job run -d dump", "Job(Run {"),
            ("skep volume list --cluster -q", "VolumeLs("),
            ("skep drill reboot node-2 --for 5s", "DrillReboot("),
            ("skep container ps -as", "ContainerSizes("),
            (
                "skep container create --volume-driver disk -v a:/a app",
                r#"driver: Some("disk")"#,
            ),
            (
                "skep service update --security-opt apparmor=own --security-opt seccomp=builtin db",
                r#"container_label_add: ["skep.apparmor=own"], container_label_rm: ["skep.seccomp"]"#,
            ),
            (
                "skep run --security-opt apparmor:unconfined app",
                "skep.apparmor=unconfined",
            ),
            ("skep run app --cgroupns host", "label: []"),
            ("skep context create a --host ssh://a", "SshContext("),
            (
                "skep context create a --host tcp://a --token -",
                "Command(Context(",
            ),
            ("skep check --fix", "FixFirewall"),
            ("skep check", "Command(Check("),
            ("skep volume backup --allow-outdated rows", "VolumeBackup("),
            ("skep volume ls", "Command(Volume(Ls("),
            ("skep volume rm --node a rows", "VolumeRm("),
            ("skep volume rm rows", "Command(Volume(Rm("),
            ("skep volume use rows --empty", "VolumeUse("),
            ("skep swarm update --on-volume-loss empty", "Some(Empty)"),
        ] {
            let action = format!("{:?}", parsed(line).unwrap());
            assert!(action.contains(expected), "{line}: {action}");
        }
    }

    #[test]
    fn invalid_additions_are_refused() {
        for line in [
            "skep drill reboot --for 0s",
            "skep drill reboot --plan --max-lost 0",
            "skep run --cgroupns other app",
            "skep builder prune --keep-storage much",
            "skep token create --docker-certs a -o b ci",
            "skep stack config --skip-interpolation --env-file a",
            "skep job",
            "skep service create --schedule daily app",
            "skep volume use rows",
            "skep context create a --host tcp://a",
            "skep context create a --host ssh://a --token -",
            "skep --context a uninstall",
            "skep uninstall --force",
            "skep swarm bootstrap",
            "skep node add a;b",
            "skep node add --timeout 0s a",
            "skep volume rm --node= rows",
            "skep service create --on-volume-loss never app",
            "skep service update --rollback --on-volume-loss wait db",
            "skep swarm update",
        ] {
            assert!(parsed(line).is_err(), "{line}");
        }
    }
}
