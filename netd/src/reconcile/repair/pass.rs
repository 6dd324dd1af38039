//! One repair pass: WireGuard and the networks first, then the node, then the tasks that are attached to them.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_proto::ids::TaskId;
use skep_proto::view::NetworkView;

use super::{Limits, Repairs};
use crate::current_view::CurrentView;
use crate::error::NetError;
use crate::kernel::{Changes, Kernel, KernelError, describe};
use crate::names::{Ns, network_ns, task_ns, wireguard_ns};
use crate::nft::Edit;
use crate::plan::wireguard::{self, Mesh};
use crate::plan::{self, Underlay, Wire, host};
use crate::reconcile::{Inner, Netd};
use crate::record::Record;
use crate::rules;
use crate::ruleset::Ruleset;
use crate::step::{ConntrackFilter, NamespaceSnapshot, Step};

/// The number of task namespaces checked in one pass, which holds the lock. The others stay pending.
const MAX_TASKS: usize = 128;

pub(super) struct Pass<'a, K> {
    netd: &'a Netd<K>,
    inner: &'a mut Inner,
    current: &'a CurrentView,
    limits: &'a Limits,
    /// The snapshots of namespaces that this pass has not changed since it took them.
    snapshots: BTreeMap<Ns, NamespaceSnapshot>,
    /// The namespaces of the node and of networks that this pass checks.
    due: BTreeSet<Ns>,
    repairs: Repairs,
}

impl<'a, K: Kernel> Pass<'a, K> {
    pub(super) fn new(
        netd: &'a Netd<K>,
        inner: &'a mut Inner,
        current: &'a CurrentView,
        limits: &'a Limits,
    ) -> Self {
        Self {
            netd,
            inner,
            current,
            limits,
            snapshots: BTreeMap::new(),
            due: BTreeSet::new(),
            repairs: Repairs::default(),
        }
    }

    pub(super) async fn run(mut self, changes: Changes) -> Repairs {
        let networks = self.overlays();
        let tasks: Vec<_> = self
            .inner
            .tasks
            .keys()
            .map(|task| (task_ns(&task.to_string()), *task))
            .collect();
        self.due = networks
            .iter()
            .map(|(ns, _)| ns.clone())
            .chain(self.bridges().into_keys())
            .chain([Ns::Host])
            .collect();
        let all = tasks
            .iter()
            .map(|(ns, _)| ns)
            .chain(&self.due)
            .cloned()
            .collect();
        let goals = self.inner.networks.values();
        let addresses = goals.map(|goal| goal.neighbours.len()).max().unwrap_or(0);
        self.inner.checks.schedule(changes, &all, addresses);
        let pinned = self.pin(&all).await;
        self.repairs
            .failures
            .extend(pinned.err().map(|source| NetError::Repair { source }));
        let checked = self.check_encryption().await;
        self.repairs.failures.extend(checked.err());
        self.due.retain(|ns| self.inner.checks.pending.contains(ns));
        for (ns, network) in &networks {
            if self.due.contains(ns) {
                let checked = self.check_network(ns, network).await;
                self.finish(
                    ns,
                    checked.map_err(|source| NetError::Network {
                        network: network.name.clone(),
                        source,
                    }),
                );
                self.due.extend(network.ingress.then_some(Ns::Host));
            }
        }
        self.check_bridges().await;
        if self.due.contains(&Ns::Host) {
            let checked = self.check_host().await;
            self.finish(&Ns::Host, checked);
        }
        self.inner
            .checks
            .note_failure(self.repairs.failures.first());
        let mut budget = MAX_TASKS;
        for (ns, task) in tasks {
            let is_pending = budget > 0 && self.inner.checks.pending.contains(&ns);
            if !is_pending && self.due.is_empty() {
                continue;
            }
            let wires = self.wires(task);
            if is_pending || self.is_detached(&wires).await {
                budget = budget.saturating_sub(1);
                let checked = self.check_task(task, &ns, &wires).await;
                self.finish(&ns, checked);
            }
        }
        self.repairs
    }

    /// A network that was never programmed is left to `apply`, which retries it.
    fn overlays(&self) -> Vec<(Ns, &'a NetworkView)> {
        let networks = self.current.view.networks.iter();
        let networks = networks.filter(|network| self.inner.networks.contains_key(&network.id));
        networks
            .map(|network| (network_ns(&network.id.to_string()), network))
            .collect()
    }

