//! Chooses what stays when a replicated service is scaled down. Pure.
//!
//! Slots stay 1 to n, so the highest ones go. A running task among them takes over a slot in which nothing runs. Where
//! the remaining tasks would crowd on some nodes, they are moved start-first, unless their image has a volume.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::sync::Arc;

use skep_proto::constraint::Key;
use skep_proto::expand;
use skep_proto::ids::{NodeId, ServiceId, TaskId};
use skep_proto::node::{Availability, Node, NodeState};
use skep_proto::service::Service;
use skep_proto::spec::TaskSpec;
use skep_proto::task::{Slot, Task, TaskState};

use super::draft::Draft;
use super::stop::{self, Purpose};
use super::{affinity, attempt, slot_template, task_edits, volume_home};
use crate::state::{Cause, Change, Serving, State};

/// Runs before the surplus slots are emptied.
pub(super) fn prepare(draft: &mut Draft<'_>) {
    for id in draft.service_ids() {
        let Some(service) = draft.state.service(id).cloned() else {
            continue;
        };
        let replicas = service.spec.mode.replicas();
        let Some(replicas) = replicas.filter(|_| service.removed.is_none()) else {
            continue;
        };
        if service.unfinished().is_some() {
            // The update replaces and places these tasks anyway.
            end_moves_of(draft, id);
        }
        let surplus = running_above(&draft.state, &service, replicas);
        if surplus.is_empty() {
            continue;
        }
        keep_running(draft, &service, replicas, &surplus);
        let moving = to_move(&draft.state, &service, replicas);
        if !moving.is_subset(&service.moving) && may_move(draft, id) {
            let mut new = Service::clone(&service);
            new.moving.extend(moving);
            draft.change(Change::PutService(Arc::new(new)));
        }
    }
}

/// Whether a move would leave no data behind in a volume of the image.
///
/// Until that is known, the surplus tasks keep running, because they show where the service fits.
fn may_move(draft: &mut Draft<'_>, service: ServiceId) -> bool {
    let has_volumes = draft
        .pulls
        .map_or(Some(false), |pulls| pulls.has_image_volumes(service));
    if has_volumes.is_none() {
        draft.uninspected.insert(service);
        // The node's response changes no object, so the marks have to stay until then.
        draft.incomplete = true;
    }
    has_volumes == Some(false)
}

/// Whether a service still runs tasks in slots that go, and may yet move others.
pub(crate) fn is_under_way(state: &State, id: ServiceId) -> bool {
    let service = state
        .service(id)
        .filter(|service| service.unfinished().is_none());
    service.is_some_and(|service| {
        let replicas = service.spec.mode.replicas();
        replicas.is_some_and(|replicas| !running_above(state, service, replicas).is_empty())
    })
}

/// Whether an update waits for a decision. Its old tasks may be the only ones that work.
fn is_paused(service: &Service) -> bool {
    service.unfinished().is_some_and(|it| it.state.paused())
}

fn runs(state: &State, service: &Service, task: &Task) -> bool {
    (task.status.state, task.desired) == (TaskState::Running, TaskState::Running)
        && (task.template == service.template || is_paused(service))
        && task.node.is_some_and(|id| !state.is_down(id))
}

/// The running tasks of slots that go, one for each slot.
fn running_above(state: &State, service: &Service, replicas: u32) -> Vec<Arc<Task>> {
    let first = Slot::Replica(replicas.saturating_add(1));
    let mut slots: Vec<Slot> = state.slots_from(service.id, first).collect();
    slots.dedup();
    let running = slots.into_iter().filter_map(|slot| {
        let mut tasks = state.tasks_in(service.id, slot);
        tasks.find(|it| runs(state, service, it) && !state.gives_way(it))
    });
    running.cloned().collect()
}

/// Returns those of the `surplus` slots that may go now, in ascending order. If some have to stay, the lowest do.
pub(super) fn slots_to_empty(
    draft: &mut Draft<'_>,
    service: ServiceId,
    surplus: BTreeSet<Slot>,
) -> Vec<Slot> {
    let waits = draft.uninspected.contains(&service);
    let mut guard = draft.guard();
    let goes = |slot: &Slot| {
        let healthy = draft
            .state
            .tasks_in(service, *slot)
            .find(|it| guard.is_healthy(it));
        healthy.is_none_or(|task| !waits && guard.grant(task, Purpose::ScaleDown))
    };
    let mut slots: Vec<Slot> = surplus.into_iter().rev().filter(goes).collect();
    slots.reverse();
    if let Some(at) = guard.next_change() {
        draft.wake(at);
    }
    slots
}

