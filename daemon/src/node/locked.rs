//! A manager that starts locked: its containers keep running, and it rejoins the cluster once it gets the unlock key.
//!
//! The node's private key is sealed as well as its Raft log, because other managers send the whole log to any holder of
//! that key. Until it is unlocked, the worker runs its saved assignment and cannot connect to other nodes.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context, bail};
use futures_util::FutureExt;
use skep_manager::{Vault, VaultError};
use skep_proto::channel::Identity;
use skep_proto::ids::RaftId;
use skep_proto::unlock::{Autolock, UnlockKey};
use skep_worker::identity::KeySeal;
use skep_worker::{CurrentRoots, Dial, dial};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::state::{Active, IDENTITY_MISSING, LOCKED, Locked, MANAGER, Node, Phase};
use crate::listener;
use crate::membership::Membership;

/// Delay before retrying after the node's key could not be resealed.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The error for `swarm leave` on a locked manager.
pub const LOCKED_ON_LEAVE: &str = "this manager is locked, so it cannot notify the other managers that it is leaving; unlock it with: skep swarm \
 unlock, or leave with: skep swarm leave --force, and remove it on another manager with: skep node demote, then \
 skep node rm --force";

/// The error shown when the keys that unseal the node's private key are lost.
const KEY_FILE_MISSING: &str = "the file manager/key is gone, which holds the keys that this node's own was sealed with; its containers go on. \
                       Put back its data root, or leave with: skep swarm leave --force, and remove it on another manager \
                       with: skep node demote, then skep node rm --force";

/// The keys that a node needs to participate in the cluster.
pub(super) enum Keys {
    /// The manager's keys, or the keys that seal the node's private key; `None` if that key is not sealed.
    Open(Option<Vault>),
    /// The keys are not available yet, for this reason.
    Locked(&'static str),
}

/// Seals the node's private key with the manager's keys.
struct VaultSeal(Vault);

impl KeySeal for VaultSeal {
    fn seal(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.0.seal_identity(key)
    }

    fn open(&self, sealed: &[u8]) -> io::Result<Vec<u8>> {
        Ok(self.0.open_identity(sealed)?.to_vec())
    }
}

fn by(vault: Option<&Vault>) -> Option<Arc<dyn KeySeal>> {
    vault.map(|vault| Arc::new(VaultSeal(vault.clone())) as _)
}

impl Active {
    fn seals_with(&self, vault: &Vault) -> bool {
        let manager = self.manager.as_ref();
        manager.is_some_and(|manager| manager.vault().is(vault))
    }
}

impl Phase {
    /// Returns this node's cluster membership, if any.
    pub(super) fn membership(&self) -> Option<&Membership> {
        match self {
            Self::Inactive => None,
            Self::Locked(locked) => Some(&locked.membership),
            Self::Active(active) => Some(&active.membership),
        }
    }
}

impl Node {
    /// Opens the keys of this node's manager.
    pub(super) fn vault(&self, lock: &Autolock) -> Result<Vault, VaultError> {
        Vault::open(&self.config.data_root.join(MANAGER), lock)
    }

    /// Opens the keys that this node needs; `number` is its Raft id if it may run a manager. Its private key may still
    /// be sealed even if it may not.
    ///
    /// # Errors
    /// Fails if the keys are damaged, missing or locked with a different unlock key.
    pub(super) fn keys(&self, number: Option<RaftId>, lock: &Autolock) -> anyhow::Result<Keys> {
        if number.is_none() {
            if !self.home.is_sealed()? {
                return Ok(Keys::Open(None));
            }
            // Opening the vault would create new keys, which cannot unseal anything.
            if !Vault::is_there(&self.config.data_root.join(MANAGER))? {
                return Ok(Keys::Locked(KEY_FILE_MISSING));
            }
        }
        match self.vault(lock) {
            Ok(vault) => Ok(Keys::Open(Some(vault))),
            Err(VaultError::Locked) => Ok(Keys::Locked(LOCKED)),
            Err(error) => Err(error.into()),
        }
    }

    /// Sets how the node's private key is sealed from its next save on.
    pub(super) fn seal_with(&self, vault: Option<&Vault>) {
        self.home.seal_with(by(vault));
    }

    /// Like `seal_with`, but rewrites the key immediately.
    pub(super) fn reseal(&self, vault: Option<&Vault>) -> anyhow::Result<()> {
        Ok(self.home.reseal(by(vault))?)
    }

