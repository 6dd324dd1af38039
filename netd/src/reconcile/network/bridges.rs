//! User-defined bridges: networks that exist only on this node.
//!
//! They come from a local view, which is kept apart from the managers', so that neither can remove what the other
//! describes. A bridge is an overlay's namespace without a tunnel. It is created for its first container, and goes with its
//! last one like any network that the managers' view lacks.

use std::collections::BTreeSet;
use std::sync::Arc;

use skep_proto::assignment::AssignedAttachment;
use skep_proto::ids::NetworkId;
use skep_proto::view::{NetworkView, View};

use crate::dns::Directory;
use crate::error::NetError;
use crate::kernel::{Kernel, KernelError};
use crate::names::{BRIDGE, network_ns};
use crate::nft::Edit;
use crate::reconcile::{Inner, Netd};
use crate::step::Step;
use crate::{plan, rules};

impl<K: Kernel> Netd<K> {
    /// Replaces the local view. Containers can be attached to its networks at once; its names resolve after
    /// [`Self::publish_local_names`]. A network with the id of a container holds names that only this container sees.
    pub fn set_local_view(&self, view: View) {
        self.local.send_replace(Arc::new(view));
    }

    /// Sets the bridges whose containers must not reach each other. Call it before the local view has them.
    pub fn set_isolated_bridges(&self, bridges: BTreeSet<NetworkId>) {
        self.isolated.send_replace(bridges);
    }

    pub(crate) fn bridge_rules(&self, network: &NetworkView) -> Vec<Edit> {
        if self.isolated.borrow().contains(&network.id) {
            rules::closed_switch()
        } else {
            rules::switch(network, 0)
        }
    }

    /// Makes the resolvers answer from the latest local view.
    pub async fn publish_local_names(&self) {
        let inner = self.inner.lock().await;
        let current = self.view.borrow().clone().unwrap_or_default();
        self.publish_names(
            &self
                .select_backends(&inner, current.me, current.assigned)
                .running,
        );
    }

    /// Makes the resolvers answer from `view` and the local view.
    pub(crate) fn publish_names(&self, view: &View) {
        let local = Arc::clone(&self.local.borrow());
        self.directory
            .send_replace(Arc::new(Directory::of(view).with(&local)));
    }

    pub(crate) fn is_local(&self, network: NetworkId) -> bool {
        self.local
            .borrow()
            .networks
            .iter()
            .any(|it| it.id == network)
    }

    /// Creates the bridges among `attachments` that are missing, and returns the local view.
    pub(crate) async fn prepare_bridges(
        &self,
        inner: &mut Inner,
        attachments: &[AssignedAttachment],
    ) -> Result<Arc<View>, NetError> {
        let local = Arc::clone(&self.local.borrow());
        for network in &local.networks {
            if attachments.iter().any(|it| it.network == network.id) {
                inner.pinned.insert(network.id);
                let programmed = self.program_bridge(network).await;
                programmed.map_err(|source| NetError::Network {
                    network: network.name.clone(),
                    source,
                })?;
            }
        }
        Ok(local)
    }

    async fn program_bridge(&self, network: &NetworkView) -> Result<(), KernelError> {
        let ns = network_ns(&network.id.to_string());
        self.kernel.make_namespace(&ns).await?;
        let seen = self.kernel.look(&ns).await?;
        if seen.links.contains_key(BRIDGE) {
            return Ok(());
        }
        self.kernel.run(&ns, plan::network_settings()).await?;
        // The bridge comes last, so that it stands for the rest. No node probes it.
        let rules = Step::Rules(self.bridge_rules(network));
        self.kernel.run(&ns, vec![rules]).await?;
        self.kernel
            .run(&ns, plan::bridge_steps(network, &seen))
            .await
    }
}
