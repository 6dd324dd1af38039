//! What a new revision takes over from the one that it replaces: the conditions that its version has not met, and the
//! rotations that a rollback must not undo. Pure.

use std::collections::BTreeSet;

use skep_proto::file::{File, FileId};
use skep_proto::image::ImageRef;
use skep_proto::service::{Service, Update};
use skep_proto::spec::{ServiceSpec, TaskSpec};
use skep_proto::task::TaskState;

use crate::state::{State, pins, update_condition, uses};

/// Returns the update of `old` if it waits for a job or a promotion, and `new` still has the version that it holds back.
pub(super) fn held_update<'a>(old: &'a Service, new: &ServiceSpec) -> Option<&'a Update> {
    old.unfinished()
        .filter(|update| update.holds_back() && keeps_version(old, update, new))
}

/// Whether `new` still has the version of the update of `old`.
///
/// That version is the image. If an update has changed other settings without the image, it is those settings too.
fn keeps_version(old: &Service, update: &Update, new: &ServiceSpec) -> bool {
    let Some(base) = old.kept(update.from).map(|revision| &*revision.spec) else {
        return false;
    };
    let keeps_image = !same_image(&old.spec, base) && same_image(&old.spec, new);

    let changed_only_settings = old.history.iter().any(|revision| {
        revision.number > update.from
            && same_image(&revision.spec, base)
            && !same_settings(&revision.spec, base)
    });
    let keeps_settings = changed_only_settings && !same_settings(new, base);

    keeps_image || keeps_settings
}

/// Whether `new` keeps a version that has failed the error rate of `old`, or has yet to make up for that.
pub(super) fn keeps_failing_version(state: &State, old: &Service, new: &ServiceSpec) -> bool {
    let is_kept = old
        .unfinished()
        .is_some_and(|update| keeps_version(old, update, new));
    is_kept && has_max_rate(new) && has_failed_rate(state, old)
}

/// Whether the update of a service has failed its error rate, or has yet to make up for that.
pub(super) fn has_failed_rate(state: &State, service: &Service) -> bool {
    let Some(update) = service
        .unfinished()
        .filter(|update| !update.state.rolls_back())
    else {
        return false;
    };
    // A task that has failed in another way shows that again without any request.
    let has_failed = update.failed.iter().any(|slot| {
        let mut tasks = state.tasks_in(service.id, *slot);
        tasks.any(|task| {
            task.template == service.template
                && task.status.state == TaskState::Running
                && task.start_at.is_none()
        })
    });
    (has_failed || update_condition(service).needs_request) && has_max_rate(&service.spec)
}

fn has_max_rate(spec: &ServiceSpec) -> bool {
    spec.options().routing.max_error_rate.is_some()
}

/// Returns the secrets and configs that the last change of the tasks has rotated.
pub(super) fn last_rotated(service: &Service) -> BTreeSet<FileId> {
    let now = &service.spec.task;
    let before = service
        .history
        .iter()
        .rfind(|revision| revision.spec.task != *now);
    let before = Vec::from_iter(
        before
            .into_iter()
            .flat_map(|revision| uses(&revision.spec.task)),
    );
    let changed = uses(now).filter(|used| !before.contains(used));
    changed.map(|(file, _)| file).collect()
}

pub(super) fn same_image(one: &ServiceSpec, other: &ServiceSpec) -> bool {
    let [one, other]: [&ImageRef; 2] = [one, other].map(|spec| &spec.task.container.image);
    match (one.digest, other.digest) {
        (Some(one), Some(other)) => one == other,
        _ => one.name == other.name,
    }
}

/// Whether the tasks of two specs differ in no more than their image and `--force`.
fn same_settings(one: &ServiceSpec, other: &ServiceSpec) -> bool {
    let mut aligned = one.clone();
    aligned.task.container.image = other.task.container.image.clone();
    aligned.task.platforms.clone_from(&other.task.platforms);
    aligned.task.force = other.task.force;
    aligned.same_tasks(other)
}

/// Whether a rollback from `current` to `target` would change nothing but the contents of secrets and configs.
pub(super) fn only_rotates(current: &ServiceSpec, target: &ServiceSpec) -> bool {
    let [current, target] = [current, target].map(|spec| {
        let mut spec = spec.clone();
        pins(&mut spec.task).for_each(|(_, pinned)| *pinned = None);
        spec
    });
    current.same_tasks(&target)
}

/// Gives `target`, the spec that a rollback returns to, the rotations that `current` has got since. Returns a note for
/// each. The contents that a stack deploy has changed belong to its version, and are rolled back with it. So are the
/// files in `failed`.
pub(super) fn keep_rotations(
    state: &State,
    current: &TaskSpec,
    target: &mut TaskSpec,
    failed: &BTreeSet<FileId>,
) -> Vec<String> {
    let before = target.clone();
    let mut notes = Vec::new();
    for (id, pinned) in pins(target) {
        let Some(file) = state.file(id).filter(|_| !failed.contains(&id)) else {
            continue;
        };
        let rotation = last_rotation(state, file, id, current);
        if state.resolved_in(&before, id, *pinned) < rotation {
            *pinned = rotation;
            notes.push(format!(
                "{} \"{}\" keeps its new content",
                id.kind(),
                file.spec.name
            ));
        }
    }
    notes.dedup();
    notes
}

/// Returns the last revision of a file that revoked those before it, and that `spec` has not stayed behind.
fn last_rotation(state: &State, file: &File, id: FileId, spec: &TaskSpec) -> Option<u64> {
    let pinned = uses(spec).find_map(|(used, pinned)| pinned.filter(|_| used == id));
    let reached = state.resolved_in(spec, id, pinned)?;
    let mut newest_first = file.revisions.iter().rev();
    newest_first
        .find(|revision| revision.number <= reached && !revision.keeps_previous)
        .map(|revision| revision.number)
}
