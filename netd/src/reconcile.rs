//! Reconciles the kernel with the view: networks first, then each container's rules, then the node's.
//!
//! A revision is acknowledged once everything that depends on it is programmed. State left by a previous daemon is
//! adopted, and nothing is removed before the first view.

mod balancing;
pub(crate) mod contact;
pub(crate) mod container;
pub(crate) mod handover;
pub(crate) mod ipv6;
pub(crate) mod network;
pub(crate) mod ports;
pub(crate) mod probe;
pub(crate) mod repair;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use ipnet::Ipv4Net;
use skep_proto::encryption::EncryptionPolicy;
use skep_proto::error::with_causes;
use skep_proto::ids::{NetworkId, NodeId, TaskId};
use skep_proto::view::{NetworkView, NodeView, View};
use tokio::sync::{Mutex, watch};

use crate::config::Config;
use crate::current_view::CurrentView;
use crate::dns::{Directory, Forwarder, Resolver};
use crate::error::NetError;
use crate::host::forwarding::{self, EnabledBy, IpVersion};
use crate::kernel::{Kernel, KernelError};
use crate::load_balancing::backend_subset::Samples;
use crate::load_balancing::backends::{Backends, SharedBackends};
use crate::load_balancing::exclusion::{Excluded, PathFaults, PeerPath};
use crate::metrics::metrics;
use crate::names::{EGRESS_BRIDGE, GATEWAY, Ns, network_ns, network_of_ns};
use crate::plan::host::{self, Gateway};
use crate::plan::{self, NetworkGoal, Underlay};
use crate::ports::publish::{NodePort, PortFailures, PublishedPorts};
use crate::record::{self, Record};
use crate::rules::{self, NodeRules, ProgrammedTable};
use crate::standby::Contact;
use crate::step::{NamespaceSnapshot, Step};
use container::task_rules::TaskRules;
use container::usage::Usage;
use handover::Handover;
use ipv6::Ipv6State;
use network::encryption::{AppliedPolicy, Encryption, EncryptionStatus};
use probe::Probe;
use repair::{Checks, Limits};

/// The result of applying a view.
#[derive(Debug, Default)]
pub struct Acks {
    /// The programmed revision of each network in the view. A network that failed keeps its previous one.
    pub revisions: BTreeMap<NetworkId, u64>,
    /// Networks that left the view but still exist, because a task is attached or their removal failed.
    pub held: Vec<NetworkId>,
    /// The failed operations, which the next `apply` retries.
    pub failures: Vec<NetError>,
}

/// The networking of one node.
pub struct Netd<K> {
    pub(crate) kernel: Arc<K>,
    pub(crate) config: Config,
    pub(crate) inner: Mutex<Inner>,
    pub(crate) directory: watch::Sender<Arc<Directory>>,
    /// The latest view, for attachments that wait for a network.
    pub(crate) view: watch::Sender<Option<CurrentView>>,
    /// The networks that exist only on this node.
    pub(crate) local: watch::Sender<Arc<View>>,
    /// The bridges that forward nothing between their containers.
    pub(crate) isolated: watch::Sender<BTreeSet<NetworkId>>,
    pub(crate) forwarder: Arc<Forwarder<K>>,
    pub(crate) backends: parking_lot::Mutex<SharedBackends>,
    /// Whether any container has had a sample of backends.
    pub(crate) has_samples: watch::Sender<bool>,
    pub(crate) leaving: parking_lot::Mutex<BTreeSet<TaskId>>,
    pub(crate) handover: Handover,
    pub(crate) published: PublishedPorts<K>,
    pub(crate) limits: watch::Sender<Limits>,
    pub(crate) probe: Mutex<Option<Probe>>,
    pub(crate) encryption: EncryptionStatus,
    /// The paths on which peer probes get no reply.
    pub(crate) unreachable: watch::Sender<BTreeSet<PeerPath>>,
    /// The nodes whose tasks answer probes.
    pub(crate) reachable: watch::Sender<BTreeSet<NodeId>>,
    /// See [`Self::silent_tasks`].
    pub(crate) silent_tasks: watch::Sender<BTreeSet<TaskId>>,
    /// When the last beacon of each node arrived.
    pub(crate) beacons: parking_lot::Mutex<BTreeMap<NodeId, Instant>>,
    /// The peers that the leader has just asked about.
    pub(crate) asked_peers: parking_lot::Mutex<BTreeSet<NodeId>>,
    /// Wakes the probes from their rest.
    pub(crate) peer_asked: tokio::sync::Notify,
    /// When the last exit notice of each task arrived.
    pub(crate) exit_notices: parking_lot::Mutex<BTreeMap<TaskId, Instant>>,
    pub(crate) contact: Contact,
    /// Whether any task has had its resolver from this daemon.
    pub(crate) has_served_task: watch::Sender<bool>,
    pub(crate) paths: parking_lot::Mutex<PathFaults>,
}

