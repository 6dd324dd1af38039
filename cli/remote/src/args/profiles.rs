//! `--security-opt apparmor=NAME` and `seccomp=FILE`, which become container labels. As in Docker, the client reads the file.

use std::path::Path;

use clap::error::ErrorKind;
use clap::{ArgMatches, Args, Command, FromArgMatches};
use skep_proto::limits::INPUT_FILE;
use skep_proto::spec::Seccomp;
use skep_proto::spec::profiles::{self, APPARMOR_LABEL};

use super::labels::LabelChanges;
use super::read::container::{Security, security};

const FLAG: &str = "security_opt";
const VALUES: &str =
    "no-new-privileges[=false], apparmor=PROFILE|unconfined, or seccomp=FILE|unconfined|builtin";

/// Arguments whose `--security-opt` also takes profiles, which a [`Security`] cannot hold.
#[derive(Debug)]
pub(crate) struct WithProfiles<T> {
    pub(crate) args: T,
    /// What the profiles do to the container's labels.
    pub(crate) labels: LabelChanges,
}

impl<T> WithProfiles<T> {
    /// Returns `args` with no profile.
    pub(crate) fn new(args: T) -> Self {
        let labels = LabelChanges::default();
        Self { args, labels }
    }
}

impl<T: Args> Args for WithProfiles<T> {
    fn augment_args(command: Command) -> Command {
        accept(T::augment_args(command))
    }

    fn augment_args_for_update(command: Command) -> Command {
        accept(T::augment_args_for_update(command))
    }
}

impl<T: FromArgMatches> FromArgMatches for WithProfiles<T> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Self::from_arg_matches_mut(&mut matches.clone())
    }

    fn from_arg_matches_mut(matches: &mut ArgMatches) -> Result<Self, clap::Error> {
        // The labels come first, because `T` takes the flag's values out of `matches`.
        let labels = labels(matches)?;
        let args = T::from_arg_matches_mut(matches)?;
        Ok(Self { args, labels })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.labels = labels(matches)?;
        self.args.update_from_arg_matches(matches)
    }
}

/// Lets the flag take the values that its released type cannot hold.
fn accept(command: Command) -> Command {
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

/// Returns the labels for the last option of each kind.
fn labels(matches: &ArgMatches) -> Result<LabelChanges, clap::Error> {
    let last = |wanted: &str| {
        let texts = matches.get_raw(FLAG).into_iter().flatten();
        let mut options = texts.filter_map(|text| text.to_str()?.split_once(['=', ':']));
        let (_, value) = options.rfind(|(kind, _)| *kind == wanted)?;
        Some(value)
    };

    let mut labels = LabelChanges::default();
    match last("apparmor") {
        None => {}
        Some("") => labels.remove.push(APPARMOR_LABEL.to_owned()),
        Some(name) => labels.add.push(format!("{APPARMOR_LABEL}={name}")),
    }
    match last("seccomp") {
        None => {}
        Some("builtin" | "unconfined") => labels.remove.push(Seccomp::PROFILE_LABEL.to_owned()),
        Some(path) => labels
            .add
            .push(format!("{}={}", Seccomp::PROFILE_LABEL, read(path)?)),
    }
    Ok(labels)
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
