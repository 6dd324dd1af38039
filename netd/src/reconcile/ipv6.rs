//! Gives containers IPv6 egress on a node that has IPv6.
//!
//! The node starts to route IPv6 once it has a default route and an address, and no other firewall would drop the packets:
//! a container whose connections hang is worse off than one without IPv6. It goes on if it loses the route, so that
//! connections survive a short outage, and new ones get an ICMP error.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use skep_proto::error::with_causes;
use skep_proto::ids::TaskId;

use super::{Inner, Netd};
use crate::config::Config;
use crate::error::NetError;
use crate::host::forwarding::{self, EnabledBy, IpVersion};
use crate::ipv6::{self, MIN_MTU};
use crate::kernel::{Kernel, KernelError};
use crate::names::{EGRESS_BRIDGE, GATEWAY, Ns, task_ns};
use crate::plan::ipv6::{self as plan, FORWARDING, Ipv6Egress};
use crate::record::{self, Record};
use crate::rules::{self, Ipv6Rules, NodeRules, OtherForwarding};
use crate::step::{NamespaceSnapshot, Step};

/// A firewall drops nothing while it reloads, which takes less than this.
const FIREWALL_RELOAD: Duration = Duration::from_secs(4);

/// Whether the node routes IPv6 for containers.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Routing {
    #[default]
    Off,
    /// Another program's firewall would drop the packets.
    Blocked,
    /// It has not done so since this time.
    UnblockedAt(Instant),
    On,
    /// The kernel lacks a part of nftables.
    Unsupported,
}

/// What the node's IPv6 rules depend on besides its interfaces.
#[derive(Default)]
pub(crate) struct Ipv6State {
    routing: Routing,
    /// Who enabled IPv6 forwarding; `None` until the node needs it.
    forwarding: Option<EnabledBy>,
    /// The devices with `force_forwarding`.
    forced: BTreeSet<String>,
}

impl Ipv6State {
    /// Returns the state that an earlier daemon has left.
    pub(crate) fn adopt(config: &Config, seen: &NamespaceSnapshot) -> Self {
        let mut routes = seen.ipv6.routes.iter();
        let is_on = routes.any(|route| route.dev == EGRESS_BRIDGE || route.dev == GATEWAY);
        Self {
            routing: if is_on { Routing::On } else { Routing::Off },
            forwarding: forwarding::load(config, IpVersion::V6),
            forced: BTreeSet::new(),
        }
    }
}

impl Inner {
    /// Returns the inputs of the IPv6 rules of a node with these IPv4 rules.
    pub(crate) fn ipv6_rules(&self, rules: &NodeRules) -> Ipv6Rules {
        let is_on = self.ipv6.routing == Routing::On;
        let has_small_ingress = self
            .gateway
            .is_some_and(|(gateway, _)| gateway.mtu < MIN_MTU);
        let subnets = rules
            .subnets()
            .filter(|(device, _)| is_on && !(*device == GATEWAY && has_small_ingress))
            .map(|(device, subnet)| (device, ipv6::subnet_of(subnet)));
        let is_restricted = self.ipv6.forwarding == Some(EnabledBy::Skep);
        Ipv6Rules {
            subnets: subnets.collect(),
            restricted_forwarding: is_restricted.then(|| OtherForwarding {
                bridges: self.underlay.bridges.clone(),
                forced: self.ipv6.forced.clone(),
            }),
            is_only_version: is_on && self.underlay.is_ipv6_only(),
        }
    }

    /// Returns a container's IPv6 egress under the rules that the node has programmed.
    pub(crate) fn ipv6_egress(&self, record: &Record) -> Option<Ipv6Egress> {
        let (rules, _) = self.node.as_ref()?;
        Ipv6Egress::of(record, rules, self.gateway.map(|(gateway, _)| gateway))
    }

    /// Returns the steps that give the node its routes and neighbour entries for all containers.
    pub(crate) fn ipv6_steps(&self, rules: &NodeRules, seen: &NamespaceSnapshot) -> Vec<Step> {
        if rules.ipv6.subnets.is_empty() {
            return Vec::new();
        }
        let gateway = self.gateway.map(|(gateway, _)| gateway);
        let records = self.tasks.values().map(|attached| &attached.record);
        let neighbours = records
            .filter_map(|record| Ipv6Egress::of(record, rules, gateway))
            .map(|egress| egress.neighbour());
        plan::node_steps(rules, &neighbours.collect(), seen)
    }
}

impl<K: Kernel> Netd<K> {
    /// Starts to route IPv6 if the node now can, and records who enables forwarding, before netd does. The node's next
    /// rules follow from that. `seen` is a snapshot of its namespace.
    pub(crate) async fn follow_ipv6(
        &self,
        inner: &mut Inner,
        seen: &NamespaceSnapshot,
    ) -> Result<(), KernelError> {
        let is_decided = matches!(inner.ipv6.routing, Routing::On | Routing::Unsupported);
        if !is_decided && inner.underlay.has_ipv6() {
            let is_blocked = self.kernel.blocks_ipv6_forwarding().await?;
            inner.ipv6.routing = match inner.ipv6.routing {
                _ if is_blocked => Routing::Blocked,
                Routing::Blocked => Routing::UnblockedAt(Instant::now()),
                Routing::UnblockedAt(at) if at.elapsed() < FIREWALL_RELOAD => {
                    Routing::UnblockedAt(at)
                }
                _ => {
                    inner.expect_new_interfaces();
                    self.probe_ipv6().await
                }
            };
        }
        if inner.ipv6.routing != Routing::On {
            return Ok(());
        }

        let origin = match (self.forwards_ipv6().await?, inner.ipv6.forwarding) {
            (true, origin) => origin.unwrap_or(EnabledBy::Others),
            (false, _) => EnabledBy::Skep,
        };
        if inner.ipv6.forwarding != Some(origin) {
            inner.ipv6.forwarding = Some(forwarding::store(&self.config, IpVersion::V6, origin));
        }
        let devices = plan::foreign_devices(seen);
        let forced = self.devices_with(&devices, "force_forwarding", "1").await?;
        inner.ipv6.forced = forced.into_iter().collect();
        Ok(())
    }

