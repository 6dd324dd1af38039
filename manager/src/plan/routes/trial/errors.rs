//! Fails an update whose new task responds mostly with errors, unless the tasks before it did too. Pure.

use std::time::Duration;

use skep_proto::service::Service;
use skep_proto::spec::HealthTest;
use skep_proto::task::Task;

use super::{MONITOR_ADVICE, ProxyReports, Trial, is_new_backend, time_limit};
use crate::plan::routes::task_report::Responses;
use crate::plan::{data, file_rotation};
use crate::state::State;

/// Fewer responses say little about a task.
const MIN_RESPONSES: u32 = 3;
/// A program may fail for this long after it listens, as while its database restarts in the same release.
const ERROR_LIMIT: Duration = Duration::from_secs(15);
/// A program that says that it is unavailable may be upgrading its data.
const UPGRADE_LIMIT: Duration = Duration::from_secs(600);

impl ProxyReports {
    /// Judges a new task that responds with errors. A maximum error rate takes the place of this rule.
    pub(super) fn new_errors(
        &self,
        state: &State,
        service: &Service,
        task: &Task,
    ) -> Option<Trial> {
        let update = service.updating()?;
        let reports = self
            .nodes
            .values()
            .filter_map(|report| report.tasks.get(&task.id));
        let mut all = Vec::from_iter(reports.map(|report| report.responses));

        // The tasks before it had the restored data too, so their errors are no excuse.
        let is_refresh = state.follows_refresh(service, update.to);
        for responses in all.iter_mut().take_while(|_| is_refresh) {
            (responses.failed_before, responses.check_failed_before) = (false, false);
        }
        let may_change_passwords = is_refresh || file_rotation::is_rotation(service, update);
        let fault = fault(service, &all, may_change_passwords)?;
        if service.spec.options().routing.max_error_rate.is_some() && !is_refresh
            || !is_new_backend(state, service, task)
        {
            return None;
        }

        let limit = if !all.iter().any(|responses| responses.is_unavailable) {
            ERROR_LIMIT
        } else if data::writes_data(state, task) {
            UPGRADE_LIMIT
        } else {
            time_limit(state, service)
        };
        let limit = limit.max(update.config.monitor);
        if self.open_for(task.id)? < limit {
            return Some(Trial::Unproven);
        }
        Some(Trial::Failed(if is_refresh {
            format!("{fault} after {limit:?} on the restored data, which may hold other passwords")
        } else {
            format!("{fault} after {limit:?}, unlike the version before it; {MONITOR_ADVICE}")
        }))
    }
}

fn fault(service: &Service, all: &[Responses], may_change_passwords: bool) -> Option<String> {
    let sum = |count: fn(&Responses) -> u32| all.iter().map(count).fold(0, u32::saturating_add);
    let recent = sum(|responses| responses.recent);
    let errors = sum(|responses| responses.errors);
    let served = recent.saturating_sub(errors);

    if errors >= MIN_RESPONSES && errors > served {
        let is_new = !all.iter().any(|responses| responses.failed_before);
        return is_new
            .then(|| format!("has failed {errors} of the last {recent} requests of its route"));
    }

    // Clients and a health check know better than the proxy what to request.
    let health = service.spec.task.container.health.as_ref();
    let has_health_check = health
        .and_then(|health| health.test.as_ref())
        .is_some_and(|test| *test != HealthTest::None);
    if served >= MIN_RESPONSES || all.iter().any(|responses| responses.check_failed_before) {
        return None;
    }

    let best = all
        .iter()
        .filter_map(|responses| responses.check_status)
        .min()?;
    match best {
        ..500 => None,
        // Many health checks do not use the database.
        _ if has_health_check && !(may_change_passwords && best == 500) => None,
        504 => Some("lets a request of its route time out".to_owned()),
        _ => Some(format!("responds to a request of its route with {best}")),
    }
}
