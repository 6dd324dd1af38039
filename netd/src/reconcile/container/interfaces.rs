//! Attaches standalone containers, and changes their networks while they run.
//!
//! An interface on an overlay exists only while the managers' view shows its address, so that an address that they have
//! freed is never used here.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use skep_proto::assignment::AssignedAttachment;
use skep_proto::endpoint::{BRIDGE_ID, MacAddress};
use skep_proto::ids::{NetworkId, TaskId};
use skep_proto::view::View;

use super::attach::{InterfaceOptions, VIEW_TIMEOUT, networks_of, shows};
use crate::current_view::CurrentView;
use crate::error::NetError;
use crate::kernel::Kernel;
use crate::names::{interface, task_ns};
use crate::reconcile::{Acks, Inner, Netd, ports};
use crate::record::{self, EndpointRecord, HostPort, Record, record_of};
use crate::step::Step;

/// A change to the networks of a running container.
#[derive(Clone, Debug)]
pub enum InterfaceChange {
    /// Adds an interface, unless it has one on that network.
    Add(AssignedAttachment, Option<MacAddress>),
    /// Puts it on the default bridge.
    AddDefaultBridge(Option<MacAddress>),
    /// Takes it off a network, which may be the default bridge.
    Remove(NetworkId),
}

/// The networks that a container is attached to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Interfaces {
    /// Whether it is on the default bridge.
    pub default_bridge: bool,
    /// Its addresses on user-defined bridges.
    pub bridges: BTreeMap<NetworkId, Ipv4Addr>,
    /// Its addresses on overlays.
    pub overlays: BTreeMap<NetworkId, Ipv4Addr>,
}

impl InterfaceOptions {
    pub(crate) fn apply(&self, record: &mut Record, local: &View) {
        let mac = |network| self.macs.get(&network).map(|it| it.0);
        for endpoint in &mut record.plugs {
            endpoint.mac = mac(endpoint.network);
            let mut bridges = local.networks.iter();
            let bridge = bridges.find(|bridge| bridge.id == endpoint.network);
            endpoint.granted = bridge.is_none();
            endpoint.gateway = bridge
                .filter(|bridge| !bridge.internal)
                .map(|bridge| bridge.gateway);
        }
        (record.default_bridge, record.egress_mac) = (self.default_bridge, mac(BRIDGE_ID));
        record.outside = has_egress(record);
    }
}

fn has_egress(record: &Record) -> bool {
    record.default_bridge || record.plugs.iter().any(|it| !it.internal)
}

/// Returns the first interface name that a container does not use.
fn free_name(task: TaskId, record: &Record) -> String {
    let used: Vec<String> = record.interfaces(task).map(|(name, ..)| name).collect();
    let mut names = (0..=used.len()).map(interface);
    names.find(|it| !used.contains(it)).unwrap_or_default()
}

impl Inner {
    /// Returns a container's record, with an egress interface whose name stays when its endpoints change.
    fn record_to_change(&self, task: TaskId) -> Result<Record, NetError> {
        let attached = self
            .tasks
            .get(&task)
            .ok_or(NetError::NotAttached { task })?;
        let mut record = attached.record.clone();
        record.egress_device = Some(record.egress_name());
        Ok(record)
    }
}

impl<K: Kernel> Netd<K> {
    /// Like [`Self::attach`], for a standalone container. It has egress only if one of its networks does.
    ///
    /// # Errors
    /// As for [`Self::attach`].
    pub async fn attach_standalone(
        &self,
        task: TaskId,
        attachments: &[AssignedAttachment],
        options: &InterfaceOptions,
        (ports, spec): (&[HostPort], &skep_proto::spec::ContainerSpec),
    ) -> Result<(), NetError> {
        let wanted = super::attach::Wanted {
            attachments,
            options: Some(options),
            is_ipv4_only: spec.is_ipv4_only(),
        };
        self.attach_as(task, None, wanted, ports, &spec.dns).await
    }