    async fn probe_ipv6(&self) -> Routing {
        let probe = vec![Step::Rules(rules::ipv6_probe())];
        let Err(error) = self.kernel.run(&Ns::Host, probe).await else {
            return Routing::On;
        };
        tracing::warn!(
            error = with_causes(&error),
            "containers get no IPv6 egress; it needs a kernel with CONFIG_NF_TABLES_IPV6 and CONFIG_NFT_REJECT"
        );
        Routing::Unsupported
    }

    /// Returns whether the node forwards IPv6.
    pub(crate) async fn forwards_ipv6(&self) -> Result<bool, KernelError> {
        let keys = vec![FORWARDING.to_owned()];
        let values = self.kernel.settings(&Ns::Host, keys).await?;
        Ok(values.iter().flatten().any(|value| value != "0"))
    }

    /// Returns those of the node's devices whose IPv6 sysctl `name` has this value.
    async fn devices_with(
        &self,
        devices: &[String],
        name: &str,
        value: &str,
    ) -> Result<Vec<String>, KernelError> {
        let keys = devices.iter().map(|device| plan::key(device, name));
        let values = self.kernel.settings(&Ns::Host, keys.collect()).await?;
        let found = devices.iter().zip(values);
        let found = found.filter(|(_, now)| now.as_deref() == Some(value));
        Ok(found.map(|(device, _)| device.clone()).collect())
    }

    /// Enables forwarding, and adds the node's routes and neighbour entries. The rules and the devices' sysctls come first.
    pub(crate) async fn route_ipv6(
        &self,
        inner: &Inner,
        rules: &NodeRules,
        seen: &NamespaceSnapshot,
    ) -> Result<(), KernelError> {
        if !rules.ipv6.subnets.is_empty() && !self.forwards_ipv6().await? {
            let devices = plan::foreign_devices(seen);
            let listening = self.devices_with(&devices, "accept_ra", "1").await?;
            let hosts = self.devices_with(&devices, "forwarding", "0").await?;
            let steps = plan::enable_forwarding(&listening, &hosts);
            self.kernel.run(&Ns::Host, steps).await?;
        }
        let steps = inner.ipv6_steps(rules, seen);
        self.kernel.run(&Ns::Host, steps).await
    }

    /// Gives IPv6 to a container whose egress interface has not had it yet, if the node has IPv6.
    pub(crate) async fn grant_ipv6(&self, inner: &mut Inner, task: TaskId) -> Result<(), NetError> {
        let record = inner.tasks.get(&task).map(|attached| &attached.record);
        let record = record.filter(|record| record.awaits_ipv6 && inner.underlay.has_ipv6());
        let Some(egress) = record.and_then(|record| inner.ipv6_egress(record)) else {
            return Ok(());
        };

        let failed = |source| NetError::WayOut { task, source };
        let entry = vec![Step::PutIpv6Neighbour(egress.neighbour())];
        self.kernel.run(&Ns::Host, entry).await.map_err(failed)?;
        let configured = self.configure_ipv6(task, &egress, egress.inside()).await;
        configured.map_err(failed)?;
        self.stop_awaiting_ipv6(inner, task)
    }

    /// Leaves a running container without IPv6 if it has set up a device of its own. A route that came later would lead
    /// past its VPN. `seen` is a snapshot of its namespace.
    pub(crate) fn withhold_ipv6(
        &self,
        inner: &mut Inner,
        task: TaskId,
        seen: &NamespaceSnapshot,
    ) -> Result<(), NetError> {
        let record = inner.tasks.get(&task).map(|attached| &attached.record);
        let Some(record) = record.filter(|record| record.awaits_ipv6) else {
            return Ok(());
        };
        let is_known =
            |name: &String| name == "lo" || record.interfaces(task).any(|(own, ..)| own == *name);
        if seen
            .links
            .iter()
            .all(|(name, link)| !link.up || is_known(name))
        {
            return Ok(());
        }
        self.stop_awaiting_ipv6(inner, task)
    }

    fn stop_awaiting_ipv6(&self, inner: &mut Inner, task: TaskId) -> Result<(), NetError> {
        let Some(attached) = inner.tasks.get_mut(&task) else {
            return Ok(());
        };
        attached.record.awaits_ipv6 = false;
        record::store(&self.config.records, task, &attached.record)
    }

    /// Runs steps of [`Ipv6Egress::inside`], unless the container has disabled IPv6. Returns the steps that ran.
    pub(crate) async fn configure_ipv6(
        &self,
        task: TaskId,
        egress: &Ipv6Egress,
        steps: Vec<Step>,
    ) -> Result<Vec<Step>, KernelError> {
        if steps.is_empty() {
            return Ok(steps);
        }
        let ns = task_ns(&task.to_string());
        let keys = vec![plan::key(&egress.device, "disable_ipv6")];
        let disabled = self.kernel.settings(&ns, keys).await?;
        if disabled != [Some("0".to_owned())] {
            return Ok(Vec::new());
        }
        self.kernel.run(&ns, steps.clone()).await?;
        Ok(steps)
    }
}
