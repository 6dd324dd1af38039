//! The rules for one service. Pure.

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::time::Duration;

use skep_proto::ids::{ServiceId, TaskId};
use skep_proto::service::{Service, UpdateState};
use skep_proto::spec::RestartCondition;
use skep_proto::task::{Task, TaskState};
use skep_proto::time::ClusterTime;

use super::report::{Report, Subject, task_name};
use super::routes::RouteIndex;
use super::slots::{self, START_GRACE, SlotTasks};
use super::{availability, jobs, kind};
use crate::plan::stop::Conditions;
use crate::plan::{self, attempt, task_counts, volumes, why};
use crate::state::{State, task_condition};

/// A task that stands for a problem of its service, and since when.
type Witness<'a> = (&'a Task, ClusterTime);

/// What is wrong with the slots of a service. Each slot counts once.
#[derive(Default)]
struct Faults<'a> {
    killed: Vec<Witness<'a>>,
    crashing: Vec<Witness<'a>>,
    waiting_for_volume: Vec<Witness<'a>>,
    missing: Vec<Witness<'a>>,
}

/// Examines services in one state.
pub(super) struct Examiner<'a> {
    state: &'a State,
    routes: &'a RouteIndex,
    /// The tasks of all services that wait for a volume. It is needed only if one has no node.
    volume_waits: OnceCell<BTreeSet<TaskId>>,
}

impl<'a> Examiner<'a> {
    pub(super) fn new(state: &'a State, routes: &'a RouteIndex) -> Self {
        Self {
            state,
            routes,
            volume_waits: OnceCell::new(),
        }
    }

    pub(super) fn examine(&self, report: &mut Report<'_>, id: ServiceId) {
        let service = self.state.service(id);
        let Some(service) = service.filter(|service| service.removed.is_none()) else {
            return;
        };
        // The client of a run reports how it ends.
        if skep_proto::run::RunClient::of(&service.spec.task.container.labels).is_some() {
            return;
        }
        let slots = slots::of(self.state, service);
        let faults = self.faults(report, service, &slots);
        let is_job = service.spec.mode.is_job();

        let all_crash = faults.crashing.len() >= filled(&slots).max(1);
        let is_down = !is_job && availability::is_down(report, service, all_crash);

        if let Some(witness) = earliest(&faults.killed) {
            out_of_memory(report, service, witness, is_down);
        }
        if let Some(witness) = earliest(&faults.crashing) {
            crash_loop(report, service, witness, is_down);
        }
        if let Some(witness) = earliest(&faults.waiting_for_volume) {
            not_running(report, kind::VOLUME_WAIT, service, witness, is_down);
        }

        if is_job {
            if let Some(witness) = earliest(&faults.missing) {
                not_running(report, kind::JOB_STUCK, service, witness, false);
            }
            jobs::examine(report, service, !faults.missing.is_empty());
        } else if let Some(witness) = earliest(&faults.missing) {
            not_running(report, kind::REPLICAS_MISSING, service, witness, is_down);
        } else if service.spec.mode.is_global() && task_counts(self.state, service).desired == 0 {
            without_nodes(report, service);
        } else {
            empty_slots(report, service, &slots, is_down);
        }
        paused_container(report, service, &slots);
        paused_update(report, service);
        if faults.missing.is_empty()
            && faults.waiting_for_volume.is_empty()
            && faults.crashing.is_empty()
        {
            stalled_update(report, service);
        }
        if !is_job {
            availability::examine(report, service, &slots);
        }
        super::data::examine(report, service, &slots);
        super::standby::examine(report, service);
        super::rollbacks::examine(report, service);
        self.routes
            .examine_backends(report, service, has_exited(self.state, service, &slots));
    }

