//! What a manager does that must not take part: its log is gone, or another machine is the same node.
//!
//! A manager votes and acknowledges by its log. Without it, or with a second one that goes by the same number, it could
//! promise what it has promised to others before. Its containers go on in any case.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use skep_manager::raft::has_log;
use skep_proto::channel::has_address;
use skep_proto::ids::RaftId;

use super::{Active, MANAGER, Node, Phase};
use crate::daemon::membership::Membership;

const LOST: &str = "this manager's log is gone, and with it what it voted for and acknowledged: it takes no part in the cluster's \
                    decisions. If manager/id or the manager/*.seg files were moved, put them back and restart the daemon. \
                    Otherwise, on another manager: skep node demote, then skep node promote; where no other one is left: skep swarm leave --force, and restore a backup";
/// A file in the data root of a machine that was refused as a copy of another. It is there until the node leaves its
/// cluster, or until a user says that this machine is the node itself by removing it.
const ASIDE: &str = "aside";

impl Active {
    /// Remembers that this node's manager has begun its log, and where, if it has one.
    pub(super) fn has_begun(&mut self, data_root: &Path) -> anyhow::Result<()> {
        let known = &mut self.membership;
        let at_home = known.at_home || has_address(known.advertise.ip());
        if self.manager.is_none() || (known.begun && known.at_home == at_home) {
            return Ok(());
        }
        known.change(data_root, |it| (it.begun, it.at_home) = (true, at_home))
    }
}

impl Node {
    /// The number under which this node's manager may be started: none where it is no manager, or must not be one.
    pub(super) fn may_manage(&self, membership: &Membership) -> anyhow::Result<Option<RaftId>> {
        let directory = self.config.data_root.join(MANAGER);
        let there = has_log(&directory);
        let there = there.with_context(|| format!("cannot look into {}", directory.display()))?;
        if membership.begun && !there {
            tracing::error!(directory = %directory.display(), "{LOST}");
            return Ok(None);
        }
        if self.is_aside() {
            tracing::error!("{}", self.aside_text());
            return Ok(None);
        }
        let address = membership.advertise.ip();
        if membership.raft.is_some() && !has_address(address) {
            tracing::warn!(
                "this machine does not have {address} just now, where other managers reach this one: it goes on by itself. \
                 Where it has another address for good, type on another manager: skep node demote, then skep node promote; \
                 where the others are no majority: skep swarm init --force-new-cluster --advertise-addr ADDRESS"
            );
        }
        Ok(membership.raft)
    }

    /// Whether managers hold on to another machine that is this node.
    pub(super) fn is_aside(&self) -> bool {
        self.aside_file().exists()
    }

    /// Takes no part from now on, also after a start. A manager is stopped as a stop of the daemon does it: nothing of it is
    /// removed.
    pub(super) async fn step_aside(self: &Arc<Self>) -> anyhow::Result<()> {
        let mut phase = self.phase.lock().await;
        let Phase::Active(active) = &mut *phase else {
            return Ok(());
        };
        if let Some(manager) = active.manager.take() {
            self.open_doors(active)?;
            manager.stop().await;
        }
        if self.is_aside() {
            return Ok(());
        }
        let text = self.aside_text();
        tracing::error!("{text}");
        let path = self.aside_file();
        let kept = File::create(&path).and_then(|mut file| {
            writeln!(file, "{text}")?;
            file.sync_all()?;
            File::open(&self.config.data_root)?.sync_all()
        });
        kept.with_context(|| format!("cannot write {}", path.display()))
    }

    /// Forgets it, as a node that has left.
    pub(super) fn forget_rival(&self) -> anyhow::Result<()> {
        let path = self.aside_file();
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(error).with_context(|| format!("cannot remove {}", path.display()))
            }
            _ => Ok(()),
        }
    }

    fn aside_file(&self) -> PathBuf {
        self.config.data_root.join(ASIDE)
    }

    fn aside_text(&self) -> String {
        format!(
            "this machine stops taking part, since another one has its identity and was there first. Where it was made as a copy: \
             skep swarm leave --force, then skep swarm join. Where it is the node itself, and the other one is gone: remove {}, \
             and start its daemon again",
            self.aside_file().display()
        )
    }
}
