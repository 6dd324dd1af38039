//! `--security-opt`. AppArmor and seccomp profiles become container labels. As in Docker, the client reads a profile's file.

use std::path::{Path, PathBuf};

use clap::error::ErrorKind;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use skep_proto::limits::INPUT_FILE;
use skep_proto::spec::profiles::{self, APPARMOR_LABEL};
use skep_proto::spec::{ContainerSpec, Seccomp};

use super::labels::LabelChanges;

const ID: &str = "security_opt";
const VALUES: &str =
    "no-new-privileges[=false], apparmor=PROFILE|unconfined, or seccomp=FILE|unconfined|builtin";

/// A value of the flag.
#[derive(Clone, Debug, PartialEq, Eq)]
enum SecurityOption {
    NoNewPrivileges(bool),
    Seccomp(Seccomp),
    SeccompFile(PathBuf),
    /// The name of a profile; empty for the default.
    AppArmor(String),
    /// No SELinux label, which no container has.
    Unlabelled,
}

/// The last value of each kind. It is not derived, so that a file is read once, after the whole line is accepted.
#[derive(Debug, Default)]
pub(crate) struct SecurityArgs {
    no_new_privileges: Option<bool>,
    seccomp: Option<Seccomp>,
    labels: LabelChanges,
}

impl SecurityArgs {
    /// Sets what is given, in a container that has its other labels already.
    pub(crate) fn apply(&self, container: &mut ContainerSpec) {
        if let Some(enabled) = self.no_new_privileges {
            container.privileges.no_new_privileges = enabled;
        }
        if let Some(seccomp) = self.seccomp {
            container.privileges.seccomp = seccomp;
        }
        self.labels.apply(&mut container.labels);
    }
}

impl Args for SecurityArgs {
    fn augment_args(command: Command) -> Command {
        let flag = Arg::new(ID)
            .long("security-opt")
            .help(VALUES)
            .value_name("OPTION")
            .value_parser(parse)
            .action(ArgAction::Append);
        command.arg(flag)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for SecurityArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut args = Self::default();
        let (mut apparmor, mut file) = (None, None);
        for option in matches.get_many(ID).into_iter().flatten() {
            match option {
                SecurityOption::NoNewPrivileges(enabled) => args.no_new_privileges = Some(*enabled),
                SecurityOption::Seccomp(seccomp) => (args.seccomp, file) = (Some(*seccomp), None),
                SecurityOption::SeccompFile(path) => {
                    (args.seccomp, file) = (Some(Seccomp::Docker), Some(path))
                }
                SecurityOption::AppArmor(name) => apparmor = Some(name.as_str()),
                SecurityOption::Unlabelled => {}
            }
        }

        match apparmor {
            None => {}
            Some("") => args.labels.remove.push(APPARMOR_LABEL),
            Some(name) => args.labels.add.push((APPARMOR_LABEL, name.to_owned())),
        }
        if let Some(path) = file {
            args.labels.add.push((Seccomp::PROFILE_LABEL, read(path)?));
        } else if args.seccomp.is_some() {
            args.labels.remove.push(Seccomp::PROFILE_LABEL);
        }
        Ok(args)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

fn parse(text: &str) -> Result<SecurityOption, String> {
    if text == "no-new-privileges" {
        return Ok(SecurityOption::NoNewPrivileges(true));
    }
    Ok(match text.split_once(['=', ':']).unwrap_or_default() {
        ("no-new-privileges", "true") => SecurityOption::NoNewPrivileges(true),
        ("no-new-privileges", "false") => SecurityOption::NoNewPrivileges(false),
        ("seccomp", "unconfined") => SecurityOption::Seccomp(Seccomp::Unconfined),
        ("seccomp", "builtin") => SecurityOption::Seccomp(Seccomp::Docker),
        ("seccomp", path) => SecurityOption::SeccompFile(path.into()),
        ("apparmor", name @ ("" | "unconfined")) => SecurityOption::AppArmor(name.to_owned()),
        ("apparmor", name) => {
            profiles::check_apparmor(name)?;
            SecurityOption::AppArmor(name.to_owned())
        }
        ("label", "disable") => SecurityOption::Unlabelled,
        _ => return Err(format!("expected {VALUES}")),
    })
}

/// Returns the profile in a file, as its label holds it.
fn read(path: &Path) -> Result<String, clap::Error> {
    skep_fs::input::file(path, INPUT_FILE)
        .map_err(|error| error.to_string())
        .and_then(|json| profiles::compact_seccomp(&json))
        .map_err(|error| {
            clap::Error::raw(
                ErrorKind::InvalidValue,
                format!("--security-opt seccomp={}: {error}\n", path.display()),
            )
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn applied(values: &[&str], container: &mut ContainerSpec) -> Result<(), clap::Error> {
        let words = values.iter().map(|value| format!("--security-opt={value}"));
        let command = SecurityArgs::augment_args(Command::new("run").no_binary_name(true));
        SecurityArgs::from_arg_matches(&command.try_get_matches_from(words)?)?.apply(container);
        Ok(())
    }

    #[test]
    fn the_last_value_of_each_kind_counts() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, r#"{"defaultAction": "SCMP_ACT_ALLOW"}"#).unwrap();
        let own = format!("seccomp={}", file.path().display());
        let mut container = ContainerSpec::new("app");

        let values = [
            "no-new-privileges",
            "seccomp=unconfined",
            &own,
            "apparmor:own",
        ];
        applied(&values, &mut container).unwrap();
        assert!(container.privileges.no_new_privileges);
        assert_eq!(container.privileges.seccomp, Seccomp::Docker);
        assert_eq!(container.labels[APPARMOR_LABEL], "own");
        assert!(container.labels[Seccomp::PROFILE_LABEL].contains("SCMP_ACT_ALLOW"));

        let values = [
            "no-new-privileges:false",
            &own,
            "seccomp=builtin",
            "apparmor=",
            "label=disable",
        ];
        applied(&values, &mut container).unwrap();
        assert_eq!(container, ContainerSpec::new("app"));
    }

    #[test]
    fn an_unknown_option_or_a_missing_file_is_refused() {
        for (value, expected) in [
            ("seccomp", VALUES),
            ("label=user:a", VALUES),
            ("no-new-privileges=maybe", VALUES),
            ("seccomp=/no/such.json", "/no/such.json"),
        ] {
            let error = applied(&[value], &mut ContainerSpec::new("app")).unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}