    fn faults(
        &self,
        report: &mut Report<'_>,
        service: &Service,
        slots: &[SlotTasks<'a>],
    ) -> Faults<'a> {
        let is_changing = slots::is_changing(self.state, service);
        let mut faults = Faults::default();
        for slot in slots {
            let Some(current) = slot.current else {
                continue;
            };
            // How a job has ended is the subject of `jobs`.
            if service.spec.mode.is_job() && current.status.state.ended() {
                continue;
            }

            let kill = slot.memory_kill(report);
            faults.killed.extend(kill);
            if let Some(since) = slot.crash_loop(report, service) {
                faults
                    .crashing
                    .push((slot.last_attempt().unwrap_or(current), since));
            } else if let Some(since) = slot.missing(report, service, is_changing) {
                if self.waits_for_volume(current) {
                    faults.waiting_for_volume.push((current, since));
                } else {
                    faults.missing.push((current, since));
                }
            }
        }
        faults
    }

    fn waits_for_volume(&self, task: &Task) -> bool {
        let all = || {
            volumes::waiting(self.state)
                .map(|(task, ..)| task.id)
                .collect()
        };
        match task.node {
            None => self.volume_waits.get_or_init(all).contains(&task.id),
            Some(_) => {
                self.state.volume_delay(task).is_some()
                    || volumes::is_with_silent_node(self.state, task)
            }
        }
    }
}

fn filled(slots: &[SlotTasks<'_>]) -> usize {
    slots.iter().filter(|slot| slot.current.is_some()).count()
}

/// Whether every task of a service that is no job has exited with code 0, and stays so under its restart condition.
fn has_exited(state: &State, service: &Service, slots: &[SlotTasks<'_>]) -> bool {
    let mut tasks = slots.iter().filter_map(|slot| slot.current);
    !service.spec.mode.is_job()
        && service.spec.task.restart.condition != RestartCondition::Any
        && filled(slots) > 0
        && tasks.all(|task| attempt::succeeded(state, service, task))
}

fn earliest<'a>(witnesses: &[Witness<'a>]) -> Option<Witness<'a>> {
    witnesses.iter().copied().min_by_key(|(_, since)| *since)
}

fn out_of_memory(report: &mut Report<'_>, service: &Service, witness: Witness<'_>, is_down: bool) {
    let (task, since) = witness;
    let name = task_name(service, task);
    let limit = service.templates.get(&task.template);
    let limit = limit
        .and_then(|spec| spec.limits.memory)
        .unwrap_or(0)
        .div_ceil(1 << 20);

    let (cause, advice, command) = if limit > 0 {
        let more = limit.saturating_mul(2);
        (
            format!("a process of {name} was killed at the memory limit of {limit} MiB"),
            "make the program use less memory, or raise the limit",
            format!(
                "skep service update --limit-memory {more}m {}",
                service.spec.name
            ),
        )
    } else {
        let node = task.node.map(|node| report.state.host(node));
        (
            format!(
                "a process of {name} was killed because {} ran out of memory",
                node.unwrap_or_default()
            ),
            "give the services on that node --reserve-memory and --limit-memory",
            String::new(),
        )
    };
    report
        .add(kind::OUT_OF_MEMORY, Subject::Service(service), &cause)
        .critical_if(is_down)
        .since(since)
        .advise(advice, &command);
}

fn crash_loop(report: &mut Report<'_>, service: &Service, witness: Witness<'_>, is_down: bool) {
    let (task, since) = witness;
    let mut cause = format!("{} does not keep running", task_name(service, task));
    if task.status.state.ended() {
        cause += &format!("; its last attempt {}", attempt::end_of(task));
    }

    // A task that is restarted is replaced as soon as the planner sees its end.
    let ended = report.state.times(task.id).ended;
    let is_given_up = task.desired <= TaskState::Running
        && !service.spec.mode.is_job()
        && ended.is_some_and(|at| report.has_come(at.after(slots::PLAN_GRACE)));

    let name = &service.spec.name;
    let (advice, command) = if is_given_up {
        (
            "it is not restarted any more; fix the cause, and to start it again",
            format!("skep service update --force {name}"),
        )
    } else if task.status.state == TaskState::Rejected {
        // A program that never started has no output.
        (
            "to see each attempt",
            format!("skep service ps --no-trunc {name}"),
        )
    } else if task_counts(report.state, service).desired > 1 {
        // The other tasks would push its output out of the service's log.
        (
            "to see its output",
            format!("skep service logs --tail 20 {}", task.id),
        )
    } else {
        (
            "to see its output",
            format!("skep service logs --tail 20 {name}"),
        )
    };
    report
        .add(kind::CRASH_LOOP, Subject::Service(service), &cause)
        .critical_if(is_down)
        .since(since)
        .advise(advice, &command);
}