    fn finish(&mut self, ns: &Ns, result: Result<(), NetError>) {
        let checks = &mut self.inner.checks;
        match result {
            Ok(()) => {
                checks.pending.remove(ns);
                checks.outdated.remove(ns);
            }
            Err(error) => {
                checks.pending.insert(ns.clone());
                self.repairs.failures.push(error);
            }
        }
    }

    /// Pins the namespaces that something unmounted. They would be lost when the daemon restarts.
    async fn pin(&mut self, all: &BTreeSet<Ns>) -> Result<(), KernelError> {
        let pinned = self.netd.kernel.namespaces().await?;
        for ns in all
            .iter()
            .filter(|ns| matches!(ns, Ns::Named(file) if !pinned.contains(file)))
        {
            self.netd.kernel.make_namespace(ns).await?;
            self.inner.checks.pending.insert(ns.clone());
            self.repairs.repaired.push(format!("pin {ns}"));
        }
        Ok(())
    }

    async fn look(&mut self, ns: &Ns) -> Result<&NamespaceSnapshot, KernelError> {
        Ok(match self.snapshots.entry(ns.clone()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(free) => free.insert(self.netd.kernel.look(ns).await?),
        })
    }

    /// Records a repair in `ns`, unless the desired state of `owner` changed.
    fn note(&mut self, owner: &Ns, ns: &Ns, steps: &[Step]) {
        let shown = steps
            .iter()
            .find(|step| !matches!(step, Step::DeleteLink { .. } | Step::AwaitCarrier { .. }));
        if let Some(step) = shown.filter(|_| !self.inner.checks.outdated.contains(owner)) {
            self.repairs
                .repaired
                .push(format!("{} in {ns}", describe(step)));
        }
    }

    async fn correct(&mut self, ns: &Ns, steps: Vec<Step>) -> Result<(), KernelError> {
        if !steps.is_empty() {
            self.snapshots.remove(ns);
            self.netd.kernel.run(ns, steps.clone()).await?;
            self.note(ns, ns, &steps);
        }
        Ok(())
    }

    /// Returns the sysctl steps that would change a value.
    async fn changed_settings(&self, ns: &Ns, steps: Vec<Step>) -> Result<Vec<Step>, KernelError> {
        let wanted = steps.into_iter().filter_map(|step| match step {
            Step::Sysctl { key, value } => Some((key, value)),
            _ => None,
        });
        let wanted: BTreeMap<String, &'static str> = wanted.collect();
        let values = self
            .netd
            .kernel
            .settings(ns, wanted.keys().cloned().collect())
            .await?;
        let changed = wanted
            .into_iter()
            .zip(values)
            .filter(|((_, value), now)| now.as_ref().is_some_and(|now| now != value));
        Ok(changed
            .map(|((key, value), _)| Step::Sysctl { key, value })
            .collect())
    }

    /// Returns whether the tables are as `whole` writes them. A dump can skip elements while the kernel resizes a map,
    /// so a difference must show twice.
    async fn has_rules(&self, ns: &Ns, whole: &[Edit]) -> Result<bool, KernelError> {
        let (kernel, desired) = (&self.netd.kernel, Ruleset::of(whole));
        Ok(kernel.rules(ns).await?.has(&desired) || kernel.rules(ns).await?.has(&desired))
    }

    fn note_rules(&mut self, ns: &Ns) {
        self.repairs
            .repaired
            .push(format!("rewrite the nftables rules in {ns}"));
    }

    /// Runs in every pass, because the kernel does not notify of changes to WireGuard peers or of handshakes.
    async fn check_encryption(&mut self) -> Result<(), NetError> {
        let CurrentView { me, view, .. } = self.current;
        let mesh = Mesh::of(view, *me, &self.inner.underlay, &self.inner.applied.policy);
        // Devices that were never programmed are left to `apply`, which retries them.
        let Some(mesh) = mesh.filter(|_| self.inner.encryption.mesh().is_some()) else {
            return Ok(());
        };
        let (ns, failed) = (wireguard_ns(), |source| NetError::Repair { source });
        self.pin(&BTreeSet::from([ns.clone()]))
            .await
            .map_err(failed)?;
        let settings = self.changed_settings(&ns, wireguard::settings()).await;
        self.netd
            .kernel
            .run(&ns, settings.map_err(failed)?)
            .await
            .map_err(failed)?;
        let steps = self
            .netd
            .maintain_encryption(&mut self.inner.encryption, &mesh)
            .await?;
        self.note(&ns, &ns, &steps);
        Ok(())
    }

