//! Keeps a manager out of the Raft group if its log is lost or another machine has the same node identity.
//!
//! The log records a manager's votes and acknowledgements. Without it, or with a second log under the same Raft id, the
//! manager could contradict them. Its containers keep running in either case.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use skep_manager::raft::has_log;
use skep_proto::channel::has_address;
use skep_proto::ids::RaftId;
use skep_worker::interface_of;

use super::state::{Active, MANAGER, Node, Phase};
use crate::listener;
use crate::membership::Membership;

const LOG_LOST: &str = "this manager's log is gone, and with it what it voted for and acknowledged: it takes no part in the cluster's \
                    decisions. If manager/id or the manager/*.seg files were moved, put them back and restart the daemon. \
                    Otherwise, on another manager: skep node demote, then skep node promote; where no other one is left: skep swarm leave --force, and restore a backup";
/// Marker file in the data root of a machine that was rejected as a clone. It stays until the node leaves its cluster,
/// or a user removes it to declare this machine the real node.
const CLONE_MARKER: &str = "aside";

impl Active {
    /// Records that this node's manager, if any, has created its Raft log, and which interface has had its
    /// advertise address.
    pub(super) fn mark_started(&mut self, data_root: &Path) -> anyhow::Result<()> {
        let known = &mut self.membership;
        let at_home = known.at_home || has_address(known.advertise.ip());
        let interface = interface_of(known.advertise.ip()).or(known.interface);
        let now = (true, at_home, interface);
        if self.manager.is_none() || (known.begun, known.at_home, known.interface) == now {
            return Ok(());
        }
        known.change(data_root, |it| (it.begun, it.at_home, it.interface) = now)?;
        self.worker.set_address(known.own_address());
        Ok(())
    }

    /// Adopts the address at which the leader expects this new manager, if the node has moved since it joined.
    pub(super) async fn follow_address(
        &mut self,
        data_root: &Path,
        managers: &[SocketAddr],
    ) -> anyhow::Result<()> {
        let old = self.membership.advertise;
        let is_own = |it: &&SocketAddr| it.port() == old.port() && has_address(it.ip());
        let new = managers.iter().find(is_own).copied();
        let Some(new) = new.filter(|_| !managers.contains(&old)) else {
            return Ok(());
        };
        let mut next = self.membership.clone();
        next.advertise_at(new);
        if next.listen != self.membership.listen {
            let listener = listener::listen_soon(next.listen).await?;
            self.listener.rebind(listener)?;
        }
        self.membership.change(data_root, |it| *it = next)?;
        self.worker.set_address(self.membership.own_address());
        tracing::info!(%old, %new, "this node has a new advertise address");
        Ok(())
    }
}

impl Node {
    /// Returns the Raft id to start this node's manager with, or `None` if the node is not a manager or must not run
    /// one.
    pub(super) fn may_manage(&self, membership: &Membership) -> anyhow::Result<Option<RaftId>> {
        let directory = self.config.data_root.join(MANAGER);
        let there = has_log(&directory);
        let there =
            there.with_context(|| format!("cannot read directory {}", directory.display()))?;
        if membership.begun && !there {
            tracing::error!(directory = %directory.display(), "{LOG_LOST}");
            return Ok(None);
        }
        if self.is_aside() {
            tracing::error!("{}", self.aside_text());
            return Ok(None);
        }
        let address = membership.advertise.ip();
        if membership.raft.is_some() && membership.own_address().is_gone() {
            tracing::warn!(
                "this machine does not currently have {address}, the address at which other managers reach it; it \
                 recovers when the address returns, or when the same interface gets another one. Otherwise run on \
                 another manager: skep node demote {node}, then skep node promote {node}; if the other managers have \
                 no quorum, run here: skep swarm init --force-new-cluster --advertise-addr ADDRESS",
                node = membership.node
            );
        }
        Ok(membership.raft)
    }

    /// Returns whether this machine was rejected as a clone of another node.
    pub(super) fn is_aside(&self) -> bool {
        self.aside_file().exists()
    }

    /// Stops participating in the cluster, also after a restart. A manager is stopped as on daemon shutdown: none of
    /// its state is removed.
    pub(super) async fn step_aside(self: &Arc<Self>) -> anyhow::Result<()> {
        let mut phase = self.phase.lock().await;
        let Phase::Active(active) = &mut *phase else {
            return Ok(());
        };
        if let Some(manager) = active.manager.take() {
            self.update_listeners(active)?;
            manager.stop().await;
        }
        if self.is_aside() {
            return Ok(());
        }
        let text = self.aside_text();
        tracing::error!("{text}");
        let path = self.aside_file();
        let kept = skep_fs::atomic::replace(&path, format!("{text}\n").as_bytes(), 0o666);
        kept.with_context(|| format!("cannot write {}", path.display()))
    }

    /// Removes the clone marker, after the node has left the cluster.
    pub(super) fn clear_clone_marker(&self) -> anyhow::Result<()> {
        let path = self.aside_file();
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(error).with_context(|| format!("cannot remove {}", path.display()))
            }
            _ => Ok(()),
        }
    }

    fn aside_file(&self) -> PathBuf {
        self.config.data_root.join(CLONE_MARKER)
    }

    fn aside_text(&self) -> String {
        format!(
            "this machine stops taking part in the cluster because another one with the same node identity \
             connected first. If this machine is a clone, run: skep swarm leave --force, then skep swarm join. If \
             it is the real node and the other machine is gone, remove {} and restart the daemon",
            self.aside_file().display()
        )
    }
}
