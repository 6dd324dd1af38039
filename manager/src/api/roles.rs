//! Demotion and removal of managers.
//!
//! A change that would lose the quorum is rejected before anything is written. A departing leader first transfers
//! leadership, and the new leader completes the removal. A demotion is recorded in `State` immediately; the leader's
//! membership loop then removes the node from the Raft group, and the next leader continues if this one fails.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use skep_proto::ids::{NodeId, RaftId, RequestId};
use skep_proto::node::{Node, NodeSpec};
use tonic::Status;

use super::Control;
use super::nodes::answered;
use crate::raft::{MembershipError, Voting};
use crate::rpc::resolve;
use crate::state::{Answer, Change, State, TurnPhase};

/// Timeout for the Raft membership change that removes a manager.
const DEPARTURE_TIMEOUT: Duration = Duration::from_secs(15);
/// Interval between membership checks.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How a manager leaves the Raft group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Departure {
    /// It becomes a worker.
    Demoted,
    /// It leaves the cluster.
    Left,
    /// It leaves even if the quorum may be lost.
    LeftByForce,
}

impl Control {
    /// Demotes a manager to a worker. It is rejected as a manager from then on, and has left the Raft group when this
    /// returns.
    pub(super) async fn demote(
        &self,
        request: RequestId,
        node: NodeId,
        version: Option<u64>,
        spec: NodeSpec,
    ) -> Result<NodeId, Status> {
        let _guard = self.departures.lock().await;
        let state = self.read().await?;
        if let Some(id) = answered(&state, request)? {
            return self.until_worker(&state, id).await;
        }
        let node = resolve::node(&state, &node.to_string())?;
        let new = Change::PutNode(Arc::new(Node {
            spec,
            version: version.unwrap_or(node.version),
            ..Node::clone(&node)
        }));
        self.depart((request, new), &state, &node, Departure::Demoted)
            .await
    }

    /// Waits for a demoted node to leave the Raft group on a repeated request: the first leader may have failed before
    /// that.
    pub(super) async fn until_worker(&self, state: &State, id: NodeId) -> Result<NodeId, Status> {
        let goes = state.node(id).filter(|node| !node.manages());
        self.until_out(|raft| goes.is_some_and(|it| has_number(it, raft)))
            .await?;
        Ok(id)
    }

    /// Removes a manager from the Raft group and from the cluster.
    pub(super) async fn remove_mgr(
        &self,
        request: RequestId,
        reference: &str,
        force: bool,
    ) -> Result<NodeId, Status> {
        let _guard = self.departures.lock().await;
        let state = self.read().await?;
        if let Some(id) = answered(&state, request)? {
            // The first leader may have failed before the membership change. The node's Raft id was deleted with the
            // node.
            let goes = |raft| !self.store.stale().managers().any(|it| has_number(it, raft));
            return self.until_out(goes).await.map(|()| id);
        }
        let node = resolve::node(&state, reference)?;
        if node.manager.is_none() {
            let name = &node.description.hostname;
            return Err(Status::failed_precondition(format!(
                "node {name} is not a manager"
            )));
        }
        let deletion = Change::DeleteNode {
            node: node.id,
            version: node.version,
        };
        let departure = if force {
            Departure::LeftByForce
        } else {
            Departure::Left
        };
        self.depart((request, deletion), &state, &node, departure)
            .await
    }

    async fn depart(
        &self,
        (request, change): (RequestId, Change),
        state: &State,
        node: &Node,
        departure: Departure,
    ) -> Result<NodeId, Status> {
        if node.manages() {
            self.may_go(state, node, departure).await?;
        }
        if node.manager.is_some() && node.id == self.me {
            // A leader cannot complete its own removal, so the next leader does it.
            let handed = self.consensus.transfer_leader(None).await;
            handed.map_err(|error| Status::unavailable(error.to_string()))?;
            return Err(Status::unavailable("leadership was transferred; try again"));
        }
        self.commit(request, Answer::Node(node.id), vec![change])
            .await?;
        self.until_out(|raft| has_number(node, raft)).await?;
        Ok(node.id)
    }

    /// Rejects a manager's removal if the cluster would lose its quorum.
    async fn may_go(&self, state: &State, node: &Node, departure: Departure) -> Result<(), Status> {
        let name = &node.description.hostname;
        let others = state.managers().filter(|other| other.id != node.id);
        let numbers = others.filter_map(|other| other.manager.as_ref());
        let numbers: BTreeSet<u64> = numbers.map(|manager| manager.raft.0).collect();
        let stays = |id: u64| numbers.contains(&id);
        let members = self.consensus.members();
        let mut voters = members.iter().filter(|(_, votes)| *votes == Voting::Yes);
        if !voters.any(|(it, _)| stays(it.id)) {
            return Err(Status::failed_precondition(match departure {
                Departure::Demoted => format!(
                    "node {name} is the last manager that votes; first promote another node to a manager (skep \
                     node promote NODE) and wait until skep node ls shows it as Reachable"
                ),
                Departure::Left | Departure::LeftByForce => {
                    "this is the last manager: leaving deletes the cluster and all of its state; to do that, use: \
                     skep swarm leave --force"
                        .to_owned()
                }
            }));
        }
        if departure == Departure::Left
            && let Some(share) = crate::plan::fence::unfenced_share(state, node.id)
        {
            return Err(Status::failed_precondition(format!(
                "a task on {name} writes to {share}, and its successor could start before it has stopped; first run: \
                 skep node drain --wait {name}"
            )));
        }
        if departure == Departure::LeftByForce {
            return Ok(());
        }
        // That turn was granted on this manager's vote.
        let turn = state.active_turn().filter(|turn| {
            turn.node != node.id && (TurnPhase::Ready..=TurnPhase::Granted).contains(&turn.phase)
        });
        if let Some(away) = turn.and_then(|turn| state.node(turn.node))
            && away.manages()
            && self.reachable(node)
        {
            return Err(Status::failed_precondition(format!(
                "manager {} has its maintenance turn, and the quorum may depend on node {name}; wait until it has ended",
                away.description.hostname
            )));
        }
        let answered = self
            .consensus
            .roll_call(|voters| voters.retain(|id| stays(*id)));
        answered.await.map_err(|error| match error {
            MembershipError::LosesQuorum { .. } => Status::failed_precondition(format!(
                "without node {name} the cluster would have no quorum: {error}"
            )),
            _ => Status::unavailable(error.to_string()),
        })
    }

    /// Waits until the departing managers have left the Raft group; only then may they stop.
    async fn until_out(&self, goes: impl Fn(RaftId) -> bool) -> Result<(), Status> {
        let begin = Instant::now();
        while self
            .consensus
            .members()
            .iter()
            .any(|(it, _)| goes(RaftId(it.id)))
        {
            if begin.elapsed() > DEPARTURE_TIMEOUT {
                return Err(Status::deadline_exceeded(
                    "the node is no longer a manager, but has not been removed from the Raft group yet; wait until \
                     skep node ls shows the other managers; then, if the node should leave, use: skep swarm leave \
                     --force",
                ));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

fn has_number(node: &Node, raft: RaftId) -> bool {
    node.manager.as_ref().is_some_and(|it| it.raft == raft)
}
