//! The options for the backups of a service. Pure.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use super::{AUTO, Group, SEPARATOR, Schedule, ServiceOption, schedule};
use crate::backup::{DEFAULT_KEEP, Retention};
use crate::unit;

/// The cron expression for a service's backups.
pub const BACKUP: ServiceOption = ServiceOption {
    label: "skep.backup",
    flag: "backup",
    key: "backup",
    value_name: "CRON",
    values: &[],
    validate: |text| Schedule::new(text, None).map(drop),
    is_list: false,
    group: Group::Backup,
    heading: "Backups",
    help: "Back up its data at these times, such as \"0 * * * *\" or @daily",
};

pub(super) const TIME_ZONE: ServiceOption = ServiceOption {
    label: "skep.backup-timezone",
    flag: "backup-timezone",
    key: "backup_timezone",
    value_name: "ZONE",
    validate: |name| schedule::time_zone(name).map(drop),
    help: "Time zone of the backup schedule, such as Europe/Berlin [default: UTC]",
    ..BACKUP
};

/// The option whose value is a [`Retention`].
pub const BACKUP_KEEP: ServiceOption = ServiceOption {
    label: "skep.backup-keep",
    flag: "backup-keep",
    key: "backup_keep",
    value_name: "RULES",
    validate: |text| text.parse::<Retention>().map(drop),
    help: "Which backups to keep [default: last=5,hourly=24,daily=7,weekly=4,monthly=6]",
    ..BACKUP
};

pub(crate) const BINDS: ServiceOption = ServiceOption {
    label: "skep.backup-bind",
    flag: "backup-bind",
    key: "backup_bind",
    value_name: "PATH",
    validate: |_| Ok(()),
    is_list: true,
    help: "Also back up the system directory with this source or target, such as /var/log",
    ..BACKUP
};

pub(super) const EXCLUDE: ServiceOption = ServiceOption {
    label: "skep.backup-exclude",
    flag: "backup-exclude",
    key: "backup_exclude",
    validate: |list| {
        let mut paths = list.split(SEPARATOR);
        match paths.find(|path| !path.trim().starts_with('/')) {
            Some(path) => Err(format!(
                "expected the target of a mount, such as /cache, not {path:?}"
            )),
            None => Ok(()),
        }
    },
    help: "Leave the mount or the image's VOLUME at this target out of backups",
    ..BINDS
};

pub(crate) const DUMP_MOUNTS: ServiceOption = ServiceOption {
    label: "skep.backup-dump-mount",
    flag: "backup-dump-mount",
    key: "backup_dump_mount",
    help: "Target of a mount whose data the dump has; the others are saved as files [default: the only one]",
    ..EXCLUDE
};

pub(super) const MAX_PAUSE: ServiceOption = ServiceOption {
    label: "skep.backup-max-pause",
    flag: "backup-max-pause",
    key: "backup_max_pause",
    value_name: "DURATION",
    validate: |text| BackupOptions::parse_max_pause(text).map(drop),
    help: "Fail a backup that would freeze the tasks for longer than this [default: 2s]",
    ..BACKUP
};

pub(crate) const DUMP: ServiceOption = ServiceOption {
    label: "skep.backup-dump",
    flag: "backup-dump",
    key: "backup_dump",
    help: "Back up the output of this shell command in the task, such as pg_dump, instead of the files",
    value_name: "COMMAND",
    validate: check_command,
    ..BACKUP
};

pub(crate) const LOAD: ServiceOption = ServiceOption {
    label: "skep.backup-load",
    flag: "backup-load",
    key: "backup_load",
    help: "Shell command that loads such a dump from its standard input, for restores and drills",
    ..DUMP
};

pub(crate) const LOAD_TOLERANCE: ServiceOption = ServiceOption {
    label: "skep.backup-load-tolerance",
    flag: "backup-load-tolerance",
    key: "backup_load_tolerance",
    value_name: "PERCENT",
    validate: |text| {
        parse_percent(text)
            .map(drop)
            .ok_or_else(|| "expected a whole number from 0 to 100".to_owned())
    },
    help: "How much of a dump may be missing after its load [default: 2]",
    ..DUMP
};

pub(super) const DRILL: ServiceOption = ServiceOption {
    label: "skep.backup-drill",
    flag: "backup-drill",
    key: "backup_drill",
    help: "Run a restore drill of the newest backup at these times",
    ..BACKUP
};

pub(super) const DRILL_COMMAND: ServiceOption = ServiceOption {
    label: "skep.backup-drill-command",
    flag: "backup-drill-command",
    key: "backup_drill_command",
    help: "Shell command that tests the data in a restore drill, and after the load of a dump [default: the health check]",
    ..DUMP
};

