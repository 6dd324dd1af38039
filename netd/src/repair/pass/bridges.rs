//! Repairs the user-defined bridges that have a container.

use std::collections::BTreeMap;
use std::sync::Arc;

use skep_proto::ids::TaskId;
use skep_proto::view::NetworkView;

use super::Pass;
use crate::error::NetError;
use crate::kernel::{Kernel, KernelError};
use crate::names::{Ns, network_ns};
use crate::plan::{self, Wire};
use crate::record::Record;
use crate::step::Step;

impl<K: Kernel> Pass<'_, K> {
    /// Returns each by its namespace.
    pub(super) fn bridges(&self) -> BTreeMap<Ns, NetworkView> {
        let local = Arc::clone(&self.netd.local.borrow());
        let used = local
            .networks
            .iter()
            .filter(|it| self.inner.pinned.contains(&it.id));
        used.map(|it| (network_ns(&it.id.to_string()), it.clone()))
            .collect()
    }

    pub(super) async fn check_bridges(&mut self) {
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

    /// Returns the interfaces of a container on them.
    pub(super) fn bridge_wires(&self, task: TaskId, record: &Record) -> Vec<Wire> {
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
