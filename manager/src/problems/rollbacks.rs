//! The rule for updates that were rolled back automatically. The service works, but not in the version that was deployed. Pure.

use std::time::Duration;

use skep_proto::service::{AUTO_ROLLBACK_AUTHOR, Service};

use super::kind;
use super::report::{Report, Subject};

/// Long enough for a scrape of the metrics and for a new leader. Nobody has to acknowledge it.
const LISTED_FOR: Duration = Duration::from_secs(15 * 60);

pub(super) fn examine(report: &mut Report<'_>, service: &Service) {
    let update = service
        .update
        .as_ref()
        .filter(|update| update.state.rolls_back());
    let revision = update.and_then(|update| service.kept(update.to));
    let Some(revision) = revision.filter(|revision| revision.by == AUTO_ROLLBACK_AUTHOR) else {
        return;
    };
    let age = report
        .facts
        .wall
        .unix_millis()
        .saturating_sub(revision.at.unix_millis());
    if report.has_come(
        report
            .facts
            .now
            .after(LISTED_FOR.saturating_sub(Duration::from_millis(age))),
    ) {
        return;
    }

    let cause = format!("the update was rolled back: {}", revision.why);
    let command = format!("skep rollout history {}", service.spec.name);
    report
        .add(kind::UPDATE_ROLLED_BACK, Subject::Service(service), &cause)
        .since_wall(revision.at)
        .advise("deploy a version that works; to see what failed", &command);
}
