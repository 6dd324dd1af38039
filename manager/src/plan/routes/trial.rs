//! Judges the new tasks of an update by what the proxies see of them. Pure.

pub(crate) mod errors;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use skep_proto::ids::{ServiceId, TaskId};
use skep_proto::service::{Revision, Service, Update};
use skep_proto::spec::ServiceSpec;
use skep_proto::task::{Slot, Task, TaskState};
use skep_proto::unit;

use super::proxies::{LISTEN_ADVICE, MIN_WAIT, proxy_nodes};
use super::task_report::Ports;
use super::{ProxyReport, ProxyReports, is_routed, requested};
use crate::plan::data;
use crate::state::routes::is_route_label;
use crate::state::sentences::PORT_CLOSED;
use crate::state::{State, update_condition};

pub(crate) const MONITOR_ADVICE: &str =
    "if the program needs more time, add a health check or raise --update-monitor";

/// So many clients without a response are no coincidence.
const MIN_UNANSWERED: u64 = 3;
/// The number of an update's new tasks that the proxies watch for a hang until its end.
const WATCHED_TASKS: usize = 16;
/// A proxy has connected to a task that listens, and has reported that, within this time.
const REPORT_DELAY: Duration = Duration::from_millis(500);

/// How far a new task is.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Trial {
    /// No proxy has connected to it yet, so it replaces nothing.
    Unreached,
    /// It accepts connections, but its error rate is not known yet.
    Unproven,
    /// The proxies have nothing against it, or nothing to do with it.
    Passed,
    Failed(String),
}

impl Trial {
    /// Whether the task can take the requests of its predecessor.
    pub(crate) fn is_reached(&self) -> bool {
        matches!(self, Self::Unproven | Self::Passed)
    }
}

/// The new tasks of an update that the proxies judge: those that are replacing a task, or all if it has a maximum error rate or
/// their routes have changed.
pub fn sampled_tasks<'a>(
    state: &'a State,
    service: &'a Service,
) -> impl Iterator<Item = TaskId> + 'a {
    let tasks = state.tasks_of(service.id);
    tasks
        .take_while(|_| service.updating().is_some())
        .filter(|task| is_sampled(state, service, task))
        .map(|task| task.id)
}

/// Whether a task is a new one of an update, and gets requests from the proxies.
fn is_new_backend(state: &State, service: &Service, task: &Task) -> bool {
    service
        .updating()
        .is_some_and(|update| !update.state.rolls_back())
        && task.template == service.template
        && task.status.state == TaskState::Running
        && is_routed(state, task)
}

fn is_sampled(state: &State, service: &Service, task: &Task) -> bool {
    let Some(update) = service.updating() else {
        return false;
    };
    let has_max_rate = || service.spec.options().routing.max_error_rate.is_some();
    is_new_backend(state, service, task)
        && (update.replacing.contains(&task.slot)
            || has_max_rate()
            || changes_routes_of_tasks(service, update))
}

/// Whether an update has given other routes to tasks that may have run before.
fn changes_routes_of_tasks(service: &Service, update: &Update) -> bool {
    changes_only_routes(service, update) || former_routes(service, update).next().is_some()
}

/// The revisions since an update began that have the current task spec and other routes.
fn former_routes<'a>(service: &'a Service, update: &Update) -> impl Iterator<Item = &'a Revision> {
    fn route_labels(spec: &ServiceSpec) -> impl Iterator<Item = (&String, &String)> {
        spec.labels.iter().filter(|(name, _)| is_route_label(name))
    }
    let since = update.to;
    service.history.iter().filter(move |revision| {
        (since..service.revision).contains(&revision.number)
            && route_labels(&revision.spec).ne(route_labels(&service.spec))
            && revision.spec.same_tasks(&service.spec)
    })
}

/// Whether a route has got a new port after an update began.
pub(crate) fn has_later_port(state: &State, service: &Service, update: &Update) -> bool {
    former_routes(service, update).any(|former| adds_port(state, &former.spec, &service.spec))
}

