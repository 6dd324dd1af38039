//! The only writer of the state. Pure.
//!
//! `apply` accepts any entry in any order and never panics: a change that conflicts with the state is dropped with a
//! reason. Each submodule validates and writes one kind of object; `index` maintains the indexes.

mod container;
mod drill;
mod file;
mod job;
mod network;
mod node;
mod route;
mod service;
mod task;
mod token;
mod turn;

use std::sync::Arc;

use skep_proto::cluster::Cluster;
use skep_proto::ids::NetworkId;
use skep_proto::image::Image;
use skep_proto::service::Service;
use skep_proto::time::ClusterTime;

use super::{
    AppliedRequest, ApplyError, Change, Dropped, Entry, MAX_IMAGE_NAMES, Mark, Outcome,
    REQUESTS_KEPT, State,
};

impl State {
    /// Applies the log entry at `index`. Replicas that apply the same log reach the same state.
    pub fn apply(&mut self, index: u64, entry: &Entry) -> Outcome {
        self.meta.index = self.meta.index.max(index);
        self.meta.time = self.meta.time.max(entry.time);
        self.forget_requests();
        if let Some(first) = entry.request.and_then(|id| self.requests.get(&id)) {
            return Outcome {
                index,
                dropped: Vec::new(),
                repeated: Some(first.answer.clone()),
            };
        }
        self.note_looked(entry.looked);
        // While a clone exists, each write copies a path through its table. A rejected change writes nothing, so a
        // single change needs no rollback copy.
        let before = (entry.atomic && entry.changes.len() > 1).then(|| self.clone());
        let dropped = self.apply_all(entry);
        if entry.atomic && !dropped.is_empty() {
            if let Some(before) = before {
                *self = before;
            }
        } else if let Some(id) = entry.request {
            let at = self.meta.time;
            self.index.requests.insert((at, id));
            self.requests.insert(
                id,
                AppliedRequest {
                    at,
                    index,
                    answer: entry.answer.clone(),
                },
            );
        }
        Outcome {
            index,
            dropped,
            repeated: None,
        }
    }

    fn apply_all(&mut self, entry: &Entry) -> Vec<Dropped> {
        let mut dropped = Vec::new();
        for (position, change) in entry.changes_in_order().enumerate() {
            let before = self.witness(change);
            let applied = self.check_placement(change, entry);
            if let Err(reason) = applied.and_then(|()| self.apply_one(change, entry)) {
                if !entry.atomic {
                    self.mark_subject(change);
                }
                dropped.push(Dropped { position, reason });
            } else if let Some(before) = before {
                self.record(before, entry);
            }
            self.record_volume_events(entry);
        }
        dropped
    }

    /// Applies one change to a plan's draft state, as part of the entry that will be at `index`.
    pub(crate) fn try_change(
        &mut self,
        index: u64,
        time: ClusterTime,
        change: &Change,
    ) -> Result<(), ApplyError> {
        self.meta.index = self.meta.index.max(index);
        self.meta.time = self.meta.time.max(time);
        let done = self.apply_one(change, &Entry::default());
        self.volumes.events.clear();
        if done.is_err() {
            self.mark_subject(change);
        }
        done
    }

    /// A rejected change writes nothing.
    fn apply_one(&mut self, change: &Change, entry: &Entry) -> Result<(), ApplyError> {
        match change {
            Change::PutCluster(cluster) => self.put_cluster(cluster),
            Change::PutNode(node) => self.put_node(node),
            Change::DeleteNode { node, version } => self.delete_node(*node, *version),
            Change::Turned { node, status } => self.turn_node(*node, status),
            Change::GaveIngress { node, address } => self.give_ingress(*node, *address),
            Change::PutService(service) => self.put_service(Service::clone(service)),
            Change::Revised { service, kept } => self.revise(service, kept),
            Change::PatchService(patch) => {
                let old = self.services.get(&patch.service.id);
                self.put_service(patch.applied_to(old.map(|old| &**old)))
            }
            Change::Progressed {
                service,
                version,
                update,
            } => self.progress(*service, *version, update),
            Change::DeleteService { service, version } => self.delete_service(*service, *version),
            Change::PutTask(task) => self.put_task(task),
            Change::DeleteTask { task, version } => self.delete_task(*task, *version),
            Change::SetDesired { task, desired } => self.set_desired(*task, *desired),
            Change::Replaced { task, revision } => self.replaced(*task, *revision),
            Change::Observed { task, status } => self.observe(*task, status),
            Change::Drained { task } => self.drained(*task),
            Change::Released { task } => self.release(*task),
            Change::PutNetwork(network) => self.put_network(network),
            Change::DeleteNetwork { network, version } => self.delete_network(*network, *version),
            Change::PutEndpoint(endpoint) => self.put_endpoint(endpoint),
            Change::DeleteEndpoint {
                network,
                address,
                version,
            } => self.delete_endpoint(*network, *address, *version),
            Change::PutFile { file, content } => self.put_file(file, content.as_ref()),
            Change::DeleteFile { file, version } => self.delete_file(*file, *version),
            Change::DropContent { file, revision } => self.drop_content(*file, *revision),
            Change::PutToken(stored) => self.put_token(stored),
            Change::DeleteToken { token, version } => self.delete_token(*token, *version),
            Change::PutDrill(drill) => self.put_drill(drill),
            Change::PutImage(image) => self.put_image(image),
            Change::DeleteImage { name } => self.delete_image(name),
            Change::Volume(operation) => self.apply_volume_operation(operation),
            Change::PutJob(id, job) => self.put_job(*id, job, entry),
            Change::AllowFailureLogs(token) => self.allow_failure_logs(*token),
            Change::AddCapacityDrill(drill) => {
                self.add_capacity_drill(drill.clone());
                Ok(())
            }
            Change::SetSuspended(token, suspended) => self.set_suspended(*token, *suspended),
            Change::FilterAllPorts => {
                self.unfiltered_ports.clear();
                Ok(())
            }
            Change::Route(operation) => self.apply_route_operation(operation, entry),
            Change::SetServing(node, since) => self.set_serving(*node, *since),
            Change::SetCondition(node, condition) => self.set_condition(*node, condition),
            Change::SetTaskCondition(id, condition) => {
                self.set_task_condition(*id, *condition);
                Ok(())
            }
            Change::SetUpdateCondition(id, condition) => {
                self.set_update_condition(*id, *condition);
                Ok(())
            }
            Change::PutTurn(turn) => self.put_turn(turn, entry),
            Change::Stack(change) => self.change_stacks(&change.0),
            Change::SetEncryption(setting) => self.set_encryption(*setting),
            Change::Webhook(change) => self.change_webhook(change),
            Change::Backup(change) => self.change_backups(change),
        }
    }

