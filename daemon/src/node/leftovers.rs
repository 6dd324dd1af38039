//! The state of a cluster in the data root of a node that is in none.
//!
//! It is removed only after a recorded leave, or an init, join or restore that did not finish. A missing file is no
//! such record: then the state stays, and keeps the node out of other clusters until a user decides.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use anyhow::bail;
use skep_proto::ids::{ClusterId, NodeId};
use skep_worker::db::Db;

use super::state::{MANAGER, Node};
use super::{locked, manager_state};
use crate::membership::{FILE, Membership};

impl Node {
    /// Whether the data root holds a node's identity or a manager's state.
    pub(super) fn has_cluster_state(&self) -> bool {
        self.home.path().exists() || manager_state::has_state(&self.config.data_root.join(MANAGER))
    }

    /// What to tell the user if the node, which is in no cluster, has the state of one that it never left.
    pub(super) fn orphaned(&self) -> Option<String> {
        let root = &self.config.data_root;
        (self.has_cluster_state() && !Membership::is_discarded(root)).then(|| {
            format!(
                "{} is missing, but the data root holds the state of a cluster that this node has not left. Restore the \
                 file and restart the daemon, or delete that state with: skep swarm leave --force",
                root.join(FILE).display()
            )
        })
    }

    /// At the start of a daemon that is in no cluster: finishes a leave that was interrupted.
    pub(super) async fn finish_leaving(&self) -> anyhow::Result<()> {
        if let Some(problem) = self.orphaned() {
            tracing::error!("{problem}");
            return Ok(());
        }
        let root = &self.config.data_root;
        // The database goes last when a worker leaves.
        if Membership::is_discarded(root)
            && Db::exists(root)
            && let Err(error) = self.stop_tasks().await
        {
            let error = format!("{error:#}");
            tracing::warn!(
                error,
                "cannot stop the tasks of the cluster that this node left"
            );
        }
        self.sweep()
    }

    /// `swarm leave` on a node that is in no cluster.
    pub(super) async fn leave_inactive(&self, force: bool) -> anyhow::Result<()> {
        match self.orphaned() {
            None => bail!("this node is not part of a cluster"),
            Some(problem) if !force => bail!("{problem}"),
            Some(_) => {}
        }
        Membership::forget(&self.config.data_root)?;
        self.stop_tasks().await?;
        self.sweep()
    }

    /// Before an init, join or restore: what it writes may be removed until its membership is saved.
    pub(super) fn prepare_for_cluster(&self) -> anyhow::Result<()> {
        self.sweep()?;
        Membership::forget(&self.config.data_root)
    }

    /// Removes the state of a cluster that this node has left or never finished entering.
    pub(super) fn sweep(&self) -> anyhow::Result<()> {
        if let Some(problem) = self.orphaned() {
            bail!("{problem}");
        }
        let root = &self.config.data_root;
        crate::proxy::dismiss(&self.config.exec_root)?;
        self.home.forget()?;
        Db::forget(root)?;
        self.clear_clone_marker()?;
        let manager = root.join(MANAGER);
        if Membership::is_discarded(root) {
            skep_manager::recovery::remove_staging(&manager)?;
        }
        manager_state::remove(&manager)?;
        Membership::discarded(root)
    }

    /// Stops the containers of the former cluster, using a worker with no assignment and no managers.
    async fn stop_tasks(&self) -> anyhow::Result<()> {
        Db::forget(&self.config.data_root)?;
        let nowhere = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        let nobody = Membership {
            cluster: ClusterId::new(0),
            node: NodeId::new(0),
            raft: None,
            begun: false,
            at_home: false,
            advertise: nowhere,
            nat: false,
            interface: None,
            data_path: None,
            listen: nowhere,
            managers: Vec::new(),
        };
        let worker = self
            .work(&nobody, locked::deferred_dial(&Arc::default()))
            .await?;
        Ok(worker.leave().await?)
    }
}
