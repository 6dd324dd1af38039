//! The node's one netd, which the cluster agent and the standalone containers share.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Weak};

use skep_netd::{KernelError, LinuxKernel, NetError, Netd};
use tokio::sync::{Mutex, Notify, watch};

use crate::cluster::dial::Dial;
use crate::cluster::overlay_client::OverlayClient;

/// A handle to the node's netd, which is open while something uses it. Clones share it.
#[derive(Clone, Default)]
pub struct NodeNetwork {
    netd: Arc<Mutex<Weak<Netd<LinuxKernel>>>>,
    opened: Arc<Notify>,
    managers: Arc<parking_lot::Mutex<Weak<OverlayClient>>>,
}

/// Why netd cannot be opened.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenError {
    #[error("cannot open the node's networks")]
    Net(#[from] NetError),
    #[error("cannot reach the kernel's network stack")]
    Kernel(#[from] KernelError),
}

/// While it exists, an agent programs and repairs the network.
pub(crate) struct AgentClaim(pub(crate) Arc<OverlayClient>);

impl NodeNetwork {
    pub(crate) async fn open(&self, exec_root: &Path) -> Result<Arc<Netd<LinuxKernel>>, OpenError> {
        let mut known = self.netd.lock().await;
        if let Some(netd) = known.upgrade() {
            return Ok(netd);
        }
        let kernel = Arc::new(LinuxKernel::open(&exec_root.join("netns"))?);
        let config = skep_netd::Config::new(exec_root.join("net"));
        let netd = Arc::new(Netd::open(kernel, config).await?);
        *known = Arc::downgrade(&netd);
        self.opened.notify_waiters();
        Ok(netd)
    }

    /// Waits until something else has opened netd.
    pub(crate) async fn until_open(&self) -> Arc<Netd<LinuxKernel>> {
        loop {
            let opened = self.opened.notified();
            if let Some(netd) = self.netd.lock().await.upgrade() {
                return netd;
            }
            opened.await;
        }
    }

    pub(crate) fn claim(
        &self,
        dial: Dial,
        manager: watch::Receiver<Option<SocketAddr>>,
    ) -> AgentClaim {
        let client = Arc::new(OverlayClient::new(dial, manager));
        *self.managers.lock() = Arc::downgrade(&client);
        AgentClaim(client)
    }

    /// Returns the client for the managers, while the node is in a cluster.
    pub(crate) fn managers(&self) -> Option<OverlayClient> {
        let client = self.managers.lock().upgrade();
        client.map(|it| OverlayClient::clone(&it))
    }

    pub(crate) fn has_agent(&self) -> bool {
        self.managers().is_some()
    }
}