#[derive(Default)]
pub(crate) struct Inner {
    pub(crate) tasks: BTreeMap<TaskId, AttachedTask>,
    /// Changes with the records in `tasks`.
    pub(crate) usage: Usage,
    /// The tasks whose attachment or detachment failed partway.
    pub(crate) unfinished: BTreeSet<TaskId>,
    /// The networks that have a namespace.
    pub(crate) pinned: BTreeSet<NetworkId>,
    /// The goal that was last programmed for each network.
    pub(crate) networks: BTreeMap<NetworkId, NetworkGoal>,
    /// Those whose entries are known to be on their first tunnel device.
    on_first_tunnel: BTreeSet<NetworkId>,
    pub(crate) egress_pool: Option<Ipv4Net>,
    pub(crate) underlay: Underlay,
    /// The node's tunnel address in the last view that had it.
    pub(crate) address: Option<IpAddr>,
    /// The addresses of some other nodes, from the last view that had any.
    pub(crate) peers: Vec<IpAddr>,
    /// Who enabled IP forwarding; `None` until the node needs it.
    pub(crate) forwarding: Option<EnabledBy>,
    pub(crate) ipv6: Ipv6State,
    /// Whether another program filters incoming packets.
    pub(crate) has_firewall: bool,
    pub(crate) checks: Checks,
    pub(crate) encryption: Encryption,
    pub(crate) applied: AppliedPolicy,
    /// The last fully programmed revision of each network.
    revisions: BTreeMap<NetworkId, u64>,
    /// The node's ingress gateway, once it is programmed.
    pub(crate) gateway: Option<(Gateway, NetworkId)>,
    /// Published ports on which another program of this node answers, or that were refused: no rule leads them to tasks.
    pub(crate) of_others: BTreeSet<NodePort>,
    /// The backends that the rules leave out as unreachable.
    pub(crate) excluded: Excluded,
    /// The content of the node's nftables table.
    pub(crate) node: Option<(NodeRules, (ProgrammedTable, Backends))>,
}

/// An attached task.
pub(crate) struct AttachedTask {
    pub(crate) record: Record,
    pub(crate) resolver: Option<Resolver>,
    /// The content of its rules; `None` until this daemon first writes them.
    pub(crate) programmed: Option<(ProgrammedTable, TaskRules)>,
    pub(crate) samples: Samples,
    /// Whether any daemon has written its rules. If so, it may have conntrack entries from rules that are no longer
    /// known.
    pub(crate) served: bool,
}

/// Returns who enabled IP forwarding, if netd has needed it since the node booted.
async fn adopt_forwarding<K: Kernel>(
    kernel: &K,
    config: &Config,
    seen: &NamespaceSnapshot,
) -> Result<Option<EnabledBy>, NetError> {
    let recorded = forwarding::load(config, IpVersion::V4);
    let has_link = |name: &&str| seen.links.contains_key(*name);
    if recorded.is_some() || ![EGRESS_BRIDGE, GATEWAY].iter().any(has_link) {
        return Ok(recorded);
    }
    // An older release kept no record. Whatever else routes on this node has rules for it.
    let rules = kernel.rules(&Ns::Host).await;
    let rules = rules.map_err(|source| NetError::Adopt { source })?;
    let origin = match rules.foreign_forwarding {
        true => EnabledBy::Others,
        false => EnabledBy::Skep,
    };
    Ok(Some(forwarding::store(config, IpVersion::V4, origin)))
}

