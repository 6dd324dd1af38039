//! Programs DNS, VIPs and published ports for containers and the node. [`crate::load_balancing`] has the design.

use std::sync::Arc;

use futures_util::{StreamExt, stream};
use ipnet::Ipv4Net;
use parking_lot::MutexGuard;
use skep_proto::ids::{NetworkId, TaskId};
use skep_proto::view::{PortView, View};

use super::ports::{add_filtered, add_local};
use super::{AttachedTask, Inner, Netd};
use crate::dns::Upstream;
use crate::error::NetError;
use crate::host::forwarding::{self, EnabledBy, IpVersion};
use crate::kernel::{Kernel, KernelError};
use crate::load_balancing::backends::{self, BackendChange, Backends, SharedBackends};
use crate::names::{Ns, task_ns};
use crate::nft::Edit;
use crate::plan::{self, host};
use crate::ports::publish::NodePort;
use crate::rules::{self, BalanceKey, Ipv6Rules, NodeRules, ProgrammedTable};
use crate::step::{NamespaceSnapshot, Step};

/// Number of containers whose changes are queued for the threads that make them. A thread that finds the next change
/// waiting need not sleep and be woken, which takes as long as a small change.
const QUEUED_CHANGES: usize = 32;

impl<K: Kernel> Netd<K> {
    /// Programs DNS and rules for all containers. Returns the failures, each with the affected networks.
    pub(crate) async fn serve_tasks(
        &self,
        inner: &mut Inner,
        view: &Arc<View>,
    ) -> Vec<(Vec<NetworkId>, NetError)> {
        let mut served = Vec::with_capacity(inner.tasks.len());
        for (task, attached) in &mut inner.tasks {
            served.push(self.serve_one(*task, attached, view));
        }
        let done: Vec<_> = stream::iter(served)
            .buffer_unordered(QUEUED_CHANGES)
            .collect()
            .await;
        self.shared_backends().retain(view);
        done.into_iter().flatten().collect()
    }

