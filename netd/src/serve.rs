//! Programs DNS, VIPs and published ports for containers and the node, incrementally.
//!
//! After a failure the programmed state is discarded, so the next view rewrites the table in full.

use std::sync::Arc;

use futures_util::{StreamExt, stream};
use ipnet::Ipv4Net;
use skep_proto::ids::{NetworkId, TaskId};
use skep_proto::view::{PortView, View};

use crate::backends::{self, Backends};
use crate::error::NetError;
use crate::kernel::{Kernel, KernelError};
use crate::names::{Ns, task_ns};
use crate::nft::Edit;
use crate::plan;
use crate::publish::{NodePort, add_local};
use crate::reconcile::{AttachedTask, Inner, Netd};
use crate::rules::{self, BalanceKey, ContainerRules, NodeRules, ProgrammedTable};
use crate::step::Step;

/// Number of containers whose rules are changed concurrently; each waits briefly for the kernel.
const CONCURRENCY: usize = 8;

impl<K: Kernel> Netd<K> {
    /// Programs DNS and rules for all containers. Returns the failures, each with the affected networks.
    pub(crate) async fn serve_tasks(
        &self,
        inner: &mut Inner,
        view: &View,
    ) -> Vec<(Vec<NetworkId>, NetError)> {
        let mut served = Vec::with_capacity(inner.tasks.len());
        for (task, attached) in &mut inner.tasks {
            served.push(self.serve_one(*task, attached, view));
        }
        let done: Vec<_> = stream::iter(served)
            .buffer_unordered(CONCURRENCY)
            .collect()
            .await;
        done.into_iter().flatten().collect()
    }

    async fn serve_one(
        &self,
        task: TaskId,
        attached: &mut AttachedTask,
        view: &View,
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
        view: &View,
    ) -> Result<(), NetError> {
        self.try_serve_task(task, attached, view)
            .await
            .map_err(|source| NetError::Services { task, source })
    }

    async fn try_serve_task(
        &self,
        task: TaskId,
        attached: &mut AttachedTask,
        view: &View,
    ) -> Result<(), KernelError> {
        let ns = task_ns(&task.to_string());
        let scope = attached.record.scope();
        let next = backends::of_networks(view, &scope);
        if attached.resolver.is_none() {
            let forwarder = attached.record.outside.then(|| Arc::clone(&self.forwarder));
            let (kernel, directory) = (self.kernel.as_ref(), self.directory.subscribe());
            let servers = attached.record.servers.clone();
            attached.resolver =
                crate::dns::serve(kernel, &ns, scope, directory, forwarder, servers).await?;
        }
        let had = attached.programmed.take();
        if had.as_ref().is_some_and(|(_, before)| *before == next) {
            attached.programmed = had;
            return Ok(());
        }
        if had.is_none() {
            self.pin_egress(task, &attached.record).await?;
        }
        let rules = ContainerRules {
            resolver: attached.resolver.as_ref().map(|resolver| resolver.ports),
            ingress: attached
                .record
                .ingress()
                .map(|endpoint| endpoint.device.as_str()),
        };
        let whole = || rules::container(rules, &next.balanced);
        // Skip the conntrack scan for a new container, which would cost milliseconds.
        let served = std::mem::replace(&mut attached.served, true);
        let endpoints = attached.record.plugs.iter();
        let endpoints = endpoints.filter(|endpoint| served && !endpoint.ingress);
        let ranges: Vec<Ipv4Net> = endpoints.map(|endpoint| endpoint.address.trunc()).collect();
        let programmed = self
            .program_table(&ns, had.as_ref(), &next, BalanceKey::Vip, whole, &ranges)
            .await?;
        attached.programmed = Some((programmed, next));
        Ok(())
    }

    /// Updates a table incrementally, or rewrites it if its content is unknown or unexpected, then deletes stale
    /// conntrack entries. `ranges` are the task subnets that an unknown table may have routed to.
    async fn program_table<W: Fn() -> Vec<Edit>>(
        &self,
        ns: &Ns,
        had: Option<&(ProgrammedTable, Backends)>,
        next: &Backends,
        balance: BalanceKey,
        whole: W,
        ranges: &[Ipv4Net],
    ) -> Result<ProgrammedTable, KernelError> {
        let changed = match had {
            None => None,
            Some((had, _)) => {
                let (edits, programmed) = had.change(next.balanced.clone(), balance);
                let steps = if edits.is_empty() {
                    Vec::new()
                } else {
                    vec![Step::Rules(edits)]
                };
                match self.kernel.run(ns, steps).await {
                    Ok(()) => Some(programmed),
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
                ProgrammedTable::whole(next.balanced.clone())
            }
        };
        let gone = match had {
            Some((_, before)) => next.gone_since(before),
            None if ranges.is_empty() => Vec::new(),
            None => next.gone_unseen(ranges),
        };
        if !gone.is_empty() {
            self.kernel.forget(ns, gone).await?;
        }
        Ok(programmed)
    }

    /// Programs the node's table: egress, ingress gateway and published ports.
    pub(crate) async fn program_node(
        &self,
        inner: &mut Inner,
        view: &View,
    ) -> Result<(), NetError> {
        let failed = |source| NetError::NodeRules { source };
        let ingress = inner.gateway.as_ref().and_then(|(_, id)| {
            view.networks
                .iter()
                .find(|network| network.id == *id)
                .map(|network| network.subnet)
        });
        let leaves = inner.egress_pool.is_some() || ingress.is_some();
        let rules = NodeRules {
            way_out: inner.egress_pool,
            ingress,
            tunnels: if leaves { view.data_path_port } else { 0 },
        };
        let is_led = |port: &PortView| !inner.of_others.contains(&NodePort::of(port));
        let mut next = backends::of_ports(view, is_led);
        add_local(&mut next, &inner.tasks);
        if inner.node.is_none() && rules == NodeRules::default() && next == Backends::default() {
            return Ok(());
        }
        let had = inner
            .node
            .take()
            .filter(|(had, _)| *had == rules)
            .map(|(_, had)| had);
        if had.is_none() {
            let set = self.kernel.run(&Ns::Host, neighbour_limits());
            set.await.map_err(failed)?;
        }
        if had.is_none() && rules.way_out.is_some() {
            let set = self.kernel.run(&Ns::Host, plan::egress_settings());
            set.await.map_err(failed)?;
        }
        let whole = || rules::node(rules, &next.balanced);
        let ranges: Vec<Ipv4Net> = rules.way_out.into_iter().chain(rules.ingress).collect();
        let programmed = self
            .program_table(
                &Ns::Host,
                had.as_ref(),
                &next,
                BalanceKey::Port,
                whole,
                &ranges,
            )
            .await;
        inner.node = Some((rules, (programmed.map_err(failed)?, next)));
        Ok(())
    }
}

/// Raises the size of the neighbour table, which all namespaces share. The default of 1,024 is too small if containers,
/// or the node as it routes to a port's tasks, have many peers; new neighbours then become unreachable, even the node's
/// router.
fn neighbour_limits() -> Vec<Step> {
    let limits = [("gc_thresh2", 32_768), ("gc_thresh3", 65_536)];
    let raise = |(name, least): (&str, u32)| Step::Raise {
        key: format!("ipv4/neigh/default/{name}"),
        least,
    };
    limits.map(raise).into()
}