impl<K: Kernel> Netd<K> {
    /// Adopts the state left by a previous daemon. Nothing is changed before the first view.
    ///
    /// # Errors
    /// Fails if the records or namespaces cannot be read.
    pub async fn open(kernel: Arc<K>, config: Config) -> Result<Self, NetError> {
        let failed = |source| NetError::Adopt { source };
        let pinned = kernel.namespaces().await.map_err(failed)?;
        let seen = kernel.look(&Ns::Host).await.map_err(failed)?;
        let mut inner = Inner {
            egress_pool: host::current_egress_pool(&seen),
            underlay: Underlay::of(&seen),
            ipv6: Ipv6State::adopt(&config, &seen),
            encryption: Encryption::adopt(&config, &pinned),
            pinned: pinned
                .iter()
                .filter_map(|file| network_of_ns(file)?.parse().ok())
                .collect(),
            ..Inner::default()
        };
        for (task, record) in record::load_all(&config.records)? {
            if pinned.contains(&format!("task-{task}")) {
                // The bridge may have been deleted while no daemon ran.
                let pool = record
                    .way_out
                    .and_then(|at| config.pools.iter().find(|pool| pool.contains(&at)));
                inner.egress_pool = inner.egress_pool.or(pool.copied());
                let attached = AttachedTask {
                    record,
                    resolver: None,
                    programmed: None,
                    samples: Samples::default(),
                    served: true,
                };
                inner.insert_task(task, attached);
            } else {
                record::remove(&config.records, task)?;
            }
        }
        inner.forwarding = adopt_forwarding(kernel.as_ref(), &config, &seen).await?;
        // An older release may have programmed them differently.
        let adopted = pinned.into_iter().map(Ns::Named);
        inner.checks.expect_changes(adopted);
        let forwarder = Arc::new(Forwarder::new(
            Arc::clone(&kernel),
            config.resolv_conf.clone(),
        ));
        let (view, _) = watch::channel(None);
        Ok(Self {
            published: PublishedPorts::new(Arc::clone(&kernel), view.subscribe()),
            kernel,
            encryption: inner.encryption.status(&config),
            config,
            inner: Mutex::new(inner),
            directory: watch::channel(Arc::default()).0,
            view,
            local: watch::Sender::default(),
            isolated: watch::Sender::default(),
            forwarder,
            backends: parking_lot::Mutex::default(),
            has_samples: watch::Sender::default(),
            leaving: parking_lot::Mutex::default(),
            handover: Handover::default(),
            limits: watch::Sender::default(),
            probe: Mutex::default(),
            unreachable: watch::Sender::default(),
            reachable: watch::Sender::default(),
            silent_tasks: watch::Sender::default(),
            beacons: parking_lot::Mutex::default(),
            exit_notices: parking_lot::Mutex::default(),
            asked_peers: parking_lot::Mutex::default(),
            peer_asked: tokio::sync::Notify::new(),
            contact: Contact::default(),
            has_served_task: watch::Sender::new(false),
            paths: parking_lot::Mutex::default(),
        })
    }

    /// Returns the attached tasks, including those attached by a previous daemon.
    pub async fn attached(&self) -> Vec<TaskId> {
        self.inner.lock().await.tasks.keys().copied().collect()
    }

    /// Reconciles the kernel with a view. Failures are reported and do not stop the remaining work.
    pub async fn apply(&self, me: NodeId, view: Arc<View>) -> Acks {
        let mut acks = Acks::default();
        let Some(own) = plan::own_node(&view, me).cloned() else {
            if !view.networks.is_empty() {
                acks.failures.push(NetError::UnknownNode { node: me });
                acks.revisions = self.inner.lock().await.revisions.clone();
                return acks;
            }
            return self.apply_known(me, view, None).await;
        };
        self.apply_known(me, view, Some(own)).await
    }

    /// Releases all published ports and all networks without tasks, when the node leaves its cluster.
    pub async fn withdraw(&self) -> Acks {
        self.set_encryption_policy(EncryptionPolicy::default());
        // The node id is irrelevant for a view without networks.
        self.apply(NodeId::new(0), Arc::default()).await
    }

