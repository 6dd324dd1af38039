//! Attaches a container to its networks.
//!
//! An attachment that fails partway is rolled back, so a task is either on all its networks or on none.

#![expect(missing_docs, reason = "the names of the parts say it")]

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::time::Duration;

use ipnet::Ipv4Net;
use skep_proto::assignment::AssignedAttachment;
use skep_proto::ids::{NetworkId, TaskId};
use skep_proto::spec::Protocol;
use skep_proto::view::NetworkView;

use crate::descriptors;
use crate::error::NetError;
use crate::kernel::{Kernel, KernelError};
use crate::names::{self, EGRESS_BRIDGE, Mac, Ns, network_ns, task_ns};
use crate::plan::{self, Gateway, NetworkEndpoint};
use crate::publish;
use crate::reconcile::{AttachedTask, CurrentView, Inner, Netd};
use crate::record::{self, EndpointRecord, PortRecord, Record};
use crate::step::{Forwarding, Neighbour, Step};

/// How long a task waits for a view that contains its network. The same manager sends both, but a view with
/// thousands of ports takes seconds to apply on a busy node.
const VIEW_TIMEOUT: Duration = Duration::from_secs(30);

/// A port published only on the node that runs the task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HostPort {
    pub protocol: Protocol,
    /// The port on the node.
    pub published: u16,
    /// The port in the container.
    pub target: u16,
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

    /// Attaches a task: creates `eth0` and up in the order of `attachments`, then sets up egress, DNS and VIPs. Uses
    /// the prepared namespace, or `netns` if the container has its own. `servers`, if any, replace the node's resolvers
    /// for external names.
    ///
    /// # Errors
    /// Fails if a network does not arrive in time, or on a kernel error; nothing is left attached then.
    pub async fn attach(
        &self,
        task: TaskId,
        netns: Option<OwnedFd>,
        attachments: &[AssignedAttachment],
        ports: &[HostPort],
        servers: &[IpAddr],
    ) -> Result<(), NetError> {
        let late = tokio::time::Instant::now() + VIEW_TIMEOUT;
        let mut current = self.await_networks(attachments, late).await?;
        let ns = task_ns(&task.to_string());
        let ready = match netns {
            Some(fd) => self.kernel.pin_namespace(&ns, fd).await,
            None => self.kernel.make_namespace(&ns).await,
        };
        ready.map_err(|source| NetError::Prepare { task, source })?;
        let attached = loop {
            match self
                .attach_all(task, current, attachments, ports, servers)
                .await
            {
                // The awaited view was stale, and a newer one without the network arrived before the lock was acquired.
                // Wait for the view that adds the network again.
                Err(NetError::UnknownNetwork { .. }) => {
                    match self.await_networks(attachments, late).await {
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

    /// Waits until every network was programmed.
    async fn await_networks(
        &self,
        attachments: &[AssignedAttachment],
        late: tokio::time::Instant,
    ) -> Result<CurrentView, NetError> {
        let missing = |current: &CurrentView| -> Option<NetworkId> {
            let known = |id| current.view.networks.iter().any(|network| network.id == id);
            attachments
                .iter()
                .map(|one| one.network)
                .find(|id| !known(*id))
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
        attachments: &[AssignedAttachment],
        ports: &[HostPort],
        servers: &[IpAddr],
    ) -> Result<Record, NetError> {
        let mut inner = self.inner.lock().await;
        check_descriptors(task)?;
        // A newer view may have arrived while waiting for the lock.
        let current = self.view.borrow().clone().unwrap_or(awaited);
        let networks = networks_of(attachments, &current)?;
        let mut record = record_of(&networks, ports);
        record.servers = servers.to_vec();
        // A previous daemon may have attached it and died before reporting that. Dropping its resolver frees the port.
        inner.tasks.remove(&task);
        let settings = self
            .kernel
            .run(&task_ns(&task.to_string()), plan::task_settings())
            .await;
        settings.map_err(|source| NetError::Prepare { task, source })?;
        // Write the record first, so that a partial attachment is found after a crash.
        record::store(&self.config.records, task, &record)?;
        for (endpoint, (_, network)) in record.plugs.iter().zip(&networks) {
            let added = self.add_endpoint(task, endpoint, network, &current).await;
            let network = || network.name.clone();
            added.map_err(|source| NetError::Attach {
                task,
                network: network(),
                source,
            })?;
        }
        let ingress = record.ingress().is_some();
        if !ingress && (record.outside || !ports.is_empty()) {
            let address = self
                .add_egress(&mut inner, task, record.plugs.len())
                .await?;
            record.way_out = Some(address);
            record::store(&self.config.records, task, &record)?;
        }
        let mut attached = AttachedTask {
            record: record.clone(),
            resolver: None,
            programmed: None,
            served: false,
        };
        self.serve_task(task, &mut attached, &current.view).await?;
        inner.tasks.insert(task, attached);
        // Bind the ports before rules route them here, since another program may be using them.
        self.open_ports(&inner, &current, ports).await?;
        self.program_node(&mut inner, &current.view).await?;
        Ok(record)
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
        let wanted = publish::wanted(&current.view, &inner.tasks);
        let failures = self.published.open(&wanted).await.failures;
        let own = ports.iter();
        let own: BTreeSet<_> = own
            .map(|it| (it.protocol == Protocol::Udp, it.published))
            .collect();
        let mut failures = failures.into_iter();
        let own = failures.find(|(node_port, _)| own.contains(&(node_port.udp, node_port.port)));
        own.map_or(Ok(()), |(_, error)| Err(error))
    }

    /// Creates one interface on an overlay network.
    async fn add_endpoint(
        &self,
        task: TaskId,
        endpoint: &EndpointRecord,
        network: &NetworkView,
        current: &CurrentView,
    ) -> Result<(), KernelError> {
        let text = task.to_string();
        let own = plan::own_node(&current.view, current.me);
        let gateway = own.filter(|_| endpoint.ingress).map(|own| Gateway {
            address: network.gateway,
            mac: Some(Mac::of_gateway(own.number)),
        });
        let ns = task_ns(&text);
        let (outside, inside) = plan::endpoint_steps(&NetworkEndpoint {
            device: endpoint.device.clone(),
            port: names::port_of_task(&text),
            ns: ns.clone(),
            address: endpoint.address,
            mtu: u32::from(network.mtu),
            gateway,
        });
        if endpoint.ingress {
            let off = |device: &str| Step::Sysctl {
                key: format!("ipv4/conf/{device}/rp_filter"),
                value: "0",
            };
            self.kernel
                .run(&ns, vec![off("all"), off("default")])
                .await?;
        }
        self.kernel
            .run(&network_ns(&network.id.to_string()), outside)
            .await?;
        self.kernel.run(&ns, inside).await
    }

    /// Waits until every interface has a carrier at both ends, so that the container's first packet is not lost.
    async fn await_carriers(&self, task: TaskId, record: &Record) -> Result<(), NetError> {
        let text = task.to_string();
        let up = |name: String| Step::AwaitCarrier { name };
        let ways_out = usize::from(record.way_out.is_some());
        let count = record.plugs.len().saturating_add(ways_out);
        let inside = (0..count)
            .map(|place| up(names::interface(place)))
            .collect();
        let wait = async {
            self.kernel.run(&task_ns(&text), inside).await?;
            for endpoint in &record.plugs {
                let port = vec![up(names::port_of_task(&text))];
                self.kernel
                    .run(&network_ns(&endpoint.network.to_string()), port)
                    .await?;
            }
            if record.way_out.is_some() {
                let port = vec![up(names::egress_port_of_task(&text))];
                self.kernel.run(&Ns::Host, port).await?;
            }
            Ok(())
        };
        wait.await
            .map_err(|source| NetError::Carry { task, source })
    }

    /// Creates the egress interface, which connects the container to the node's bridge.
    async fn add_egress(
        &self,
        inner: &mut Inner,
        task: TaskId,
        place: usize,
    ) -> Result<Ipv4Addr, NetError> {
        let failed = |source| NetError::WayOut { task, source };
        let pool = match inner.egress_pool {
            Some(pool) => pool,
            None => {
                let seen = self.kernel.look(&Ns::Host).await.map_err(failed)?;
                let pool = plan::egress_pool(&self.config.pools, &seen);
                let pool = pool.ok_or(NetError::NoRange)?;
                let steps = plan::egress_bridge_steps(pool, &seen);
                self.kernel.run(&Ns::Host, steps).await.map_err(failed)?;
                inner.egress_pool = Some(pool);
                inner.egress_mtu = plan::egress_mtu(&seen);
                pool
            }
        };
        let gateway = plan::gateway_of(pool).addr();
        let address = free_address(pool, gateway, inner).ok_or(NetError::NoRange)?;
        let text = task.to_string();
        let ns = task_ns(&text);
        let net = Ipv4Net::new(address, pool.prefix_len()).unwrap_or(pool);
        let device = names::interface(place);
        let port = names::egress_port_of_task(&text);
        let mtu = inner.egress_mtu;
        let (outside, inside) = plan::egress_steps(&port, &device, &ns, net, Some(gateway), mtu);
        self.kernel.run(&Ns::Host, outside).await.map_err(failed)?;
        self.kernel.run(&ns, inside).await.map_err(failed)?;
        Ok(address)
    }

    /// Adds static FDB and neighbour entries for a container's egress address, even if an older daemon attached it. If
    /// they were learned, another container could spoof the address and receive this one's traffic.
    pub(crate) async fn pin_egress(
        &self,
        task: TaskId,
        record: &Record,
    ) -> Result<(), KernelError> {
        let Some(address) = record.way_out else {
            return Ok(());
        };
        let port = names::egress_port_of_task(&task.to_string());
        let steps = vec![
            Step::PutForwarding(Forwarding::to_container(&port, address)),
            Step::PutNeighbour(Neighbour::container(EGRESS_BRIDGE, address)),
        ];
        self.run_while_there(&Ns::Host, steps).await
    }
}

/// Returns the networks of a task's attachments, which must all be in the view.
fn networks_of<'a>(
    attachments: &'a [AssignedAttachment],
    current: &'a CurrentView,
) -> Result<Vec<(&'a AssignedAttachment, &'a NetworkView)>, NetError> {
    let all = &current.view.networks;
    let found = attachments.iter().map(|one| {
        let network = all.iter().find(|network| network.id == one.network);
        let seconds = VIEW_TIMEOUT.as_secs();
        let missing = NetError::UnknownNetwork {
            network: one.network,
            seconds,
        };
        Ok((one, network.ok_or(missing)?))
    });
    found.collect()
}

fn record_of(networks: &[(&AssignedAttachment, &NetworkView)], ports: &[HostPort]) -> Record {
    let endpoints = networks
        .iter()
        .enumerate()
        .map(|(place, (attachment, network))| {
            // The ingress network has no on-link neighbours: all traffic goes through the gateway.
            let prefix = if network.ingress {
                32
            } else {
                network.subnet.prefix_len()
            };
            EndpointRecord {
                network: network.id,
                address: Ipv4Net::new(attachment.address, prefix).unwrap_or(network.subnet),
                device: names::interface(place),
                ingress: network.ingress,
            }
        });
    let outside = networks.is_empty() || networks.iter().any(|(_, network)| !network.internal);
    let ports = ports.iter().map(|port| PortRecord {
        udp: port.protocol == Protocol::Udp,
        published: port.published,
        target: port.target,
    });
    Record::new(endpoints.collect(), outside, ports.collect())
}

/// Returns the next free address after the last allocated one, so that a freed address is not reused at once.
fn free_address(pool: Ipv4Net, gateway: Ipv4Addr, inner: &mut Inner) -> Option<Ipv4Addr> {
    let used: Vec<Ipv4Addr> = inner
        .tasks
        .values()
        .filter_map(|attached| attached.record.way_out)
        .collect();
    let last = inner.last_egress.unwrap_or(gateway);
    let behind = pool.hosts().filter(|address| *address > last);
    let before = pool.hosts().filter(|address| *address <= last);
    let found = behind
        .chain(before)
        .find(|address| *address != gateway && !used.contains(address));
    inner.last_egress = found.or(inner.last_egress);
    found
}