    fn put_cluster(&mut self, cluster: &Arc<Cluster>) -> Result<(), ApplyError> {
        let current = self.cluster.as_ref().map(|cluster| cluster.version);
        check_version(|| "the cluster".into(), cluster.version, current)?;
        let mut cluster = Cluster::clone(cluster);
        cluster.version = self.meta.index;
        if let Some(old) = self.cluster.replace(Arc::new(cluster)) {
            self.track_cluster(&old);
            self.keep_ports_open(&old);
        }
        self.mark(Mark::Cluster);
        Ok(())
    }

    /// A worker may only add new names, up to a limit.
    fn put_image(&mut self, image: &Arc<Image>) -> Result<(), ApplyError> {
        if image.named_by.is_some() {
            if self.images.contains_key(&image.name) {
                let object = format!("image \"{}\"", image.name);
                return Err(ApplyError::Exists { object });
            }
            let its = |it: &&Arc<Image>| it.named_by == image.named_by;
            if self.images.values().filter(its).count() >= MAX_IMAGE_NAMES {
                return Err(ApplyError::TooMany {
                    what: "image names from this node",
                    most: MAX_IMAGE_NAMES,
                });
            }
        }
        self.images.insert(image.name.clone(), image.clone());
        Ok(())
    }

    fn delete_image(&mut self, name: &str) -> Result<(), ApplyError> {
        let gone = self.images.remove(name);
        gone.map(drop).ok_or_else(|| ApplyError::Missing {
            object: format!("image \"{name}\""),
        })
    }

    fn forget_requests(&mut self) {
        while let Some((at, id)) = self.index.requests.get_min().copied() {
            if self.meta.time.since(at) <= REQUESTS_KEPT {
                return;
            }
            self.index.requests.remove(&(at, id));
            self.requests.remove(&id);
        }
    }

    fn note_looked(&mut self, looked: Option<u64>) {
        let Some(looked) = looked.filter(|looked| *looked > self.meta.looked) else {
            return;
        };
        self.meta.looked = looked;
        // Rebuild the map, since nearly all marks are removed.
        let unseen = self.marks.iter().filter(|(_, at)| **at > looked);
        self.marks = unseen.map(|(mark, at)| (*mark, *at)).collect();
    }

    /// Marks an object as dirty, so that the planner visits it again.
    pub(super) fn mark(&mut self, mark: Mark) {
        self.marks.insert(mark, self.meta.index);
    }

    /// Bumps the revision of `network` after a change to its view.
    pub(super) fn touch(&mut self, network: NetworkId) {
        if self.networks.contains_key(&network) {
            self.revisions.insert(network, self.meta.index);
        }
    }

    /// Marks the subject of a dropped change as dirty, because its plan assumed that the change would apply.
    fn mark_subject(&mut self, change: &Change) {
        let of_task = |id: &_| {
            self.task(*id)
                .map(|task| Mark::Slot(task.service, task.slot))
        };
        let mark = match change {
            Change::PutCluster(_) => Some(Mark::Cluster),
            Change::PutNode(node) => Some(Mark::Node(node.id)),
            Change::DeleteNode { node, .. }
            | Change::Turned { node, .. }
            | Change::GaveIngress { node, .. } => Some(Mark::Node(*node)),
            Change::PutService(service) | Change::Revised { service, .. } => {
                Some(Mark::Service(service.id))
            }
            Change::PatchService(patch) => Some(Mark::Service(patch.service.id)),
            Change::DeleteService { service, .. } | Change::Progressed { service, .. } => {
                Some(Mark::Service(*service))
            }
            Change::PutTask(task) => Some(Mark::Slot(task.service, task.slot)),
            Change::DeleteTask { task, .. }
            | Change::SetDesired { task, .. }
            | Change::Replaced { task, .. }
            | Change::Observed { task, .. }
            | Change::Drained { task }
            | Change::Released { task } => of_task(task),
            Change::PutNetwork(network) => Some(Mark::Network(network.id)),
            Change::DeleteNetwork { network, .. } => Some(Mark::Network(*network)),
            // The planner does not look for marks of other objects.
            _ => None,
        };
        if let Some(mark) = mark {
            self.mark(mark);
        }
    }
}

/// Checks that a change based on version `made_from` (0 for a new object) matches the current version.
fn check_version(
    object: impl Fn() -> String,
    made_from: u64,
    current: Option<u64>,
) -> Result<(), ApplyError> {
    match current {
        None if made_from == 0 => Ok(()),
        None => Err(ApplyError::Missing { object: object() }),
        Some(current) if made_from == current => Ok(()),
        Some(_) if made_from == 0 => Err(ApplyError::Exists { object: object() }),
        Some(current) => Err(ApplyError::Stale {
            object: object(),
            made_from,
            current,
        }),
    }
}
