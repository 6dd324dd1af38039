//! Creates and removes the namespace of an overlay network.

use crate::kernel::{Kernel, KernelError};
use crate::names::{Ns, TUNNELS, network_of_ns};
use crate::plan::{self, NetworkGoal};
use crate::reconcile::Netd;
use crate::step::Tunnel;

impl<K: Kernel> Netd<K> {
    /// Changes only the entries that differ, without a dump of all of them. Returns whether that was enough.
    pub(crate) async fn update_entries(
        &self,
        ns: &Ns,
        before: &NetworkGoal,
        goal: &NetworkGoal,
    ) -> bool {
        match plan::entry_steps(before, goal) {
            Some(steps) => self.kernel.run(ns, steps).await.is_ok(),
            None => false,
        }
    }

    /// Programs a network's namespace: its bridge, tunnel, and FDB and ARP entries. Returns whether it has found that the first
    /// tunnel device sends.
    pub(crate) async fn program_switch(
        &self,
        ns: &Ns,
        goal: &NetworkGoal,
    ) -> Result<bool, KernelError> {
        self.kernel.run(ns, plan::network_settings()).await?;
        let seen = self.kernel.look(ns).await?;
        let learned = self.contact.is_lost().then(|| goal.with_learned(&seen));
        let steps = plan::network_steps(learned.as_ref().unwrap_or(goal), &seen);
        match self.kernel.run(ns, steps).await {
            Err(error) if error.is_exists() => {
                if !self.clear_tunnel(ns, goal.tunnel).await? {
                    return Err(error);
                }
                let steps = plan::network_steps(goal, &self.kernel.look(ns).await?);
                self.kernel.run(ns, steps).await.map(|()| false)
            }
            done => done.map(|()| plan::first_tunnel_sends(goal, &seen)),
        }
    }

    /// Deletes a stale tunnel with the same VNI from our other namespaces. Returns whether there was one.
    async fn clear_tunnel(&self, ours: &Ns, tunnel: Tunnel) -> Result<bool, KernelError> {
        let mut found = false;
        let pinned = self.kernel.namespaces().await?;
        let networks = pinned
            .into_iter()
            .filter(|file| network_of_ns(file).is_some());
        for ns in networks.map(Ns::Named).filter(|ns| ns != ours) {
            let seen = self.kernel.look(&ns).await?;
            let steps = plan::delete_tunnels(&seen, |other| other.vni == tunnel.vni);
            found |= !steps.is_empty();
            self.kernel.run(&ns, steps).await?;
        }
        Ok(found)
    }

    pub(crate) async fn remove_network(&self, ns: &Ns) -> Result<(), KernelError> {
        // The kernel destroys a namespace's devices later, in batches; deleting each here would hold the RTNL lock for
        // about 30 ms. Only the tunnels must go now, because their VNI may be reused.
        let tunnels = TUNNELS.map(plan::delete_link);
        self.run_while_there(ns, tunnels.into()).await?;
        self.kernel.remove_namespace(ns).await
    }
}
