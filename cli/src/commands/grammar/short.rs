//! Docker's top-level shortcuts: `ps` is `container ls`.

use clap::Subcommand;

use crate::args::objects::InspectArgs;
use crate::args::read;
use crate::commands::container::args::{ContainerLsArgs, StatsArgs};
use crate::commands::exec::args::ExecArgs;
use crate::commands::image::args::{
    HistoryArgs, LoadArgs, LsArgs, PullArgs, PushArgs, RmArgs, SaveArgs, TagArgs,
};
use crate::commands::logs::args::LogsArgs;
use crate::commands::standalone::args::StandaloneCommand;
use crate::commands::system::args::InfoArgs;

/// The note on shortcuts in `skep --help`.
pub const SHORT_FORMS: &str = "Docker's shortcuts also work: exec, history, images, info, inspect, kill, load, logs, \
                               pause, ps, pull, push, rmi, save, stats, tag, top, unpause.";

/// A top-level shortcut for a command.
#[derive(Subcommand, Debug)]
pub enum ShortForm {
    /// `container run` and the other commands for standalone containers.
    #[command(flatten)]
    Standalone(StandaloneCommand),
    /// Alias for container exec.
    #[command(hide = true)]
    Exec(ExecArgs),
    /// Alias for image ls.
    #[command(hide = true)]
    Images(LsArgs),
    /// Alias for system info.
    #[command(hide = true)]
    Info(InfoArgs),
    /// Alias for image load.
    #[command(hide = true)]
    Load(LoadArgs),
    /// Alias for container logs.
    #[command(hide = true)]
    Logs(LogsArgs),
    /// Alias for container ls.
    #[command(hide = true)]
    Ps(ContainerLsArgs),
    /// Alias for image pull.
    #[command(hide = true)]
    Pull(PullArgs),
    /// Alias for image push.
    #[command(hide = true)]
    Push(PushArgs),
    /// Alias for image rm.
    #[command(hide = true)]
    Rmi(RmArgs),
    /// Alias for image save.
    #[command(hide = true)]
    Save(SaveArgs),
    /// Alias for container stats.
    #[command(hide = true)]
    Stats(StatsArgs),
    /// Alias for image tag.
    #[command(hide = true)]
    Tag(TagArgs),
    /// Alias for image history.
    #[command(hide = true)]
    History(HistoryArgs),
    /// Alias for container inspect.
    #[command(hide = true)]
    Inspect(InspectArgs),
    /// Alias for container kill.
    #[command(hide = true)]
    Kill {
        /// Signal to send.
        #[arg(long, short, default_value = "SIGKILL", value_parser = read::signal)]
        signal: i32,
        /// IDs, ID prefixes or names.
        #[arg(required = true)]
        containers: Vec<String>,
    },
    /// Alias for container pause.
    #[command(hide = true)]
    Pause {
        /// IDs, ID prefixes or names.
        #[arg(required = true)]
        containers: Vec<String>,
    },
    /// Alias for container unpause.
    #[command(hide = true)]
    Unpause {
        /// IDs, ID prefixes or names.
        #[arg(required = true)]
        containers: Vec<String>,
    },
    /// Alias for container top.
    #[command(hide = true)]
    Top {
        /// ID, ID prefix or name.
        container: String,
    },
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use super::*;
    use crate::commands::grammar::{Cli, Command};

    /// What a line means.
    fn typed(line: &str) -> Command {
        let read = Cli::try_parse_from(line.split(' ')).expect(line);
        match read.command {
            Command::Short(short) => short.meant(),
            command => command,
        }
    }

    #[test]
    fn docker_short_forms_equal_the_long_commands() {
        for (short, long) in [
            ("skep exec -it web.1 sh", "skep container exec -it web.1 sh"),
            ("skep images -aq nginx", "skep image ls -aq nginx"),
            ("skep history nginx", "skep image history nginx"),
            ("skep inspect web", "skep container inspect web"),
            ("skep kill -s HUP a b", "skep container kill -s HUP a b"),
            ("skep pause a", "skep container pause a"),
            ("skep unpause a", "skep container unpause a"),
            ("skep top a", "skep container top a"),
            ("skep info", "skep system info"),
            ("skep logs -f web.1", "skep container logs -f web.1"),
            ("skep ps -aq", "skep container ls -aq"),
            ("skep pull nginx", "skep image pull nginx"),
            ("skep rmi nginx", "skep image rm nginx"),
            ("skep service list", "skep service ls"),
            ("skep node remove a", "skep node rm a"),
            ("skep secret list", "skep secret ls"),
            ("skep volume remove a", "skep volume rm a"),
            ("skep network remove a", "skep network rm a"),
            (
                "skep stack up -c a.yaml shop",
                "skep stack deploy -c a.yaml shop",
            ),
            ("skep stack down shop", "skep stack rm shop"),
        ] {
            let (short, long) = (typed(short), typed(long));
            assert_eq!(format!("{short:?}"), format!("{long:?}"));
        }
    }

    #[test]
    fn the_help_names_each_short_form() {
        let cli = Cli::command();
        for hidden in cli.get_subcommands().filter(|it| it.is_hide_set()) {
            let name = hidden.get_name();
            assert!(SHORT_FORMS.contains(name), "{name}");
        }
    }
}
