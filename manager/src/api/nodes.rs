//! Commands for nodes, managers and join tokens.

use std::collections::BTreeSet;
use std::sync::Arc;

use skep_proto::cluster::{Cluster, JoinSecrets};
use skep_proto::ids::{NodeId, RequestId};
use skep_proto::node::{ManagerStatus, Node, NodeSpec, NodeState, Role};
use skep_proto::time::WallTime;
use skep_proto::validate;
use tonic::Status;

use super::Control;
use crate::plan::{fence, level, standby_copy};
use crate::raft::Voting;
use crate::rpc::{errors, resolve};
use crate::state::{Answer, Change, State};

impl Control {
    /// Changes a node's role, labels or availability.
    pub(super) async fn update_nod(
        &self,
        request: RequestId,
        reference: &str,
        version: Option<u64>,
        spec: NodeSpec,
    ) -> Result<NodeId, Status> {
        let state = self.read().await?;
        if let Some(id) = answered(&state, request)? {
            return self.until_worker(&state, id).await;
        }
        let old = resolve::node(&state, reference)?;
        if old.spec == spec {
            return Ok(old.id);
        }
        validate::labels("--label-add", &spec.labels, Some(&old.spec.labels))
            .map_err(|error| errors::invalid(&error))?;
        if !spec.name.is_empty() && spec.name != old.spec.name {
            check_name(&state, old.id, &spec.name)?;
        }
        if (old.spec.role, spec.role) == (Role::Manager, Role::Worker) {
            return self.demote(request, old.id, version, spec).await;
        }
        if old.spec.role != spec.role && old.status.state == NodeState::Down {
            return Err(Status::failed_precondition(format!(
                "cannot promote node {0}: it is down, and a manager that does not answer cannot vote; start its \
                 daemon, wait until skep node ls shows it as Ready, then retry: skep node promote {0}",
                old.description.hostname
            )));
        }
        if (old.spec.role, spec.role) == (Role::Worker, Role::Manager) {
            let cluster = self.cluster(&state)?;
            let refused = level::too_old_to_manage(&cluster, old.description.level);
            refused.map_or(Ok(()), |why| Err(Status::failed_precondition(why)))?;
        }
        let new = Node {
            spec,
            version: version.unwrap_or(old.version),
            ..Node::clone(&old)
        };
        self.commit(
            request,
            Answer::Node(old.id),
            vec![Change::PutNode(Arc::new(new))],
        )
        .await?;
        Ok(old.id)
    }

    /// Removes a worker that is down, or with `force` any worker. The node's connections are rejected afterwards.
    pub(super) async fn remove_nod(
        &self,
        request: RequestId,
        reference: &str,
        force: bool,
    ) -> Result<NodeId, Status> {
        let state = self.read().await?;
        if let Some(id) = answered(&state, request)? {
            return Ok(id);
        }
        let node = resolve::node(&state, reference)?;
        let name = &node.description.hostname;
        if node.spec.role == Role::Worker && node.manager.is_some() {
            return Err(Status::unavailable(format!(
                "node {name} was a manager and has not been removed from the Raft group yet; try again"
            )));
        }
        if node.spec.role == Role::Manager {
            return Err(Status::failed_precondition(format!(
                "node {name} is a manager; demote it first (skep node demote {name}), or run skep swarm leave on \
                 that node"
            )));
        }
        if node.status.state == NodeState::Up && !force {
            if !self.live.present(node.id) {
                // It may have just left, and then counts as down in a moment.
                return Err(Status::unavailable(format!(
                    "node {name} is not connected, but does not count as down yet; try again, or use --force"
                )));
            }
            return Err(Status::failed_precondition(format!(
                "node {name} is up; run skep swarm leave on that node first, or use --force"
            )));
        }
        let mut sources = standby_copy::active(&state).filter(|copy| copy.source == node.id);
        if !force && sources.any(|copy| fence::unstoppable_writer(&state, copy).is_some()) {
            return Err(Status::failed_precondition(format!(
                "a task on {name} may still write to a volume with a standby copy; make sure that the machine is off, and use --force"
            )));
        }
        let stranded = fence::stranded_without(&state, node.id).next();
        if let Some(task) = stranded.filter(|_| !force) {
            let service = state
                .service(task.service)
                .map_or("", |service| &service.spec.name);
            let lost = task.node.and_then(|lost| state.node(lost));
            let lost = lost.map_or("the node that was removed before", |lost| {
                &lost.description.hostname
            });
            return Err(Status::failed_precondition(format!(
                "without {name}, too few nodes would be left to tell when {service}.{} has stopped writing; \
                 make sure that {lost} is off, and use --force",
                task.slot
            )));
        }

        let mut changes = fence::end_stranded(&state, node.id, WallTime::now());
        changes.push(Change::DeleteNode {
            node: node.id,
            version: node.version,
        });
        self.commit(request, Answer::Node(node.id), changes).await?;
        Ok(node.id)
    }

    /// Whether the leader can reach a manager and counts its vote.
    pub(super) fn reachable(&self, node: &Node) -> bool {
        let votes = |manager: &ManagerStatus| {
            let members = self.consensus.members();
            let mut voters = members.iter().filter(|(_, votes)| *votes == Voting::Yes);
            voters.any(|(it, _)| it.id == manager.raft.0)
        };
        let answers = |manager: &ManagerStatus| self.consensus.answers(manager.raft.0);
        let manager = node.manager.as_ref();
        manager.is_some_and(|manager| votes(manager) && answers(manager))
    }

    /// Regenerates the join secrets of the roles in `rotate` and returns the cluster.
    pub(super) async fn tokens(
        &self,
        request: RequestId,
        rotate: BTreeSet<Role>,
    ) -> Result<Arc<Cluster>, Status> {
        let state = self.read().await?;
        let old = self.cluster(&state)?;
        if rotate.is_empty() || state.answered(request).is_some() {
            return Ok(old);
        }
        let fresh = |role: Role, kept: [u8; 16]| {
            if rotate.contains(&role) {
                rand::random()
            } else {
                kept
            }
        };
        let tokens = JoinSecrets {
            worker: fresh(Role::Worker, old.tokens.worker),
            manager: fresh(Role::Manager, old.tokens.manager),
        };
        let new = Cluster {
            tokens,
            ..Cluster::clone(&old)
        };
        self.commit(
            request,
            Answer::Cluster(old.id),
            vec![Change::PutCluster(Arc::new(new))],
        )
        .await?;
        self.cluster(&self.store.stale())
    }
}

/// A name must not take references away from another node.
fn check_name(state: &State, id: NodeId, name: &str) -> Result<(), Status> {
    validate::name("name", name).map_err(|error| errors::invalid(&error))?;
    let mut others = state.nodes().filter(|it| it.id != id);
    let has_it = |it: &&Arc<Node>| {
        it.spec.name == name || it.description.hostname == name || it.id.to_string() == name
    };
    others.find(has_it).map_or(Ok(()), |other| {
        Err(Status::already_exists(format!(
            "the name \"{name}\" refers to node {} already; choose another",
            other.id
        )))
    })
}

pub(super) fn answered(state: &State, request: RequestId) -> Result<Option<NodeId>, Status> {
    match state.answered(request).map(|answered| &answered.answer) {
        None => Ok(None),
        Some(Answer::Node(id)) => Ok(Some(*id)),
        Some(_) => Err(Status::invalid_argument(
            "the request id was used for another command",
        )),
    }
}