/// Whether `new` sends requests to a port that the routes of `old` do not use. The first route is no such change.
pub(crate) fn adds_port(state: &State, old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let [before, after] = [old, new].map(|spec| {
        let routes = requested(state, spec).into_iter();
        BTreeSet::from_iter(routes.map(|route| route.port).filter(|port| *port != 0))
    });
    !before.is_empty() && !after.is_subset(&before)
}

/// Whether an update replaces no task, and gives the tasks that run another port in a route.
pub(crate) fn changes_only_routes(service: &Service, update: &Update) -> bool {
    let [from, to] = [update.from, update.to].map(|number| service.kept(number));
    update.total == 0
        && from
            .zip(to)
            .is_some_and(|(from, to)| from.spec.same_tasks(&to.spec))
}

/// Returns the unfinished update that gives the running tasks of a service another port in a route.
pub(crate) fn route_update(service: &Service) -> Option<&Update> {
    service
        .unfinished()
        .filter(|update| !update.state.rolls_back() && changes_only_routes(service, update))
}

/// Whether a task takes over from another in a rollback, a drain or a move. It is not judged, but gets time to listen.
fn is_awaited(state: &State, service: &Service, task: &Task) -> bool {
    if (task.status.state, task.desired) != (TaskState::Running, TaskState::Running)
        || !is_routed(state, task)
    {
        return false;
    }
    let is_restored = task.template == service.template
        && service.updating().is_some_and(|update| {
            update.state.rolls_back() && update.replacing.contains(&task.slot)
        });
    let mut slot = state.tasks_in(service.id, task.slot);
    let takes_over = !state.gives_way(task)
        && slot.any(|other| other.desired <= TaskState::Running && state.gives_way(other));
    is_restored || takes_over
}

/// Returns the slots in which the report of a proxy may let a task take over. Such a report marks no slot.
pub(crate) fn handovers(state: &State) -> impl Iterator<Item = (ServiceId, Slot)> {
    let services = state.routed().map(|(service, _)| service.id);
    services.flat_map(|id| state.doubled(id).map(move |slot| (id, slot)))
}

/// Returns all tasks that the proxies report on.
pub(crate) fn reported_tasks(state: &State) -> BTreeSet<TaskId> {
    let (mut tasks, mut slots) = (BTreeSet::new(), Vec::from_iter(handovers(state)));
    for service in state.updating() {
        tasks.extend(sampled_tasks(state, service));
        let new = state
            .tasks_of(service.id)
            .filter(|task| is_new_backend(state, service, task));
        tasks.extend(new.take(WATCHED_TASKS).map(|task| task.id));
        let replacing = service
            .updating()
            .into_iter()
            .flat_map(|update| &update.replacing);
        slots.extend(replacing.map(|slot| (service.id, *slot)));
    }

    for (id, slot) in slots {
        let is_due = |task: &&Arc<Task>| {
            state
                .service(id)
                .is_some_and(|service| is_awaited(state, service, task))
        };
        tasks.extend(state.tasks_in(id, slot).filter(is_due).map(|task| task.id));
    }
    tasks
}

/// How long a task may take to listen, or to respond.
fn time_limit(state: &State, service: &Service) -> Duration {
    let routes = requested(state, &service.spec).into_iter();
    routes.map(|route| route.wait).fold(MIN_WAIT, Duration::max)
}

