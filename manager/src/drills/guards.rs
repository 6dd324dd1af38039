//! The reasons to refuse a drill, when it is requested and again just before its fault. Pure.

use std::collections::BTreeSet;

use skep_proto::drill::{Drill, DrillKind, LABEL};
use skep_proto::ids::{NodeId, TaskId};
use skep_proto::service::Service;
use skep_proto::task::{LEASE, Slot, Task, TaskState};

use super::{
    AffectedService, DrillImpact, DrillPlanner, Variant, Voters, has_container, is_up, name, runs,
};
use crate::plan::costs::{self, Cost, Facts, Kind, below_minimum, lost_quorum};
use crate::plan::drain::unschedulable_after_drain;
use crate::plan::stop::{Guard, Purpose, victims};
use crate::plan::{
    fence, level, node_loss, nodes, predict_loss, service_summary, stateful, volume_home,
};
use crate::state::{State, Stop};

/// Why the fault of a drill that has started must not happen after all.
///
/// It looks only at what the fault itself does not change, so a fault that has just happened is no reason.
pub fn recheck(state: &State, voters: &Voters, drill: &Drill) -> Vec<String> {
    let mut found = Vec::from_iter(maintenance(state));
    let node = state.node(drill.node);
    if node.is_some_and(|node| never(node.spec.labels.get(LABEL))) {
        found.push(format!(
            "{} has the label {LABEL}=never",
            name(state, drill.node)
        ));
    }
    let mut services: BTreeSet<_> = drill.services.iter().copied().collect();
    if drill.task.is_none() {
        found.extend(lost_quorum(state, voters, drill.node));
        let there = state
            .tasks_on(drill.node)
            .filter(|task| has_container(task));
        services.extend(there.map(|task| task.service));
    }
    let spared = |task: &Task| match drill.task {
        Some(killed) => task.id != killed,
        None => task.node != Some(drill.node),
    };
    for service in services.into_iter().filter_map(|id| state.service(id)) {
        found.extend(excluded(service));
        if drill.kind.effect(drill.lasts) == DrillKind::RestartDaemon {
            continue;
        }
        if !drill.services.contains(&service.id) {
            let (service, node) = (&service.spec.name, name(state, drill.node));
            found.push(format!(
                "service \"{service}\" got a task on {node} after the drill was requested"
            ));
            continue;
        }
        let up = |task: &Task| task.node.is_some_and(|id| !state.is_down(id));
        let left = state.tasks_of(service.id).filter(|task| {
            runs(task) && spared(task) && up(task) && state.serving(task).is_reachable()
        });
        let left = u32::try_from(left.count()).unwrap_or(u32::MAX);
        found.extend(below_minimum(
            service,
            left,
            service_summary(state, service).desired,
        ));
    }
    found
}

fn maintenance(state: &State) -> Option<String> {
    let host = name(state, state.active_turn()?.node);
    Some(format!(
        "{host} has its maintenance turn; wait until that has ended"
    ))
}

/// Returns what the fault of a drill costs on `node`. The kill of a single task does not stop the node.
pub(crate) fn node_costs(
    state: &State,
    facts: Facts<'_>,
    kind: DrillKind,
    node: NodeId,
) -> Vec<Cost> {
    let stop = match kind {
        DrillKind::Task => return Vec::new(),
        DrillKind::RestartDaemon => Stop::DaemonRestart,
        DrillKind::Node | DrillKind::Link | DrillKind::Leader | DrillKind::Disk => Stop::Outage,
    };
    costs::of(state, facts, node, stop)
}

/// A drill is never necessary, so it is also refused for a cost that cannot be avoided.
fn refuses(cost: &Cost) -> bool {
    match cost.kind {
        Kind::Quorum | Kind::Service | Kind::Job | Kind::Transfer => true,
        // Whether a task ends depends on the length of the fault, and other turns also rule out the kill of a task.
        Kind::Task
        | Kind::Turn
        | Kind::Fencing
        | Kind::Volume
        | Kind::Data
        | Kind::Standby
        | Kind::Container
        | Kind::Visitors
        | Kind::Image => false,
    }
}

