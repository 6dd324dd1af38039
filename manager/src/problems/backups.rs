//! The rules for backups. They visit only the services that have a record of backups. Pure.

use skep_proto::time::WallTime;

use super::kind;
use super::report::{Report, Subject, time_between};
use crate::state::backups::{CLUSTER, Record};

/// How long after its scheduled time a backup may end, on top of twice the time that the last one took.
const GRACE_MS: u64 = 3_600_000;
const CRITICAL_AFTER_MS: u64 = 24 * 3_600_000;

pub(super) fn examine(report: &mut Report<'_>) {
    let state = report.state;
    if let Some(settings) = state
        .backup_settings()
        .filter(|settings| settings.is_read_only)
    {
        let cause = "the cluster was rebuilt from a backup, and makes no backups until it takes the repository over";
        report
            .add(
                kind::BACKUPS_READ_ONLY,
                Subject::Named("repository", &settings.repository),
                cause,
            )
            .advise(
                "unless this is a rehearsal beside the original cluster",
                "skep backup config --take-over",
            );
        return;
    }

    // A user has seen the result of a backup without a schedule.
    let scheduled = state
        .backup_records()
        .iter()
        .filter(|(_, record)| !record.timer.schedule.is_empty());
    for (name, record) in scheduled {
        if name == CLUSTER {
            examine_record(report, record, Subject::Cluster, "--cluster");
        } else if let Some(service) = state.service_named(name) {
            examine_record(report, record, Subject::Service(service), name);
        }
    }

    examine_proofs(report);

    let error = &state.backup_maintenance().error;
    if let Some(settings) = state
        .backup_settings()
        .filter(|settings| !settings.is_append_only && !error.is_empty())
    {
        let subject = Subject::Named("repository", &settings.repository);
        report
            .add(
                kind::BACKUP_FAILED,
                subject,
                &format!("old backups cannot be removed: {error}"),
            )
            .advise(
                "fix the cause; it is tried again after the next backup",
                "skep backup now --cluster",
            );
    }
}

fn examine_proofs(report: &mut Report<'_>) {
    let state = report.state;
    if let Some(check) = state.failed_backup_check() {
        let cause = format!("old and new backups may not be restorable: {}", check.error);
        let advice = "repair it with restic, or set a new one with skep backup config; then";
        report
            .add(
                kind::BACKUP_CHECK_FAILED,
                Subject::Named("repository", &check.repository),
                &cause,
            )
            .since_wall(check.ended)
            .advise(advice, "skep backup check --all");
    }

    for (name, record) in state.backup_records() {
        if let Some(failed) = &record.drills.failed
            && state.is_backup_repository(&failed.repository)
            && let Some(service) = state.service_named(name)
        {
            let cause = match failed.backup.as_str() {
                "" => format!("its restore drill could not start: {}", failed.error),
                id => format!("backup {id:.8} did not pass its drill: {}", failed.error),
            };
            let advice =
                "fix the cause (skep backup check --all finds damage), and make a new backup; then";
            report
                .add(
                    kind::RESTORE_DRILL_FAILED,
                    Subject::Service(service),
                    &cause,
                )
                .since_wall(failed.ended)
                .advise(advice, &format!("skep drill restore {name}"));
        }
    }
}

fn examine_record(report: &mut Report<'_>, record: &Record, subject: Subject<'_>, argument: &str) {
    let (wall, command) = (report.facts.wall, format!("skep backup now {argument}"));
    let newest = record.last_success.map_or_else(
        || "no backup has succeeded yet".to_owned(),
        |time| format!("the last good backup is {} old", time_between(time, wall)),
    );

    if let Some(run) = record.last.as_ref().filter(|run| !run.error.is_empty()) {
        report
            .add(
                kind::BACKUP_FAILED,
                subject,
                &format!("{newest}; the last attempt failed: {}", run.error),
            )
            .since_wall(record.due.map_or(run.ended, |due| due.min(run.ended)))
            .advise("fix the cause; to try again", &command);
    }

    let Some(due) = record.due.map(WallTime::unix_millis) else {
        return;
    };
    let good = record.last.as_ref().filter(|run| run.error.is_empty());
    let took = good.map_or(0, |run| {
        run.ended
            .unix_millis()
            .saturating_sub(run.started.unix_millis())
    });
    let overdue = due
        .saturating_add(GRACE_MS)
        .saturating_add(took.saturating_mul(2));
    if overdue <= wall.unix_millis() {
        let late = time_between(WallTime::from_unix_millis(due), wall);
        let running = if record.active.is_some() {
            ", and one is still running"
        } else {
            ""
        };
        report
            .add(
                kind::BACKUP_OVERDUE,
                subject,
                &format!("a backup was due {late} ago{running}; {newest}"),
            )
            .critical_if(due.saturating_add(CRITICAL_AFTER_MS) <= wall.unix_millis())
            .since_wall(WallTime::from_unix_millis(overdue))
            .advise(
                "check the repository and the node with the data; to make a backup",
                &command,
            );
    }
}
