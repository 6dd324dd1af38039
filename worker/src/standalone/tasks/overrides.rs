//! What a user has changed of a task's container: its name, its resources and further networks.
//!
//! They are its record in the table, so the operations on standalone containers apply to them. They end with the task.

use std::sync::Arc;

use futures_util::FutureExt;
use skep_proto::endpoint::{EndpointConfig, is_default_bridge};
use skep_proto::network::Predefined;
use skep_proto::spec::{ContainerSpec, TaskSpec};
use skep_proto::standalone::StandaloneOptions;

use super::TaskContainer;
use crate::containers::record::Record;
use crate::standalone::connections::NO_NETWORK;
use crate::standalone::record::Loaded;
use crate::standalone::{Entry, Error, Owner, StandaloneRunner, off_runtime, warn};

pub(super) fn copy_resources(from: &TaskSpec, to: &mut TaskSpec) {
    (to.limits, to.reservations) = (from.limits, from.reservations);
    to.container.cgroup.clone_from(&from.container.cgroup);
}

impl TaskContainer {
    /// Returns a record that changes nothing.
    pub(super) fn plain_record(&self) -> Result<Record, Error> {
        let own = self.spec()?;
        let mut task = TaskSpec::new(ContainerSpec::new(own.container.image.name.clone()));
        copy_resources(&own, &mut task);
        task.container.hostname = own.container.hostname;
        let options = StandaloneOptions {
            network: NO_NETWORK,
            ..StandaloneOptions::default()
        };
        Ok(Record::new(
            self.assigned()?.container_name(),
            task,
            options,
        ))
    }

    /// Returns its entry with a record, which is stored only once it is changed.
    pub(crate) async fn recorded(&self) -> Result<Arc<Entry>, Error> {
        // The engine drops the record when the task is gone.
        self.node.perform(|_| async { Ok(()) }).await?;
        let table = &self.node.shared.table;
        Ok(table.add_record(self.id, self.plain_record()?, None))
    }

    /// Whether it has exited, and so has left this network of its service already.
    pub(crate) fn has_left(&self, reference: &str) -> bool {
        let Some(assigned) = self.assigned().ok().filter(|_| self.run.ended().is_some()) else {
            return false;
        };
        let assignment = self.sources.assignment.borrow().clone();
        let mut known = assignment
            .iter()
            .flat_map(|assignment| &assignment.view.networks);
        let named = known.find(|network| network.name == reference);
        let id = Predefined::named(reference)
            .map(Predefined::id)
            .or(named.map(|network| network.id))
            .or(reference.parse().ok());

        let mut own = assigned.spec.networks.iter();
        own.any(|used| Some(used.network) == id)
    }

    /// Returns its entry for a change of the network `used`, unless only its service can make that change.
    pub(crate) async fn entry_for_network(
        &self,
        used: &EndpointConfig,
    ) -> Result<Arc<Entry>, Error> {
        let (assigned, reference) = (self.assigned()?, &used.network);
        let assignment = self.sources.assignment.borrow().clone();
        let known = assignment.iter().flat_map(|it| &it.view.networks);
        let is_own = known
            .filter(|it| assigned.attachments.iter().any(|own| own.network == it.id))
            .any(|it| it.name == *reference || it.id.to_string() == *reference);
        let reason = if is_own {
            "is on that network through its service; to leave it, use: docker service update --network-rm"
        } else if assigned.spec.predefined_network().is_some() {
            "is on the network host or none, which cannot be combined with others"
        } else if is_default_bridge(reference) || !used.links.is_empty() {
            "belongs to a task, which cannot use the default bridge or links; use another bridge, and aliases"
        } else {
            return self.recorded().await;
        };
        Err(self.conflict(reason))
    }
}

impl StandaloneRunner {
    /// Reads the overrides of a previous daemon. Without them, a container is shown as its service describes it.
    pub(in crate::standalone) async fn recover_overrides(&self) {
        let records = self.shared.config.records(Owner::Task);
        let found = off_runtime(move || records.read().map_err(Error::failed)).await;
        let found = found.inspect_err(
            |error| tracing::warn!(%error, "cannot read the changes to the containers of tasks"),
        );
        for (id, loaded) in found.unwrap_or_default() {
            let Loaded::Container(record) = loaded else {
                tracing::warn!(task.id = %id, "the record of the changes to a task's container is damaged");
                continue;
            };
            self.recover_bridges(id, &record).await;
            self.shared.table.add_record(id, *record, None);
        }
    }

    /// Frees the bridge addresses of tasks that have exited, and all that is left of those that the agent has removed.
    pub(in crate::standalone) async fn maintain_overrides(self: &Arc<Self>) {
        let recorded = self.shared.table.recorded().into_iter();
        for entry in recorded.filter(|entry| entry.owner() == Owner::Task) {
            let Some(_turn) = entry.turn().now_or_never() else {
                continue;
            };
            let (id, text) = (entry.id, entry.id.to_string());
            let is_member = self.shared.bridges.lock().members.contains_key(&id);
            // A task whose container was started again has freed its image. Its directories stay until the agent removes it.
            let store = &self.shared.config.store;
            if store.used_by(&text).is_none() && !store.was_mounted(id) {
                warn(
                    id,
                    "cannot clean up after a task; retrying",
                    self.forget_overrides(&entry).await,
                );
            } else if is_member && self.netd.interfaces(id).await.is_none() {
                self.update_member(id, None).await;
            }
        }
    }

    /// Drops the overrides of a task, and its container if a user has started that again.
    pub(super) async fn forget_overrides(self: &Arc<Self>, entry: &Entry) -> Result<(), Error> {
        let (id, records) = (entry.id, self.shared.config.records(Owner::Task));
        if let Some(started) = self.taken_over(id) {
            self.remove(&started, true, false).await?;
        }
        off_runtime(move || records.delete(id).map_err(Error::failed)).await?;
        self.update_member(id, None).await;
        self.shared.table.remove_record(id);
        entry.clients.lock().clear();
        Ok(())
    }
}
