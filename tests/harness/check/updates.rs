//! Checks of the tasks in each slot of a service, especially during updates.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_manager::state::{Mark, State};
use skep_proto::ids::{NodeId, ServiceId};
use skep_proto::node::{Availability, NodeState};
use skep_proto::service::{Service, Update};
use skep_proto::spec::UpdateOrder;
use skep_proto::task::{Slot, Task, TaskState};

use super::Check;
use super::ends::is_spent;

/// 3. At most one task per slot is desired Running on a node that is up, save start-first updates and drains
///    that surge; a second can physically run only on a node that is down, and ends on its return.
///
/// # Errors
/// Names both tasks.
pub fn one_task_per_slot_is_to_run(before: &State, after: &State) -> Check {
    let mut first: BTreeMap<_, &Arc<Task>> = BTreeMap::new();
    for task in after.tasks() {
        let node = task.node.and_then(|node| after.node(node));
        let down = node.is_some_and(|node| node.status.state == NodeState::Down);
        // A drain that was called off leaves two until a plan has looked at the node.
        let changed = |id| after.marks().any(|(mark, _)| mark == Mark::Node(id));
        // One that ended while it gave way is told so by the next plan.
        let drains = node.is_some_and(|node| node.spec.availability.drains());
        let moved = after
            .service(task.service)
            .is_some_and(|it| it.moving.contains(&task.id));
        let gave_way = (drains || moved) && task.status.state.ended();
        let leaves = after.gives_way(task) || gave_way || task.node.is_some_and(changed);
        if task.desired > TaskState::Running || down || leaves {
            continue;
        }
        let Some(other) = first.insert((task.service, task.slot), task) else {
            continue;
        };
        let known = |task: &Task| before.task(task.id).is_some();
        let begun_before = known(task) && known(other);
        if task.template == other.template || !(begun_before || starts_first(after, task.service)) {
            return Err(format!(
                "{other:?} and {task:?} are both to run in {}",
                task.slot
            ));
        }
    }
    Ok(())
}

fn starts_first(state: &State, service: ServiceId) -> bool {
    let update = state.service(service).and_then(|it| it.unfinished());
    update.is_some_and(|update| update.config.order == UpdateOrder::StartFirst)
}

/// 14. During a rolling update the running tasks never fall below what its settings promise, save by tasks
///     lost to faults. So a running task is told to end only in a slot that the update has given up or where
///     the new one runs; a slot that was given up stays so until its new task runs, or failed; and no slot is
///     given up beyond the parallelism. Before a canary is promoted the new spec reaches no more slots than come
///     first.
///
/// # Errors
/// Names service and slot.
pub fn updates_keep_what_they_promise(before: &State, after: &State) -> Check {
    for service in after.services().filter(|it| it.removed.is_none()) {
        let Some(update) = service.unfinished() else {
            continue;
        };
        let earlier = before.service(service.id);
        let old = earlier.and_then(|it| it.unfinished());
        no_more_than_parallelism(service, old, update)?;
        no_more_than_come_first((before, after), service, old, update)?;
        if let Some((earlier, old)) = earlier.zip(old) {
            given_up_until_it_runs(after, (earlier, service), old, update)?;
        }
        for task in after.tasks_of(service.id) {
            let stopping = task.desired == TaskState::Shutdown;
            let ran = before
                .task(task.id)
                .is_some_and(|old| runs(old) && fit(before, old));
            if stopping && ran && fit(after, task) && !may_end(after, update, task) {
                let slot = after.tasks_in(task.service, task.slot);
                let node = task.node.and_then(|id| after.node(id));
                let slot: Vec<_> = slot.map(|it| (it, before.task(it.id))).collect();
                return Err(format!(
                    "{}.{} was stopped and nothing runs there: {update:?}\n{node:?}\n{slot:?}",
                    service.spec.name, task.slot
                ));
            }
        }
    }
    Ok(())
}

