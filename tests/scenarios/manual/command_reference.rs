//! Generates `docs/commands.md` from the grammar.

use std::collections::BTreeMap;

use clap::{Arg, Command};

use super::{check_generated, path};

/// Fewer flags are repeated, which is easier to read than a link.
const MIN_SHARED_FLAGS: usize = 3;
const DETAILS: &str = "cli/remote/src/commands/grammar/details";

#[derive(Default)]
struct Reference {
    text: String,
    /// The first command with each line that describes a flag.
    first_with: BTreeMap<String, String>,
}

impl Reference {
    fn add(&mut self, name: &str, command: &Command) {
        let level = if name.matches(' ').count() > 1 {
            "###"
        } else {
            "##"
        };
        if name == "skep container run" {
            let first = link("skep run", "skep run");
            self.text += &format!("{level} {name}\n\nThe same as {first}.\n\n");
            return;
        }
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

        let file = name.trim_start_matches("skep ").replace(' ', "_");
        if let Ok(details) = std::fs::read_to_string(path(&format!("{DETAILS}/{file}.txt"))) {
            self.text += &format!("{details}\n");
        }

        for child in subcommands(command) {
            self.add(&format!("{name} {}", child.get_name()), child);
        }
    }

    fn add_arguments(&mut self, name: &str, command: &Command) {
        let lines = arguments(command);
        if lines.is_empty() {
            return;
        }

        let mut shared: BTreeMap<String, Vec<&String>> = BTreeMap::new();
        for line in lines.iter().filter(|line| line.starts_with("- `-")) {
            let first = self
                .first_with
                .entry(line.clone())
                .or_insert_with(|| name.to_owned());
            shared.entry(first.clone()).or_default().push(line);
        }
        shared.retain(|first, flags| first != name && flags.len() >= MIN_SHARED_FLAGS);

        for line in &lines {
            if !shared.values().any(|flags| flags.contains(&line)) {
                self.text += &format!("{line}\n");
            }
        }
        for (first, flags) in shared {
            let names = flags
                .iter()
                .filter_map(|line| line.split(['`', ' ']).find(|word| word.starts_with("--")));
            self.text += &format!(
                "- As in {}: `{}`\n",
                link(&first, &first),
                Vec::from_iter(names).join("`, `")
            );
        }
        self.text += "\n";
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
