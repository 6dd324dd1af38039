//! Attaches a container to its networks.
//!
//! An attachment that fails partway is rolled back, so a task is either on all its networks or on none.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ipnet::Ipv4Net;
use skep_proto::assignment::AssignedAttachment;
use skep_proto::endpoint::MacAddress;
use skep_proto::ids::{NetworkId, TaskId};
use skep_proto::spec::{DnsConfig, Protocol};
use skep_proto::view::{NetworkView, View};

use crate::current_view::CurrentView;
use crate::descriptors;
use crate::error::NetError;
use crate::kernel::{Kernel, KernelError};
use crate::load_balancing::backend_subset::Samples;
use crate::names::{Ns, SHARED_PARENT, SHARED_PORT, task_ns};
use crate::plan::{self, Wire, host};
use crate::reconcile::{AttachedTask, Inner, Netd, ports};
use crate::record::{self, EndpointRecord, HostPort, Record, record_of};
use crate::step::Step;

/// How long a task waits for a view that contains its network. The same manager sends both, but a view with
/// thousands of ports takes seconds to apply on a busy node.
pub(crate) const VIEW_TIMEOUT: Duration = Duration::from_secs(30);

/// How a container is to be connected.
#[derive(Clone, Copy)]
pub(crate) struct Wanted<'a> {
    pub attachments: &'a [AssignedAttachment],
    /// Only for a standalone container.
    pub options: Option<&'a InterfaceOptions>,
    pub is_ipv4_only: bool,
}

/// What only the interfaces of a standalone container have.
#[derive(Clone, Debug, Default)]
pub struct InterfaceOptions {
    /// Whether it is on the default bridge.
    pub default_bridge: bool,
    /// The MACs that the user chose, by network.
    pub macs: BTreeMap<NetworkId, MacAddress>,
}

/// Whether the view gives a container this address.
pub(super) fn shows(view: &View, task: TaskId, network: NetworkId, address: Ipv4Addr) -> bool {
    let networks = view.networks.iter().filter(|it| it.id == network);
    let mut endpoints = networks.flat_map(|it| &it.endpoints);
    endpoints.any(|it| (it.task, it.address) == (task, address))
}

/// Refuses a task that would use the daemon's reserve of file descriptors.
fn check_descriptors(task: TaskId) -> Result<(), NetError> {
    let limit = descriptors::limit();
    match descriptors::has_spare(limit) {
        true => Ok(()),
        false => Err(NetError::TaskLimit { task, limit }),
    }
}

impl<K: Kernel> Netd<K> {
    /// Creates a task's network namespace with loopback up, and returns the path it is pinned at. May be called long
    /// before the task is attached.
    ///
    /// # Errors
    /// Fails on a kernel error.
    pub async fn prepare_netns(&self, task: TaskId) -> Result<PathBuf, NetError> {
        check_descriptors(task)?;
        let ns = task_ns(&task.to_string());
        let made = self.kernel.make_namespace(&ns).await;
        made.map_err(|source| NetError::Prepare { task, source })?;
        Ok(self.kernel.path_of(&ns))
    }

    /// Returns the path of the node's own network namespace, for a container that shares it.
    pub fn host_netns(&self) -> PathBuf {
        self.kernel.path_of(&Ns::Host)
    }

    /// Attaches a task: creates `eth0` and up in the order of `attachments`, then sets up egress, DNS and VIPs. Uses
    /// the prepared namespace, or `netns` if the container has its own. The servers in `dns`, if any, replace the
    /// node's resolvers for external names.
    ///
    /// # Errors
    /// Fails if a network does not arrive in time, or on a kernel error; nothing is left attached then.
    pub async fn attach(
        &self,
        task: TaskId,
        netns: Option<OwnedFd>,
        attachments: &[AssignedAttachment],
        ports: &[HostPort],
        dns: &DnsConfig,
    ) -> Result<(), NetError> {
        let wanted = Wanted {
            attachments,
            options: None,
            is_ipv4_only: false,
        };
        self.attach_as(task, netns, wanted, ports, dns).await
    }

    /// Like [`Self::attach`], with what the task's spec says about DNS and IPv6.
    ///
    /// # Errors
    /// As for [`Self::attach`].
    pub async fn attach_task(
        &self,
        task: TaskId,
        attachments: &[AssignedAttachment],
        ports: &[HostPort],
        spec: &skep_proto::spec::ContainerSpec,
    ) -> Result<(), NetError> {
        let wanted = Wanted {
            attachments,
            options: None,
            is_ipv4_only: spec.is_ipv4_only(),
        };
        self.attach_as(task, None, wanted, ports, &spec.dns).await
    }