impl ProxyReports {
    pub(crate) fn trial(&self, state: &State, service: &Service, task: &Task) -> Trial {
        let objection = self
            .new_errors(state, service, task)
            .or_else(|| self.hang(state, service, task));
        if let Some(trial) = objection {
            return trial;
        }
        let is_judged = is_sampled(state, service, task);
        if !is_judged && !is_awaited(state, service, task) {
            return Trial::Passed;
        }

        // One proxy that connects is enough: if another cannot, that is no fault of the version.
        let (mut open_for, mut closed) = (None, None);
        // A report from before a change of the routes is about the former ports.
        let has_changed = service
            .updating()
            .is_some_and(|update| changes_routes_of_tasks(service, update));
        let since = if has_changed { service.version } else { 0 };
        for report in self.nodes.values().filter(|report| report.index >= since) {
            match report.tasks.get(&task.id).map(|task| task.ports) {
                Some(Ports::Open(time)) => open_for = open_for.max(Some(time)),
                Some(Ports::Closed { port, probed_for }) => {
                    closed = closed.max(Some((probed_for, port)));
                }
                None => {}
            }
        }

        match (open_for, closed) {
            (Some(open_for), _)
                if is_judged && self.is_unproven(state, service, task.id, open_for) =>
            {
                Trial::Unproven
            }
            (Some(_), _) => Trial::Passed,
            (None, Some((probed_for, port))) => {
                let limit = time_limit(state, service);
                if probed_for < limit {
                    return Trial::Unreached;
                }
                if !is_judged {
                    return Trial::Passed;
                }
                let mut reason =
                    format!("{PORT_CLOSED} {port} of its route after {limit:?}; {LISTEN_ADVICE}");
                if route_update(service).is_some() {
                    reason += &format!(
                        "; a route keeps its former port unless each task accepts connections on port {port}"
                    );
                }
                Trial::Failed(reason)
            }
            (None, None) if self.will_report(state, task.version.max(service.version)) => {
                Trial::Unreached
            }
            (None, None) => Trial::Passed,
        }
    }

    /// Judges a new task that leaves its requests waiting. A maximum error rate covers that by itself.
    fn hang(&self, state: &State, service: &Service, task: &Task) -> Option<Trial> {
        let sum = self.sum([task.id].into_iter());
        // Beside requests that are served, those that still wait may be long polls.
        let suspect = if sum.served() == 0 {
            sum.waiting()
        } else {
            sum.unanswered
        };
        if suspect < MIN_UNANSWERED
            || suspect <= sum.served()
            || !is_new_backend(state, service, task)
            || service.spec.options().routing.max_error_rate.is_some()
        {
            return None;
        }

        let open_for = self.open_for(task.id)?;
        let limit = time_limit(state, service).max(service.updating()?.config.monitor);
        // A rollback would interrupt the migration of a task with data.
        if open_for >= limit
            && sum.served() == 0
            && sum.unanswered >= MIN_UNANSWERED
            && !data::has_local_data(&service.spec.task)
        {
            return Some(Trial::Failed(format!(
                "serves none of the requests of its route after {limit:?}; {MONITOR_ADVICE}"
            )));
        }
        (open_for < limit.saturating_mul(2)).then_some(Trial::Unproven)
    }

    fn ports(&self, task: TaskId) -> impl Iterator<Item = Ports> {
        self.nodes
            .values()
            .filter_map(move |report| Some(report.tasks.get(&task)?.ports))
    }

    fn open_for(&self, task: TaskId) -> Option<Duration> {
        let times = self.ports(task).filter_map(|ports| match ports {
            Ports::Open(time) => Some(time),
            Ports::Closed { .. } => None,
        });
        times.max()
    }

    /// How much of its `age` a task has taken to listen. The limit keeps a stale report from stalling an update.
    pub(crate) fn time_to_listen(
        &self,
        state: &State,
        service: &Service,
        task: TaskId,
        age: Duration,
    ) -> Option<Duration> {
        let time = age
            .saturating_sub(self.open_for(task)?)
            .saturating_sub(REPORT_DELAY);
        Some(time.min(time_limit(state, service)))
    }

    /// Whether no proxy can connect to a task, while other tasks serve the routes of its service.
    pub(crate) fn is_served_without(&self, state: &State, service: &Service, task: TaskId) -> bool {
        self.ports(task).next().is_some()
            && self.open_for(task).is_none()
            && requested(state, &service.spec)
                .iter()
                .all(|route| self.unconnected(state, route, 0).is_none())
    }

    /// Whether the time of a task to listen has passed, and no proxy can connect to it.
    pub(crate) fn is_overdue(&self, state: &State, service: &Service, task: TaskId) -> bool {
        let is_late = |ports| matches!(ports, Ports::Closed { probed_for, .. } if probed_for >= time_limit(state, service));
        self.ports(task).any(is_late) && self.is_served_without(state, service, task)
    }

    /// Whether most requests to the new tasks of an update have got no response.
    pub(crate) fn leaves_requests_waiting(&self, state: &State, service: &Service) -> bool {
        let new = state
            .tasks_of(service.id)
            .filter(|task| is_new_backend(state, service, task));
        let sum = self.sum(new.map(|task| task.id));
        sum.waiting() > sum.served()
    }

