//! A manager that is locked since it started: its containers go on, and it takes part again with the unlock key.
//!
//! Its own key is sealed as well as its log, since who has that key is sent the whole log by the others. So its worker
//! runs with the assignment it kept, and reaches nobody until then.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context, bail};
use futures_util::FutureExt;
use skep_manager::{Vault, VaultError};
use skep_proto::channel::Identity;
use skep_proto::ids::RaftId;
use skep_proto::unlock::{Lock, UnlockKey};
use skep_worker::identity::KeySeal;
use skep_worker::{Dial, Worker, Worn, dial};
use tokio::net::TcpListener;

use super::{Active, GONE, MANAGER, Node, Phase};
use crate::daemon::membership::Membership;
use crate::daemon::serve;

/// After a key could not be sealed anew, the next try.
const AGAIN: Duration = Duration::from_secs(1);
/// What is said to users of a locked manager.
pub const LOCKED: &str =
    "this manager is locked since its daemon started; unlock it with: skep swarm unlock";
/// The same to one who wants to leave.
pub const LEAVE: &str = "this manager is locked, so it cannot tell the others that it goes; unlock it with: skep swarm \
                         unlock, or leave with: skep swarm leave --force, and remove it on another manager with: skep \
                         node demote, then skep node rm --force";

/// What is said where nothing opens this node's own key any more.
const KEYLESS: &str = "the file manager/key is gone, which holds the keys that this node's own was sealed with; its containers go on. \
                       Put back its data root, or leave with: skep swarm leave --force, and remove it on another manager \
                       with: skep node demote, then skep node rm --force";

/// The keys that a node takes part with.
pub(super) enum Keys {
    /// Those of its manager, or those that its own key is sealed with; none where that is not.
    Open(Option<Vault>),
    /// They are not to be had yet, for this reason.
    Locked(&'static str),
}

/// What runs in a locked manager.
pub struct Locked {
    pub(super) membership: Membership,
    pub(super) worker: Worker,
    /// With which the worker reaches others, once it is known.
    identity: Arc<OnceLock<Identity>>,
}

/// A manager's keys seal this node's own.
struct ByVault(Vault);

impl KeySeal for ByVault {
    fn seal(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.0.seal_identity(key)
    }

    fn open(&self, sealed: &[u8]) -> io::Result<Vec<u8>> {
        Ok(self.0.open_identity(sealed)?.to_vec())
    }
}

fn by(vault: Option<&Vault>) -> Option<Arc<dyn KeySeal>> {
    vault.map(|vault| Arc::new(ByVault(vault.clone())) as _)
}

impl Active {
    fn seals_with(&self, vault: &Vault) -> bool {
        let manager = self.manager.as_ref();
        manager.is_some_and(|manager| manager.vault().is(vault))
    }
}

impl Phase {
    /// The cluster that this node is in.
    pub(super) fn membership(&self) -> Option<&Membership> {
        match self {
            Self::Inactive => None,
            Self::Locked(locked) => Some(&locked.membership),
            Self::Active(active) => Some(&active.membership),
        }
    }
}

impl Node {
    /// The keys of this node's manager.
    pub(super) fn vault(&self, lock: &Lock) -> Result<Vault, VaultError> {
        Vault::open(&self.config.data_root.join(MANAGER), lock)
    }

    /// What this node takes part with, as a manager if it may be one with this `number`. Its own key may also be sealed where it
    /// must not manage any more.
    ///
    /// # Errors
    /// When the keys are locked with another one, damaged or gone.
    pub(super) fn keys(&self, number: Option<RaftId>, lock: &Lock) -> anyhow::Result<Keys> {
        if number.is_none() {
            if !self.home.is_sealed()? {
                return Ok(Keys::Open(None));
            }
            // To open them would make new ones, which open nothing.
            if !Vault::is_there(&self.config.data_root.join(MANAGER))? {
                return Ok(Keys::Locked(KEYLESS));
            }
        }
        match self.vault(lock) {
            Ok(vault) => Ok(Keys::Open(Some(vault))),
            Err(VaultError::Locked) => Ok(Keys::Locked(LOCKED)),
            Err(error) => Err(error.into()),
        }
    }