/// Reports a task that does not run, with the planner's explanation.
fn not_running(
    report: &mut Report<'_>,
    kind: kind::Kind,
    service: &Service,
    witness: Witness<'_>,
    is_down: bool,
) {
    let (state, (task, since)) = (report.state, witness);
    let explanation = why::explain(state, task, Conditions::without_leader(report.facts.now));
    let name = task_name(service, task);

    // The planner's own text names the filters, where the explanation only counts nodes.
    let is_unplaced = task.node.is_none() && !task.status.error.is_empty();
    let reason = if is_unplaced && kind != kind::VOLUME_WAIT {
        &task.status.error
    } else {
        &explanation.reason
    };
    let counts = plan::shown_counts(state, service);
    let mut cause = format!(
        "{} of {} tasks run; {name}: {reason}",
        counts.running, counts.desired
    );
    if kind == kind::VOLUME_WAIT {
        cause += &super::data::ages(report, service, task);
    }

    let (advice, command) = first_command(&explanation.changes).unwrap_or_else(|| {
        if task.status.state.ended() {
            let command = format!("skep service update --force {}", service.spec.name);
            return ("to start it again".to_owned(), command);
        }
        let advice = explanation.changes.iter().map(String::as_str);
        let advice = Vec::from_iter(advice.chain(["for details"]));
        (advice.join("; "), format!("skep task why {name}"))
    });
    report
        .add(kind, Subject::Service(service), &cause)
        .critical_if(is_down)
        .since(since)
        .advise(&advice, &command);
}

/// Returns the first command in an explanation that can be run as it is, and the advice that leads up to it.
///
/// A command that gives up data stays a part of the advice: it must not look like the next step after a reboot.
fn first_command(changes: &[String]) -> Option<(String, String)> {
    let mut advice = Vec::new();
    for change in changes {
        match change.split_once(": skep ") {
            Some((purpose, arguments))
                if !arguments.ends_with(" NODE") && !gives_up_data(arguments) =>
            {
                advice.push(purpose);
                return Some((advice.join("; "), format!("skep {arguments}")));
            }
            _ => advice.push(change.as_str()),
        }
    }
    None
}

fn gives_up_data(arguments: &str) -> bool {
    arguments.starts_with("volume use ")
        || arguments.starts_with("volume promote ")
        || arguments.contains("volume rm ")
}

/// Reports a global service that should run on no node. It is only a warning, because that is also how to stop one.
fn without_nodes(report: &mut Report<'_>, service: &Service) {
    let spec = service.templates.get(&service.template);
    let reason = spec.and_then(|spec| plan::no_suitable_node(report.state, spec));
    let reason = reason.unwrap_or_else(|| "no suitable node is active".to_owned());
    let cause = format!("it runs on no node: {reason}");
    let advice = "correct its constraints, or label or activate a node; to see the constraints";
    let command = format!("skep service inspect --pretty {}", service.spec.name);
    report
        .add(kind::REPLICAS_MISSING, Subject::Service(service), &cause)
        .advise(advice, &command);
}