    pub(crate) async fn attach_as(
        &self,
        task: TaskId,
        netns: Option<OwnedFd>,
        wanted @ Wanted { attachments, .. }: Wanted<'_>,
        ports: &[HostPort],
        dns: &DnsConfig,
    ) -> Result<(), NetError> {
        let late = tokio::time::Instant::now() + VIEW_TIMEOUT;
        let mut current = self.await_networks(task, attachments, late).await?;
        let ns = task_ns(&task.to_string());
        let ready = match netns {
            Some(fd) => self.kernel.pin_namespace(&ns, fd).await,
            None => self.kernel.make_namespace(&ns).await,
        };
        ready.map_err(|source| NetError::Prepare { task, source })?;
        let attached = loop {
            match self.attach_all(task, current, wanted, ports, dns).await {
                // The awaited view was stale, and a newer one without the network arrived before the lock was acquired.
                // Wait for the view that adds the network again.
                Err(NetError::UnknownNetwork { .. }) => {
                    match self.await_networks(task, attachments, late).await {
                        Ok(newer) => current = newer,
                        Err(error) => break Err(error),
                    }
                }
                attached => break attached,
            }
        };
        let done = match attached {
            // Wait without the lock, so that other tasks can proceed.
            Ok(record) => self.await_carriers(task, &record).await,
            Err(error) => Err(error),
        };
        if done.is_err()
            && let Err(error) = self.detach(task).await
        {
            tracing::warn!(task.id = %task, %error, "cannot roll back a failed network attachment");
        }
        done
    }

    /// Waits until every network was programmed, and until the view shows the addresses of a standalone container.
    pub(crate) async fn await_networks(
        &self,
        task: TaskId,
        attachments: &[AssignedAttachment],
        late: tokio::time::Instant,
    ) -> Result<CurrentView, NetError> {
        let missing = |current: &CurrentView| -> Option<NetworkId> {
            let known = |it: &AssignedAttachment| match task.is_standalone() {
                true => {
                    self.is_local(it.network)
                        || shows(&current.assigned, task, it.network, it.address)
                }
                false => current
                    .view
                    .networks
                    .iter()
                    .any(|network| network.id == it.network),
            };
            attachments
                .iter()
                .find(|it| !known(it))
                .map(|it| it.network)
        };
        let mut views = self.view.subscribe();
        let all = views.wait_for(|current| {
            current
                .as_ref()
                .map_or(attachments.is_empty(), |current| missing(current).is_none())
        });
        let came = tokio::time::timeout_at(late, all).await;
        if let Ok(Ok(current)) = came {
            return Ok(current.clone().unwrap_or_default());
        }
        let now = self.view.borrow().clone().unwrap_or_default();
        let network = missing(&now).unwrap_or(NetworkId::new(0));
        Err(NetError::UnknownNetwork {
            network,
            seconds: VIEW_TIMEOUT.as_secs(),
        })
    }

