//! Keeps the WireGuard devices that carry encrypted networks, and rotates their keys.
//!
//! The devices and the VXLAN sockets of those networks are in a namespace that has no other interface. So cleartext can
//! neither leave nor arrive, whatever happens to the devices or to the node's firewall.
//!
//! The WireGuard devices `wg0` and `wg1` are created from the node's namespace into the namespace `wireguard`, so their
//! UDP sockets stay with the node. The VXLAN device of an encrypted network is created from `wireguard`, and uses port
//! 789 there.
//!
//! Inside, the node with the number N receives at 10.0.0.0 + N, and sends from 10.1.0.0 + N on `wg0` and 10.2.0.0 + N
//! on `wg1`. A peer allows each key its source address, and gives the receiving address to the newest key that has had
//! a handshake. The default route selects the sending device. So a rotation changes one allowed address and one route,
//! and no forwarding entry.
//!
//! WireGuard has no segmentation offload for VXLAN, so the sender passes it one packet at a time. netd sets the
//! devices' `gro_flush_timeout` to 50 µs through sysfs, so that the receiver merges the segments of a TCP stream again.
//! A segment that ends a write is not delayed.
//!
//! The kernel sends no notifications for peers or handshakes, so every repair pass reads the devices.
//!
//! # Key rotation
//!
//! Each node on an encrypted network replaces its WireGuard key every 12 hours:
//!
//! 1. It creates a second device with the new key on the other port, and reports the public key to the managers.
//! 2. Each peer sends to the new key once a handshake with it has succeeded. The node sends with the new key once all
//!    peers have done so.
//! 3. The node deletes the old device 30 s later.
//!
//! There are two devices because changing the key of a device would end its sessions. The handshake proves that the
//! peer has the key and that the port is open.
//!
//! # Encrypting all traffic
//!
//! The cluster setting makes every network an encrypted one, including the ingress network, and every node a peer of
//! every other. The leader takes the cluster through four stages, and back through the same ones:
//!
//! | Stage | Nodes send | Nodes accept | The next stage starts when |
//! |---|---|---|---|
//! | `Off` | Cleartext | Cleartext | The setting is stored |
//! | `Receiving` | Cleartext | Both | Every node has confirmed the stage, and has had a handshake with every other |
//! | `Sending` | Encrypted | Both | Every node has confirmed the stage |
//! | `On` | Encrypted | Encrypted | |
//!
//! So nodes that stay up are at most one stage apart, and each accepts what the others send. Nodes that are down are
//! not awaited, unless their containers still answer. Turning the setting off waits for no handshake, and for no node
//! that cannot encrypt.
//!
//! - In the two middle stages, a network's bridge has both VXLAN devices. Only the sending one has forwarding entries.
//!   Writing an entry for the other device moves the bridge's entry in one step. The device that stays keeps its name,
//!   `vxlan0` or `vxlan1`.
//! - A network with the option `encrypted` never gets a cleartext device.
//! - The MTU is lowered in `Receiving`, so packets fit before they go through WireGuard.
//! - The view says which device sends. The session's message `EncryptionPolicy` says which networks have both, and goes
//!   ahead of the view. netd stores it beside its keys, so a daemon that restarts keeps both devices.
//! - Confirmations are in the leader's memory. A node repeats its confirmation in each session.

mod keys;
mod policy;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use skep_proto::encryption::{EncryptionPolicy, EncryptionReport};
use skep_proto::error::with_causes;
use skep_proto::ids::NodeId;
use skep_proto::network::{KeySlot, WireguardKey};
use skep_proto::view::{NodeView, View};
use tokio::sync::{Mutex, watch};

use super::encryption::keys::Key;
use crate::config::Config;
use crate::error::NetError;
use crate::kernel::{Kernel, KernelError};
use crate::names::{Ns, wireguard_device, wireguard_ns};
use crate::plan::wireguard::{self, Goal, Mesh};
pub(crate) use crate::reconcile::network::encryption::policy::AppliedPolicy;
use crate::reconcile::{Inner, Netd};
use crate::step::Step;

/// The age at which a key is replaced, as in Swarm.
const KEY_LIFETIME: Duration = Duration::from_secs(12 * 3600);
/// How long the old key stays after all peers have had a handshake with the new one. They change over in their next
/// repair pass.
const OVERLAP: Duration = Duration::from_secs(30);
/// The pause before a failed rotation or a missing kernel module is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// How long a new key may take to reach all peers before a diagnosis reports them.
const ROTATION_TIMEOUT: Duration = Duration::from_secs(60);