/// Reports slots that get no new task, as after a drain with the restart condition `none`.
fn empty_slots(report: &mut Report<'_>, service: &Service, slots: &[SlotTasks<'_>], is_down: bool) {
    let state = report.state;
    let empty = slots.iter().filter(|slot| slot.current.is_none());
    let ended = Vec::from_iter(empty.filter_map(|slot| slot.ended));
    let done = ended
        .iter()
        .filter(|task| attempt::succeeded(state, service, task));

    let counts = task_counts(state, service);
    let desired = usize::try_from(counts.desired).unwrap_or(usize::MAX);
    if filled(slots) + done.count() >= desired {
        return;
    }

    // The planner may have yet to see a new service, spec or node.
    let mut changed = service.updated;
    if service.spec.mode.is_global() {
        changed = state
            .nodes()
            .map(|node| node.created)
            .fold(changed, Ord::max);
    }
    let (now, wall) = (report.facts.now, report.facts.wall);
    let age = Duration::from_millis(wall.unix_millis().saturating_sub(changed.unix_millis()));
    let grace = if slots.iter().any(|slot| slot.is_interrupted(state, service)) {
        Duration::ZERO
    } else if service.spec.mode.is_global() {
        // A node that returns or is activated gets its task with the next plan.
        return;
    } else {
        START_GRACE
    };
    if !report.has_come(now.after(grace.saturating_sub(age))) {
        return;
    }

    let cause = format!(
        "{} of {} tasks run, and no other is being started",
        counts.running, counts.desired
    );
    let command = format!("skep service update --force {}", service.spec.name);
    report
        .add(kind::REPLICAS_MISSING, Subject::Service(service), &cause)
        .critical_if(is_down)
        .advise("to start them again", &command);
}

fn paused_container(report: &mut Report<'_>, service: &Service, slots: &[SlotTasks<'_>]) {
    let state = report.state;
    let is_paused = |task: &&Task| task_condition(task).is_paused;
    let current = slots.iter().filter_map(|slot| slot.current);
    let running = Vec::from_iter(current.filter(|task| slots::runs(state, task)));
    let Some(task) = running.iter().copied().find(is_paused) else {
        return;
    };

    let name = task_name(service, task);
    let node = task.node.map(|node| state.host(node)).unwrap_or_default();
    let cause = format!("the container of {name} is paused, so it responds to nothing");
    report
        .add(kind::CONTAINER_PAUSED, Subject::Service(service), &cause)
        .critical_if(!service.spec.mode.is_job() && running.iter().all(is_paused))
        .advise(
            &format!("to let it continue, run on {node}"),
            &format!("skep unpause {name}.{}", task.id),
        );
}

fn paused_update(report: &mut Report<'_>, service: &Service) {
    let Some(update) = service.unfinished().filter(|update| update.state.paused()) else {
        return;
    };
    let name = &service.spec.name;
    let has_failed = !update.failed.is_empty() || plan::stuck(report.state, service);
    let (advice, command) = if has_failed && update.state == UpdateState::Paused {
        let advice = "deploy a version that works, or return to the previous one";
        (advice, format!("skep service rollback {name}"))
    } else {
        ("to continue", format!("skep rollout resume {name}"))
    };
    report
        .add(
            kind::UPDATE_PAUSED,
            Subject::Service(service),
            &update.message,
        )
        .advise(advice, &command);
}

/// Reports a new task that does not start. Its predecessor runs, so no replica is missing.
fn stalled_update(report: &mut Report<'_>, service: &Service) {
    let state = report.state;
    let new = state
        .tasks_of(service.id)
        .take_while(|_| service.updating().is_some());
    // One that is ready only waits for its turn.
    let mut waiting = new.filter(|task| {
        task.template == service.template
            && task.desired <= TaskState::Running
            && task.status.state < TaskState::Running
            && task.status.state != TaskState::Ready
    });
    if let Some(task) =
        waiting.find(|task| report.has_come(task.created.after(slots::start_grace(service, task))))
    {
        not_running(
            report,
            kind::UPDATE_STALLED,
            service,
            (task, task.created),
            false,
        );
    }
}

/// Returns one word for a service that has no problem.
pub(crate) fn service_status(state: &State, service: &Service) -> &'static str {
    if service.spec.mode.is_job() {
        return jobs::status(state, service);
    }
    let counts = task_counts(state, service);
    let has_succeeded = || {
        let mut slots = slots::of(state, service).into_iter();
        slots.all(|slot| {
            slot.ended
                .is_some_and(|task| attempt::succeeded(state, service, task))
        })
    };
    match service.updating() {
        Some(update) if update.state == UpdateState::Canary => "canary",
        Some(_) => "updating",
        None if counts.desired == 0 => "stopped",
        None if counts.running >= counts.desired => "running",
        None if state.tasks_of(service.id).next().is_some() && has_succeeded() => "succeeded",
        None => "starting",
    }
}
