//! What standalone containers need besides an attachment: service on a node that gets no view, and their own choice of
//! ports, which no manager checks.

use std::sync::Arc;

use ipnet::Ipv4Net;
use skep_proto::ids::{NodeId, TaskId};
use skep_proto::spec::{Protocol, PublishMode};
use skep_proto::view::View;

use crate::current_view::CurrentView;
use crate::error::NetError;
use crate::kernel::Kernel;
use crate::names::Ns;
use crate::plan::host;
use crate::reconcile::{Inner, Netd, ports};
use crate::record::HostPort;
use crate::rules::BalanceTargets;

impl<K: Kernel> Netd<K> {
    /// Programs the empty view if none has arrived and nothing of a cluster is on the node, so that it cannot remove
    /// anything. Returns the failures.
    pub async fn serve_without_view(&self) -> Vec<NetError> {
        if self.view.borrow().is_some() {
            return Vec::new();
        }
        let mut inner = self.inner.lock().await;
        let has_tasks = inner.tasks.keys().any(|task| !task.is_standalone());
        let has_overlays = inner.pinned.iter().any(|network| !self.is_local(*network));
        if has_tasks || has_overlays || self.view.borrow().is_some() {
            return Vec::new();
        }
        let current = CurrentView::default();
        let served = self.serve_tasks(&mut inner, &current.view).await;
        let mut failures: Vec<NetError> = served.into_iter().map(|(_, error)| error).collect();
        let wanted = ports::wanted(&current.view, &inner.tasks);
        let taken = self.published.open(&wanted).await.failures;
        failures.extend(taken.into_iter().map(|(_, error)| error));
        failures.extend(self.program_node(&mut inner, &current.view).await.err());
        self.view.send_replace(Some(current));
        failures
    }

    /// Whether a container has a namespace, attached or not.
    pub fn has_netns(&self, task: TaskId) -> bool {
        let ns = crate::names::task_ns(&task.to_string());
        self.kernel.path_of(&ns).exists()
    }

    /// Returns this node and the last view from its managers that was programmed.
    pub fn assigned_view(&self) -> Option<(NodeId, Arc<View>)> {
        let current = self.view.borrow();
        current.as_ref().map(|it| (it.me, Arc::clone(&it.assigned)))
    }

    /// Returns the subnet of the egress bridge, or the one that it would get.
    pub async fn egress_subnet(&self) -> Option<Ipv4Net> {
        if let Some(pool) = self.inner.lock().await.egress_pool {
            return Some(pool);
        }
        let seen = self.kernel.look(&Ns::Host).await.ok()?;
        host::egress_pool(&self.config.pools, &seen)
    }

    /// Returns a container's address on the egress bridge, with the bridge's prefix length.
    pub async fn egress_address(&self, task: TaskId) -> Option<Ipv4Net> {
        let inner = self.inner.lock().await;
        let address = inner.tasks.get(&task)?.record.way_out?;
        Ipv4Net::new(address, inner.egress_pool?.prefix_len()).ok()
    }
}

impl Inner {
    /// Lets programs on the node reach standalone containers at their addresses on bridges, and published ports at the
    /// gateways of bridges, unless a node has the address.
    pub(crate) fn add_container_addresses(&self, targets: &mut BalanceTargets, view: &View) {
        let is_free = |address| {
            view.nodes
                .iter()
                .all(|it| it.address != std::net::IpAddr::V4(address))
        };
        for attached in self.tasks.values() {
            let gateways = attached.record.bridge_gateways().into_iter();
            for gateway in gateways.filter(|gateway| is_free(*gateway)) {
                targets.add_bridge_gateway(gateway);
            }
        }

        for (_, attached) in self.tasks.iter().filter(|(task, _)| task.is_standalone()) {
            let record = &attached.record;
            let Some(egress) = record.way_out else {
                continue;
            };
            if record.default_bridge && is_free(egress) {
                targets.add_direct_address(egress);
            }
            for endpoint in record.plugs.iter().filter(|it| !it.granted && !it.internal) {
                if is_free(endpoint.address.addr()) {
                    targets.add_bridged_address(endpoint.address.addr(), egress);
                }
            }
        }
    }

    /// Refuses a port that is published already, if either container is standalone. Binding it would not show the
    /// conflict, since the daemon holds both.
    pub(crate) fn check_ports(
        &self,
        task: TaskId,
        ports: &[HostPort],
        view: &View,
    ) -> Result<(), NetError> {
        for port in ports {
            let udp = port.protocol == Protocol::Udp;
            let container = self.tasks.iter().find(|(other, attached)| {
                let mut held = attached.record.ports.iter();
                **other != task
                    && (task.is_standalone() || other.is_standalone())
                    && held.any(|it| (it.udp, it.published) == (udp, port.published))
            });
            let service = view.ports.iter().find(|it| {
                task.is_standalone()
                    && it.mode == PublishMode::Ingress
                    && (it.protocol, it.published) == (port.protocol, port.published)
            });
            let holder = match (container, service) {
                (Some((other, _)), _) => format!("container {other} publishes it"),
                (_, Some(it)) => format!("service {} publishes it", it.service),
                (None, None) => continue,
            };
            return Err(NetError::PortPublished {
                port: port.published,
                protocol: if udp { "udp" } else { "tcp" },
                holder,
            });
        }
        Ok(())
    }
}
