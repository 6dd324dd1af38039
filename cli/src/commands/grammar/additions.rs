//! The commands and flags that are newer than the types of [`Cli`], which are released and cannot grow.
//!
//! They are added to the grammar at run time. A service option becomes a label, and any other an [`Addition`].

use std::ffi::OsString;
use std::path::PathBuf;

use clap::builder::PossibleValuesParser;
use clap::{Arg, ArgMatches, Args, CommandFactory, FromArgMatches};
use skep_daemon::config::{DaemonArgs, EngineApiArgs};
use skep_proto::option::{self, ON_VOLUME_LOSS, ServiceOption, VolumeLoss};

use super::{Cli, Command};
use crate::args::objects::ListArgs;
use crate::commands::drill::args::RebootArgs;
use crate::commands::service::args::ServiceCommand;
use crate::commands::swarm::args::ClusterArgs;
use crate::commands::token;
use crate::commands::volume::args::{RmArgs, UseArgs};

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
    Daemon(DaemonArgs, EngineApiArgs),
}

/// A command that [`Command`] has no variant for.
#[derive(Debug)]
pub(crate) enum Addition {
    /// `drill reboot`
    DrillReboot(RebootArgs),
    /// `token create --docker-certs`
    TokenCertificate(token::args::CreateArgs, PathBuf),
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

fn option_flag(option: &ServiceOption) -> Arg {
    let values = option.values.iter().copied().chain([option::AUTO]);
    let flag = Arg::new(option.flag).long(option.flag).value_name("VALUE");
    flag.value_parser(PossibleValuesParser::new(values))
        .help(option.help)
}

/// Returns the grammar of all commands.
pub fn command() -> clap::Command {
    let options = || {
        option::ALL
            .iter()
            .map(|it| option_flag(it).help_heading("Placement"))
    };
    let cluster = Arg::new("cluster")
        .long("cluster")
        .action(clap::ArgAction::SetTrue);
    let cluster = cluster.help("List the copies on all nodes, with their status and users");
    let node = Arg::new("node").long("node").value_name("NODE");
    let node = node.value_parser(clap::builder::NonEmptyStringValueParser::new());
    let node = node.help("Remove the copy on this node, from any manager");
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
    Cli::command()
        .mut_subcommand("daemon", |it| it.args(engine_api.get_arguments()))
        .mut_subcommand("token", |token| {
            token.mut_subcommand("create", |it| it.arg(certs))
        })
        .mut_subcommand("check", |it| it.arg(fix))
        .mut_subcommand("drill", |it| {
            it.subcommand(RebootArgs::augment_args(clap::Command::new("reboot")))
        })
        .mut_subcommand("service", |service| {
            service
                .mut_subcommand("create", |it| it.args(options()))
                .mut_subcommand("update", |it| {
                    it.args(options().map(|it| it.conflicts_with("rollback")))
                })
        })
        .mut_subcommand("swarm", |swarm| {
            swarm.mut_subcommand("update", |it| it.arg(on_loss))
        })
        .mut_subcommand("volume", |volume| {
            volume
                .mut_subcommand("ls", |it| it.arg(cluster))
                .mut_subcommand("rm", |it| it.arg(node))
                .subcommand(UseArgs::augment_args(clap::Command::new("use")))
        })
}

/// Parses `words`, starting with the program name.
pub(super) fn parse(words: &[OsString]) -> Result<Invocation, clap::Error> {
    let matches = command().try_get_matches_from(words)?;
    let leaf = matches
        .subcommand()
        .and_then(|(name, it)| Some((name, it.subcommand()?)));
    if let Some((name, (verb, flags))) = leaf
        && let Some(addition) = addition((name, verb), flags)?
    {
        return Ok(Invocation {
            host: matches.get_one("host").cloned(),
            context: matches.get_one("context").cloned(),
            action: Action::Addition(addition),
        });
    }
    let mut cli = Cli::from_arg_matches(&matches).map_err(|it| it.format(&mut command()))?;
    if matches
        .subcommand_matches("check")
        .is_some_and(|it| it.get_flag("fix"))
    {
        return Ok(Invocation {
            action: Action::FixFirewall,
            ..cli.into()
        });
    }
    if let Some(flags) = matches.subcommand_matches("daemon") {
        let action = Action::Daemon(
            DaemonArgs::from_arg_matches(flags)?,
            EngineApiArgs::from_arg_matches(flags)?,
        );
        return Ok(Invocation {
            action,
            ..cli.into()
        });
    }
    if let (Command::Service(command), Some((_, (_, flags)))) = (&mut cli.command, leaf) {
        add_option_labels(command, flags);
    }
    Ok(cli.into())
}

fn addition(command: (&str, &str), flags: &ArgMatches) -> Result<Option<Addition>, clap::Error> {
    let text = |id: &str| flags.try_get_one::<String>(id).ok().flatten();
    if let Ok(Some(directory)) = flags.try_get_one::<PathBuf>("docker-certs") {
        let args = FromArgMatches::from_arg_matches(flags)?;
        return Ok(Some(Addition::TokenCertificate(args, directory.clone())));
    }
    Ok(Some(
        match (command, text("node"), text(ON_VOLUME_LOSS.flag)) {
            (("drill", "reboot"), ..) => {
                Addition::DrillReboot(RebootArgs::from_arg_matches(flags)?)
            }
            (("volume", "use"), ..) => Addition::VolumeUse(UseArgs::from_arg_matches(flags)?),
            (("volume", "ls"), ..) if flags.get_flag("cluster") => {
                Addition::VolumeLs(ListArgs::from_arg_matches(flags)?)
            }
            (("volume", "rm"), Some(node), _) => {
                Addition::VolumeRm(RmArgs::from_arg_matches(flags)?, node.clone())
            }
            (("swarm", "update"), _, Some(value)) => {
                Addition::SwarmUpdate(ClusterArgs::from_arg_matches(flags)?, value.parse().ok())
            }
            _ => return Ok(None),
        },
    ))
}

fn add_option_labels(command: &mut ServiceCommand, flags: &ArgMatches) {
    let (labels, mut removed) = match command {
        ServiceCommand::Create(args) => (&mut args.label, None),
        ServiceCommand::Update(args) => (&mut args.label_add, Some(&mut args.label_rm)),
        _ => return,
    };
    for option in option::ALL {
        match flags.get_one::<String>(option.flag).map(String::as_str) {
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
            ("skep volume list --cluster -q", "VolumeLs("),
            ("skep drill reboot node-2 --for 5s", "DrillReboot("),
            ("skep check --fix", "FixFirewall"),
            ("skep check", "Command(Check("),
            ("skep volume ls", "Command(Volume(Ls("),
            ("skep volume rm --node a rows", "VolumeRm("),
            ("skep volume rm rows", "Command(Volume(Rm("),
            ("skep volume use rows --empty", "VolumeUse("),
            ("skep swarm update --on-volume-loss empty", "Some(Empty)"),
        ] {
            let action = format!("{:?}", parsed(line).unwrap());
            assert!(action.contains(expected), "{line}: {action}");
        }
        for line in [
            "skep drill reboot --for 0s",
            "skep volume use rows",
            "skep volume rm --node= rows",
            "skep service create --on-volume-loss never app",
            "skep service update --rollback --on-volume-loss wait db",
            "skep swarm update",
        ] {
            assert!(parsed(line).is_err(), "{line}");
        }
    }
}
