//! Removes the services of a stack, each after the tasks that depend on it have stopped, and then its volumes. Pure.
//!
//! The client keeps the turn while it removes the stack's networks, secrets and configs.

use std::collections::BTreeSet;

use skep_proto::service::Service;

use super::{LEASE, Pass, entry};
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
            let name = next_unneeded(self.state, &release.spec.stack)?;
            let mut release = release.clone();
            let removals = self.remove(&mut release, vec![name]);
            return Some(entry(release, removals));
        }

        if release.doomed_volumes().next().is_some() {
            return self.delete_volumes(release);
        }
        let is_over = release.phase != Phase::Applying || self.is_silent(release, LEASE);
        is_over.then(|| self.close(release.clone(), Phase::Unchanged, Vec::new()))
    }
}

fn next_unneeded(state: &State, stack: &str) -> Option<String> {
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

    let mut services = state.stack_services(stack);
    let unneeded = services.find(|service| state.dependents(service).is_disjoint(&users))?;
    Some(unneeded.spec.name.clone())
}