    pub(crate) fn shared_backends(&self) -> MutexGuard<'_, SharedBackends> {
        self.backends.lock()
    }

    async fn serve_one(
        &self,
        task: TaskId,
        attached: &mut AttachedTask,
        view: &Arc<View>,
    ) -> Option<(Vec<NetworkId>, NetError)> {
        let error = self.serve_task(task, attached, view).await.err()?;
        Some((
            attached
                .record
                .plugs
                .iter()
                .map(|endpoint| endpoint.network)
                .collect(),
            error,
        ))
    }

    /// Programs DNS and rules for one container.
    pub(crate) async fn serve_task(
        &self,
        task: TaskId,
        attached: &mut AttachedTask,
        view: &Arc<View>,
    ) -> Result<(), NetError> {
        self.try_serve_task(task, attached, view)
            .await
            .map_err(|source| NetError::Services { task, source })
    }

    async fn try_serve_task(
        &self,
        task: TaskId,
        attached: &mut AttachedTask,
        view: &Arc<View>,
    ) -> Result<(), KernelError> {
        let ns = task_ns(&task.to_string());
        let scope = attached.record.scope();
        if attached.resolver.is_none() {
            let (kernel, directory) = (self.kernel.as_ref(), self.directory.subscribe());
            let upstream = Upstream::new(Arc::clone(&self.forwarder), &ns, &attached.record);
            let inherited = self.take_dns_sockets(task);
            let is_new = inherited.is_empty();
            let names = crate::dns::scope_of(task, scope);
            let served = crate::dns::serve(kernel, &ns, names, directory, upstream, inherited);
            attached.resolver = served.await?;
            if let Some(resolver) = attached.resolver.as_ref().filter(|_| is_new) {
                self.reuse_dns_sockets(task, resolver.sockets());
            }
            if attached.resolver.is_some() && !task.is_standalone() {
                self.has_served_task.send_replace(true);
            }
        }
        self.program_task(task, attached, view).await
    }

    /// Updates a table incrementally, or rewrites it if its content is unknown or unexpected, then deletes stale
    /// conntrack entries. `ranges` are the task subnets that an unknown table may have routed to.
    pub(crate) async fn program_table(
        &self,
        ns: &Ns,
        mut had: Option<(ProgrammedTable, Vec<Arc<BackendChange>>)>,
        next: impl Fn() -> Backends,
        balance: BalanceKey,
        whole: impl Fn() -> Vec<Edit>,
        ranges: &[Ipv4Net],
    ) -> Result<ProgrammedTable, KernelError> {
        let changed = match &mut had {
            None => None,
            Some((table, changes)) => {
                let edits: Vec<Edit> = changes
                    .iter()
                    .flat_map(|it| table.apply(&it.targets, balance))
                    .collect();
                let steps = if edits.is_empty() {
                    Vec::new()
                } else {
                    vec![Step::Rules(edits)]
                };
                match self.kernel.run(ns, steps).await {
                    Ok(()) => Some(std::mem::take(table)),
                    Err(error) => {
                        let cause = error.source;
                        tracing::warn!(%ns, %cause, "nftables rules changed unexpectedly; rewriting the table");
                        None
                    }
                }
            }
        };
        let programmed = match changed {
            Some(programmed) => programmed,
            None => {
                self.kernel.run(ns, vec![Step::Rules(whole())]).await?;
                ProgrammedTable::whole(&next().balanced)
            }
        };
        let gone = match had {
            Some((_, changes)) => changes.iter().flat_map(|it| it.gone.clone()).collect(),
            None if ranges.is_empty() => Vec::new(),
            None => next().gone_unseen(ranges),
        };
        if !gone.is_empty() {
            self.kernel.forget(ns, gone).await?;
        }
        Ok(programmed)
    }

    /// Programs the node's tables, sysctls and routes: egress, ingress gateway, published ports and tunnel peers.
    pub(crate) async fn program_node(
        &self,
        inner: &mut Inner,
        view: &View,
    ) -> Result<(), NetError> {
        let programmed = self.try_program_node(inner, view).await;
        programmed.map_err(|source| NetError::NodeRules { source })
    }

    async fn try_program_node(&self, inner: &mut Inner, view: &View) -> Result<(), KernelError> {
        // Afterwards `repair` keeps it current.
        if inner.node.is_none() && inner.node_rules(view).subnets().next().is_some() {
            inner.has_firewall = self.kernel.rules(&Ns::Host).await?.foreign_input;
        }
        let mut rules = inner.node_rules(view);
        let is_led = |port: &PortView| !inner.of_others.contains(&NodePort::of(port));
        let mut next = backends::of_ports(view, is_led);
        add_local(&mut next, &inner.tasks);
        if rules.has_firewall {
            add_filtered(&mut next.balanced, view, &inner.tasks);
        }
        inner.add_container_addresses(&mut next.balanced, view);
        let peers = view.nodes.iter().map(|node| node.address);
        let vnis = inner.networks.values().map(|goal| goal.tunnel.vni);
        next.balanced.guard_tunnels(&rules, peers, vnis);
        if inner.node.is_none() && rules == NodeRules::default() && next == Backends::default() {
            return Ok(());
        }
        if rules.subnets().next().is_some()
            && inner.node.as_ref().is_none_or(|(had, _)| *had != rules)
        {
            self.note_forwarding(inner).await?;
            let seen = self.kernel.look(&Ns::Host).await?;
            self.follow_ipv6(inner, &seen).await?;
            rules = inner.node_rules(view);
        }
        let had = inner
            .node
            .take()
            .filter(|(had, _)| *had == rules)
            .map(|(_, (table, before))| {
                (
                    table,
                    vec![Arc::new(BackendChange::between(&before, &next))],
                )
            });
        let is_rewrite = had.is_none();
        // Before the rules that send packets through it.
        if is_rewrite && rules.has_firewall {
            let mut steps = host::admission_steps(&rules, &self.kernel.look(&Ns::Host).await?);
            steps.extend(host::admission_settings());
            self.kernel.run(&Ns::Host, steps).await?;
        }
        let whole = || rules::node(&rules, &next.balanced);
        let ranges: Vec<Ipv4Net> = rules.subnets().map(|(_, range)| range).collect();
        let programmed = self.program_table(
            &Ns::Host,
            had,
            || next.clone(),
            BalanceKey::Port,
            whole,
            &ranges,
        );
        let programmed = programmed.await?;
        // After the rules, which restrict forwarding and mark the packets for these routes.
        if is_rewrite {
            let mut steps = host::neighbour_limits();
            steps.push(plan::half_closed_timeout());
            steps.extend(host::settings(&rules));
            let seen = self.kernel.look(&Ns::Host).await?;
            steps.extend(self.route_steps(inner, &rules, &seen));
            self.kernel.run(&Ns::Host, steps).await?;
            self.route_ipv6(inner, &rules, &seen).await?;
        }
        inner.node = Some((rules, (programmed, next)));
        Ok(())
    }

    /// Records who enables IP forwarding, before netd does.
    async fn note_forwarding(&self, inner: &mut Inner) -> Result<(), KernelError> {
        let now = self
            .kernel
            .settings(&Ns::Host, vec![host::FORWARDING.to_owned()])
            .await?;
        let origin = match (now.contains(&Some("1".to_owned())), inner.forwarding) {
            (true, Some(_)) => return Ok(()),
            (true, None) => EnabledBy::Others,
            (false, _) => EnabledBy::Skep,
        };
        inner.forwarding = Some(forwarding::store(&self.config, IpVersion::V4, origin));
        Ok(())
    }

    pub(crate) fn route_steps(
        &self,
        inner: &Inner,
        rules: &NodeRules,
        seen: &NamespaceSnapshot,
    ) -> Vec<Step> {
        let gateway = inner.gateway.filter(|_| rules.ingress.is_some());
        let gateway = gateway.map(|(gateway, _)| gateway.address.addr());
        let mut steps = host::admission_steps(rules, seen);
        steps.extend(host::route_steps(rules, gateway, seen));
        steps
    }
}

impl Inner {
    /// Returns whether the node's table is programmed for its present bridges and tunnels.
    pub(crate) fn has_node_rules(&self, view: &View) -> bool {
        self.node
            .as_ref()
            .is_some_and(|(rules, _)| *rules == self.node_rules(view))
    }

    fn node_rules(&self, view: &View) -> NodeRules {
        let in_view = |id| view.networks.iter().any(|network| network.id == id);
        let ingress = self.gateway.filter(|(_, id)| in_view(*id));
        let ingress = ingress.map(|(gateway, _)| gateway.address.trunc());
        let routes = self.egress_pool.is_some() || ingress.is_some();
        let plain = self.networks.values().find(|goal| !goal.is_encrypted());
        let is_used = routes || !self.networks.is_empty();
        let restricted = self.forwarding == Some(EnabledBy::Skep);
        let mut rules = NodeRules {
            way_out: self.egress_pool,
            ingress,
            tunnels: plain.map_or(if is_used { view.data_path_port } else { 0 }, |goal| {
                goal.tunnel.port
            }),
            ipv6_underlay: self.address.is_some_and(|address| address.is_ipv6()),
            restricted_forwarding: restricted.then(|| self.underlay.bridges.clone()),
            has_firewall: routes && self.has_firewall,
            ipv6: Ipv6Rules::default(),
        };
        rules.ipv6 = self.ipv6_rules(&rules);
        rules
    }
}