    async fn apply_known(&self, me: NodeId, view: Arc<View>, own: Option<NodeView>) -> Acks {
        let begin = Instant::now();
        let acks = self.match_view(me, view, own).await;
        metrics().reconciles.observe(begin.elapsed().as_secs_f64());
        metrics().failures.inc_by(acks.failures.len() as u64);
        let newest = acks.revisions.values().max().copied().unwrap_or(0);
        metrics()
            .revision
            .set(i64::try_from(newest).unwrap_or(i64::MAX));
        acks
    }

    async fn match_view(&self, me: NodeId, view: Arc<View>, own: Option<NodeView>) -> Acks {
        let mut acks = Acks::default();
        let mut inner = self.inner.lock().await;
        if let Err(source) = self.note_nodes(&mut inner, &view, own.as_ref()).await {
            acks.failures.push(NetError::NodeRules { source });
        }
        let mut failed = self
            .program_networks(&mut inner, &view, me, &mut acks)
            .await;
        self.drop_revoked(&mut inner, &view, &mut acks).await;
        let selection = self.select_backends(&inner, me, view);
        let view = Arc::clone(&selection.current.view);
        self.publish_names(&selection.running);
        for (networks, error) in self.serve_tasks(&mut inner, &view).await {
            failed.extend(networks);
            acks.failures.push(error);
        }
        self.remove_unused(&mut inner, &view, &mut acks).await;
        self.close_cleartext_tunnels(&mut inner, &failed, &mut acks)
            .await;
        let wanted = ports::wanted(&view, &inner.tasks);
        let PortFailures {
            failures: taken,
            mut refused,
        } = self.published.open(&wanted).await;
        inner.of_others = match &own {
            Some(own) => {
                let address = inner.underlay.local_address(own.address);
                self.published.of_others(&taken, &wanted, address).await
            }
            None => BTreeSet::new(),
        };
        inner.of_others.append(&mut refused);
        if let Err(error) = self.program_node(&mut inner, &view).await {
            failed.extend(
                view.networks
                    .iter()
                    .filter(|one| one.ingress)
                    .map(|one| one.id),
            );
            acks.failures.push(error);
        }
        acks.failures
            .extend(taken.into_iter().map(|(_, error)| error));
        inner
            .revisions
            .retain(|id, _| view.networks.iter().any(|network| network.id == *id));
        let whole = view
            .networks
            .iter()
            .filter(|network| !failed.contains(&network.id));
        inner
            .revisions
            .extend(whole.map(|network| (network.id, network.revision)));
        acks.revisions = inner.revisions.clone();
        self.update_encryption_report(&inner, &view, me);
        self.view.send_replace(Some(selection.current));
        self.published.follow_tasks().await;
        self.forget_attempts(&mut inner, selection.excluded).await;
        acks
    }

    /// Takes the addresses of the nodes from a view, and inspects the underlay before the first network is programmed.
    async fn note_nodes(
        &self,
        inner: &mut Inner,
        view: &View,
        own: Option<&NodeView>,
    ) -> Result<(), KernelError> {
        if let Some(own) = own {
            inner.address = Some(own.address);
            // The MTU of all networks would otherwise change whenever this node's last task goes.
            let peers = plan::sampled_peers(&view.nodes, own.address);
            if !peers.is_empty() {
                inner.peers = peers;
            }
        }

        // Afterwards `repair` keeps it current.
        if inner.networks.is_empty() && !view.networks.is_empty() {
            let underlay = Underlay::of(&self.kernel.look(&Ns::Host).await?);
            let underlay = self
                .with_path(underlay, inner.address, &inner.peers)
                .await?;
            inner.set_underlay(underlay);
        }
        Ok(())
    }

    /// Adds the MTU of the paths from the node's address `own` to `peers`.
    pub(crate) async fn with_path(
        &self,
        mut underlay: Underlay,
        own: Option<IpAddr>,
        peers: &[IpAddr],
    ) -> Result<Underlay, KernelError> {
        if let Some(own) = own {
            let source = underlay.tunnel_source(own);
            underlay.path_mtu = self.kernel.path_mtu(source, peers).await?;
        }
        Ok(underlay)
    }

