//! Finds the tasks that mount the directories which a restore replaces. Pure.
//!
//! Only a record can hold a task back. So the other tasks that write there must not run, and those that only read are
//! replaced after the switch, because a mount follows its directory through a rename.

use std::path::Path;
use std::sync::Arc;

use skep_proto::backup::is_bind;
use skep_proto::ids::NodeId;
use skep_proto::level::Feature;
use skep_proto::service::Service;
use skep_proto::shares;
use skep_proto::task::Task;

use crate::plan::volume_home::is_live;
use crate::state::backups::Restore;
use crate::state::{State, slot_volumes};

/// Returns the sources of a restore whose records stop their tasks and hold them back. A directory on a share may have writers
/// on any node.
pub(super) fn recorded<'a>(
    state: &'a State,
    restore: &'a Restore,
) -> impl Iterator<Item = &'a String> {
    let is_local = |path: &str| {
        state
            .node(restore.node)
            .is_some_and(|node| !shares::contains(&node.description.labels, path))
    };
    restore
        .sources
        .keys()
        .filter(move |source| !is_bind(source) || state.has(Feature::SlotData) && is_local(source))
}

/// A task that mounts a path of a restore or something below it, and is not held back by a record.
pub(super) struct User<'a> {
    pub(super) task: &'a Task,
    pub(super) service: &'a Service,
    writes: bool,
}

pub(super) fn users<'a>(state: &'a State, restore: &Restore, node: NodeId) -> Vec<User<'a>> {
    let is_replaced = |path: String| {
        restore
            .sources
            .keys()
            .any(|source| is_bind(source) && Path::new(&path).starts_with(source))
    };
    let user = |task: &'a Arc<Task>| {
        let service = state.service(task.service)?;
        let node = state.node(node)?;
        let mounts = state
            .template(task.service, task.template)?
            .container
            .mounts
            .iter();
        let mounts = mounts.filter(|mount| {
            slot_volumes::source_of(service, task.slot, node, mount).is_some_and(is_replaced)
        });
        let writes = mounts.map(|mount| !mount.read_only).max()?;
        Some(User {
            task,
            service,
            writes,
        })
    };
    let is_held = |task: &Task| {
        state
            .volumes_of(task.id)
            .iter()
            .any(|name| recorded(state, restore).any(|source| source == name))
    };
    state
        .tasks_on(node)
        .filter(|task| is_live(task) && !is_held(task))
        .filter_map(user)
        .collect()
}

/// Fails if a task would stay on the former directory.
pub(super) fn check(state: &State, restore: &Restore, service: &Service) -> Result<(), String> {
    let refusal = |service: &Service, verb: &str| {
        Err(format!(
            "{0} {verb} a bind mount of the backup; stop it for the restore with: skep service scale {0}=0",
            service.spec.name
        ))
    };
    let mut own = restore
        .slots()
        .into_iter()
        .flat_map(|slot| state.tasks_in(service.id, slot));
    if recorded(state, restore).next().is_none() && own.any(|task| is_live(task)) {
        return refusal(service, "writes to");
    }

    for user in users(state, restore, restore.node) {
        if user.writes {
            return refusal(user.service, "writes to");
        }
        if user.service.spec.mode.is_job() {
            return refusal(user.service, "reads");
        }
        super::version::check_updated(state, user.service, &[user.task.slot])?;
    }
    Ok(())
}