fn check_command(command: &str) -> Result<(), String> {
    if command.trim().is_empty() || command.contains('\0') {
        return Err("expected a shell command".to_owned());
    }
    Ok(())
}

fn parse_percent(text: &str) -> Option<u32> {
    let percent = text.trim_suffix('%').parse().ok();
    percent.filter(|percent| *percent <= 100)
}

/// The options that a whole stack can have.
pub const STACK_OPTIONS: [ServiceOption; 4] = [BACKUP, TIME_ZONE, BACKUP_KEEP, MAX_PAUSE];

/// The backup options of a service.
#[derive(Clone, Debug)]
pub struct BackupOptions {
    /// The cron expression.
    pub schedule: Option<String>,
    /// The name of the time zone of both schedules; UTC if there is none.
    pub time_zone: Option<String>,
    /// `None` if all backups are kept, because the service has neither a schedule nor valid rules.
    pub retention: Option<Retention>,
    /// For how long its tasks may be frozen.
    pub max_pause: Duration,
    /// The dump that is saved instead of the files.
    pub dump: Option<Dump>,
    /// The cron expression for restore drills.
    pub drill_schedule: Option<String>,
    /// The shell command that a drill runs instead of the health check.
    pub drill_command: Option<String>,
    /// The sources or targets of the system's directories that are saved.
    pub(crate) binds: Vec<String>,
    /// The targets that are not saved.
    excluded: Vec<String>,
}

/// The shell commands that save and restore a service's data. Neither counts without the other.
#[derive(Clone, Debug)]
pub struct Dump {
    /// Writes the dump to its output.
    pub command: String,
    /// Reads the dump from its input.
    pub load: String,
    /// The percentage of a dump that may be missing after its load.
    pub tolerance: Option<u32>,
    /// The targets whose data it has.
    targets: Vec<String>,
}

impl Dump {
    /// Whether the user has said which mounts it covers.
    pub fn names_mounts(&self) -> bool {
        !self.targets.is_empty()
    }

    /// Whether it has the data of the mount at a target.
    pub fn covers(&self, target: &str) -> bool {
        !self.names_mounts() || is_listed(&self.targets, target)
    }
}

fn is_listed(paths: &[String], path: &str) -> bool {
    paths
        .iter()
        .any(|listed| Path::new(listed) == Path::new(path))
}

impl BackupOptions {
    /// Shorter than the timeouts of most clients.
    pub const DEFAULT_MAX_PAUSE: Duration = Duration::from_secs(2);

    /// Parses a limit for the pause.
    ///
    /// # Errors
    /// Fails unless it is a duration between 1 ms and a minute.
    pub fn parse_max_pause(text: &str) -> Result<Duration, String> {
        let limit = unit::duration(text)?;
        if !(Duration::from_millis(1)..=Duration::from_secs(60)).contains(&limit) {
            return Err(format!("{text} is not between 1ms and 1m"));
        }
        Ok(limit)
    }

    pub(super) fn parse(labels: &BTreeMap<String, String>) -> Self {
        let text = |option: ServiceOption| option.value(labels).map(str::to_owned);

        let default_keep = BACKUP.value(labels).map(|_| DEFAULT_KEEP);
        let keep = BACKUP_KEEP.value(labels).or(default_keep);
        let max_pause = MAX_PAUSE.value(labels);
        let max_pause = max_pause.and_then(|text| Self::parse_max_pause(text).ok());
        let tolerance = LOAD_TOLERANCE.value(labels).and_then(parse_percent);
        let paths = |option: ServiceOption| {
            let list = option.value(labels).into_iter();
            let items = list.flat_map(|list| list.split(SEPARATOR));
            Vec::from_iter(items.map(|path| path.trim().to_owned()))
        };

        Self {
            schedule: text(BACKUP).filter(|schedule| schedule != AUTO),
            time_zone: text(TIME_ZONE),
            retention: keep.and_then(|rules| rules.parse().ok()),
            max_pause: max_pause.unwrap_or(Self::DEFAULT_MAX_PAUSE),
            dump: text(DUMP).zip(text(LOAD)).map(|(command, load)| Dump {
                command,
                load,
                tolerance,
                targets: paths(DUMP_MOUNTS),
            }),
            drill_schedule: text(DRILL),
            drill_command: text(DRILL_COMMAND),
            binds: paths(BINDS),
            excluded: paths(EXCLUDE),
        }
    }