    /// Returns the networks of a container, or `None` if it is not attached.
    pub async fn interfaces(&self, task: TaskId) -> Option<Interfaces> {
        let inner = self.inner.lock().await;
        let record = &inner.tasks.get(&task)?.record;
        let addresses = |granted| {
            let endpoints = record.plugs.iter().filter(|it| it.granted == granted);
            endpoints
                .map(|it| (it.network, it.address.addr()))
                .collect()
        };
        Some(Interfaces {
            default_bridge: record.default_bridge,
            bridges: addresses(false),
            overlays: addresses(true),
        })
    }

    /// Changes the networks of an attached container. Connections on its other networks continue, and a task keeps the
    /// egress of its service.
    ///
    /// # Errors
    /// Fails if the network does not arrive in time, or on a kernel error. Remove an interface that could not be added.
    pub async fn change_interfaces(
        &self,
        task: TaskId,
        change: InterfaceChange,
    ) -> Result<(), NetError> {
        if let InterfaceChange::Add(attachment, _) = &change {
            let late = tokio::time::Instant::now() + VIEW_TIMEOUT;
            self.await_networks(task.to_standalone(), std::slice::from_ref(attachment), late)
                .await?;
        }
        let mut inner = self.inner.lock().await;
        let current = self.view.borrow().clone().unwrap_or_default();
        let mut record = inner.record_to_change(task)?;
        let before = record.clone();
        match change {
            InterfaceChange::Add(attachment, _) if record.scope().contains(&attachment.network) => {
            }
            InterfaceChange::Add(attachment, mac) => {
                let endpoint = self
                    .new_endpoint(&mut inner, task, &current, (attachment, mac))
                    .await?;
                let device = free_name(task, &record);
                record
                    .plugs
                    .extend(endpoint.map(|it| EndpointRecord { device, ..it }));
            }
            InterfaceChange::AddDefaultBridge(mac) => {
                (record.default_bridge, record.egress_mac) = (true, mac.map(|it| it.0));
            }
            InterfaceChange::Remove(BRIDGE_ID) => {
                (record.default_bridge, record.egress_mac) = (false, None)
            }
            InterfaceChange::Remove(network) => record.plugs.retain(|it| it.network != network),
        }
        if task.is_standalone() {
            record.outside = has_egress(&record);
        }
        if record == before {
            return Ok(());
        }
        let changed = self
            .replace_record(&mut inner, task, record, &current)
            .await;
        let served = self.serve_changed(&mut inner, task, &current).await;
        let record = changed.and_then(|record| served.map(|()| record))?;
        drop(inner);
        self.await_carriers(task, &record).await
    }

    async fn new_endpoint(
        &self,
        inner: &mut Inner,
        task: TaskId,
        current: &CurrentView,
        (attachment, mac): (AssignedAttachment, Option<MacAddress>),
    ) -> Result<Option<EndpointRecord>, NetError> {
        let options = InterfaceOptions {
            macs: BTreeMap::from_iter(mac.map(|it| (attachment.network, it))),
            ..InterfaceOptions::default()
        };
        let attachments = [attachment];
        let local = self.prepare_bridges(inner, &attachments).await?;
        let networks = networks_of(&attachments, current, &local)?;
        inner.check_encryption(task, &networks)?;
        let mut alone = record_of(&networks, &[]);
        options.apply(&mut alone, &local);
        inner
            .usage
            .choose_ports(&mut alone, self.config.dedicated_ports);
        Ok(alone.plugs.pop())
    }

