//! `--security-opt apparmor=NAME` and `seccomp=FILE`, which become container labels. As in Docker, the client reads the file.

use std::path::Path;

use clap::error::ErrorKind;
use clap::{ArgMatches, Command};
use skep_proto::limits::INPUT_FILE;
use skep_proto::spec::Seccomp;
use skep_proto::spec::profiles::{self, APPARMOR_LABEL};

use crate::args::read::container::{Security, security};
use crate::commands::service::args::ServiceCommand;

const FLAG: &str = "security_opt";
const VALUES: &str =
    "no-new-privileges[=false], apparmor=PROFILE|unconfined, or seccomp=FILE|unconfined|builtin";

/// Lets the flag take the values that its released type cannot hold.
pub(super) fn accept(command: Command) -> Command {
    let parse = |text: &str| {
        security(text).or_else(|_| match text.split_once(['=', ':']) {
            Some(("seccomp", _)) => Ok(Security::Seccomp(Seccomp::Docker)),
            Some(("apparmor", "")) => Ok(Security::Unlabelled),
            Some(("apparmor", name)) => {
                profiles::check_apparmor(name).map(|()| Security::Unlabelled)
            }
            _ => Err(format!("expected {VALUES}")),
        })
    };
    command.mut_arg(FLAG, |flag| flag.value_parser(parse).help(VALUES))
}

/// Adds the labels of the last option of each kind to `labels`. Returns the names of those that the options remove.
pub(super) fn apply(
    flags: &ArgMatches,
    labels: &mut Vec<String>,
) -> Result<Vec<String>, clap::Error> {
    let last = |kind| {
        let options = flags.get_raw(FLAG).into_iter().flatten();
        let mut options = options.filter_map(|it| it.to_str()?.split_once(['=', ':']));
        options.rfind(|it| it.0 == kind).map(|it| it.1)
    };
    let mut removed = Vec::new();
    match last("apparmor") {
        None => {}
        Some("") => removed.push(APPARMOR_LABEL.to_owned()),
        Some(name) => labels.push(format!("{APPARMOR_LABEL}={name}")),
    }
    match last("seccomp") {
        None => {}
        Some("builtin" | "unconfined") => removed.push(Seccomp::PROFILE_LABEL.to_owned()),
        Some(path) => labels.push(format!("{}={}", Seccomp::PROFILE_LABEL, read(path)?)),
    }
    Ok(removed)
}

pub(super) fn apply_to_service(
    command: &mut ServiceCommand,
    flags: &ArgMatches,
) -> Result<(), clap::Error> {
    match command {
        ServiceCommand::Create(args) => drop(apply(flags, &mut args.container_label)?),
        ServiceCommand::Update(args) => {
            let removed = apply(flags, &mut args.container_label_add)?;
            args.container_label_rm.extend(removed);
        }
        _ => {}
    }
    Ok(())
}

fn read(path: &str) -> Result<String, clap::Error> {
    skep_fs::input::file(Path::new(path), INPUT_FILE)
        .map_err(|error| error.to_string())
        .and_then(|json| profiles::compact_seccomp(&json))
        .map_err(|error| {
            clap::Error::raw(
                ErrorKind::InvalidValue,
                format!("--security-opt seccomp={path}: {error}\n"),
            )
        })
}