/// Returns the services whose surplus tasks may wait for a new or restarted task to prove itself. No change marks that moment.
pub(super) fn waiting_services(state: &State) -> impl Iterator<Item = ServiceId> {
    let updating = state.updating().map(|it| it.id);
    state.restarted_services().chain(updating).filter(|id| {
        let replicas = state.service(*id).and_then(|it| it.spec.mode.replicas());
        replicas.is_some_and(|it| {
            state
                .slots_from(*id, Slot::Replica(it.saturating_add(1)))
                .next()
                .is_some()
        })
    })
}

/// Whether a template may have put the slot's number into the container.
fn depends_on_slot(state: &State, spec: &TaskSpec) -> bool {
    let given = state.given(spec);
    let mut templates = given.iter().filter(|it| it.template);
    expand::may_use_slot(&spec.container)
        || templates.any(|it| {
            let content = state.content(it.file, it.revision);
            content.is_none_or(|it| {
                skep_proto::template::may_name_slot(&String::from_utf8_lossy(it.bytes()))
            })
        })
}

/// Gives slots in which nothing runs to surplus tasks. A container that holds its slot's number keeps that slot.
fn keep_running(draft: &mut Draft<'_>, service: &Service, replicas: u32, surplus: &[Arc<Task>]) {
    let state = &draft.state;
    let holds_back = service.unfinished().is_some_and(|it| it.holds_back());
    let templates: BTreeSet<u64> = surplus.iter().map(|it| it.template).collect();
    let mut specs = templates.iter().filter_map(|it| service.templates.get(it));
    if holds_back || specs.any(|it| it.fenced || depends_on_slot(state, it)) {
        return;
    }
    let local = super::data::has_local_data(&service.spec.task);
    let serves_well = |task: &Task| {
        let serving = state.serving(task);
        serving.is_reachable() && serving.impaired_by(Cause::Outdated).is_none()
    };
    let has_sound_surplus = surplus.iter().all(|task| serves_well(task));
    let stays = |task: &&Arc<Task>| {
        // A new task in a failed slot may run for a moment between two crashes.
        let failed = service
            .unfinished()
            .is_some_and(|it| it.failed.contains(&task.slot));
        let crashes = failed && is_paused(service) && task.template == service.template;
        let is_worse =
            has_sound_surplus && state.serving(task) != Serving::No && !serves_well(task);
        task.status.state == TaskState::Running && !crashes && !is_worse
            || attempt::has_done_its_work(state, service, task)
            || local && task.node.is_some()
    };
    let vacant = (1..=replicas).map(Slot::Replica).filter_map(|slot| {
        let tasks = state.tasks_in(service.id, slot);
        let wanted: Vec<_> = tasks
            .filter(|it| it.desired <= TaskState::Running)
            .collect();
        let placed = wanted.iter().any(|it| it.node.is_some());
        (!wanted.iter().any(stays)).then_some((placed, slot))
    });
    // A slot with data keeps it, even while it has no task that runs.
    let vacant = vacant.filter(|(_, slot)| !volume_home::has_record(state, service, *slot));
    let vacant: BTreeSet<(bool, Slot)> = vacant.collect();
    for ((_, slot), task) in vacant.into_iter().zip(surplus) {
        if draft.full() {
            return;
        }
        task_edits::empty(draft, service.id, slot);
        let kept = Task {
            slot,
            ..Task::clone(task)
        };
        draft.change(Change::PutTask(Arc::new(kept)));
    }
}

/// The tasks that a node runs now.
struct Host<'a> {
    node: &'a Node,
    /// Those in slots that stay, ascending by slot.
    kept: Vec<TaskId>,
    /// How many it runs in all: so many fit there.
    running: usize,
}

/// The fewest tasks that have to move for an even spread over the nodes that run the service now.
fn to_move(state: &State, service: &Service, replicas: u32) -> BTreeSet<TaskId> {
    let spec = &service.spec.task;
    let mut moving = BTreeSet::new();
    if stop::why_immovable(&service.spec).is_some() || service.unfinished().is_some() {
        return moving;
    }
    let mut hosts: BTreeMap<NodeId, Host<'_>> = BTreeMap::new();
    for task in state.tasks_of(service.id) {
        let node = task.node.and_then(|id| state.node(id));
        let Some(node) = node.filter(|_| runs(state, service, task) && !state.gives_way(task))
        else {
            continue;
        };
        let host = hosts.entry(node.id).or_insert_with(|| Host {
            node,
            kept: Vec::new(),
            running: 0,
        });
        let stays = task.slot <= Slot::Replica(replicas);
        let takes_tasks =
            node.status.state == NodeState::Up && node.spec.availability == Availability::Active;
        if stays {
            host.kept.push(task.id);
        }
        if stays || takes_tasks {
            host.running = host.running.saturating_add(1);
        }
    }
    let hosts: Vec<&Host<'_>> = hosts.values().collect();
    share_out(&hosts, kept(&hosts), &spec.spread, &mut moving);
    moving
}

