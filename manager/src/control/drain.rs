//! Drains a node without downtime: a task is stopped only once its replacement is running. Only tasks that write to the
//! node's volumes or directories are stopped first.

use std::sync::Arc;
use std::time::Instant;

use skep_proto::ids::{NodeId, RequestId};
use skep_proto::node::{Availability, Node};
use skep_proto::task::TaskState;
use tonic::Status;

use super::{Control, resolve};
use crate::plan::drain::unschedulable_after_drain;
use crate::plan::volumes;
use crate::state::{Answer, Change, State};

/// Maximum number of unschedulable tasks named in the error.
const MAX_NAMED_TASKS: usize = 3;

impl Control {
    /// Starts draining a node. Fails if tasks could not be rescheduled, unless `force` is set, which stops all of them
    /// at once.
    pub(super) async fn drain_nod(
        &self,
        request: RequestId,
        reference: &str,
        force: bool,
    ) -> Result<NodeId, Status> {
        let state = self.read().await?;
        let old = resolve::node(&state, reference)?;
        if state.answered(request).is_some() {
            return Ok(old.id);
        }
        let availability = if force {
            Availability::Drain
        } else {
            Availability::Surge
        };
        if old.spec.availability == availability
            || (!force && old.spec.availability == Availability::Drain)
        {
            return Ok(old.id);
        }
        if !force {
            self.all_find_a_place(&state, &old)?;
        }
        let mut new = Node::clone(&old);
        new.spec.availability = availability;
        let changes = vec![Change::PutNode(Arc::new(new))];
        self.commit(request, Answer::Node(old.id), changes).await?;
        Ok(old.id)
    }

    fn all_find_a_place(&self, state: &State, node: &Node) -> Result<(), Status> {
        let seen = self.live.seen(Instant::now(), state.meta().looked);
        let mut here = state.tasks_on(node.id);
        if let Some(task) = here.find(|it| {
            it.desired <= TaskState::Running
                && !it.status.state.ended()
                && volumes::waits_for(state, it)
        }) {
            let (host, service) = (&node.description.hostname, state.service(task.service));
            return Err(Status::failed_precondition(format!(
                "cannot drain node {host}: {}.{} keeps its data there, in volume {}; use --move-volumes to take it \
                 along, or --force to stop the task until the node is active again",
                service.map_or("", |it| &it.spec.name),
                task.slot,
                state.volumes_of(task.id).join(", ")
            )));
        }
        let left = unschedulable_after_drain(state, &seen, self.store.now(), node.id);
        let Some((_, why)) = left.first() else {
            return Ok(());
        };
        let names: Vec<&str> = left
            .iter()
            .take(MAX_NAMED_TASKS)
            .map(|it| it.0.as_str())
            .collect();
        let more = match left.len().saturating_sub(MAX_NAMED_TASKS) {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        Err(Status::failed_precondition(format!(
            "cannot drain node {}: {}{more} could not be rescheduled, {why}; add capacity, or use --force to stop \
             them anyway",
            node.description.hostname,
            names.join(", ")
        )))
    }
}