    /// Programs all networks of a view, and returns those that failed.
    async fn program_networks(
        &self,
        inner: &mut Inner,
        view: &View,
        me: NodeId,
        acks: &mut Acks,
    ) -> BTreeSet<NetworkId> {
        let (mut failed, earlier_failures) = (BTreeSet::new(), acks.failures.len());
        inner.applied.policy = self.encryption_policy();
        acks.failures
            .extend(self.program_encryption(inner, view, me).await.err());
        let own = plan::own_node(view, me);
        for network in &view.networks {
            if network.encrypted && inner.encryption.failure().is_some() {
                failed.insert(network.id);
            } else if let Err(error) = self.program(inner, view, network, me, own).await {
                failed.insert(network.id);
                acks.failures.push(error);
            }
        }
        let first_failure = acks.failures.get(earlier_failures);
        inner.applied.error = first_failure.map(|error| with_causes(error));
        failed
    }

    pub(crate) async fn program(
        &self,
        inner: &mut Inner,
        view: &View,
        network: &NetworkView,
        me: NodeId,
        own: Option<&NodeView>,
    ) -> Result<(), NetError> {
        let failed = |source| NetError::Network {
            network: network.name.clone(),
            source,
        };
        let Some(own) = own else {
            return Err(NetError::UnknownNode { node: me });
        };
        let Some(goal) = inner.network_goal(view, network, me) else {
            return Err(NetError::UnknownNode { node: me });
        };
        let gateway = Gateway::of(own, network, goal.mtu);
        if inner.networks.get(&network.id) != Some(&goal) {
            let ns = network_ns(&network.id.to_string());
            let before = inner.networks.remove(&network.id);
            self.kernel.make_namespace(&ns).await.map_err(failed)?;
            inner.pinned.insert(network.id);
            let is_known = inner.on_first_tunnel.remove(&network.id);
            let is_updated = match &before {
                Some(before) if is_known => self.update_entries(&ns, before, &goal).await,
                _ => false,
            };
            if is_updated || self.program_switch(&ns, &goal).await.map_err(failed)? {
                inner.on_first_tunnel.insert(network.id);
            }
            match before {
                None => self
                    .kernel
                    .run(&ns, vec![Step::Rules(rules::switch(network, own.number))])
                    .await
                    .map_err(failed)?,
                Some(before) if before.mtu != goal.mtu => inner.expect_new_interfaces(),
                Some(_) => {}
            }
            inner.networks.insert(network.id, goal);
        }
        if let Some(gateway) =
            gateway.filter(|gateway| inner.gateway != Some((*gateway, network.id)))
        {
            for (ns, steps) in self
                .gateway_steps(gateway, network.id)
                .await
                .map_err(failed)?
            {
                self.kernel.run(&ns, steps).await.map_err(failed)?;
            }
            inner.gateway = Some((gateway, network.id));
            // A new device needs its routes and sysctls.
            inner.node = None;
        }
        Ok(())
    }

    async fn gateway_steps(
        &self,
        gateway: Gateway,
        network: NetworkId,
    ) -> Result<Vec<(Ns, Vec<Step>)>, KernelError> {
        let ns = network_ns(&network.to_string());
        let inside = self.kernel.look(&ns).await?;
        Ok(gateway.steps(&ns, &inside, &self.kernel.look(&Ns::Host).await?))
    }

    /// Removes networks that neither the view nor an attached task needs.
    pub(crate) async fn remove_unused(&self, inner: &mut Inner, view: &View, acks: &mut Acks) {
        let known = |id: &NetworkId| view.networks.iter().any(|network| network.id == *id);
        let unknown: Vec<NetworkId> = inner
            .pinned
            .iter()
            .copied()
            .filter(|id| !known(id))
            .collect();
        for network in unknown {
            let mut endpoints = inner.tasks.values().flat_map(|it| &it.record.plugs);
            if endpoints.any(|endpoint| endpoint.network == network) {
                acks.held.push(network);
                continue;
            }
            inner.networks.remove(&network);
            inner.on_first_tunnel.remove(&network);
            if inner.gateway.as_ref().is_some_and(|(_, id)| *id == network) {
                inner.gateway = None;
            }
            if let Err(source) = self.remove_network(&network_ns(&network.to_string())).await {
                acks.held.push(network);
                acks.failures
                    .push(NetError::RemoveNetwork { network, source });
                continue;
            }
            inner.pinned.remove(&network);
        }
    }
}