    async fn check_network(&mut self, ns: &Ns, network: &NetworkView) -> Result<(), KernelError> {
        let own = plan::own_node(&self.current.view, self.current.me);
        let Some((goal, own)) = self.inner.networks.get(&network.id).cloned().zip(own) else {
            return Ok(());
        };
        let settings = self.changed_settings(ns, plan::network_settings()).await?;
        // Loading br_netfilter creates its sysctls with other values.
        self.netd.kernel.run(ns, settings).await?;
        let whole = rules::switch(network, own.number);
        if !self.has_rules(ns, &whole).await? {
            self.netd.kernel.run(ns, vec![Step::Rules(whole)]).await?;
            self.note_rules(ns);
        }

        let contact = self.netd.contact.clone();
        let seen = self.look(ns).await?;
        let learned = (!contact.has_caught_up()).then(|| goal.with_learned(seen));
        let steps = plan::network_steps(learned.as_ref().unwrap_or(&goal), seen);
        if learned.is_some_and(|learned| learned != goal) {
            self.inner.checks.learned.insert(ns.clone());
        }
        self.correct(ns, steps).await
    }

    async fn check_host(&mut self) -> Result<(), NetError> {
        let failed = |source| NetError::Repair { source };
        let (netd, current) = (self.netd, self.current);
        let underlay = Underlay::of(self.look(&Ns::Host).await.map_err(failed)?);
        let underlay = netd.with_path(underlay, self.inner.address, &self.inner.peers);
        let underlay = underlay.await.map_err(failed)?;
        self.inner.checks.underlay_changed |= underlay != self.inner.underlay;
        if self.inner.checks.underlay_changed {
            self.inner.set_underlay(underlay);
            self.follow_underlay().await?;
            self.inner.checks.underlay_changed = false;
        }
        self.check_host_links().await.map_err(failed)?;
        let is_intact = self.check_host_settings().await.map_err(failed)?;
        if !is_intact {
            self.inner.node = None;
        }
        netd.program_node(self.inner, &current.view).await?;
        let Some((rules, _)) = self.inner.node.as_ref().filter(|_| !is_intact) else {
            return Ok(());
        };
        // While the rules were missing, these were tracked without NAT, and would stay so while the container sends.
        let ipv4 = rules.subnets().map(|(_, range)| range.into());
        let ipv6 = rules.ipv6.subnets.iter().map(|(_, range)| (*range).into());
        let stuck = ipv4
            .chain(ipv6)
            .map(|range| ConntrackFilter::Unmasqueraded { range });
        netd.kernel
            .forget(&Ns::Host, stuck.collect())
            .await
            .map_err(failed)?;
        self.snapshots.remove(&Ns::Host);
        self.repairs
            .repaired
            .append(&mut self.inner.checks.unfinished);
        Ok(())
    }

    /// Gives the networks the MTU and the source address that the underlay now requires.
    async fn follow_underlay(&mut self) -> Result<(), NetError> {
        self.snapshots.clear();
        let CurrentView { me, view, .. } = self.current;
        for network in &view.networks {
            let Some(before) = self.inner.networks.get(&network.id).cloned() else {
                continue;
            };
            let programmed = self
                .netd
                .program(self.inner, view, network, *me, plan::own_node(view, *me))
                .await;
            // After a failure the next pass tries again.
            self.inner.networks.entry(network.id).or_insert(before);
            programmed?;
        }
        Ok(())
    }

    async fn check_host_links(&mut self) -> Result<(), KernelError> {
        if let Some(pool) = self.inner.egress_pool {
            let mtu = self.inner.underlay.egress_mtu();
            let steps = host::egress_bridge_steps(pool, mtu, self.look(&Ns::Host).await?);
            match steps.as_slice() {
                // The kernel resets the MTU of a bridge when its last port goes.
                [Step::SetMtu { .. }] => self.netd.kernel.run(&Ns::Host, steps).await?,
                _ => self.correct(&Ns::Host, steps).await?,
            }
        }
        if let Some((gateway, network)) = self.inner.gateway {
            let ns = network_ns(&network.to_string());
            let inside = self.look(&ns).await?.clone();
            for (ns, steps) in gateway.steps(&ns, &inside, self.look(&Ns::Host).await?) {
                self.correct(&ns, steps).await?;
            }
        }
        Ok(())
    }

