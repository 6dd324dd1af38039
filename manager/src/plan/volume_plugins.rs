//! Keeps tasks off nodes that cannot give them their volumes with the driver and options that they name. Pure.

use std::collections::BTreeMap;

use skep_proto::node::Node;
use skep_proto::service::Service;
use skep_proto::spec::{TaskSpec, VolumeUse};
use skep_proto::task::Slot;

use super::volume_home::{is_live, lacks_driver, node_of, uses_plugin, volumes};
use super::{filter, suitability};
use crate::state::{State, slot_volumes};

/// Returns why a task with the spec of `service` could not get its volumes in place of a live one with the spec `old`.
pub(super) fn obstacle(
    state: &State,
    service: &Service,
    slot: Slot,
    old: &TaskSpec,
) -> Option<String> {
    let spec = &service.spec.task;
    if !(uses_plugin(spec) || uses_plugin(old) || redefined(spec, old).is_some()) {
        return None;
    }
    let mut tasks = state.tasks_in(service.id, slot).filter(|it| is_live(it));
    let current = state.node(tasks.find_map(|it| it.node)?)?;
    if let Some(name) = redefined(spec, old) {
        return Some(format!(
            "volume {name} exists with another driver or other options; use another name, or remove the service and \
             the volume first"
        ));
    }
    let suits = |node: &Node| suitability::unsuitable(spec, node).is_none();
    let only = match slot {
        // A global task on a node that the new spec excludes is not replaced.
        Slot::Node(_) => Some(Some(&**current).filter(|it| suits(it))?),
        Slot::Replica(_) => {
            node_of(state, service, slot).filter(|it| suits(it) && !state.is_down(it.id))
        }
    };
    if let Some(node) = only {
        let (reason, host) = (
            lacks_driver(state, spec, node)?.text(),
            &node.description.hostname,
        );
        return Some(format!(
            "the next task of {} has to run on {host}: {reason}",
            service.spec.name
        ));
    }
    let mut excluded = BTreeMap::new();
    for node in state
        .nodes()
        .filter(|it| it.id == current.id || suitability::takes_tasks(it))
    {
        let unfit =
            suitability::unsuitable(spec, node).or_else(|| lacks_driver(state, spec, node))?;
        filter::count(&mut excluded, unfit);
    }
    Some(format!(
        "{}: {}",
        service.spec.name,
        suitability::explain(&excluded)
    ))
}

/// Returns a volume that `new` defines differently than `old` did. A mount by name alone defines nothing.
fn redefined<'a>(new: &'a TaskSpec, old: &TaskSpec) -> Option<&'a String> {
    let defines = |volume: &&VolumeUse| volume.driver.is_some() || !volume.options.is_empty();
    volumes(new).filter(defines).find_map(|new| {
        let name = new
            .name
            .as_ref()
            .filter(|name| !name.contains(".Task.ID"))?;
        let old = volumes(old)
            .filter(defines)
            .find(|old| old.name == new.name)?;
        let has_other_options =
            !(new.options.is_empty() || old.options.is_empty()) && new.options != old.options;
        (new.plugin() != old.plugin() || has_other_options).then_some(name)
    })
}

/// Checks a new spec against each live task of a service.
pub(super) fn check_update(state: &State, old: &Service, new: &Service) -> Result<(), String> {
    let has_options = volumes(&new.spec.task).any(|volume| !volume.options.is_empty());
    if !(uses_plugin(&new.spec.task) || uses_plugin(&old.spec.task) || has_options) {
        return Ok(());
    }
    let mut tasks = state.tasks_of(old.id).filter(|it| is_live(it));
    let found =
        tasks.find_map(|it| obstacle(state, new, it.slot, old.templates.get(&it.template)?));
    found.map_or(Ok(()), Err)
}

/// Fails if a removal on this node would delete a volume that a plugin also gives to tasks elsewhere.
pub(crate) fn check_removal(state: &State, name: &str, node: &Node) -> Result<(), String> {
    let Some(record) = state.volume(name) else {
        return Ok(());
    };
    let own = record.copies.get(&node.id);
    let is_separate =
        own.is_some_and(|it| it.checked.is_some() && !(it.plugin.is_some() && it.shared));
    if is_separate
        || !record
            .copies
            .values()
            .any(|it| it.plugin.is_some() && it.shared)
    {
        return Ok(());
    }
    let placed = record.mounts.iter().next();
    let placed =
        placed.map(|((user, _), it)| format!("{user} uses it on {}", state.host(it.binding.node)));
    let user = placed.or_else(|| {
        let mut pending = state.pending();
        let task = pending.find(|task| {
            slot_volumes::owned_by_task(state, task)
                .iter()
                .any(|it| it.name == name)
        })?;
        Some(format!(
            "service {} is about to use it",
            state.service(task.service)?.spec.name
        ))
    });
    let user = user.or_else(|| {
        let mounts = |it: &TaskSpec| volumes(it).any(|it| it.name.as_deref() == Some(name));
        let mut services = state.services();
        let service = services.find(|it| it.removed.is_none() && mounts(&it.spec.task))?;
        Some(format!("service {} mounts it", service.spec.name))
    });
    user.map_or(Ok(()), |user| {
        Err(format!(
            "cannot remove volume {name}: its plugin would delete it for all nodes, and {user}"
        ))
    })
}