    /// Deletes and creates interfaces until a container has those of `record`, and returns the completed record.
    async fn replace_record(
        &self,
        inner: &mut Inner,
        task: TaskId,
        mut record: Record,
        current: &CurrentView,
    ) -> Result<Record, NetError> {
        let old = inner.record_to_change(task)?;
        // The name of its port says whether it is on the default bridge.
        let egress = |it: &Record| (it.outside, it.default_bridge, it.egress_mac);
        let egress_changes = egress(&old) != egress(&record);
        let mut gone = old.clone();
        gone.plugs.retain(|it| !record.plugs.contains(it));
        gone.way_out = old.way_out.filter(|_| egress_changes);
        let failed = |source| NetError::Detach { task, source };
        self.cut(inner, task, &gone).await.map_err(failed)?;
        let steps = gone
            .interfaces(task)
            .map(|(name, ..)| Step::DeleteLink { name });
        let steps: Vec<Step> = steps.collect();
        self.run_while_there(&task_ns(&task.to_string()), steps)
            .await
            .map_err(failed)?;
        record.way_out = record
            .way_out
            .filter(|_| record.outside || !task.is_standalone());
        let needs_egress = record.outside && task.is_standalone();
        if needs_egress && record.way_out.is_none() {
            record.egress_device = Some(free_name(task, &record));
        }
        let mut created = Ok(());
        if needs_egress && (egress_changes || record.way_out.is_none()) {
            let mut chosen = record.clone();
            inner
                .usage
                .choose_ports(&mut chosen, self.config.dedicated_ports);
            record.shared_egress = chosen.shared_egress;
            created = self.add_egress(inner, task, &mut record, current).await;
        }
        self.keep_record(inner, task, &record)?;
        let local = std::sync::Arc::clone(&self.local.borrow());
        for endpoint in record.plugs.iter().filter(|it| !old.plugs.contains(it)) {
            let mut all = current.view.networks.iter().chain(&local.networks);
            let Some(network) = all.find(|it| it.id == endpoint.network) else {
                continue;
            };
            let wire = inner.overlay_wire(task, endpoint, network, current);
            let added = self.add_endpoint(&wire, endpoint).await;
            added.map_err(|source| NetError::Attach {
                task,
                network: network.name.clone(),
                source,
            })?;
        }
        created.map(|()| record)
    }

    /// Replaces a container's record. Its resolver and its rules follow when it is next served.
    fn keep_record(
        &self,
        inner: &mut Inner,
        task: TaskId,
        record: &Record,
    ) -> Result<(), NetError> {
        if let Some(attached) = inner.tasks.get_mut(&task) {
            inner.usage.remove(&attached.record);
            inner.usage.add(record);
            (attached.record, attached.programmed) = (record.clone(), None);
            if let Some(resolver) = attached.resolver.take() {
                self.reuse_dns_sockets(task, resolver.sockets());
            }
        }
        record::store(&self.config.records, task, record)
    }

    async fn serve_changed(
        &self,
        inner: &mut Inner,
        task: TaskId,
        current: &CurrentView,
    ) -> Result<(), NetError> {
        if let Some(attached) = inner.tasks.get_mut(&task) {
            self.serve_task(task, attached, &current.view).await?;
        }
        self.published
            .open(&ports::wanted(&current.view, &inner.tasks))
            .await;
        self.program_node(inner, &current.view).await?;
        self.grant_ipv6(inner, task).await?;
        self.reselect_backends(inner).await;
        self.remove_unused(inner, &current.view, &mut Acks::default())
            .await;
        Ok(())
    }

    /// Deletes the overlay interfaces of standalone containers that a view does not show. Egress and ports stay.
    pub(crate) async fn drop_revoked(&self, inner: &mut Inner, view: &View, acks: &mut Acks) {
        let is_kept = |task: TaskId, it: &EndpointRecord| {
            !it.granted || shows(view, task.to_standalone(), it.network, it.address.addr())
        };
        let tasks = inner.tasks.iter();
        let tasks =
            tasks.filter(|(task, it)| !it.record.plugs.iter().all(|it| is_kept(**task, it)));
        let tasks: Vec<TaskId> = tasks.map(|(task, _)| *task).collect();
        for task in tasks {
            let Ok(mut record) = inner.record_to_change(task) else {
                continue;
            };
            tracing::warn!(container.id = %task, "disconnecting a container from an overlay on which it has no address any more");
            record.plugs.retain(|it| is_kept(task, it));
            let replaced = self
                .replace_record(inner, task, record, &CurrentView::default())
                .await;
            acks.failures.extend(replaced.err());
        }
    }
}
