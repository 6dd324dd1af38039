//! The formats and limits of commands, which `--help` shows below the flags. The command reference includes the same files.

use clap::Command;

macro_rules! details {
    ($($name:literal,)+) => {
        &[$(($name, include_str!(concat!("details/", $name, ".txt")))),+]
    };
}

/// A file is named after its command, with `_` between the words. It has one line for each paragraph, which clap wraps.
const DETAILS: &[(&str, &str)] = details![
    "build",
    "container_cp",
    "context_create",
    "daemon",
    "drill",
    "drill_game-day",
    "events",
    "image",
    "image_push",
    "install",
    "job",
    "network",
    "node_maintain",
    "notify_add",
    "rollout_status",
    "route",
    "route_config",
    "route_logs",
    "route_migrate",
    "run",
    "service",
    "service_create",
    "service_logs",
    "service_rebalance",
    "service_update",
    "stack_config",
    "stack_deploy",
    "swarm_bootstrap",
    "volume_backup",
    "volume_create",
    "volume_move",
    "volume_prune",
    "volume_use",
];

pub(super) fn add_all(root: Command) -> Command {
    DETAILS.iter().fold(root, |root, (name, text)| {
        add(root, &Vec::from_iter(name.split('_')), text)
    })
}

fn add(command: Command, path: &[&str], text: &str) -> Command {
    if let [name, rest @ ..] = path {
        return command.mut_subcommand(name, |child| add(child, rest, text));
    }
    let before = command.get_after_help().map(|help| format!("{help}\n\n"));
    command.after_help(before.unwrap_or_default() + text)
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    #[test]
    fn each_file_is_in_the_long_help_of_its_command_only() {
        let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/src/commands/grammar/details");
        let without_spaces = |text: &str| String::from_iter(text.split_whitespace());
        for entry in std::fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_stem().unwrap().to_str().unwrap();
            let text = without_spaces(&std::fs::read_to_string(&path).unwrap());

            for flag in ["--help", "-h"] {
                let words =
                    Vec::from_iter(format!("skep_{name}_{flag}").split('_').map(OsString::from));
                let help = super::super::parse(&words).err().unwrap().to_string();
                assert_eq!(
                    without_spaces(&help).contains(&text),
                    flag == "--help",
                    "{name} {flag}"
                );
            }
        }
    }
}
