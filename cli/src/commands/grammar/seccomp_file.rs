//! `--security-opt seccomp=FILE` of `run` and `create`. As in Docker, the client reads the file.

use std::path::Path;

use clap::error::ErrorKind;
use clap::{Arg, ArgMatches};
use serde_json::{Map, Value};
use skep_proto::limits::INPUT_FILE;
use skep_proto::spec::Seccomp;

use crate::args::read::container::security;

pub(super) const FLAG: &str = "security_opt";

fn file(option: &str) -> Option<&str> {
    let (name, value) = option.split_once(['=', ':'])?;
    (name == "seccomp" && security(option).is_err()).then_some(value)
}

/// Lets the flag take a file, which its released type cannot hold.
pub(super) fn accept(flag: Arg) -> Arg {
    flag.value_parser(|text: &str| security(file(text).map_or(text, |_| "seccomp=builtin")))
        .help("no-new-privileges, seccomp=FILE or seccomp=unconfined [default: seccomp=builtin, Docker's profile]")
}

/// Returns the label with the profile, if the last seccomp option names a file.
pub(super) fn label(flags: &ArgMatches) -> Result<Option<String>, clap::Error> {
    let mut options = flags
        .get_raw(FLAG)
        .into_iter()
        .flatten()
        .filter_map(|it| it.to_str());
    let Some(path) = options.rfind(|it| it.starts_with("seccomp")).and_then(file) else {
        return Ok(None);
    };
    let read = || -> anyhow::Result<Map<String, Value>> {
        Ok(serde_json::from_slice(&skep_fs::input::file(
            Path::new(path),
            INPUT_FILE,
        )?)?)
    };
    let profile = read().map_err(|error| {
        clap::Error::raw(
            ErrorKind::InvalidValue,
            format!("cannot read the seccomp profile {path:?}: {error}\n"),
        )
    })?;
    Ok(Some(format!(
        "{}={}",
        Seccomp::PROFILE_LABEL,
        Value::Object(profile)
    )))
}
