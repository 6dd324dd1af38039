//! The version of a service: what its tasks run. A user's rollback changes that, and leaves the settings, such as the
//! replica count, the logins of routes and the backup schedule. Pure.

use std::collections::BTreeSet;

use skep_proto::file::{FileId, FileKind};
use skep_proto::network::Predefined;
use skep_proto::option::{IMAGE_PORT_LABEL, ROUTE, SEPARATOR};
use skep_proto::service::{Revision, Service};
use skep_proto::spec::{PLATFORM_LABEL, STACK_IMAGE_LABEL, ServiceSpec, TaskSpec};

use super::inherit;
use super::rollback_target::{RollbackError, earlier};
use crate::state::routes::collide;
use crate::state::{State, pins};

/// Returns the revision whose version a rollback takes up: `to`, or else the last other one that ran.
pub(crate) fn target<'a>(
    state: &State,
    service: &'a Service,
    to: Option<u64>,
) -> Result<&'a Revision, RollbackError> {
    if to.is_some() {
        return earlier(service, to);
    }

    // A restart or a rotation is no new version either, unless there has been nothing else.
    let is_current = |spec: &ServiceSpec| is_running(state, &service.spec, spec);
    let found = service
        .last_other(is_current, |spec, _| is_current(spec))
        .or_else(|| service.previous_version());

    found.ok_or_else(|| {
        let name = service.spec.name.clone();
        match service
            .history
            .iter()
            .rfind(|revision| !revision.spec.same_version(&service.spec))
        {
            Some(failed) => RollbackError::Abandoned {
                service: name,
                failed: failed.number,
            },
            None => RollbackError::NoneBefore {
                service: name,
                current: service.revision,
            },
        }
    })
}

/// Whether the tasks of `current` run what they would run after a rollback to `earlier`.
pub(crate) fn is_running(state: &State, current: &ServiceSpec, earlier: &ServiceSpec) -> bool {
    let mut tasks = [current.task.clone(), earlier.task.clone()];
    rebind(state, &mut tasks[1]);
    inherit::keep_rotations(state, &current.task, &mut tasks[1], &BTreeSet::new());

    let [now, then] = tasks.map(|mut task| {
        let given = state.given(&task);
        let contents = Vec::from_iter(
            given
                .iter()
                .map(|file| state.content(file.file, file.revision)),
        );
        pins(&mut task).for_each(|(_, pinned)| *pinned = None);
        task.force = 0;
        (task, contents)
    });
    now == then && current.ports == earlier.ports
}

/// Returns `current` with the version of `earlier`.
pub(crate) fn with_version(
    state: &State,
    current: &ServiceSpec,
    earlier: &ServiceSpec,
) -> ServiceSpec {
    let mut spec = current.clone();
    spec.task.clone_from(&earlier.task);
    rebind(state, &mut spec.task);
    if spec.task.networks.len() < earlier.task.networks.len() {
        // Its networks of today have taken the place of the removed one.
        let networks = &mut spec.task.networks;
        let later = current.task.networks.iter().filter(|used| {
            !earlier
                .task
                .networks
                .iter()
                .any(|old| old.network == used.network)
        });
        networks.extend(later.cloned());
    }
    if spec.ports != earlier.ports {
        // Not every endpoint mode can have every port.
        spec.ports.clone_from(&earlier.ports);
        spec.endpoint = earlier.endpoint;
    }

    for name in [STACK_IMAGE_LABEL, PLATFORM_LABEL] {
        match earlier.labels.get(name) {
            Some(value) => drop(spec.labels.insert(name.to_owned(), value.clone())),
            None => drop(spec.labels.remove(name)),
        }
    }
    if let Some(port) = earlier.labels.get(IMAGE_PORT_LABEL)
        && spec.options().routing.needs_image_port
    {
        spec.labels
            .insert(IMAGE_PORT_LABEL.to_owned(), port.clone());
    }
    reach_as_before(&mut spec, earlier);
    spec
}

/// Gives the routes of `spec` the ports and protocols on which the version of `earlier` listens.
fn reach_as_before(spec: &mut ServiceSpec, earlier: &ServiceSpec) {
    let mut routes = spec.options().routing.routes.clone();
    for route in routes.iter_mut().filter(|route| route.port != 0) {
        let candidates = earlier.options().routing.routes.iter();
        let same = candidates.filter(|old| old.port != 0 && collide(old, route));
        if let Some(old) = same.max_by_key(|old| old.exact == route.exact) {
            route.port = old.port;
            route.h2c = old.h2c;
            route.strip = old.strip;
        }
    }
    if routes != spec.options().routing.routes {
        let texts = Vec::from_iter(routes.iter().map(ToString::to_string));
        spec.labels
            .insert(ROUTE.label.to_owned(), texts.join(SEPARATOR));
    }

    for (name, value) in earlier.labels.iter() {
        let is_server =
            name.starts_with("traefik.") && name.to_lowercase().contains(".loadbalancer.server.");
        if is_server && spec.labels.contains_key(name) {
            spec.labels.insert(name.clone(), value.clone());
        }
    }
}

/// Replaces each secret and config that has been removed by the one that has its name now, and leaves removed networks out.
pub(crate) fn rebind(state: &State, task: &mut TaskSpec) {
    task.networks.retain(|used| {
        state.network(used.network).is_some() || Predefined::of(used.network).is_some()
    });

    let successor = |id: FileId, kind, name: &str| {
        let file = state
            .file_named(kind, name)
            .filter(|_| state.file(id).is_none())?;
        Some((file.id, file.newest()))
    };

    for used in &mut task.container.secrets {
        if let Some((FileId::Secret(id), newest)) =
            successor(used.id.into(), FileKind::Secret, &used.name)
        {
            (used.id, used.revision) = (id, Some(newest));
        }
    }
    for used in &mut task.container.configs {
        if let Some((FileId::Config(id), newest)) =
            successor(used.id.into(), FileKind::Config, &used.name)
        {
            (used.id, used.revision) = (id, Some(newest));
        }
    }
}

/// Names each secret and config of which `new` gets an earlier content than `old` has.
pub(crate) fn taken_back(state: &State, old: &ServiceSpec, new: &ServiceSpec) -> Vec<String> {
    let before = state.given(&old.task);
    let mut notes = Vec::new();
    for given in state.given(&new.task) {
        let content = |revision| state.content(given.file, revision);
        let goes_back = before.iter().any(|had| {
            had.file == given.file
                && had.revision > given.revision
                && content(had.revision) != content(given.revision)
        });
        if goes_back && let Some(file) = state.file(given.file) {
            notes.push(format!(
                "{} \"{}\" returns to its earlier content (revision {})",
                file.id.kind(),
                file.spec.name,
                given.revision
            ));
        }
    }
    notes
}
