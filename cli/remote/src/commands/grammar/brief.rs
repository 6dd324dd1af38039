//! The short help of a command: its usual flags, the first sentence about each, and an example.

use std::ffi::OsString;

use clap::{Arg, Command};

/// One line for each command: an example, unless its `--help` has one, and after ` # ` its usual flags, unless all are.
const LINES: &str = include_str!("brief.txt");
/// A shortcut has the line of its command in one of these groups.
const GROUPS: [&str; 4] = ["", "container ", "image ", "system "];

struct Brief {
    example: &'static str,
    flags: Option<&'static str>,
}

impl Brief {
    fn of(path: &str) -> Option<Self> {
        let path = match path {
            "ps" => "container ls",
            "images" => "image ls",
            "rmi" => "image rm",
            path => path,
        };
        let line = GROUPS.iter().find_map(|group| {
            let start = format!("{group}{path} ");
            LINES
                .lines()
                .find(|line| format!("{line} ").starts_with(&start))
        })?;
        let (example, flags) = line
            .split_once(" # ")
            .map_or((line, None), |(example, flags)| (example, Some(flags)));
        Some(Self { example, flags })
    }

    fn shorten(&self, flag: Arg) -> Arg {
        let is_usual = |long| {
            self.flags
                .is_none_or(|flags| flags.split(' ').any(|name| name == long))
        };
        let is_rare = flag.get_long().is_some_and(|long| !is_usual(long));
        let is_hidden = is_rare || flag.is_hide_set();

        let help = flag.get_help().map(ToString::to_string).unwrap_or_default();
        let first_sentence = help.split(". ").next().unwrap_or_default().to_owned();
        flag.hide(is_hidden)
            .help(first_sentence)
            .help_heading(None::<&str>)
    }

    fn apply(&self, command: Command, path: &str) -> Command {
        let own = command.get_after_help().map(ToString::to_string);
        let mut paragraphs = Vec::from_iter(own);
        if !paragraphs.iter().any(|text| text.contains("Example")) {
            paragraphs.push(format!("Example:\n  skep {}", self.example));
        }
        paragraphs.extend(
            self.flags
                .map(|_| format!("For all flags, run: skep {path} --help")),
        );
        command
            .mut_args(|flag| self.shorten(flag))
            .after_help(paragraphs.join("\n\n"))
    }
}

/// Shortens the help of the command in `words`, which follow the global flags, if they ask for `-h`.
pub(super) fn apply(root: Command, words: &[OsString]) -> Command {
    if !words.iter().any(|word| word == "-h") {
        return root;
    }
    descend(root, words, "")
}

fn descend(command: Command, words: &[OsString], path: &str) -> Command {
    if !command.has_subcommands() {
        return match Brief::of(path) {
            Some(brief) => brief.apply(command, path),
            None => command,
        };
    }
    let child = words.first().and_then(|word| command.find_subcommand(word));
    let Some(name) = child.map(|child| child.get_name().to_owned()) else {
        return command;
    };
    let path = format!("{path} {name}");
    command.mut_subcommand(name, |child| descend(child, &words[1..], path.trim_start()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::grammar::command;

    const MAX_LINES: usize = 40;

    fn leaves(command: &Command, path: &str) -> Vec<String> {
        // `-h` of `run` is Docker's host name.
        if command
            .get_arguments()
            .any(|flag| flag.get_short() == Some('h'))
        {
            return Vec::new();
        }
        if !command.has_subcommands() {
            return vec![path.to_owned()];
        }
        let children = command
            .get_subcommands()
            .filter(|child| !child.is_hide_set() || path.is_empty() && !child.has_subcommands());
        children
            .flat_map(|child| leaves(child, &format!("{path} {}", child.get_name())))
            .collect()
    }

    #[test]
    fn the_short_help_of_each_command_fits_a_screen_and_has_a_valid_example() {
        let root = command().term_width(80);
        let mut faults = Vec::new();
        for path in leaves(&root, "") {
            let words = Vec::from_iter(format!("skep{path} -h").split(' ').map(OsString::from));
            let shortened = apply(root.clone(), &words[1..]);
            let help = shortened
                .try_get_matches_from(words)
                .unwrap_err()
                .to_string();

            let flags = Brief::of(path.trim()).and_then(|brief| brief.flags);
            let has_flags = flags
                .iter()
                .flat_map(|flags| flags.split(' '))
                .all(|flag| help.contains(&format!("--{flag}")));
            if help.lines().count() > MAX_LINES || !help.contains("Example") || !has_flags {
                faults.push(help.clone());
            }
            let own = Brief::of(path.trim()).map(|brief| format!("skep {}", brief.example));
            if let Some(example) =
                own.filter(|example| help.contains(&format!("Example:\n  {example}\n")))
                && let Err(error) = root.clone().try_get_matches_from(example.split(' '))
            {
                faults.push(format!("{example}: {error}"));
            }
        }
        assert!(faults.is_empty(), "{}", faults.join("\n"));
    }
}
