//! Generates `docs/commands.md` from the grammar.

use std::collections::BTreeMap;

use clap::{Arg, Command};

use super::check_generated;

/// A command with fewer arguments repeats them, which is easier to read than a link.
const MIN_SHARED_ARGUMENTS: usize = 8;

#[derive(Default)]
struct Reference {
    text: String,
    /// The first command with each list of arguments.
    first_with: BTreeMap<Vec<String>, String>,
}

impl Reference {
    fn add(&mut self, name: &str, command: &Command) {
        let level = if name.matches(' ').count() > 1 {
            "###"
        } else {
            "##"
        };
        let mut summary = about(command);
        let aliases = Vec::from_iter(command.get_all_aliases().map(|alias| format!("`{alias}`")));
        if !aliases.is_empty() {
            summary += &format!(" Also: {}.", aliases.join(", "));
        }
        self.text += &format!("{level} {name}\n\n{summary}\n\n");

        if !command.has_subcommands() {
            self.text += &format!("`{}`\n\n", usage(command));
        }
        self.add_arguments(name, command);

        for child in subcommands(command) {
            self.add(&format!("{name} {}", child.get_name()), child);
        }
    }

    fn add_arguments(&mut self, name: &str, command: &Command) {
        let lines = arguments(command);
        if lines.is_empty() {
            return;
        }

        match self.first_with.get(&lines) {
            Some(first) if lines.len() >= MIN_SHARED_ARGUMENTS => {
                self.text += &format!("The arguments are those of {}.\n\n", link(first, first));
            }
            _ => {
                self.text += &format!("{}\n\n", lines.join("\n"));
                self.first_with.insert(lines, name.to_owned());
            }
        }
    }
}

fn link(text: &str, name: &str) -> String {
    format!("[`{text}`](#{})", name.replace(' ', "-"))
}

fn subcommands(command: &Command) -> Vec<&Command> {
    let mut shown: Vec<&Command> = command
        .get_subcommands()
        .filter(|child| !child.is_hide_set() && child.get_name() != "help")
        .collect();
    shown.sort_by(|one, other| one.get_name().cmp(other.get_name()));
    shown
}

fn one_line(text: &str) -> String {
    Vec::from_iter(text.split_whitespace()).join(" ")
}

fn about(command: &Command) -> String {
    let text = command.get_about().map(ToString::to_string);
    let text = one_line(&text.unwrap_or_default());
    format!("{}.", text.trim_end_matches('.'))
}

fn usage(command: &Command) -> String {
    let text = command.clone().render_usage().to_string();
    one_line(text.trim_start_matches("Usage:"))
}

fn arguments(command: &Command) -> Vec<String> {
    let is_builtin = |argument: &Arg| matches!(argument.get_long(), Some("help" | "version"));
    let mut shown: Vec<&Arg> = command
        .get_arguments()
        .filter(|argument| !argument.is_hide_set() && !is_builtin(argument))
        .collect();

    // The sort is stable, so positional arguments come first and keep their order.
    shown.sort_by_key(|argument| argument.get_long().map(str::to_owned));
    shown
        .into_iter()
        .map(|argument| format!("- `{}`: {}", syntax(argument), description(argument)))
        .collect()
}

fn syntax(argument: &Arg) -> String {
    let mut flags = Vec::new();
    flags.extend(argument.get_short().map(|short| format!("-{short}")));
    flags.extend(argument.get_long().map(|long| format!("--{long}")));

    let mut text = flags.join(", ");
    if argument.get_action().takes_values() {
        for name in argument.get_value_names().unwrap_or_default() {
            text += &format!(" {name}");
        }
    }
    text.trim().to_owned()
}

fn description(argument: &Arg) -> String {
    let help = argument.get_help().map(ToString::to_string);
    let mut text = one_line(&help.unwrap_or_default());
    if !argument.get_action().takes_values() {
        return text;
    }

    let mut values = Vec::new();
    for value in argument.get_possible_values() {
        if !value.is_hide_set() {
            values.push(value.get_name().to_owned());
        }
    }
    if !values.is_empty() && !argument.is_hide_possible_values_set() {
        text += &format!(" [values: {}]", values.join(", "));
    }

    if let Some(default) = argument.get_default_values().first()
        && !argument.is_hide_default_value_set()
    {
        text += &format!(" [default: {}]", default.to_string_lossy());
    }
    if let Some(variable) = argument.get_env() {
        text += &format!(" [env: {}]", variable.to_string_lossy());
    }
    text
}

#[test]
fn the_command_reference_is_current() {
    let mut skep = skep_cli::commands::grammar::command();
    skep.build();

    let mut index = Vec::new();
    let mut reference = Reference::default();
    for command in subcommands(&skep) {
        let name = format!("skep {}", command.get_name());
        index.push(link(command.get_name(), &name));
        reference.add(&name, command);
    }

    let generated = format!(
        "{}\n\n## Global options\n\n{}\n\n{}",
        index.join(",\n"),
        arguments(&skep).join("\n"),
        reference.text
    );
    check_generated("docs/commands.md", &generated);
}