    /// Reseals the node's private key whenever the lock on `vault` changes, for as long as its manager uses that vault.
    pub(super) async fn keep_sealed(self: Arc<Self>, vault: Vault) {
        let mut changes = vault.changes();
        loop {
            changes.borrow_and_update();
            // Hold the lock so that the node cannot be demoted to a worker whose key is sealed.
            let phase = self.phase.lock().await;
            let sealed = match &*phase {
                Phase::Active(active) if active.seals_with(&vault) => {
                    let reseal = || self.reseal(Some(&vault)).map_err(io::Error::other);
                    vault.rotate_identity_key(&reseal)
                }
                _ => return,
            };
            drop(phase);
            if let Err(error) = sealed {
                tracing::warn!(%error, "cannot reseal this node's key; retrying");
                tokio::time::sleep(RETRY_INTERVAL).await;
            } else if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Runs this node's containers until it is unlocked. `why` is logged as the reason for the lock.
    pub(super) async fn wait_locked(
        &self,
        membership: Membership,
        why: &'static str,
    ) -> anyhow::Result<Locked> {
        let identity: Arc<OnceLock<Identity>> = Arc::default();
        let worker = self.work(&membership, deferred_dial(&identity)).await?;
        self.streams.open_locked(worker.streams(), LOCKED);
        tracing::warn!("{why}");
        let stop = CancellationToken::new();
        // If the port is taken, the unlock says so.
        if let Ok(listener) = listener::listen_again(membership.listen) {
            let witness = skep_worker::witness_while_locked(listener);
            tokio::spawn(stop.clone().run_until_cancelled_owned(witness));
        }
        Ok(Locked {
            witness: Some(stop.drop_guard()),
            membership,
            worker,
            identity,
        })
    }

    /// Unlocks the manager and rejoins the cluster.
    ///
    /// # Errors
    /// Fails without changing anything if the key is wrong. A failure after the keys are open is fatal to the daemon.
    pub async fn unlock(self: &Arc<Self>, key: UnlockKey) -> anyhow::Result<()> {
        let mut phase = self.phase.lock().await;
        let membership = match &*phase {
            Phase::Inactive => bail!("this node is not part of a cluster"),
            Phase::Active(_) => bail!("this node is not locked"),
            Phase::Locked(locked) => locked.membership.clone(),
        };
        let (key, version) = (Some(key), 0);
        let number = self.may_manage(&membership)?;
        let vault = match self.keys(number, &Autolock { key, version })? {
            Keys::Open(vault) => vault,
            Keys::Locked(why) => bail!("{why}"),
        };
        self.seal_with(vault.as_ref());
        let identity = Identity::new(&self.home.load()?.context(IDENTITY_MISSING)?)?;
        if let Phase::Locked(locked) = &mut *phase {
            locked.witness = None;
        }
        let listener: TcpListener = listener::listen_soon(membership.listen).await?;
        let manager = match (number, vault) {
            (Some(raft), Some(vault)) => {
                Some(self.manage((&membership, raft), &identity, vault).await?)
            }
            _ => None,
        };
        let Phase::Locked(locked) = std::mem::replace(&mut *phase, Phase::Inactive) else {
            bail!("this node is not locked");
        };
        // This is the only place that sets it.
        let _ = locked.identity.set(identity.clone());
        let parts = (locked.worker, listener);
        let node = self.clone();
        match node.complete(membership, identity, manager, parts) {
            Ok(active) => *phase = Phase::Active(Box::new(active)),
            Err(error) => {
                let reason = format!("this manager was unlocked but failed to start: {error:#}");
                self.fatal.send_replace(Some(reason));
                return Err(error);
            }
        }
        tracing::info!("unlocked");
        Ok(())
    }

    /// Leaves the cluster without notifying the other managers.
    pub(super) async fn leave_locked(&self, phase: &mut Phase) -> anyhow::Result<()> {
        Membership::forget(&self.config.data_root)?;
        self.streams.close();
        if let Phase::Locked(locked) = std::mem::replace(phase, Phase::Inactive) {
            locked.worker.leave().await?;
        }
        self.sweep()
    }
}

/// Returns a dialer and a source of root certificates for an identity that is set later.
pub(super) fn deferred_dial(identity: &Arc<OnceLock<Identity>>) -> (Dial, CurrentRoots) {
    let (dials, roots) = (identity.clone(), identity.clone());
    let dial: Dial = Arc::new(move |address, role| match dials.get() {
        Some(identity) => dial::by_identity(identity.clone())(address, role),
        None => async { Err(io::Error::other(LOCKED)) }.boxed(),
    });
    (dial, Arc::new(move || roots.get().map(Identity::roots)))
}
