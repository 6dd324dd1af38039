//! Programs the rules in a container's namespace, and gives it all backends of the large services that it uses.

use std::sync::Arc;
use std::time::Duration;

use ipnet::Ipv4Net;
use skep_proto::error::with_causes;
use skep_proto::ids::TaskId;
use skep_proto::view::View;

use crate::kernel::{Contacts, Kernel, KernelError};
use crate::load_balancing::backends::{BackendChange, Backends, Scope};
use crate::names::{Ns, task_ns, task_of_ns};
use crate::nft::Edit;
use crate::plan;
use crate::reconcile::{AttachedTask, Netd};
use crate::rules::{self, BalanceKey, ContainerRules};

/// The pause after ARP notifications could not be read.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// What a container's tables are computed from.
#[derive(PartialEq, Eq)]
pub(crate) struct TaskRules {
    scope: Scope,
    shared: Backends,
    sampled: Backends,
    /// The interface on which a tc filter replaces the egress hook of nftables.
    pub(crate) reply_filter: Option<String>,
    /// The subnet of the ingress network, if it is on that.
    ingress_subnet: Option<Ipv4Net>,
}

impl TaskRules {
    fn backends(&self) -> Backends {
        self.shared.clone().with(&self.sampled)
    }
}

impl AttachedTask {
    /// Returns the edits that write its tables in full.
    pub(crate) fn rules(&self, content: &TaskRules) -> Vec<Edit> {
        let rules = ContainerRules {
            resolver: self.resolver.as_ref().map(|resolver| resolver.ports),
            ingress: self.record.ingress().map(|it| it.device.as_str()),
            has_reply_filter: content.reply_filter.is_some(),
        };
        let own_macs = rules::own_macs(&self.record.with_own_mac());
        let node = self.record.way_out.and(self.record.egress_gateway);
        let gateways = self.record.bridge_gateways();
        let to_node = node.map(|node| rules::gateway::to_node(&gateways, node));
        [
            rules::container(rules, &content.backends().balanced),
            to_node.unwrap_or_default(),
            self.to_host_name(content).unwrap_or_default(),
            own_macs,
        ]
        .concat()
    }

    /// Its host name has the address of its first network, unless it is only on the ingress network.
    fn to_host_name(&self, content: &TaskRules) -> Option<Vec<Edit>> {
        let first = self
            .record
            .plugs
            .iter()
            .find(|endpoint| !endpoint.ingress)?;
        let device = &self.record.ingress()?.device;
        Some(rules::to_host_name(
            device,
            content.ingress_subnet?,
            first.address.addr(),
        ))
    }
}

impl<K: Kernel> Netd<K> {
    /// Brings a container's rules up to date. The kernel is not called if they are.
    pub(crate) async fn program_task(
        &self,
        task: TaskId,
        attached: &mut AttachedTask,
        view: &Arc<View>,
    ) -> Result<(), KernelError> {
        let ns = task_ns(&task.to_string());
        let had = attached.programmed.take();
        let before = had.as_ref().map(|(_, before)| before);
        let next = self.task_rules((task, &ns), attached, before, view).await?;
        if before == Some(&next) {
            // `next` shares its backends, so the next comparison is one of pointers.
            attached.programmed = had.map(|(table, _)| (table, next));
            return Ok(());
        }
        // Skip the conntrack scan for a new container, which would cost milliseconds.
        let served = std::mem::replace(&mut attached.served, true);
        let endpoints = attached.record.plugs.iter();
        let endpoints = endpoints.filter(|endpoint| served && !endpoint.ingress);
        let ranges: Vec<Ipv4Net> = endpoints.map(|endpoint| endpoint.address.trunc()).collect();
        let had = had.map(|(table, before)| (table, self.backend_changes(&before, &next)));
        let (is_rewrite, whole) = (had.is_none(), || attached.rules(&next));
        let table = self
            .program_table(
                &ns,
                had,
                || next.backends(),
                BalanceKey::Vip,
                whole,
                &ranges,
            )
            .await?;
        if is_rewrite {
            // The sysctl may not exist before the first rule loads conntrack.
            let mut settings = vec![plan::half_closed_timeout()];
            settings.extend(attached.record.ingress().map(|_| plan::no_early_demux()));
            self.kernel.run(&ns, settings).await?;
            if let Some(device) = &next.reply_filter {
                self.kernel.add_reply_filter(&ns, device).await?;
            }
        }
        attached.programmed = Some((table, next));
        Ok(())
    }