fn kept(hosts: &[&Host<'_>]) -> usize {
    hosts.iter().map(|it| it.kept.len()).sum()
}

/// Divides `count` tasks evenly by the first spread preference, or by node after the last one. What a node keeps above
/// its share moves.
fn share_out(hosts: &[&Host<'_>], count: usize, keys: &[Key], moving: &mut BTreeSet<TaskId>) {
    if let [only] = hosts {
        moving.extend(only.kept.iter().skip(count));
        return;
    }
    let mut groups: BTreeMap<String, Vec<&Host<'_>>> = BTreeMap::new();
    for host in hosts {
        let value = match keys.first() {
            Some(key) => key.of(host.node).unwrap_or_default().into_owned(),
            None => host.node.id.to_string(),
        };
        groups.entry(value).or_default().push(host);
    }
    let groups: Vec<Vec<&Host<'_>>> = groups.into_values().collect();
    let mut places = BinaryHeap::new();
    for (at, group) in groups.iter().enumerate() {
        let (kept, running) = (
            kept(group),
            group.iter().map(|it| it.running).sum::<usize>(),
        );
        // Among equals, a place that needs no move comes first.
        places.extend((0..running).map(|nth| Reverse((nth, nth >= kept, at))));
    }
    let mut shares: BTreeMap<usize, usize> = BTreeMap::new();
    for Reverse((nth, _, at)) in std::iter::from_fn(|| places.pop()).take(count) {
        shares.insert(at, nth.saturating_add(1));
    }
    for (at, group) in groups.iter().enumerate() {
        let share = shares.get(&at).copied().unwrap_or_default();
        share_out(group, share, keys.get(1..).unwrap_or_default(), moving);
    }
}

/// Runs after scheduling: forgets moves that are done, and calls off those whose replacement failed or has no node.
pub(super) fn end_moves(draft: &mut Draft<'_>) {
    let mut services = draft.service_ids();
    services.extend(affinity::moving_services(&draft.state));
    for id in services {
        end_moves_of(draft, id);
    }
}

pub(super) fn end_moves_of(draft: &mut Draft<'_>, id: ServiceId) {
    let service = draft.state.service(id).filter(|it| !it.moving.is_empty());
    let Some(service) = service.cloned() else {
        return;
    };
    let state = &draft.state;
    let frees_a_place = state.tasks_of(id).any(|it| {
        it.desired == TaskState::Remove && !it.status.state.ended() && !state.times(it.id).lost
    });
    let hopeless = |new: &Arc<Task>| {
        let unplaced = new.node.is_none() && !new.status.error.is_empty();
        new.start_at.is_some() || new.status.state.ended() || unplaced && !frees_a_place
    };
    let (mut moving, mut called_off) = (BTreeSet::new(), Vec::new());
    for old in service.moving.iter().filter_map(|id| state.task(*id)) {
        if (old.status.state, old.desired) != (TaskState::Running, TaskState::Running) {
            continue;
        }
        let others = state.tasks_in(id, old.slot);
        let new: Vec<_> = others
            .filter(|it| it.id != old.id && it.desired <= TaskState::Running)
            .collect();
        let is_prepared =
            matches!(new[..], [only] if slot_template::is_prepared_beside(&service, old, only));
        let is_futile =
            || new.iter().copied().any(hopeless) && !affinity::needs_move(state, &service, old);
        if !is_prepared && (super::rebalance::is_held_by_update(state, &service) || is_futile()) {
            called_off.extend(new.iter().map(|it| it.id));
        } else {
            moving.insert(old.id);
        }
    }
    for task in called_off {
        task_edits::end(draft, task);
    }
    if moving != service.moving {
        draft.change(Change::PutService(Arc::new(Service {
            moving,
            ..Service::clone(&service)
        })));
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::spec::Mode;
    use skep_proto::task::TaskStatus;

    use super::*;
    use crate::problems::tests::world::{World, spec};

    #[test]
    fn a_restarted_task_is_still_watched_in_a_lower_slot() {
        let mut world = World::new();
        let mut app = spec("app", "slow");
        app.mode = Mode::Replicated { replicas: 2 };
        world.create(app);
        world.run(3);

        let service = world.service("app").id;
        for state in [TaskState::Failed, TaskState::Running] {
            let task = world
                .state
                .tasks_in(service, Slot::Replica(2))
                .max_by_key(|task| task.created)
                .unwrap()
                .id;
            world.change(Change::Observed {
                task,
                status: TaskStatus::of(state, world.facts.wall),
            });
            world.run(8);
        }
        world.update("app", |spec| spec.mode = Mode::Replicated { replicas: 1 });
        world.run(3);

        assert!(
            world
                .state
                .tasks_in(service, Slot::Replica(1))
                .any(|task| task.start_at.is_some())
        );
        assert_eq!(Vec::from_iter(world.state.restarted_services()), [service]);
    }
}