/// The state of the node's WireGuard namespace.
#[derive(Default)]
pub(crate) struct Encryption {
    /// Oldest first. A key is added only once its device works.
    keys: Vec<Key>,
    /// Whether the namespace may exist.
    exists: bool,
    /// What was last programmed.
    programmed: Option<(Mesh, Goal)>,
    /// Why the devices could not be programmed.
    failure: Option<String>,
    /// Since when all peers have had a handshake with the newest key.
    settled_since: Option<Instant>,
    rotation_failed_at: Option<Instant>,
}

/// What the node reports about encryption. It is available without netd's lock.
pub(crate) struct EncryptionStatus {
    keys: watch::Sender<Vec<WireguardKey>>,
    /// Whether the kernel has WireGuard, and when that was checked.
    support: Mutex<Option<(bool, Instant)>>,
    /// What the leader last said about the encryption of all traffic.
    policy: parking_lot::Mutex<EncryptionPolicy>,
    report: parking_lot::Mutex<Option<EncryptionReport>>,
}

impl Encryption {
    /// Adopts the keys of a previous daemon. `pinned` are the existing namespaces.
    pub(crate) fn adopt(config: &Config, pinned: &BTreeSet<String>) -> Self {
        let keys = keys::load(&config.records);
        let is_pinned = matches!(wireguard_ns(), Ns::Named(file) if pinned.contains(&file));
        Self {
            exists: is_pinned || !keys.is_empty(),
            keys,
            ..Self::default()
        }
    }

    pub(crate) fn status(&self, config: &Config) -> EncryptionStatus {
        EncryptionStatus {
            keys: watch::Sender::new(self.keys.iter().map(Key::public).collect()),
            support: Mutex::default(),
            policy: policy::load(&config.records).into(),
            report: parking_lot::Mutex::default(),
        }
    }

    pub(crate) fn mesh(&self) -> Option<&Mesh> {
        self.programmed.as_ref().map(|(mesh, _)| mesh)
    }

    /// Returns why encrypted networks cannot be used, if so.
    pub(crate) fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    /// Returns whether the newest key has had a handshake with every key of a node.
    fn has_handshake(&self, node: &NodeView) -> bool {
        let goal = self.programmed.as_ref().map(|(_, goal)| goal);
        !node.keys.is_empty() && goal.is_some_and(|goal| !goal.awaited.contains(&node.number))
    }

    /// Returns the numbers of the nodes for which a rotation has waited too long.
    pub(crate) fn overdue(&self) -> BTreeSet<u16> {
        match (self.keys.as_slice(), &self.programmed) {
            ([_, new], Some((_, goal))) if new.age() > ROTATION_TIMEOUT => goal.awaited.clone(),
            _ => BTreeSet::new(),
        }
    }

    /// Returns the keys after the next step of a rotation, if one is due.
    fn rotated_keys(&self) -> Result<Option<Vec<Key>>, KernelError> {
        let is_past = |since: Option<Instant>, time| since.map(|since| since.elapsed() >= time);
        Ok(match self.keys.as_slice() {
            _ if is_past(self.rotation_failed_at, RETRY_INTERVAL) == Some(false) => None,
            [old] if old.age() >= KEY_LIFETIME => {
                Some(vec![old.clone(), generate(old.slot.other())?])
            }
            [_, new] if is_past(self.settled_since, OVERLAP) == Some(true) => {
                Some(vec![new.clone()])
            }
            _ => None,
        })
    }
}

fn generate(slot: KeySlot) -> Result<Key, KernelError> {
    Key::generate(slot).map_err(|error| KernelError::new("generate a WireGuard key", error))
}

fn failed(mesh: &Mesh) -> impl Fn(KernelError) -> NetError + use<> {
    let [first, second] = KeySlot::ALL.map(|slot| slot.port(mesh.data_path_port));
    move |source| NetError::Wireguard {
        first,
        second,
        source,
    }
}

impl<K: Kernel> Netd<K> {
    /// Returns whether the node can run encrypted networks. A missing kernel module is noticed once it is installed.
    pub async fn has_wireguard(&self) -> bool {
        let mut support = self.encryption.support.lock().await;
        match *support {
            Some((found, at)) if found || at.elapsed() < RETRY_INTERVAL => found,
            _ => {
                support
                    .insert((self.kernel.has_wireguard().await, Instant::now()))
                    .0
            }
        }
    }

    /// Returns the node's public keys, oldest first. Its peers need them.
    pub fn wireguard_keys(&self) -> Vec<WireguardKey> {
        self.encryption.keys.borrow().clone()
    }