    async fn task_rules(
        &self,
        (task, ns): (TaskId, &Ns),
        attached: &mut AttachedTask,
        before: Option<&TaskRules>,
        view: &Arc<View>,
    ) -> Result<TaskRules, KernelError> {
        let (networks, samples) = (attached.record.scope(), &mut attached.samples);
        let large = self.shared_backends().large(view, &networks);
        samples.has_unknown_connections |= before.is_none() && attached.served;
        if samples.follow(&large, before.map(|it| &it.shared)) {
            self.has_samples.send_replace(true);
            samples.note_contacts(&large, self.kernel.watch_contacts(ns).await?.as_ref());
        }
        let reply_filter = match attached.record.ingress() {
            Some(endpoint) if !self.kernel.has_egress_hook(ns).await? => {
                Some(endpoint.device.clone())
            }
            _ => None,
        };
        let scope = samples.scope(networks);
        Ok(TaskRules {
            shared: self.shared_backends().get(view, &scope),
            sampled: samples.backends(task, &large),
            scope,
            reply_filter,
            ingress_subnet: attached.record.ingress().and_then(|endpoint| {
                let network = view.networks.iter().find(|it| it.id == endpoint.network);
                network.map(|network| network.subnet)
            }),
        })
    }

    fn backend_changes(&self, before: &TaskRules, next: &TaskRules) -> Vec<Arc<BackendChange>> {
        let between =
            |before: &Backends, next: &Backends| Arc::new(BackendChange::between(before, next));
        if before.scope != next.scope {
            return vec![between(&before.backends(), &next.backends())];
        }
        // The two parts have no VIP in common.
        let mut changes = Vec::new();
        if before.shared != next.shared {
            changes.push(
                self.shared_backends()
                    .change(&next.scope, &before.shared, &next.shared),
            );
        }
        if before.sampled != next.sampled {
            changes.push(between(&before.sampled, &next.sampled));
        }
        changes
    }

    /// Reads a container's contacts again, in case a notification was missed.
    pub(crate) async fn check_contacts(
        &self,
        task: TaskId,
        attached: &mut AttachedTask,
        view: &Arc<View>,
    ) -> Result<(), KernelError> {
        if attached.samples.is_empty() {
            return Ok(());
        }
        let contacts = self
            .kernel
            .watch_contacts(&task_ns(&task.to_string()))
            .await?;
        let large = self.shared_backends().large(view, &attached.record.scope());
        attached.samples.note_contacts(&large, contacts.as_ref());
        self.program_task(task, attached, view).await
    }

    /// Ends a container's sample of a service as soon as it uses the service. Never returns.
    pub(crate) async fn follow_contacts(&self) {
        // A node without a large service needs no notifications. The sender lives as long as `self`.
        let _ = self.has_samples.subscribe().wait_for(|it| *it).await;
        loop {
            match self.kernel.contacts().await {
                Ok(contacts) => self.apply_contacts(contacts).await,
                Err(error) => {
                    tracing::warn!(
                        error = with_causes(&error),
                        "cannot see which services the containers use; retrying"
                    );
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    /// Lost notifications and failures are left to the next repair pass.
    async fn apply_contacts(&self, contacts: Contacts) {
        let inner = &mut *self.inner.lock().await;
        let Some(current) = self.view.borrow().clone() else {
            return;
        };
        if contacts.lost {
            let sampling = inner.tasks.iter().filter(|(_, it)| !it.samples.is_empty());
            inner
                .checks
                .expect_changes(sampling.map(|(task, _)| task_ns(&task.to_string())));
        }
        for (ns, addresses) in contacts.addresses {
            let Ns::Named(file) = &ns else { continue };
            let Some(task) = task_of_ns(file).and_then(|id| id.parse().ok()) else {
                continue;
            };
            let Some(attached) = inner
                .tasks
                .get_mut(&task)
                .filter(|it| it.programmed.is_some())
            else {
                continue;
            };
            let large = self
                .shared_backends()
                .large(&current.view, &attached.record.scope());
            attached.samples.note_contacts(&large, Some(&addresses));
            if let Err(error) = self.program_task(task, attached, &current.view).await {
                tracing::warn!(task.id = %task, error = with_causes(&error), "cannot update the backends");
                inner.checks.expect_changes(std::iter::once(ns));
            }
        }
    }
}
