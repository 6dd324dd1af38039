//! Resolves a user's reference to an object: an id, a name, or a unique id prefix.

use std::fmt::Display;
use std::sync::Arc;

use skep_proto::file::{File, FileId, FileKind};
use skep_proto::limits::REFERENCE;
use skep_proto::network::{Network, Predefined, unsupported_reason};
use skep_proto::node::Node;
use skep_proto::service::Service;
use skep_proto::suggest::similar_names;
use skep_proto::task::{Task, TaskState};
use skep_proto::token::StoredToken;
use tonic::{Code, Status};

use super::limits;
use crate::state::State;

/// The length of an ID in a list.
const SHORT_ID: usize = 12;

/// Resolves `reference` to a service, ignoring services that are being removed.
///
/// # Errors
/// Fails if no service matches, or more than one.
pub fn service(state: &State, reference: &str) -> Result<Arc<Service>, Status> {
    if let Some(named) = state.service_named(reference) {
        return Ok(named.clone());
    }
    let with_id = reference.parse().ok().and_then(|id| state.service(id));
    if let Some(service) = with_id.filter(|service| service.removed.is_none()) {
        return Ok(service.clone());
    }
    let all = state.services().filter(|service| service.removed.is_none());
    one(
        "service",
        reference,
        all,
        |service| service.id,
        "skep service ls",
    )
}

/// Resolves `reference` to a network.
///
/// # Errors
/// Fails if no network matches, or more than one. Gives the reason if the name is that of an unsupported network.
pub fn network(state: &State, reference: &str) -> Result<Arc<Network>, Status> {
    let with_id = || state.network(reference.parse().ok()?);
    if let Some(found) = state.network_named(reference).or_else(with_id) {
        return Ok(found.clone());
    }
    if let Some(predefined) = Predefined::named(reference) {
        return Ok(Arc::new(predefined.network()));
    }
    if let Some(reason) = unsupported_reason(reference) {
        let refusal = format!("there is no network \"{reference}\": {reason}");
        return Err(Status::not_found(refusal));
    }
    one(
        "network",
        reference,
        state.networks(),
        |network| network.id,
        "skep network ls",
    )
}

/// Resolves `reference` to a secret or config.
///
/// # Errors
/// Fails if none matches, suggesting similar names, or if more than one does.
pub fn file(state: &State, kind: FileKind, reference: &str) -> Result<Arc<File>, Status> {
    let with_id = || match kind {
        FileKind::Secret => state.file(FileId::Secret(reference.parse().ok()?)),
        FileKind::Config => state.file(FileId::Config(reference.parse().ok()?)),
    };
    if let Some(found) = state.file_named(kind, reference).or_else(with_id) {
        return Ok(found.clone());
    }
    let all = || state.files().filter(|file| file.id.kind() == kind);
    let (word, list) = (kind.to_string(), format!("skep {kind} ls"));
    one(&word, reference, all(), |file| file.id, &list).map_err(|status| {
        let close = similar_names(reference, all().map(|file| file.spec.name.as_str()));
        if status.code() != Code::NotFound || close.is_empty() {
            return status;
        }
        let close: Vec<String> = close.iter().map(|name| format!("\"{name}\"")).collect();
        Status::not_found(format!(
            "there is no {kind} \"{reference}\"; similar names: {}; list them all with: {list}",
            close.join(", ")
        ))
    })
}

/// Resolves `reference` to a node. Hostnames are not unique.
///
/// # Errors
/// Fails if no node matches, or more than one.
pub fn node(state: &State, reference: &str) -> Result<Arc<Node>, Status> {
    let mut named = state.nodes().filter(|node| {
        node.description.hostname == reference
            || (!reference.is_empty() && node.spec.name == reference)
    });
    match (named.next(), named.next()) {
        (Some(only), None) => Ok(only.clone()),
        (Some(_), Some(_)) => Err(Status::failed_precondition(format!(
            "several nodes are named \"{reference}\"; use a node id from: skep node ls"
        ))),
        (None, _) => one(
            "node",
            reference,
            state.nodes(),
            |node| node.id,
            "skep node ls",
        ),
    }
}

/// Resolves `reference` to a task. A name such as `web.1` selects the current task of that slot.
///
/// # Errors
/// Fails if no task matches, or more than one.
pub fn task(state: &State, reference: &str) -> Result<Arc<Task>, Status> {
    if let Some(present) = present(state, reference) {
        return Ok(present);
    }
    let reference = skep_proto::container_id::shorten(reference);
    if let Some(task) = reference.parse().ok().and_then(|id| state.task(id)) {
        return Ok(task.clone());
    }
    // Logs print a task as `web.1.ID@NODE`.
    if let Some((slot, prefix)) = skep_proto::task::split_name(reference)
        && let Some(current) = present(state, slot)
    {
        let of_slot = state.tasks_in(current.service, current.slot);
        return one("task", prefix, of_slot, |task| task.id, "skep task ls");
    }
    one(
        "task",
        reference,
        state.tasks_unordered(),
        |task| task.id,
        "skep task ls",
    )
}

/// Whether `reference` names a service or a slot, whose task may change.
pub(crate) fn names_slots(state: &State, reference: &str) -> bool {
    present(state, reference).is_some() || whole_service(state, reference).is_some()
}