    /// This node's own key is sealed as `vault` says, from the next time it is kept.
    pub(super) fn seal_with(&self, vault: Option<&Vault>) {
        self.home.seal_with(by(vault));
    }

    /// The same at once.
    pub(super) fn reseal(&self, vault: Option<&Vault>) -> anyhow::Result<()> {
        Ok(self.home.reseal(by(vault))?)
    }

    /// Seals this node's own key anew whenever its manager's keys are locked in another way, as long as they are its.
    pub(super) async fn keep_sealed(self: Arc<Self>, vault: Vault) {
        let mut changes = vault.changes();
        loop {
            changes.borrow_and_update();
            // Held meanwhile, so that nobody becomes a worker whose key is sealed.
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
                tracing::warn!(%error, "this node's key cannot be sealed anew yet");
                tokio::time::sleep(AGAIN).await;
            } else if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Runs this node's containers until the key is given, for which there is this reason.
    pub(super) async fn wait_locked(
        &self,
        membership: Membership,
        why: &'static str,
    ) -> anyhow::Result<Locked> {
        let identity: Arc<OnceLock<Identity>> = Arc::default();
        let worker = self.work(&membership, later(&identity)).await?;
        self.streams.open_locked(worker.streams());
        tracing::warn!("{why}");
        Ok(Locked {
            membership,
            worker,
            identity,
        })
    }

    /// Takes part again.
    ///
    /// # Errors
    /// When this is not the key, and nothing is changed then. Where it fails once the keys are open, the daemon cannot
    /// go on.
    pub async fn unlock(self: &Arc<Self>, key: UnlockKey) -> anyhow::Result<()> {
        let mut phase = self.phase.lock().await;
        let membership = match &*phase {
            Phase::Inactive => bail!("this node is in no cluster"),
            Phase::Active(_) => bail!("this node is not locked"),
            Phase::Locked(locked) => locked.membership.clone(),
        };
        let (key, version) = (Some(key), 0);
        let number = self.may_manage(&membership)?;
        let vault = match self.keys(number, &Lock { key, version })? {
            Keys::Open(vault) => vault,
            Keys::Locked(why) => bail!("{why}"),
        };
        self.seal_with(vault.as_ref());
        let identity = Identity::new(&self.home.load()?.context(GONE)?)?;
        let listener: TcpListener = serve::listen_again(membership.listen)?;
        let manager = match (number, vault) {
            (Some(raft), Some(vault)) => {
                Some(self.manage((&membership, raft), &identity, vault).await?)
            }
            _ => None,
        };
        let Phase::Locked(locked) = std::mem::replace(&mut *phase, Phase::Inactive) else {
            bail!("this node is not locked");
        };
        // Nobody else sets it.
        let _ = locked.identity.set(identity.clone());
        let parts = (locked.worker, listener);
        let node = self.clone();
        match node.complete(membership, identity, manager, parts) {
            Ok(active) => *phase = Phase::Active(Box::new(active)),
            Err(error) => {
                let reason = format!("this manager was unlocked, and cannot go on: {error:#}");
                self.fatal.send_replace(Some(reason));
                return Err(error);
            }
        }
        tracing::info!("unlocked");
        Ok(())
    }

    /// Leaves without a word to the others.
    pub(super) async fn leave_locked(&self, phase: &mut Phase) -> anyhow::Result<()> {
        Membership::forget(&self.config.data_root)?;
        self.streams.close();
        if let Phase::Locked(locked) = std::mem::replace(phase, Phase::Inactive) {
            locked.worker.leave().await?;
        }
        self.sweep()
    }
}

/// Reaches others by an identity that is not there yet.
pub(super) fn later(identity: &Arc<OnceLock<Identity>>) -> (Dial, Worn) {
    let (dials, worn) = (identity.clone(), identity.clone());
    let dial: Dial = Arc::new(move |address, role| match dials.get() {
        Some(identity) => dial::by_identity(identity.clone())(address, role),
        None => async { Err(io::Error::other(LOCKED)) }.boxed(),
    });
    (dial, Arc::new(move || worn.get().map(Identity::roots)))
}