    /// Whether some proxy works, and none that does has answered for the state at `index` yet.
    fn will_report(&self, state: &State, index: u64) -> bool {
        let works =
            |report: &Arc<ProxyReport>| report.unreachable.is_none() && report.error.is_none();
        let mut reports = proxy_nodes(state)
            .map(|node| self.nodes.get(&node.id))
            .filter(|report| report.is_none_or(works))
            .peekable();
        reports.peek().is_some() && reports.all(|report| report.is_none_or(|it| it.index < index))
    }

    /// With a maximum error rate, the monitor time starts when a task listens. One that has had requests and served none
    /// gets more time, in which those that wait become errors.
    fn is_unproven(
        &self,
        state: &State,
        service: &Service,
        task: TaskId,
        open_for: Duration,
    ) -> bool {
        let max_rate = service.spec.options().routing.max_error_rate;
        let Some((update, max_rate)) = service.updating().zip(max_rate) else {
            return false;
        };
        let Some(beyond_monitor) = open_for.checked_sub(update.config.monitor) else {
            return true;
        };
        if update_condition(service).needs_request {
            let all = self.sum(sampled_tasks(state, service));
            if all.errors >= all.requests || all.exceeds(max_rate.into()) {
                return true;
            }
        }
        let sum = self.sum([task].into_iter());
        let has_served_none = sum.errors >= sum.requests && (sum.requests > 0 || sum.pending > 0);
        has_served_none && beyond_monitor <= time_limit(state, service)
    }

    fn sum(&self, tasks: impl Iterator<Item = TaskId>) -> Sum {
        let mut sum = Sum::default();
        let add = |total: &mut u64, count: u64| *total = total.saturating_add(count);
        for task in tasks {
            for report in self.nodes.values() {
                if let Some((requests, errors)) = report.samples.get(&task) {
                    add(&mut sum.requests, *requests);
                    add(&mut sum.errors, *errors);
                }
                if let Some(details) = report.tasks.get(&task) {
                    add(&mut sum.refused, details.refused);
                    add(&mut sum.reset, details.reset);
                    add(&mut sum.unanswered, details.unanswered);
                    add(&mut sum.pending, details.pending);
                }
            }
        }
        sum
    }

    /// Why the requests of its new tasks fail the update of a service.
    pub(crate) fn too_many_errors(&self, state: &State, service: &Service) -> Option<String> {
        let options = &service.spec.options().routing;
        let max = options.max_error_rate?;
        let sum = self.sum(sampled_tasks(state, service));
        let (requests, errors) = (sum.requests, sum.errors);
        (requests >= options.min_requests && sum.exceeds(max.into())).then(|| {
            format!(
                "the new tasks failed {errors} of {requests} requests with {}, above the maximum error rate of {}",
                sum.causes(),
                unit::share_text(max)
            )
        })
    }
}

/// The recent requests of tasks, on all proxies.
#[derive(Default)]
struct Sum {
    requests: u64,
    errors: u64,
    refused: u64,
    reset: u64,
    unanswered: u64,
    pending: u64,
}

impl Sum {
    fn served(&self) -> u64 {
        self.requests.saturating_sub(self.errors)
    }

    fn waiting(&self) -> u64 {
        self.unanswered.saturating_add(self.pending)
    }

    /// Whether the share of errors is above a rate in parts per million.
    fn exceeds(&self, rate: u128) -> bool {
        u128::from(self.errors).saturating_mul(1_000_000)
            > u128::from(self.requests).saturating_mul(rate)
    }

    fn causes(&self) -> String {
        let others = [self.refused, self.reset, self.unanswered];
        let statuses = others.into_iter().fold(self.errors, u64::saturating_sub);
        let all = [
            (statuses, "5xx"),
            (self.refused, "a refused connection"),
            (self.reset, "a reset connection"),
            (self.unanswered, "no response"),
        ];
        let found = all.into_iter().filter(|(count, _)| *count > 0);
        Vec::from_iter(found.map(|(_, cause)| cause)).join(" or ")
    }
}
