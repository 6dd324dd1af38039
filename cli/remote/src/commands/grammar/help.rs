//! The grouped list of commands in `skep --help`.

use clap::Command;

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
        "run container system check install uninstall daemon",
    ),
    ("Access and trials", "context token import demo lab"),
];
const WIDTH: usize = 80;
const INDENT: &str = "              ";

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
    let other = shown().filter(|command| !is_grouped(command.get_name()));
    text += &section("Other commands", other);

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

        for name in command()
            .get_subcommands()
            .filter(|command| !command.is_hide_set())
            .map(Command::get_name)
        {
            let described = help.matches(&format!("\n  {name} ")).count();
            assert_eq!(described, 1, "{name}:\n{help}");
        }
    }
}