    /// Programs the devices for the encrypted networks of a view, or removes them if it has none.
    pub(crate) async fn program_encryption(
        &self,
        inner: &mut Inner,
        view: &View,
        me: NodeId,
    ) -> Result<(), NetError> {
        let Some(mesh) = Mesh::of(view, me, &inner.underlay, &inner.applied.policy) else {
            let removed = self.remove_wireguard(inner).await;
            return removed.map_err(|source| NetError::RemoveWireguard { source });
        };
        let state = &mut inner.encryption;
        if state.failure.is_none() && state.mesh() == Some(&mesh) {
            return Ok(());
        }
        let done = match self.has_wireguard().await {
            true => self
                .set_up_wireguard(state, &mesh)
                .await
                .map_err(failed(&mesh)),
            false => Err(NetError::NoWireguard),
        };
        state.failure = done.as_ref().err().map(|error| with_causes(error));
        done
    }

    async fn set_up_wireguard(
        &self,
        state: &mut Encryption,
        mesh: &Mesh,
    ) -> Result<(), KernelError> {
        state.exists = true;
        self.kernel.make_namespace(&wireguard_ns()).await?;
        self.kernel
            .run(&wireguard_ns(), wireguard::settings())
            .await?;
        let keys = match state.keys.is_empty() {
            true => vec![generate(KeySlot::First)?],
            false => state.keys.clone(),
        };
        self.program_keys(state, mesh, keys).await.map(drop)
    }

    /// Repairs the devices and advances a rotation. Returns the steps that repaired damage.
    pub(crate) async fn maintain_encryption(
        &self,
        state: &mut Encryption,
        mesh: &Mesh,
    ) -> Result<Vec<Step>, NetError> {
        let repaired = self.program_keys(state, mesh, state.keys.clone()).await;
        let repaired = repaired.map_err(failed(mesh))?;
        // The current key still works, so this is no fault of the node.
        if let Err(error) = self.rotate(state, mesh).await.map_err(failed(mesh)) {
            tracing::warn!(
                error = with_causes(&error),
                "cannot rotate the WireGuard key; retrying in a minute"
            );
            state.rotation_failed_at = Some(Instant::now());
        }
        Ok(repaired)
    }

    async fn rotate(&self, state: &mut Encryption, mesh: &Mesh) -> Result<(), KernelError> {
        if let Some(keys) = state.rotated_keys()? {
            state.settled_since = None;
            self.program_keys(state, mesh, keys).await?;
            match state.keys.len() {
                1 => tracing::info!("finished the rotation of the WireGuard key"),
                _ => tracing::info!("started a rotation of the WireGuard key"),
            }
        }
        Ok(())
    }

    /// Programs a device for each key, and then makes these the node's keys. Returns the steps that repaired damage.
    async fn program_keys(
        &self,
        state: &mut Encryption,
        mesh: &Mesh,
        keys: Vec<Key>,
    ) -> Result<Vec<Step>, KernelError> {
        let ns = wireguard_ns();
        let seen = self.kernel.look(&ns).await?;
        let pairs: Vec<_> = keys
            .iter()
            .map(|key| (key.slot, key.pair.clone()))
            .collect();
        let goal = mesh.goal(&pairs, &seen);
        let steps = goal.steps(&seen, state.mesh() != Some(mesh));
        self.kernel.run(&ns, steps.clone()).await?;
        self.keep_keys(state, keys)?;
        let since = state.settled_since.unwrap_or_else(Instant::now);
        state.settled_since = goal.awaited.is_empty().then_some(since);
        let is_damage = state
            .programmed
            .as_ref()
            .is_some_and(|(_, last)| last.has_same_routes(&goal));
        state.programmed = Some((mesh.clone(), goal));
        Ok(if is_damage { steps } else { Vec::new() })
    }

    fn keep_keys(&self, state: &mut Encryption, keys: Vec<Key>) -> Result<(), KernelError> {
        if state.keys != keys {
            let stored = keys::store(&self.config.records, &keys);
            stored.map_err(|error| KernelError::new("save the WireGuard keys", error))?;
            self.encryption
                .keys
                .send_replace(keys.iter().map(Key::public).collect());
            state.keys = keys;
        }
        Ok(())
    }

    async fn remove_wireguard(&self, inner: &mut Inner) -> Result<(), KernelError> {
        let (state, ns) = (&mut inner.encryption, wireguard_ns());
        state.failure = None;
        if !state.exists {
            return Ok(());
        }
        state.programmed = None;
        // The kernel deletes their VXLAN devices along with the namespace.
        inner.networks.retain(|_, goal| !goal.is_encrypted());
        // The devices go first, because the kernel frees a namespace late and the ports may be needed again.
        let delete = |slot| Step::DeleteLink {
            name: wireguard_device(slot).to_owned(),
        };
        self.kernel.make_namespace(&ns).await?;
        self.kernel
            .run(&ns, KeySlot::ALL.map(delete).into())
            .await?;
        self.kernel.remove_namespace(&ns).await?;
        self.keep_keys(state, Vec::new())?;
        *state = Encryption::default();
        // A network that goes on in cleartext has a larger MTU.
        inner.expect_new_interfaces();
        Ok(())
    }
}
