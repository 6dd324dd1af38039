//! Removes the services of a stack, each after the tasks that depend on it have stopped, and then its volumes. Pure.
//!
//! The client keeps the turn while it removes the stack's networks, secrets and configs.

use std::collections::BTreeSet;

use skep_proto::service::Service;

use super::{Batch, LEASE, Pass, entry};
use crate::state::stacks::{Phase, Release};
use crate::state::{Entry, State};

impl Pass<'_> {
    pub(super) fn remove_stack(&mut self, release: &Release) -> Option<Entry> {
        // A client that was stopped while it waited for its turn has submitted nothing.
        let has_work = release.submitted
            && self
                .state
                .stack_services(&release.spec.stack)
                .next()
                .is_some();
        if has_work {
            let mut release = release.clone();
            let mut batch = Batch::default();
            for name in unneeded(self.state, &release.spec.stack) {
                if batch.is_full() {
                    break;
                }
                // A service goes with its jobs, even if that exceeds the batch.
                let removals = self.remove(&mut release, vec![name]);
                batch.add_all(self.state, removals);
            }
            return (!batch.changes.is_empty()).then(|| entry(release, batch.changes));
        }

        if release.doomed_volumes().next().is_some() {
            return self.delete_volumes(release);
        }
        let is_over = release.phase != Phase::Applying || self.is_silent(release, LEASE);
        is_over.then(|| self.close(release.clone(), Phase::Unchanged, Vec::new()))
    }
}

/// Returns the services of a stack that no other needs any more.
fn unneeded(state: &State, stack: &str) -> Vec<String> {
    let is_stopping = |service: &Service| {
        state.tasks_of(service.id).any(|task| {
            !task.status.state.ended() && task.node.is_some_and(|node| !state.is_down(node))
        })
    };
    let stopping = state
        .removed_services()
        .filter(|service| is_stopping(service));
    let users = state.stack_services(stack).chain(stopping);
    let users = BTreeSet::from_iter(users.map(|service| &service.spec.name));

    let needed = state.needed_by(stack, &users);
    let names = state
        .stack_services(stack)
        .map(|service| &service.spec.name);
    names
        .filter(|name| !needed.contains(name))
        .cloned()
        .collect()
}