/// Why the services of the `displaced` tasks cannot do without them when the nodes in `lost` are gone.
pub(crate) fn displacement_refusals(
    state: &State,
    lost: &BTreeSet<NodeId>,
    displaced: &BTreeSet<String>,
) -> Vec<String> {
    if displaced.is_empty() {
        return Vec::new();
    }
    let reasons = state.services().filter_map(|service| {
        let task_name = |task: &Task| format!("{}.{}", service.spec.name, task.slot);
        let running = || state.tasks_of(service.id).filter(|task| runs(task));
        let name = running()
            .map(|task| task_name(task))
            .find(|name| displaced.contains(name))?;
        let left = running().filter(|task| {
            task.node.is_none_or(|id| !lost.contains(&id)) && !displaced.contains(&task_name(task))
        });
        let [left, of] =
            [left.count(), running().count()].map(|count| u32::try_from(count).unwrap_or(u32::MAX));
        let reason = excluded(service).or_else(|| below_minimum(service, left, of))?;
        Some(format!("{name} would be displaced, and {reason}"))
    });
    reasons.take(3).collect()
}

fn excluded(service: &Service) -> Option<String> {
    let spec = &service.spec;
    never(spec.labels.get(LABEL))
        .then(|| format!("service \"{}\" has the label {LABEL}=never", spec.name))
}

fn never(label: Option<&String>) -> bool {
    label.is_some_and(|value| value == "never")
}

