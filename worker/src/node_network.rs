//! The node's one netd, which the cluster agent and the standalone containers share.

use std::path::Path;
use std::sync::{Arc, Weak};

use skep_netd::{LinuxKernel, Netd};
use tokio::sync::Mutex;

use crate::WorkerError;

/// A handle to the node's netd, which is open while something uses it. Clones share it.
#[derive(Clone, Default)]
pub struct NodeNetwork {
    netd: Arc<Mutex<Weak<Netd<LinuxKernel>>>>,
    agents: Arc<()>,
}

/// While it exists, an agent programs and repairs the network.
pub(crate) struct AgentClaim {
    _counted: Weak<()>,
}

impl NodeNetwork {
    pub(crate) async fn open(
        &self,
        exec_root: &Path,
    ) -> Result<Arc<Netd<LinuxKernel>>, WorkerError> {
        let mut known = self.netd.lock().await;
        if let Some(netd) = known.upgrade() {
            return Ok(netd);
        }
        let kernel = Arc::new(LinuxKernel::open(&exec_root.join("netns"))?);
        let config = skep_netd::Config::new(exec_root.join("net"));
        let netd = Arc::new(Netd::open(kernel, config).await?);
        *known = Arc::downgrade(&netd);
        Ok(netd)
    }

    pub(crate) fn claim(&self) -> AgentClaim {
        AgentClaim {
            _counted: Arc::downgrade(&self.agents),
        }
    }

    pub(crate) fn has_agent(&self) -> bool {
        Arc::weak_count(&self.agents) > 0
    }
}
