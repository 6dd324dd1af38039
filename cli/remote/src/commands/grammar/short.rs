//! Docker's top-level shortcuts: `ps` is `container ls`.

use clap::{Command, Subcommand};

use crate::commands::standalone::args::StandaloneCommand;

/// The note on shortcuts in `skep --help`.
pub(crate) const SHORT_FORMS: &str = "Docker's shortcuts also work: attach, commit, cp, create, diff, exec, export, history, \
                               images, info, inspect, kill, load, logs, pause, port, ps, pull, push, rename, restart, rm, \
                               rmi, save, start, stats, stop, tag, top, unpause, update, wait.";

/// Hides the commands that the help lists below `container`, except for `run`.
pub(super) fn hide_duplicates(root: Command) -> Command {
    root.mut_subcommands(|command| {
        let name = command.get_name();
        let is_duplicate = name != "run" && StandaloneCommand::has_subcommand(name);
        let is_hidden = command.is_hide_set() || is_duplicate;
        command.hide(is_hidden)
    })
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::commands::grammar::{CommandLine, RootCommand, Shortcut};

    /// What a line means.
    fn typed(line: &str) -> RootCommand {
        let read = CommandLine::try_parse_from(line.split(' ')).expect(line);
        match read.command {
            RootCommand::Shortcut(shortcut) => shortcut.expand(),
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
            ("skep ps -aqs", "skep container ls -aqs"),
            ("skep stats -a", "skep container stats -a"),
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
        let shortcuts = hide_duplicates(Shortcut::augment_subcommands(Command::new("skep")));
        for hidden in shortcuts
            .get_subcommands()
            .filter(|command| command.is_hide_set())
        {
            let name = hidden.get_name();
            assert!(SHORT_FORMS.contains(name), "{name}");
        }
    }
}
