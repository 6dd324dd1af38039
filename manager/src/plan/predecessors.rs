//! Keeps a task waiting while a removed service, or its predecessor on a silent node, may write to data that nodes share. Pure.
//!
//! A node holds a task back only for the writers that it runs itself. After `service rm` and a new `create`, the successor
//! may be placed on another node with the same share.

use skep_proto::spec::{TaskSpec, VolumeUse};
use skep_proto::task::Task;

use crate::state::{State, slot_volumes};

/// Returns why a pending task with this spec may not be placed yet, if so.
pub(super) fn wait_reason(state: &State, spec: &TaskSpec, task: &Task) -> Option<String> {
    if spec.container.mounts.is_empty() {
        return None;
    }
    if let Some(reason) = super::runs::wait_reason(state, task) {
        return Some(reason);
    }

    if let Some(reason) = silent_writer(state, task) {
        return Some(reason);
    }

    state.removed_services().next()?;
    // A slot that has run has shared the data with the removed service, and takes nothing over.
    if slot_volumes::last_run(state, task.service, task.slot).is_some() {
        return None;
    }

    state.removed_services().find_map(|service| {
        let mut templates = service.templates.values();
        let data = templates.find_map(|old| shared_data(state, old, spec))?;
        // A task on a down node is never reported as stopped.
        let writer = state.tasks_of(service.id).find(|old| {
            !old.status.state.ended() && old.node.is_some_and(|node| !state.is_down(node))
        })?;
        Some(format!(
            "waiting for {}.{}.{} to stop writing to {data}",
            service.spec.name, writer.slot, writer.id
        ))
    })
}

/// Says that an earlier task of the slot may still write to a share on a node that is down.
fn silent_writer(state: &State, task: &Task) -> Option<String> {
    let mut earlier = state.tasks_in(task.service, task.slot);
    earlier.find_map(|other| {
        let share = super::fence::holds_back(state, other)?;
        let (host, node) = (state.host(other.node?), state.node_reference(other.node?));
        Some(format!(
            "waiting until {host}, which is down, has certainly stopped writing to {share}; if that machine is off: skep node \
             drain --force {node}"
        ))
    })
}

/// Describes data that tasks with both specs write to, and that another node may reach too.
fn shared_data(state: &State, old: &TaskSpec, new: &TaskSpec) -> Option<String> {
    if let Some(path) = super::bind_mounts::kept_path(old, new) {
        return Some(path.to_owned());
    }

    let is_same = |name: &str, volume: &VolumeUse| {
        let device = volume.options.get("device");
        let device = device.filter(|device| device.contains('/'));
        let is_shared = !volume.is_local()
            || state
                .volume(name)
                .is_some_and(|record| record.copies.values().any(|copy| copy.shared));

        old.container.written_volumes().any(|(old_name, old)| {
            is_shared && old_name == name || device.is_some() && old.options.get("device") == device
        })
    };
    let mut volumes = new.container.written_volumes();
    let (name, _) = volumes.find(|(name, volume)| is_same(name, volume))?;
    Some(format!("volume {name}"))
}
