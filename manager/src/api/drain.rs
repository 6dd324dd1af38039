//! Drains a node without downtime: a task is stopped only once its replacement is running. Only tasks that write to the
//! node's volumes or directories are stopped first.

use std::collections::BTreeSet;
use std::sync::Arc;

use skep_proto::ids::{NodeId, RequestId};
use skep_proto::node::{Availability, Node};
use tonic::Status;

use super::Control;
use crate::plan::costs::{Effect, Kind};
use crate::rpc::resolve;
use crate::state::{Answer, Change, State, Stop};

impl Control {
    /// Starts draining a node. Fails if tasks could not be rescheduled, unless `force` is set, which stops all of them
    /// at once.
    pub(super) async fn start_drain(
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
        // To drain a node that is gone already gives it up. One that falls silent later may only be paused.
        let is_gone = state.is_down(old.id) && state.serving_since(old.id).is_none();
        let availability = if force || is_gone {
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
            self.check_drain(&state, &old)?;
        }
        let mut new = Node::clone(&old);
        new.spec.availability = availability;
        let changes = vec![Change::PutNode(Arc::new(new))];
        self.commit(request, Answer::Node(old.id), changes).await?;
        Ok(old.id)
    }

    /// Refuses a drain that would wait until the user acts, or leave data behind. The drain itself waits for jobs.
    fn check_drain(&self, state: &State, node: &Node) -> Result<(), Status> {
        let costs = self.costs(state, node.id, Stop::Drain, &BTreeSet::new());
        // The node still takes tasks during a switch, so one that fails leaves its service running.
        let switch = || costs.iter().find(|cost| cost.kind == Kind::Standby);
        let refusal = costs.iter().find(|cost| cost.effect == Effect::Refuse);
        match refusal.or_else(switch) {
            Some(cost) if cost.effect == Effect::Moving => {
                Err(Status::failed_precondition(format!(
                    "cannot drain node {0} before {1}; run: skep node drain {0}",
                    node.description.hostname, cost.text
                )))
            }
            Some(cost) => Err(Status::failed_precondition(format!(
                "cannot drain node {}: {}",
                node.description.hostname,
                cost.with_advice()
            ))),
            None => Ok(()),
        }
    }
}