    /// Repairs the routes, and returns whether the rules and sysctls are intact. Those are repaired together, because
    /// the rules depend on who enabled forwarding.
    async fn check_host_settings(&mut self) -> Result<bool, KernelError> {
        let Some((rules, (_, backends))) = &self.inner.node else {
            return Ok(self.inner.checks.unfinished.is_empty());
        };
        let (whole, rules) = (rules::node(rules, &backends.balanced), rules.clone());
        let seen = self.look(&Ns::Host).await?.clone();
        self.correct(&Ns::Host, self.netd.route_steps(self.inner, &rules, &seen))
            .await?;
        let settings = self
            .changed_settings(&Ns::Host, host::settings(&rules))
            .await?;
        let mut damage: Vec<String> = settings.iter().map(describe).collect();
        if !rules.ipv6.subnets.is_empty() && !self.netd.forwards_ipv6().await? {
            damage.push(describe(&plan::set(plan::ipv6::FORWARDING, "1")));
        }
        // The kernel refuses a route through a device without IPv6.
        if damage.is_empty() {
            let steps = self.inner.ipv6_steps(&rules, &seen);
            self.correct(&Ns::Host, steps).await?;
        }
        if rules.subnets().next().is_some() {
            self.netd.follow_ipv6(self.inner, &seen).await?;
        }
        let actual = self.netd.kernel.rules(&Ns::Host).await?;
        self.inner.has_firewall = actual.foreign_input;
        if !actual.has(&Ruleset::of(&whole)) && !self.has_rules(&Ns::Host, &whole).await? {
            damage.push(format!("rewrite the nftables rules in {}", Ns::Host));
        }
        self.inner.checks.unfinished.append(&mut damage);
        Ok(self.inner.checks.unfinished.is_empty())
    }

    /// Returns the interfaces of a task on networks that are in a view, and its egress interface.
    fn wires(&self, task: TaskId) -> Vec<Wire> {
        let (inner, current) = (&*self.inner, self.current);
        let Some(record) = inner.tasks.get(&task).map(|attached| &attached.record) else {
            return Vec::new();
        };
        let overlays = record.plugs.iter().filter_map(|endpoint| {
            let network = current
                .view
                .networks
                .iter()
                .find(|network| network.id == endpoint.network)?;
            inner
                .networks
                .contains_key(&network.id)
                .then(|| inner.overlay_wire(task, endpoint, network, current))
        });
        let egress = inner
            .egress_pool
            .and_then(|pool| Wire::egress(task, record, pool, inner.underlay.egress_mtu()));
        overlays
            .chain(self.bridge_wires(task, record))
            .chain(egress)
            .collect()
    }

    /// Returns whether a bridge that this pass checks lacks a port of the task, or part of its settings.
    async fn is_detached(&mut self, wires: &[Wire]) -> bool {
        for wire in wires {
            if self.due.contains(&wire.outer)
                && let Ok(seen) = self.look(&wire.outer).await
                && !seen.remaining(wire.outside()).is_empty()
            {
                return true;
            }
        }
        false
    }

    async fn check_task(&mut self, task: TaskId, ns: &Ns, wires: &[Wire]) -> Result<(), NetError> {
        let failed = |source| NetError::Repair { source };
        let inside = self.netd.kernel.look(ns).await.map_err(failed)?;
        // Any container that joins the namespace of a standalone one may configure it.
        let is_self_managed = task.is_standalone() || self.limits.self_managed.contains(&task);
        if is_self_managed {
            self.netd.withhold_ipv6(self.inner, task, &inside)?;
        }
        let inside = (!is_self_managed).then_some(&inside);
        let mut recreated = Vec::new();
        for wire in wires {
            if self.check_wire(wire, inside).await.map_err(failed)? {
                recreated.push(wire.peer.name.as_str());
            }
        }
        self.check_ipv6(task, ns, inside, &recreated).await?;
        let Some(attached) = self.inner.tasks.get(&task) else {
            return Ok(());
        };
        let is_damaged = match &attached.programmed {
            Some((_, content)) => !self
                .has_rules(ns, &attached.rules(content))
                .await
                .map_err(failed)?,
            None => false,
        };
        if let Some(attached) = self.inner.tasks.get_mut(&task) {
            // A chain of the return path is bound to its device.
            if is_damaged || !recreated.is_empty() {
                attached.programmed = None;
            }
            if attached.programmed.is_none() {
                self.netd
                    .serve_task(task, attached, &self.current.view)
                    .await?;
            }
            let checked = self.netd.check_contacts(task, attached, &self.current.view);
            checked.await.map_err(failed)?;
            if let Some((_, content)) = &attached.programmed
                && let Some(device) = &content.reply_filter
                && self
                    .netd
                    .kernel
                    .add_reply_filter(ns, device)
                    .await
                    .map_err(failed)?
            {
                self.repairs
                    .repaired
                    .push(format!("add the tc filter of {device} in {ns}"));
            }
        }
        if is_damaged {
            self.note_rules(ns);
        }
        Ok(())
    }

