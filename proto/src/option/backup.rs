//! The options for the backups of a service. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Group, SEPARATOR, Schedule, ServiceOption, schedule};
use crate::backup::{DEFAULT_KEEP, Retention};
use crate::spec::{Mount, MountSource, ServiceSpec};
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
    help: "Back up its named volumes at these times, such as \"0 * * * *\" or @daily",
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

pub(super) const BINDS: ServiceOption = ServiceOption {
    label: "skep.backup-bind",
    flag: "backup-bind",
    key: "backup_bind",
    value_name: "PATH",
    validate: |_| Ok(()),
    is_list: true,
    help: "Also back up the bind mount with this source or target",
    ..BACKUP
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

pub(super) const DUMP: ServiceOption = ServiceOption {
    label: "skep.backup-dump",
    flag: "backup-dump",
    key: "backup_dump",
    help: "Back up the output of this shell command in the task, such as pg_dump, instead of the files",
    value_name: "COMMAND",
    validate: check_command,
    ..BACKUP
};

pub(super) const LOAD: ServiceOption = ServiceOption {
    label: "skep.backup-load",
    flag: "backup-load",
    key: "backup_load",
    help: "Shell command that loads such a dump from its standard input, for restores and drills",
    ..DUMP
};

pub(super) const LOAD_TOLERANCE: ServiceOption = ServiceOption {
    label: "skep.backup-load-tolerance",
    flag: "backup-load-tolerance",
    key: "backup_load_tolerance",
    value_name: "PERCENT",
    validate: |text| {
        parse_percent(text)
            .map(drop)
            .ok_or_else(|| "expected a whole number from 0 to 100".to_owned())
    },
    help: "How much of a dump may be missing after its load [default: 10, or 99 with a command that tests the data]",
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
    let percent = text.strip_suffix('%').unwrap_or(text).parse().ok();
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
    /// The sources or targets of the bind mounts that are saved.
    binds: Vec<String>,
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
        let binds = BINDS.value(labels).into_iter();
        let binds = binds.flat_map(|list| list.split(SEPARATOR));

        Self {
            schedule: text(BACKUP),
            time_zone: text(TIME_ZONE),
            retention: keep.and_then(|rules| rules.parse().ok()),
            max_pause: max_pause.unwrap_or(Self::DEFAULT_MAX_PAUSE),
            dump: text(DUMP).zip(text(LOAD)).map(|(command, load)| Dump {
                command,
                load,
                tolerance,
            }),
            drill_schedule: text(DRILL),
            drill_command: text(DRILL_COMMAND),
            binds: binds.map(|path| path.trim().to_owned()).collect(),
        }
    }
}

impl ServiceSpec {
    /// Whether backups have the data of a mount.
    pub fn backs_up(&self, mount: &Mount) -> bool {
        match &mount.source {
            _ if mount.read_only => false,
            MountSource::Volume(volume) => {
                volume.name.is_some() && volume.is_local() && volume.options.is_empty()
            }
            MountSource::Bind { .. } => {
                let mut listed = self.options().backup.binds.iter();
                listed.any(|path| is_bind_at(mount, path))
            }
            MountSource::Tmpfs { .. } => false,
        }
    }

    /// The mounts whose data backups have.
    pub fn backed_up_mounts(&self) -> impl Iterator<Item = &Mount> {
        let mounts = self.task.container.mounts.iter();
        mounts.filter(|mount| self.backs_up(mount))
    }

    /// Returns a warning that names the writable mounts whose data backups lack, if there are any.
    pub fn left_out_of_backups(&self) -> Option<String> {
        let container = &self.task.container;
        let mounts = container.mounts.iter();
        let mounts = mounts.filter(|mount| !mount.read_only && !self.backs_up(mount));
        let names = mounts.filter_map(|mount| match &mount.source {
            MountSource::Volume(volume) => Some(match &volume.name {
                Some(name) => format!("volume {name}, which has a driver or options"),
                None => format!("the anonymous volume at {}", mount.target),
            }),
            MountSource::Bind { path, .. } => {
                let holds_data = container.written_paths().any(|written| written == path);
                holds_data.then(|| {
                    format!(
                        "the bind mount {path} (add it with --{}, or x-skep.{} in a stack)",
                        BINDS.flag, BINDS.key
                    )
                })
            }
            MountSource::Tmpfs { .. } => None,
        });

        let names = Vec::from_iter(names);
        let service = &self.name;
        (!names.is_empty())
            .then(|| format!("the backups of {service} leave out {}", names.join("; ")))
    }
}

/// Returns why one of these options would have no effect.
pub(super) fn check(spec: &ServiceSpec, option: &ServiceOption) -> Result<(), String> {
    let mounts = &spec.task.container.mounts;
    let is_mounted = |path: &&String| mounts.iter().any(|mount| is_bind_at(mount, path));
    if option.label == BINDS.label
        && let Some(path) = spec
            .options()
            .backup
            .binds
            .iter()
            .find(|path| !is_mounted(path))
    {
        return Err(format!(
            "{path:?} is not the source or target of a writable bind mount"
        ));
    }

    if [DUMP.label, LOAD_TOLERANCE.label].contains(&option.label)
        && LOAD.value(&spec.labels).is_none()
    {
        return Err(format!(
            "nothing could restore the dump; also set --{} (x-skep.{} in a stack)",
            LOAD.flag, LOAD.key
        ));
    }

    if spec.backed_up_mounts().next().is_none() {
        return Err(format!(
            "the service writes to no named local volume; to back up a bind mount, list it with --{} (x-skep.{} in a stack)",
            BINDS.flag, BINDS.key
        ));
    }
    Ok(())
}

fn is_bind_at(mount: &Mount, listed: &str) -> bool {
    let is_same = |path: &str| path.trim_end_matches('/') == listed.trim_end_matches('/');
    matches!(&mount.source, MountSource::Bind { path, .. }
        if !mount.read_only && (is_same(path) || is_same(&mount.target)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{ContainerSpec, TaskSpec};

    #[test]
    fn named_local_volumes_and_listed_binds_are_included_and_the_other_writable_mounts_named() {
        let mut spec = ServiceSpec::new("db", TaskSpec::new(ContainerSpec::new("image")));
        spec.labels.insert(BINDS.label.into(), "/wal/".into());
        let mounts = [
            "source=rows,target=/rows",
            "type=bind,source=/srv/wal,target=/wal",
            "type=bind,source=/srv/logs,target=/logs",
            "type=bind,source=/run/docker.sock,target=/sock",
            "source=seed,target=/seed,readonly",
            "source=share,target=/share,volume-opt=type=nfs,volume-opt=device=:/srv",
            "target=/cache",
            "type=tmpfs,target=/run",
        ];
        spec.task.container.mounts = mounts.map(|text| crate::mount::mount(text).unwrap()).into();

        let included = Vec::from_iter(spec.backed_up_mounts().map(|mount| &*mount.target));
        assert_eq!(included, ["/rows", "/wal"]);
        let warning = spec.left_out_of_backups().unwrap();
        let named = ["/srv/logs", "volume share", "/cache", "sock", "seed", "wal"];
        assert_eq!(
            named.map(|name| warning.contains(name)),
            [true, true, true, false, false, false]
        );
        assert_eq!(BINDS.check_in(&spec), Ok(()));

        spec.labels.insert(BINDS.label.into(), "/rows".into());
        assert!(BINDS.check_in(&spec).is_err());
        assert!(BACKUP_KEEP.help.contains(DEFAULT_KEEP));
    }
}