    async fn attach_all(
        &self,
        task: TaskId,
        awaited: CurrentView,
        Wanted {
            attachments,
            options,
            is_ipv4_only,
        }: Wanted<'_>,
        ports: &[HostPort],
        dns: &DnsConfig,
    ) -> Result<Record, NetError> {
        let mut inner = self.inner.lock().await;
        check_descriptors(task)?;
        // A newer view may have arrived while waiting for the lock.
        let current = self.view.borrow().clone().unwrap_or(awaited);
        inner.check_ports(task, ports, &current.view)?;
        let local = self.prepare_bridges(&mut inner, attachments).await?;
        let networks = networks_of(attachments, &current, &local)?;
        inner.check_encryption(task, &networks)?;
        let mut record = record_of(&networks, ports);
        if let Some(options) = options {
            options.apply(&mut record, &local);
        }
        record.is_ipv4_only = is_ipv4_only;
        record.servers.clone_from(&dns.servers);
        record.search = Some(dns.search.clone());
        // A previous daemon may have attached it and died before reporting that. Dropping its resolver frees the port.
        let earlier = inner.remove_task(task).map(|it| it.record);
        let is_in_node_rules = earlier.is_some() || task.is_standalone() || !ports.is_empty();
        let earlier = earlier.iter().flat_map(|it| it.interfaces(task));
        let mut steps: Vec<Step> = earlier
            .map(|(name, ..)| Step::DeleteLink { name })
            .collect();
        steps.extend(plan::task_settings());
        inner
            .usage
            .choose_ports(&mut record, self.config.dedicated_ports);
        let settings = self.kernel.run(&task_ns(&task.to_string()), steps).await;
        settings.map_err(|source| NetError::Prepare { task, source })?;
        inner.unfinished.insert(task);
        self.leaving().remove(&task);
        // Write the record first, so that a partial attachment is found after a crash.
        record::store(&self.config.records, task, &record)?;
        for (endpoint, (_, network)) in record.plugs.iter().zip(&networks) {
            let wire = inner.overlay_wire(task, endpoint, network, &current);
            let added = self.add_endpoint(&wire, endpoint).await;
            let network = || network.name.clone();
            added.map_err(|source| NetError::Attach {
                task,
                network: network(),
                source,
            })?;
        }
        let ingress = record.ingress().is_some();
        if ingress {
            // The task needs no egress interface, but the address of the bridge is where containers reach their node.
            match self.egress_bridge(&mut inner, task, &current).await {
                Ok(_) | Err(NetError::NoRange) => {}
                Err(error) => return Err(error),
            }
        } else if record.outside || (options.is_none() && !ports.is_empty()) {
            self.add_egress(&mut inner, task, &mut record, &current)
                .await?;
            record::store(&self.config.records, task, &record)?;
        }
        let mut attached = AttachedTask {
            record: record.clone(),
            resolver: None,
            programmed: None,
            samples: Samples::default(),
            served: false,
        };
        self.serve_task(task, &mut attached, &current.view).await?;
        inner.insert_task(task, attached);
        inner.unfinished.remove(&task);
        // Bind the ports before rules route them here, since another program may be using them.
        self.open_ports(&inner, &current, ports).await?;
        self.announce(&mut inner, &current, is_in_node_rules)
            .await?;
        self.grant_ipv6(&mut inner, task).await?;
        Ok(record)
    }

    /// Updates the node's rules and the backends after an attachment. Both visit every container, and most attachments
    /// change neither.
    async fn announce(
        &self,
        inner: &mut Inner,
        current: &CurrentView,
        is_in_node_rules: bool,
    ) -> Result<(), NetError> {
        if is_in_node_rules || !inner.has_node_rules(&current.view) {
            self.program_node(inner, &current.view).await?;
        }
        // The container may be among the backends that were left out.
        if !Arc::ptr_eq(&current.view, &current.assigned) {
            self.reselect_backends(inner).await;
        }
        Ok(())
    }

    /// Binds the ports that the task publishes on this node.
    async fn open_ports(
        &self,
        inner: &Inner,
        current: &CurrentView,
        ports: &[HostPort],
    ) -> Result<(), NetError> {
        if ports.is_empty() {
            return Ok(());
        }
        let wanted = ports::wanted(&current.view, &inner.tasks);
        let failures = self.published.open(&wanted).await.failures;
        let own = ports.iter();
        let own: BTreeSet<_> = own
            .map(|it| (it.protocol == Protocol::Udp, it.published))
            .collect();
        let mut failures = failures.into_iter();
        let own = failures.find(|(node_port, _)| own.contains(&(node_port.udp, node_port.port)));
        own.map_or(Ok(()), |(_, error)| Err(error))
    }

    /// Creates the interface on one network.
    pub(crate) async fn add_endpoint(
        &self,
        wire: &Wire,
        endpoint: &EndpointRecord,
    ) -> Result<(), KernelError> {
        if endpoint.ingress {
            let off = |device| plan::set(&format!("ipv4/conf/{device}/rp_filter"), "0");
            self.kernel
                .run(&wire.peer.ns, vec![off("all"), off("default")])
                .await?;
        }
        self.add_interface(wire).await?;
        // On the ingress network a task talks only to gateways, and on a bridge only to containers of this node.
        if endpoint.ingress || self.is_local(endpoint.network) {
            return Ok(());
        }
        let settings = plan::frequent_arp(&wire.peer.name);
        self.kernel.run(&wire.peer.ns, settings).await
    }

    async fn add_interface(&self, wire: &Wire) -> Result<(), KernelError> {
        self.kernel.run(&wire.outer, wire.create()).await?;
        self.kernel.run(&wire.peer.ns, wire.configure()).await
    }

