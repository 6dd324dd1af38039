//! Keeps the old task of a stop-first update running until the new one has a node, its image and a checked container. Pure.
//!
//! The old task is listed in [`Service::moving`], which lets its slot have a second task.

use std::collections::BTreeSet;
use std::sync::Arc;

use skep_proto::image::{BUILT_IN, Digest};
use skep_proto::node::{Availability, Node, NodeState};
use skep_proto::service::{Service, Update};
use skep_proto::spec::{
    ContainerSpec, FailureAction, PublishMode, PullPolicy, TaskSpec, UpdateOrder,
};
use skep_proto::task::{Slot, Task, TaskState};

use super::{SlotTasks, tolerance};
use crate::plan::draft::Draft;
use crate::plan::suitability::{self, reserves_nothing};
use crate::plan::{PullProgress, SessionState, volume_home};
use crate::state::Change;

/// A slot that gets its new task now.
pub(super) struct Chosen<'a> {
    pub(super) tasks: &'a SlotTasks,
    /// The old task must run until the new one has a node.
    pub(super) needs_place: bool,
}

/// Returns those of the `chosen` slots whose old task goes on running for now.
pub(super) fn keep_old_tasks(
    draft: &mut Draft<'_>,
    service: &Service,
    update: &Update,
    chosen: &[Chosen<'_>],
) -> BTreeSet<Slot> {
    if chosen.is_empty() {
        return BTreeSet::new();
    }
    // Along with the pull, a node has plugins create their volumes, and looks for containers that write to them.
    let checks_volumes =
        volume_home::uses_plugin(&service.spec.task) || volume_home::is_sole(service);
    let pulls_first = checks_volumes || may_lack_image(draft, service);
    let old = chosen.iter().filter(|it| {
        let running = it.tasks.running();
        let may_fail = pulls_first || running.is_some_and(|old| needs_check(service, old));
        it.needs_place
            || may_fail && a_failure_stops(update) && can_keep(service, update, it.tasks.slot)
    });
    let old: Vec<&Arc<Task>> = old.filter_map(|it| it.tasks.running()).collect();
    let current = draft.state.service(service.id);
    let Some(mut new) = current
        .filter(|_| !old.is_empty())
        .map(|it| Service::clone(it))
    else {
        return BTreeSet::new();
    };
    new.moving.extend(old.iter().map(|it| it.id));
    match draft.attempt(Change::PutService(Arc::new(new))) {
        Ok(()) => old.iter().map(|it| it.slot).collect(),
        Err(_) => BTreeSet::new(),
    }
}

/// Whether a node that runs `old` may yet refuse the container of the newest spec, for example for its user, a device, a
/// mount source or a security profile. Variables, secrets and configs mean nothing to the node.
fn needs_check(service: &Service, old: &Task) -> bool {
    let new = &service.spec.task.container;
    service.templates.get(&old.template).is_some_and(|old| {
        let comparable = ContainerSpec {
            env: new.env.clone(),
            secrets: new.secrets.clone(),
            configs: new.configs.clone(),
            ..old.container.clone()
        };
        comparable != *new
    })
}

/// Whether the old task of a slot can go on running while the new one is prepared.
pub(super) fn can_keep(service: &Service, update: &Update, slot: Slot) -> bool {
    update.config.order == UpdateOrder::StopFirst
        && !update.failed.contains(&slot)
        && service.spec.mode.replicas().is_some()
        && service.rebalance.is_none()
        && !needs_place_of_old_task(service)
}

/// Whether the new task must go to the node with its data, where the old one may be in its way.
fn needs_place_of_old_task(service: &Service) -> bool {
    let spec = &service.spec.task;
    let has_bind_mount = spec.container.written_paths().next().is_some();
    (spec.is_stateful() || volume_home::uses_plugin(spec) || has_bind_mount)
        && takes_a_place(service)
}

/// Whether a task of the service may keep another one off its node.
fn takes_a_place(service: &Service) -> bool {
    let (spec, mut ports) = (&service.spec.task, service.spec.ports.iter());
    !reserves_nothing(spec)
        || service
            .spec
            .labels
            .contains_key(skep_proto::option::AFFINITY.label)
        || spec.max_per_node.is_some()
        || ports.any(|it| it.mode == PublishMode::Host)
}

/// Returns the pull that a slot has to wait for, with its node. The new task cannot be prepared if it needs the place of
/// `old`, or while `old` is restarted, so the node of `old` gets the image and checks the container first.
pub(super) fn pending_pull(
    draft: &Draft<'_>,
    service: &Service,
    update: &Update,
    old: &Task,
) -> Option<(String, PullProgress)> {
    let (pulls, spec) = (draft.pulls?, &service.spec.task);
    let stops_early = old.status.state != TaskState::Running
        || takes_a_place(service)
        || update.config.order == UpdateOrder::StopFirst && !can_keep(service, update, old.slot);
    let node = draft.state.node(old.node?)?;
    let is_needed = stops_early
        && a_failure_stops(update)
        && suitability::unsuitable(spec, node).is_none()
        && (may_lack_image_on(draft, spec, node) || needs_check(service, old));
    if !is_needed {
        return None;
    }
    let progress = pulls.ask(service.id, service.template, node).cloned();
    let progress = progress.unwrap_or(PullProgress::Running(draft.now, None));
    (progress != PullProgress::Done).then(|| (node.description.hostname.clone(), progress))
}

/// Whether one more failure ends the update. If it is tolerated instead, the slot is to get the new spec regardless.
pub(super) fn a_failure_stops(update: &Update) -> bool {
    update.config.failure_action != FailureAction::Continue
        && tolerance::exceeds_ratio(update, update.failed.len().saturating_add(1))
}

/// Whether a node that can get the new task may have to fetch its image.
fn may_lack_image(draft: &Draft<'_>, service: &Service) -> bool {
    let spec = &service.spec.task;
    let takes_tasks = |node: &&Arc<Node>| {
        node.status.state == NodeState::Up
            && node.spec.availability == Availability::Active
            && suitability::unsuitable(spec, node).is_none()
    };
    let mut nodes = draft.state.nodes().filter(takes_tasks);
    spec.container.image.name != BUILT_IN
        && (known_digest(spec).is_none() || nodes.any(|node| may_lack_image_on(draft, spec, node)))
}

/// Returns the digest of the image, if a node that has it needs no registry.
fn known_digest(spec: &TaskSpec) -> Option<Digest> {
    let container = &spec.container;
    container
        .image
        .digest
        .filter(|_| container.pull != PullPolicy::Always)
}

pub(super) fn may_lack_image_on(draft: &Draft<'_>, spec: &TaskSpec, node: &Node) -> bool {
    let live = draft.seen.nodes.get(&node.id);
    let live = live.filter(|it| it.session == SessionState::Open);
    let has_it = live
        .zip(known_digest(spec))
        .is_some_and(|(it, digest)| it.images.contains(&digest));
    !(has_it || spec.container.image.name == BUILT_IN)
}
