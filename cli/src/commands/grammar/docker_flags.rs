//! Flags of Docker's commands that the released argument types lack.

use clap::{Arg, ArgAction, ArgMatches};
use skep_proto::spec::MountSource;
use skep_proto::standalone::CGROUPNS_LABEL;
use skep_proto::unit;

use super::profiles;
use crate::commands::standalone::args::StandaloneCommand;

fn switch(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name)
        .long(name)
        .action(ArgAction::SetTrue)
        .help(help)
}

fn option(name: &'static str, value: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).value_name(value).help(help)
}

pub(super) fn no_resolve() -> Arg {
    switch(
        "no-resolve",
        "Show the IDs of services and nodes instead of their names",
    )
}

/// Adds the flags to the grammar of all commands but `service`.
pub(super) fn add(mut root: clap::Command) -> clap::Command {
    let skip = switch(
        "skip-interpolation",
        "Only merge the files; keep variables, env_file and profiles as written",
    );
    let keep = option(
        "keep-storage",
        "BYTES",
        "Keep the most recently used cache up to this size, such as 10GB",
    );
    for (parent, verb, flag) in [
        ("node", "ps", no_resolve()),
        ("stack", "ps", no_resolve()),
        (
            "stack",
            "config",
            skip.conflicts_with_all(["env_files", "profiles"]),
        ),
        (
            "builder",
            "prune",
            keep.alias("reserved-space").value_parser(unit::bytes),
        ),
    ] {
        root = root.mut_subcommand(parent, |it| it.mut_subcommand(verb, |it| it.arg(flag)));
    }
    add_to_containers(root, "ps").mut_subcommand("container", |it| add_to_containers(it, "ls"))
}

fn add_to_containers(parent: clap::Command, list: &str) -> clap::Command {
    let size = switch(
        "size",
        "Show the size of each container's own files and log",
    );
    let all = switch("all", "Also show containers that are not running");
    let creation = [
        option("cgroupns", "MODE", "Cgroup namespace [default: private]")
            .value_parser(["private", "host"]),
        option(
            "volume-driver",
            "DRIVER",
            "Driver of the volumes that --volume creates",
        ),
    ];
    let create = |it: clap::Command| profiles::accept(it.args(&creation));
    parent
        .mut_subcommand(list, |it| it.arg(size.short('s')))
        .mut_subcommand("stats", |it| it.arg(all.short('a')))
        .mut_subcommand("run", create)
        .mut_subcommand("create", create)
}

/// Applies the flags of `run` and `create` to their released arguments.
pub(super) fn apply(
    command: &mut StandaloneCommand,
    flags: &ArgMatches,
) -> Result<(), clap::Error> {
    let args = match command {
        StandaloneCommand::Run(args) => &mut args.create,
        StandaloneCommand::Create(args) => &mut **args,
        _ => return Ok(()),
    };
    profiles::apply(flags, &mut args.label)?;
    if let Some(mode) = flags.get_one::<String>("cgroupns") {
        args.label.push(format!("{CGROUPNS_LABEL}={mode}"));
    }
    let driver = flags.get_one::<String>("volume-driver");
    let driver = driver.filter(|it| !matches!(it.as_str(), "" | "local"));
    for mount in &mut args.container.volume {
        if let MountSource::Volume(volume) = &mut mount.source {
            volume.driver = driver.cloned();
        }
    }
    Ok(())
}
