//! Drains a node without downtime: a task is stopped only once its replacement is running. Only tasks that write to the
//! node's volumes or directories are stopped first.

use std::sync::Arc;
use std::time::Instant;

use skep_proto::ids::{NodeId, RequestId};
use skep_proto::node::{Availability, Node};
use skep_proto::task::TaskState;
use tonic::Status;

use super::Control;
use crate::plan::drain::predict_drain;
use crate::plan::stop::{Conditions, Guard, Purpose, Refusal};
use crate::rpc::resolve;
use crate::state::{Answer, Change, State};

/// Maximum number of unschedulable tasks named in the error.
const MAX_NAMED_TASKS: usize = 3;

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
            all_may_stop(&state, &old, self.view().conditions())?;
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
        let predict =
            |availability| predict_drain(state, &seen, self.store.now(), node.id, availability);
        let unplaced = predict(Availability::Surge).unplaced;
        let Some((_, why)) = unplaced.first() else {
            return Ok(());
        };

        let mut displaced = predict(Availability::Drain).displaced;
        displaced.sort();
        let why = if displaced.is_empty() {
            why.clone()
        } else {
            format!(
                "{why}; displacing {} would leave too few tasks running",
                listed(&displaced)
            )
        };
        let names = Vec::from_iter(unplaced.iter().map(|(name, _)| name.clone()));
        Err(Status::failed_precondition(format!(
            "cannot drain node {}: {} could not be rescheduled, {why}; add capacity, or use --force to stop them \
             anyway",
            node.description.hostname,
            listed(&names)
        )))
    }
}

fn listed(names: &[String]) -> String {
    match names.split_at_checked(MAX_NAMED_TASKS) {
        Some((first, rest)) if !rest.is_empty() => {
            format!("{} and {} more", first.join(", "), rest.len())
        }
        _ => names.join(", "),
    }
}

/// Refuses a drain that would wait for one of its tasks until the user acts.
fn all_may_stop(state: &State, node: &Node, conditions: Conditions<'_>) -> Result<(), Status> {
    let mut guard = Guard::new(state, conditions);
    let is_external = |name: &String| {
        let copy = state.volume(name).and_then(|it| it.copies.get(&node.id));
        copy.is_some_and(|it| it.is_external() && !it.shared)
    };
    let here = state.tasks_on(node.id);
    for task in here.filter(|it| it.desired <= TaskState::Running && !it.status.state.ended()) {
        let Err(refusal) = guard.check(task, Purpose::Drain) else {
            continue;
        };
        let remedy = match refusal {
            Refusal::DataOnNode(_) if state.volumes_of(task.id).iter().any(is_external) => {
                "skep cannot move that data; use --force to stop the task until the node is active again"
            }
            Refusal::DataOnNode(_) => {
                "use --move-volumes to take it along, or --force to stop the task until the node is active again"
            }
            Refusal::RunsOnce => "wait until it has exited, or use --force to stop it anyway",
            Refusal::LastHealthy => "repair them first, or use --force to stop it anyway",
            Refusal::FailedVersion => {
                "roll the service back first, or use --force to stop it anyway"
            }
            _ => continue,
        };
        let service = state.service(task.service);
        return Err(Status::failed_precondition(format!(
            "cannot drain node {}: {}.{} {refusal}; {remedy}",
            node.description.hostname,
            service.map_or("", |it| &it.spec.name),
            task.slot,
        )));
    }
    Ok(())
}
