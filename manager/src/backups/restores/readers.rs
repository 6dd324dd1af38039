//! Replaces the tasks that read a restored bind mount, and waits for their successors. Pure.

use std::collections::BTreeMap;

use skep_proto::service::Service;
use skep_proto::task::TaskState;

use super::Step;
use crate::backups::binds;
use crate::plan::volume_home::is_live;
use crate::state::{Change, State};

fn running(state: &State, service: &Service) -> u32 {
    let tasks = state.tasks_of(service.id);
    tasks
        .map(|task| u32::from(is_live(task) && task.status.state == TaskState::Running))
        .sum()
}

impl<'a> Step<'a> {
    /// Returns their services, each with the number of tasks that run.
    pub(super) fn replace_readers(&mut self) -> BTreeMap<String, u32> {
        let mut services = BTreeMap::new();
        for reader in binds::users(self.state, self.restore, self.restore.node) {
            self.changes.push(Change::SetDesired {
                task: reader.task.id,
                desired: TaskState::Shutdown,
            });
            services.insert(
                reader.service.spec.name.clone(),
                running(self.state, reader.service),
            );
        }
        services
    }

    /// Returns a service that still has a task on the former directory, or fewer tasks than before.
    pub(super) fn unready_reader(&self) -> Option<&'a str> {
        self.restore.readers.iter().find_map(|(name, before)| {
            let service = self.state.service_named(name)?;
            let is_stopping = self.state.tasks_of(service.id).any(|task| {
                task.node == Some(self.restore.node) && !is_live(task) && !task.status.state.ended()
            });
            let wanted = service.spec.mode.replicas().unwrap_or(*before).min(*before);
            (is_stopping || running(self.state, service) < wanted).then_some(name.as_str())
        })
    }
}