/// Returns the service that `reference` names. Its name goes before a prefix of a task's ID, and its ID after that.
pub(crate) fn whole_service(state: &State, reference: &str) -> Option<Arc<Service>> {
    match state.service_named(reference) {
        Some(named) => present(state, reference).is_none().then(|| named.clone()),
        None => service(state, reference)
            .ok()
            .filter(|_| task(state, reference).is_err()),
    }
}

/// Like [`task`], but a service selects its first running task.
pub(crate) fn task_or_replica(state: &State, reference: &str) -> Result<Arc<Task>, Status> {
    let Some(service) = whole_service(state, reference) else {
        return task(state, reference);
    };

    let candidates = state.tasks_of(service.id).filter(|task| {
        matches!(task.status.state, TaskState::Starting | TaskState::Running)
            && task.desired == TaskState::Running
            && task.node.is_some_and(|node| !state.is_down(node))
    });
    let first = candidates.min_by_key(|task| (task.status.state != TaskState::Running, task.slot));
    first.cloned().ok_or_else(|| {
        Status::failed_precondition(format!(
            "service {reference} has no running task; see why with: skep service ps {reference}"
        ))
    })
}

/// Returns the current task of the slot `SERVICE.SLOT`: during a replacement the running task, and the newest task if
/// none is desired to run.
fn present(state: &State, name: &str) -> Option<Arc<Task>> {
    let (service, slot) = name.rsplit_once('.')?;
    let service = state.service_named(service)?;
    let tasks = state.tasks_of(service.id);
    // Lists may shorten the node ID that is the slot of a global service.
    let here = tasks.filter(|task| {
        let own = task.slot.to_string();
        own == slot || slot.len() >= SHORT_ID && own.starts_with(slot)
    });
    let rank = |task: &&Arc<Task>| {
        let wanted = task.desired <= TaskState::Running;
        let runs = task.status.state == TaskState::Running;
        (wanted, wanted && runs, task.created, task.id)
    };
    here.max_by_key(rank).cloned()
}

/// Resolves `reference` to a token.
///
/// # Errors
/// Fails if no token matches, or more than one.
pub fn token(state: &State, reference: &str) -> Result<Arc<StoredToken>, Status> {
    if let Some(named) = state.token_named(reference) {
        return Ok(named.clone());
    }
    one(
        "token",
        reference,
        state.tokens(),
        |stored| stored.token.id,
        "skep token ls",
    )
}

fn one<'a, T: 'a, I: Display>(
    kind: &str,
    reference: &str,
    all: impl Iterator<Item = &'a Arc<T>>,
    id: fn(&T) -> I,
    list: &str,
) -> Result<Arc<T>, Status> {
    limits::check(REFERENCE, "reference", reference.len())?;
    let begins =
        |object: &&Arc<T>| !reference.is_empty() && id(object).to_string().starts_with(reference);
    let mut found = all.filter(begins);
    match (found.next(), found.next()) {
        (Some(only), None) => Ok(only.clone()),
        (None, _) => Err(Status::not_found(format!(
            "there is no {kind} \"{reference}\"; list the existing ones with: {list}"
        ))),
        (Some(_), Some(_)) => Err(Status::failed_precondition(format!(
            "more than one {kind} has an id that begins with \"{reference}\"; use a longer prefix"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use skep_proto::ids::{ServiceId, TaskId};
    use skep_proto::spec::{ContainerSpec, ServiceSpec, TaskSpec};
    use skep_proto::task::Slot;
    use skep_proto::time::ClusterTime;

    use super::*;
    use crate::builders;
    use crate::state::{Change, Entry};

    #[test]
    fn a_name_resolves_to_the_current_task_of_its_slot() {
        use TaskState::{Failed, Pending, Running, Shutdown};
        let spec = ServiceSpec::new("web.eu", TaskSpec::new(ContainerSpec::new("web")));
        let service = ServiceId::new(1);
        // Place, where it is to get to, and where it is; ascending by age.
        let tasks = [
            (1, Shutdown, Failed),
            (1, Running, Running),
            (2, Shutdown, Running),
            (2, Running, Pending),
            (3, Shutdown, Failed),
            (3, Shutdown, Shutdown),
        ];
        let made = Change::PutService(Arc::new(builders::service(service, spec)));
        let mut changes = vec![made];
        for ((slot, desired, is), number) in tasks.into_iter().zip(1u8..) {
            let mut task = builders::task(TaskId::new(number.into()), service);
            (task.slot, task.desired, task.status.state) = (Slot::Replica(slot), desired, is);
            task.created = ClusterTime::ZERO.after(Duration::from_secs(number.into()));
            changes.push(Change::PutTask(Arc::new(task)));
        }
        let entry = Entry {
            changes,
            ..Entry::default()
        };
        let mut state = State::default();
        assert!(state.apply(1, &entry).is_fully_applied());
        for (name, expected) in [("web.eu.1", 2), ("web.eu.2", 4), ("web.eu.3", 6)] {
            let found = task(&state, name).map(|task| task.id);
            assert_eq!(found.ok(), Some(TaskId::new(expected)), "{name}");
        }
        let printed = format!("web.eu.1.{}@node.example", TaskId::new(1));
        assert_eq!(task(&state, &printed).unwrap().id, TaskId::new(1));
        for name in [
            &printed.replace(".1.", ".2."),
            "web.eu.4",
            "web.1",
            "web.eu",
            ".1",
        ] {
            let none = task(&state, name).expect_err(name);
            assert!(none.message().contains("skep task ls"), "{none}");
        }
    }
}