fn no_more_than_parallelism(service: &Service, old: Option<&Update>, new: &Update) -> Check {
    let max = match new.config.parallelism {
        0 => return Ok(()),
        some => some as usize,
    };
    let known = |slot: &&Slot| old.is_some_and(|old| old.replacing.contains(slot));
    let more = new.replacing.iter().any(|slot| !known(&slot));
    if more && new.replacing.len() > max {
        let name = &service.spec.name;
        return Err(format!("{name} gave up {:?}, {max} may be", new.replacing));
    }
    Ok(())
}

/// New tasks of the new spec come into slots that had none only while there are fewer than come first, or where the
/// update before had given the old one up.
fn no_more_than_come_first(
    (before, after): (&State, &State),
    service: &Service,
    old: Option<&Update>,
    new: &Update,
) -> Check {
    let Some(first) = new.canary_of() else {
        return Ok(());
    };
    let of = |state: &State| -> BTreeSet<Slot> {
        let tasks = state.tasks_of(service.id);
        let new = tasks
            .filter(|task| task.desired <= TaskState::Running && task.template == service.template);
        new.map(|task| task.slot).collect()
    };
    let (were, are) = (of(before), of(after));
    let given_up = |slot: &Slot| old.is_some_and(|old| old.replacing.contains(slot));
    let more = are.difference(&were).any(|slot| !given_up(slot));
    if more && are.len() > first as usize {
        let name = &service.spec.name;
        return Err(format!(
            "{name} has {are:?} of the new spec, {first} may be: {new:?}"
        ));
    }
    Ok(())
}

fn given_up_until_it_runs(
    state: &State,
    (earlier, service): (&Service, &Service),
    old: &Update,
    new: &Update,
) -> Check {
    for slot in old.replacing.difference(&new.replacing) {
        // A slot that was scaled away is a new one when a rollback restores the replica count.
        let replicas = earlier.spec.mode.replicas();
        let replicas = replicas.min(service.spec.mode.replicas());
        let wanted = match (slot, replicas) {
            (Slot::Replica(number), Some(replicas)) => *number <= replicas,
            (Slot::Node(home), _) => takes_part(state, service, *home),
            _ => true,
        };
        let ran = |task: &&Arc<Task>| {
            let stays_ended = task.status.state.ended() && task.desired <= TaskState::Running;
            let ran = state.times(task.id).running.is_some() || stays_ended;
            // A slot whose old task still runs has lost nothing. The report of its exit may overtake the plan which saw that.
            let has_exited = task.desired == TaskState::Running
                && matches!(task.status.state, TaskState::Complete | TaskState::Failed);
            task.template == service.template && ran || runs(task) || has_exited
        };
        let running = state.tasks_in(service.id, *slot).any(|task| ran(&task));
        if wanted && !running && !new.failed.contains(slot) && !is_spent(state, service, *slot) {
            let name = &service.spec.name;
            return Err(format!("{name}.{slot} was given up and forgotten: {new:?}"));
        }
    }
    Ok(())
}

/// Whether a node is to have a task of a global service now.
fn takes_part(state: &State, service: &Service, home: NodeId) -> bool {
    let spec = service.templates.get(&service.template);
    state.node(home).zip(spec).is_some_and(|(node, spec)| {
        node.status.state == NodeState::Up
            && node.spec.availability == Availability::Active
            && spec.constraints.iter().all(|it| it.met_by(node))
    })
}

/// It is not its node that takes the task away: one that is down, drains, or has another label than the task needs.
fn fit(state: &State, task: &Task) -> bool {
    let node = task.node.and_then(|id| state.node(id));
    let spec = state.template(task.service, task.template);
    node.zip(spec).is_some_and(|(node, spec)| {
        node.status.state != NodeState::Down
            && !node.spec.availability.drains()
            && spec.constraints.iter().all(|it| it.met_by(node))
    })
}

fn runs(task: &Task) -> bool {
    task.status.state == TaskState::Running && task.desired == TaskState::Running
}

fn may_end(state: &State, update: &Update, task: &Task) -> bool {
    let ended = task.status.state.ended();
    let mut others = state.tasks_in(task.service, task.slot);
    let done =
        |other: &Task| other.status.state == TaskState::Complete && other.created >= task.created;
    ended || update.replacing.contains(&task.slot) || others.any(|other| runs(other) || done(other))
}
