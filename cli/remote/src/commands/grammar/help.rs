//! The grouped list of commands in `skep --help`, and the short help of the commands with the most flags.

use std::ffi::OsString;

use clap::{Arg, Command};

use crate::output::fit::wrapped;

/// Each heading with its commands. A command that is missing here is listed last.
const GROUPS: [(&str, &str); 6] = [
    ("Common commands", "status service stack node swarm"),
    (
        "Services",
        "rollout task job route secret config network volume backup",
    ),
    ("Monitoring", "dashboard events audit notify drill"),
    ("Images", "build image builder login logout"),
    (
        "This machine",
        "container system check install uninstall daemon",
    ),
    ("Access and trials", "context token import demo lab"),
];
/// The commands that are only named, because `container` has them too.
const CONTAINER_HEADING: &str = "Short for container COMMAND";
const WIDTH: usize = 80;
const INDENT: &str = "              ";

/// The flags in `-h`.
const BRIEF_FLAGS: [(&str, &str); 2] = [
    (
        "create",
        "name replicas mode publish route network env secret mount constraint detach",
    ),
    (
        "update",
        "image replicas env-add env-rm publish-add publish-rm secret-add secret-rm limit-memory force rollback detach",
    ),
];

/// Lists the commands of `root` under headings.
pub(super) fn grouped(root: Command) -> Command {
    let shown = || {
        root.get_subcommands()
            .filter(|command| !command.is_hide_set())
    };
    let mut text = String::new();
    for (heading, names) in GROUPS {
        let commands = names
            .split(' ')
            .filter_map(|name| root.find_subcommand(name));
        text += &section(heading, commands);
    }

    let is_grouped = |name: &str| {
        GROUPS
            .iter()
            .any(|(_, names)| names.split(' ').any(|known| known == name))
    };
    let container = root.find_subcommand("container");
    let (short, other): (Vec<_>, Vec<_>) = shown()
        .filter(|command| !is_grouped(command.get_name()))
        .partition(|command| {
            container.is_some_and(|group| group.find_subcommand(command.get_name()).is_some())
        });
    text += &section("Other commands", other.into_iter());

    let names = Vec::from_iter(short.iter().map(|command| command.get_name())).join(", ");
    text += &format!(
        "{CONTAINER_HEADING}:\n{}\n\n",
        wrapped(&names, "  ", WIDTH).join("\n")
    );
    root.help_template(format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{text}Options:\n{{options}}{{after-help}}"
    ))
}

fn section<'a>(heading: &str, commands: impl Iterator<Item = &'a Command>) -> String {
    let mut text = format!("{heading}:\n");
    for command in commands {
        let about = command
            .get_about()
            .map(ToString::to_string)
            .unwrap_or_default();
        let about = wrapped(&about, INDENT, WIDTH).join("\n");
        text += &format!("  {:<11} {}\n", command.get_name(), about.trim_start());
    }
    text + "\n"
}

/// Hides all but the most used flags if `words`, which follow the global flags, ask for `-h` of such a command.
pub(super) fn brief(root: Command, words: &[OsString]) -> Command {
    let [group, verb, rest @ ..] = words else {
        return root;
    };
    let found = BRIEF_FLAGS
        .iter()
        .find(|(name, _)| group == "service" && verb == *name);
    let Some((verb, flags)) = found.filter(|_| rest.iter().any(|word| word == "-h")) else {
        return root;
    };

    let hide_rare = |flag: Arg| {
        let is_rare = flag
            .get_long()
            .is_some_and(|long| !flags.split(' ').any(|name| name == long));
        let help = flag.get_help().map(ToString::to_string).unwrap_or_default();
        let first_sentence = help.split(". ").next().unwrap_or_default().to_owned();
        flag.hide(is_rare)
            .help(first_sentence)
            .help_heading(None::<&str>)
    };
    root.mut_subcommand("service", |service| {
        service.mut_subcommand(verb, |command| {
            let example = command.get_after_help().map(|text| format!("{text}\n\n"));
            let example = example.unwrap_or_default();
            let more = format!("{example}For all flags, run: skep service {verb} --help");
            command.mut_args(hide_rare).after_help(more)
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::grammar::command;

    #[test]
    fn the_help_names_each_command_once_with_status_first() {
        let mut root = command().term_width(WIDTH);
        let help = root.render_help().to_string();
        assert!(help.contains("Common commands:\n  status "), "{help}");
        assert!(
            help.lines().all(|line| line.chars().count() <= WIDTH),
            "{help}"
        );

        let (listed, short) = help.split_once(CONTAINER_HEADING).unwrap();
        let short = short.split_once("Options:").unwrap().0;
        for name in command()
            .get_subcommands()
            .filter(|command| !command.is_hide_set())
            .map(Command::get_name)
        {
            let described = listed.matches(&format!("\n  {name} ")).count();
            let named = short
                .split([' ', ',', '\n'])
                .filter(|word| *word == name)
                .count();
            assert_eq!(described + named, 1, "{name}:\n{help}");
        }
    }

    #[test]
    fn the_short_help_of_a_service_fits_two_screens() {
        for (verb, flags) in BRIEF_FLAGS {
            let help = |flag: &str| {
                let words = ["skep", "service", verb, flag].map(OsString::from);
                let root = brief(command().term_width(WIDTH), &words[1..]);
                root.try_get_matches_from(words).unwrap_err().to_string()
            };
            let short = help("-h");
            assert!(short.lines().count() <= 48, "{short}");
            for flag in flags.split(' ') {
                assert!(short.contains(&format!("--{flag}")), "{flag}:\n{short}");
            }
            assert!(help("--help").contains("--stop-signal") && !short.contains("--stop-signal"));
        }
    }
}