    /// Waits until every interface has a carrier at both ends, so that the container's first packet is not lost.
    pub(crate) async fn await_carriers(
        &self,
        task: TaskId,
        record: &Record,
    ) -> Result<(), NetError> {
        let up = |name: String| vec![Step::AwaitCarrier { name }];
        let ends: Vec<_> = record.interfaces(task).collect();
        let wait = async {
            for (name, ns, port) in ends {
                // A macvlan device sends as soon as its parent does.
                match port == SHARED_PORT {
                    true => self.kernel.run(&ns, up(SHARED_PARENT.to_owned())).await?,
                    false => {
                        self.kernel
                            .run(&task_ns(&task.to_string()), up(name))
                            .await?
                    }
                }
                self.kernel.run(&ns, up(port)).await?;
            }
            Ok(())
        };
        wait.await
            .map_err(|source| NetError::Carry { task, source })
    }

    /// Creates the egress bridge unless it exists, and returns its subnet.
    async fn egress_bridge(
        &self,
        inner: &mut Inner,
        task: TaskId,
        current: &CurrentView,
    ) -> Result<Ipv4Net, NetError> {
        if let Some(pool) = inner.egress_pool {
            return Ok(pool);
        }
        let failed = |source| NetError::WayOut { task, source };
        let mut seen = self.kernel.look(&Ns::Host).await.map_err(failed)?;
        seen.routes
            .extend(current.view.networks.iter().map(|network| network.subnet));
        let pool = host::egress_pool(&self.config.pools, &seen).ok_or(NetError::NoRange)?;
        let steps = host::egress_bridge_steps(pool, inner.underlay.egress_mtu(), &seen);
        self.kernel.run(&Ns::Host, steps).await.map_err(failed)?;
        inner.egress_pool = Some(pool);
        Ok(pool)
    }

    /// Creates the egress interface, which connects the container to the node's bridge. It keeps an address that it has.
    pub(crate) async fn add_egress(
        &self,
        inner: &mut Inner,
        task: TaskId,
        record: &mut Record,
        current: &CurrentView,
    ) -> Result<(), NetError> {
        let pool = self.egress_bridge(inner, task, current).await?;
        let free = || {
            inner
                .usage
                .free_address(pool, host::gateway_of(pool).addr())
        };
        record.way_out = record.way_out.or_else(free);
        record.egress_gateway = Some(host::gateway_of(pool).addr());
        record.awaits_ipv6 = true;
        let wire = Wire::egress(task, record, pool, inner.underlay.egress_mtu());
        let added = self.add_interface(&wire.ok_or(NetError::NoRange)?).await;
        added.map_err(|source| NetError::WayOut { task, source })
    }
}

impl Inner {
    /// Refuses an encrypted network while WireGuard is not set up.
    pub(crate) fn check_encryption(
        &self,
        task: TaskId,
        networks: &[(&AssignedAttachment, &NetworkView)],
    ) -> Result<(), NetError> {
        let encrypted = networks.iter().find(|(_, network)| network.encrypted);
        match encrypted.zip(self.encryption.failure()) {
            None => Ok(()),
            Some(((_, network), reason)) => Err(NetError::NotEncrypted {
                task,
                network: network.name.clone(),
                reason: reason.to_owned(),
            }),
        }
    }

    /// Adds a task that is not attached.
    pub(crate) fn insert_task(&mut self, task: TaskId, attached: AttachedTask) {
        self.usage.add(&attached.record);
        self.tasks.insert(task, attached);
    }

    pub(crate) fn remove_task(&mut self, task: TaskId) -> Option<AttachedTask> {
        self.tasks
            .remove(&task)
            .inspect(|it| self.usage.remove(&it.record))
    }

    /// Returns a task's interface on a network, with the MTU that the network has on this node.
    pub(crate) fn overlay_wire(
        &self,
        task: TaskId,
        endpoint: &EndpointRecord,
        network: &NetworkView,
        current: &CurrentView,
    ) -> Wire {
        let goal = self.networks.get(&network.id);
        let mtu = goal.map_or(u32::from(network.mtu), |goal| goal.mtu);
        Wire::overlay(
            task,
            endpoint,
            network,
            plan::own_node(&current.view, current.me),
            mtu,
        )
    }
}

/// Returns the networks of a task's attachments, which must all be in the view.
pub(crate) fn networks_of<'a>(
    attachments: &'a [AssignedAttachment],
    current: &'a CurrentView,
    local: &'a skep_proto::view::View,
) -> Result<Vec<(&'a AssignedAttachment, &'a NetworkView)>, NetError> {
    let all = current.view.networks.iter().chain(&local.networks);
    let found = attachments.iter().map(|one| {
        let network = all.clone().find(|network| network.id == one.network);
        let seconds = VIEW_TIMEOUT.as_secs();
        let missing = NetError::UnknownNetwork {
            network: one.network,
            seconds,
        };
        Ok((one, network.ok_or(missing)?))
    });
    found.collect()
}