    /// Repairs a container's IPv6 address and route. Without a snapshot, only a recreated interface gets them.
    async fn check_ipv6(
        &mut self,
        task: TaskId,
        ns: &Ns,
        inside: Option<&NamespaceSnapshot>,
        recreated: &[&str],
    ) -> Result<(), NetError> {
        let inner = &*self.inner;
        let record = inner.tasks.get(&task).map(|attached| &attached.record);
        let record = record.filter(|_| inner.underlay.has_ipv6());
        if record.is_some_and(|record| record.awaits_ipv6) {
            return self.netd.grant_ipv6(self.inner, task).await;
        }
        let Some(egress) = record.and_then(|record| inner.ipv6_egress(record)) else {
            return Ok(());
        };

        let steps = match inside {
            _ if recreated.contains(&egress.device.as_str()) => egress.inside(),
            Some(seen) => seen.remaining(egress.inside()),
            None => return Ok(()),
        };
        let done = self.netd.configure_ipv6(task, &egress, steps).await;
        let done = done.map_err(|source| NetError::Repair { source })?;
        self.note(ns, ns, &done);
        Ok(())
    }

    /// Repairs both ends of an interface, or only the bridge's without a snapshot of the container. Returns whether it
    /// had to be recreated. The snapshot of the bridge's namespace stays valid for its other ports.
    async fn check_wire(
        &mut self,
        wire: &Wire,
        inside: Option<&NamespaceSnapshot>,
    ) -> Result<bool, KernelError> {
        let (kernel, ns) = (&self.netd.kernel, &wire.peer.ns);
        let has_new_goal = self.inner.checks.outdated.contains(ns);
        let outer = self.look(&wire.outer).await?;
        let has_peer = inside.is_none_or(|seen| seen.links.contains_key(&wire.peer.name));
        let is_missing = !has_peer || !outer.links.contains_key(&wire.port);
        let steps = match is_missing {
            true => [(&wire.outer, wire.create()), (ns, wire.configure())],
            false => [
                (&wire.outer, outer.remaining(wire.outside())),
                match inside {
                    Some(seen) => (ns, seen.remaining(wire.inside())),
                    None if has_new_goal => (ns, wire.new_mtu(outer)),
                    None => (ns, Vec::new()),
                },
            ],
        };
        if is_missing {
            // A pair whose bridge end was renamed still has the container's interface name.
            kernel
                .run(
                    ns,
                    vec![Step::DeleteLink {
                        name: wire.peer.name.clone(),
                    }],
                )
                .await?;
        }
        for (place, steps) in steps {
            kernel.run(place, steps.clone()).await?;
            self.note(ns, place, &steps);
        }
        Ok(is_missing)
    }

    /// Returns the user-defined bridges that have a container, each by its namespace.
    fn bridges(&self) -> BTreeMap<Ns, NetworkView> {
        let local = Arc::clone(&self.netd.local.borrow());
        let used = local
            .networks
            .iter()
            .filter(|it| self.inner.pinned.contains(&it.id));
        used.map(|it| (network_ns(&it.id.to_string()), it.clone()))
            .collect()
    }

    async fn check_bridges(&mut self) {
        for (ns, network) in self.bridges() {
            if self.due.contains(&ns) {
                let checked = self.check_bridge(&ns, &network).await;
                let network = network.name;
                self.finish(
                    &ns,
                    checked.map_err(|source| NetError::Network { network, source }),
                );
            }
        }
    }

    async fn check_bridge(&mut self, ns: &Ns, network: &NetworkView) -> Result<(), KernelError> {
        let settings = self.changed_settings(ns, plan::network_settings()).await?;
        self.netd.kernel.run(ns, settings).await?;
        let whole = self.netd.bridge_rules(network);
        if !self.has_rules(ns, &whole).await? {
            self.netd.kernel.run(ns, vec![Step::Rules(whole)]).await?;
            self.note_rules(ns);
        }
        let steps = plan::bridge_steps(network, self.look(ns).await?);
        self.correct(ns, steps).await
    }

    /// Returns the interfaces of a container on user-defined bridges.
    fn bridge_wires(&self, task: TaskId, record: &Record) -> Vec<Wire> {
        let local = Arc::clone(&self.netd.local.borrow());
        let wires = record.plugs.iter().filter_map(|endpoint| {
            let network = local.networks.iter().find(|it| it.id == endpoint.network)?;
            Some(
                self.inner
                    .overlay_wire(task, endpoint, network, self.current),
            )
        });
        wires.collect()
    }
}