    /// Whether the user has left the data at a target out of backups.
    pub fn excludes(&self, target: &str) -> bool {
        is_listed(&self.excluded, target)
    }
}

impl BackupOptions {
    /// Returns the error for a volume that no backup can hold.
    pub fn cannot_save(volume: &str, target: &str) -> String {
        format!(
            "skep cannot back up volume {volume}, which has a driver or options; save it in another way, and set --{} \
             {target} (x-skep.{} in a stack)",
            EXCLUDE.flag, EXCLUDE.key
        )
    }

    /// Returns the error for a dump of a service with data at several targets.
    pub fn unclear_dump(targets: &[&str]) -> String {
        format!(
            "the service has data in {}; name the mount that its dump covers with --{} (x-skep.{} in a stack), so that \
             the others are saved as files",
            targets.join(" and "),
            DUMP_MOUNTS.flag,
            DUMP_MOUNTS.key
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{ContainerSpec, ServiceSpec, TaskSpec};

    fn with_mounts(mounts: &[&str], labels: &[(ServiceOption, &str)]) -> ServiceSpec {
        let mut spec = ServiceSpec::new("db", TaskSpec::new(ContainerSpec::new("image")));
        let mounts = mounts.iter().map(|text| crate::mount::mount(text).unwrap());
        spec.task.container.mounts = mounts.collect();
        for (option, value) in labels {
            spec.labels.insert(option.label.into(), (*value).into());
        }
        spec
    }

    #[test]
    fn all_writable_data_is_included_unless_it_is_excluded() {
        let mut spec = with_mounts(
            &[
                "source=rows,target=/rows",
                "type=bind,source=/srv/wal,target=/wal",
                "type=bind,source=/srv/films,target=/films",
                "type=bind,source=/var/log,target=/logs",
                "type=bind,source=/etc/localtime,target=/etc/localtime",
                "type=bind,source=/run/docker.sock,target=/sock",
                "source=seed,target=/seed,readonly",
                "source=mail,target=/mail,volume-opt=type=none,volume-opt=o=bind,volume-opt=device=/srv/mail",
                "source=fast,target=/fast,volume-opt=type=tmpfs,volume-opt=device=tmpfs",
                "type=tmpfs,target=/run",
            ],
            &[(BACKUP, "@daily"), (BINDS, "/logs/"), (EXCLUDE, "/films/")],
        );

        let included = Vec::from_iter(spec.backed_up_mounts().map(|mount| &*mount.target));
        assert_eq!(included, ["/rows", "/wal", "/logs", "/mail"]);
        for option in [BACKUP, BINDS, EXCLUDE] {
            assert_eq!(option.check_in(&spec), Ok(()));
        }

        spec.labels.insert(BINDS.label.into(), "/rows".into());
        assert!(BINDS.check_in(&spec).is_err());
        assert!(BACKUP_KEEP.help.contains(DEFAULT_KEEP));
    }

    #[test]
    fn a_backup_that_would_lack_data_is_refused() {
        let share = "source=share,target=/share,volume-opt=type=nfs,volume-opt=device=:/srv";
        let two = ["source=rows,target=/rows", "source=files,target=/files"];
        let (dump, load) = ((DUMP, "dump"), (LOAD, "load"));
        for (option, spec, refusal) in [
            (
                BACKUP,
                with_mounts(&[share], &[(BACKUP, "@daily")]),
                "--backup-exclude /share",
            ),
            (
                BACKUP,
                with_mounts(&[share], &[(BACKUP, "@daily"), (EXCLUDE, "/share")]),
                "",
            ),
            (DUMP, with_mounts(&two, &[dump, load]), "/rows and /files"),
            (
                DUMP,
                with_mounts(&two, &[dump, load, (DUMP_MOUNTS, "/rows")]),
                "",
            ),
        ] {
            let found = option.check_in(&spec).err().unwrap_or_default();
            assert!(found.contains(refusal), "{found}");
            assert_eq!(found.is_empty(), refusal.is_empty(), "{found}");
        }
    }

    #[test]
    fn a_schedule_ends_only_on_request() {
        let old = with_mounts(&[], &[(BACKUP, "@daily"), (BACKUP_KEEP, "last=9")]);
        let mut silent = with_mounts(&[], &[]);
        silent.keep_backups(Some(&old));
        assert_eq!(silent, old);

        for old in [Some(&old), None] {
            let mut ending = with_mounts(&[], &[(BACKUP, AUTO)]);
            ending.keep_backups(old);
            assert_eq!(ending.take_end_of_backups(), old.is_some());
            assert!(ending.labels.is_empty());
        }
    }
}