impl DrillPlanner<'_> {
    pub(super) fn refusals(&self, drilled: &DrillImpact) -> Vec<String> {
        let mut found = Vec::new();
        found.extend(
            self.state
                .drill_before(self.conditions.now)
                .map(|task| self.before(task)),
        );
        found.extend(self.against_node(drilled.node));
        found.extend(self.against_task(drilled.task));
        found.extend(maintenance(self.state));

        let facts = Facts {
            conditions: self.conditions,
            liveness: self.seen,
            voters: &self.options.voters,
        };
        let costs = node_costs(self.state, facts, self.options.kind, drilled.node);
        found.extend(costs.into_iter().filter(refuses).map(|cost| cost.text));
        found.extend(self.against_stops(drilled));
        for touched in &drilled.services {
            if let Some(service) = self.state.service(touched.id) {
                found.extend(self.against_service(service, touched));
            }
        }
        // After a reboot, a task that fits nowhere else starts on its node again. After a pause it goes on there.
        if self.options.kind.cuts() && self.variant == Variant::Plain {
            let left =
                unschedulable_after_drain(self.state, self.seen, self.conditions.now, drilled.node);
            // These need no other node: they wait for this one.
            let outlasts =
                |task: &Task| stateful::replaced_after(self.state, task) > Some(self.options.lasts);
            let waiting = self.state.tasks_on(drilled.node).filter(|task| runs(task));
            let waiting =
                waiting.filter(|task| outlasts(task) || volume_home::waits_for(self.state, task));
            let waiting: BTreeSet<String> = waiting.map(|task| self.task_name(task)).collect();
            let left = left.into_iter().filter(|(task, _)| !waiting.contains(task));
            found.extend(left.take(3).map(|(task, why)| {
                format!("{task} could not be rescheduled: {why}; add capacity for it first")
            }));
        }
        if self.options.kind.cuts() && self.variant != Variant::Reboot {
            found.extend(self.against_displacement(drilled.node));
        }
        found
    }

    /// Protects the services on other nodes that the tasks of `node` would displace.
    fn against_displacement(&self, node: NodeId) -> Vec<String> {
        let state = self.state;
        if !state
            .tasks_on(node)
            .any(|task| victims::preempts(state, task.service))
        {
            return Vec::new();
        }
        let lost = BTreeSet::from([node]);
        let displaced = predict_loss(state, self.seen, self.conditions.now, &lost).displaced;
        displacement_refusals(state, &lost, &displaced)
    }

    /// Explains why another drill blocks this one.
    fn before(&self, other: &Drill) -> String {
        let left = other.begun_at.after(other.lease).since(self.conditions.now);
        let left = left.as_secs().saturating_add(1);
        let (kind, Drill { target, by, .. }) = (other.kind.name(other.lasts), other);
        match other.end {
            None => format!(
                "another drill is running: {kind} of {target}, started by {by}; it ends by itself within {left} s, \
                 or with: skep drill stop"
            ),
            Some(_) => format!(
                "{} has not confirmed yet that the drill {kind} of {target} is over; it ends by itself within \
                 {left} s",
                name(self.state, other.node)
            ),
        }
    }

    fn against_node(&self, node: NodeId) -> Vec<String> {
        let Some(node) = self.state.node(node) else {
            return vec!["its node is no longer in the cluster".to_owned()];
        };
        let host = &node.description.hostname;
        let mut found = Vec::new();
        if !is_up(node) {
            found.push(format!(
                "{host} is {}: a drill needs a node that is up",
                node.status.state
            ));
        }
        found.extend(level::outdated_reason(node));
        if never(node.spec.labels.get(LABEL)) {
            found.push(format!("{host} has the label {LABEL}=never"));
        }
        if self.options.kind != DrillKind::Task && self.options.asked_on == Some(node.id) {
            found.push(format!(
                "you are connected through {host} itself, which could not report the drill's progress: run the \
                 command on another manager, or choose another node"
            ));
        }
        found
    }

    fn against_task(&self, task: Option<TaskId>) -> Vec<String> {
        let Some(task) = task.and_then(|id| self.state.task(id)) else {
            return Vec::new();
        };
        if runs(task) {
            return Vec::new();
        }
        vec![format!(
            "{} is {}: only a task that runs can be the target of a drill",
            self.task_name(task),
            task.status.state
        )]
    }

    fn against_service(&self, service: &Service, touched: &AffectedService) -> Vec<String> {
        let spec = &service.spec;
        let name = &spec.name;
        let mut found = Vec::from_iter(excluded(service));
        if self.options.kind == DrillKind::RestartDaemon {
            return found;
        }
        // For the other kinds, jobs and the minimum are among the costs of the node.
        let kills_task = self.options.kind == DrillKind::Task;
        if spec.mode.is_job() {
            if kills_task {
                found.push(format!(
            "service \"{name}\" is a job, and its task would start over: wait for it to finish"
        ));
            }
            return found;
        }
        if !service_summary(self.state, service).converged {
            found.push(format!(
                "service \"{name}\" has not converged: {} of {} tasks are running, or it is being updated; wait \
                 until it converges",
                touched.running, touched.desired
            ));
        }
        if kills_task {
            let serving = costs::serving_slots(self.state, service.id, &|_| true);
            found.extend(below_minimum(
                service,
                serving.saturating_sub(touched.touched),
                serving,
            ));
        }
        found
    }

    /// Asks the guard about each task that the fault would end.
    fn against_stops(&self, drilled: &DrillImpact) -> Vec<String> {
        let mut guard = Guard::new(self.state, self.conditions);
        let on_node = self.state.tasks_on(drilled.node);
        let touched = on_node
            .filter(|task| has_container(task) && drilled.task.is_none_or(|id| id == task.id));
        let reasons = touched.filter_map(|task| {
            let refusal = guard.check(task, self.end_of(task)?).err()?;
            Some(format!("{} {refusal}", self.task_name(task)))
        });
        reasons.take(3).collect()
    }

    /// How the fault would end a task on its node, directly or by a timeout; `None` if the task outlives it.
    fn end_of(&self, task: &Task) -> Option<Purpose> {
        let (state, kind) = (self.state, self.options.kind);
        let is_global = matches!(task.slot, Slot::Node(_));
        match kind {
            DrillKind::RestartDaemon => None,
            DrillKind::Task => runs(task).then_some(Purpose::Kill),
            // A shutdown uses no restart attempt.
            DrillKind::Node if is_global && self.variant != Variant::Reboot => Some(Purpose::Kill),
            DrillKind::Node => Some(Purpose::NodeLoss),
            DrillKind::Link | DrillKind::Leader | DrillKind::Disk => {
                let timeout =
                    node_loss::period(state).saturating_add(nodes::wait_on_down_node(state, task));
                if task.desired > TaskState::Running {
                    None
                } else if !is_global && self.options.lasts >= timeout {
                    Some(Purpose::NodeLoss)
                } else {
                    // The lease of a fenced task may be about to expire when the cut begins. Any node renews that of another.
                    let loses_lease = fence::is_fenced(state, task)
                        || fence::is_leased(state, task) && self.options.lasts > LEASE / 2;
                    (kind.cuts() && loses_lease).then_some(Purpose::Kill)
                }
            }
        }
    }
}
