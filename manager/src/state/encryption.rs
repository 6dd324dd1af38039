//! The cluster setting that encrypts all traffic between nodes, and the stage that the nodes are told to be in. Pure.

use std::collections::BTreeSet;

use skep_proto::encryption::{EncryptionPolicy, EncryptionStage};
use skep_proto::network::Network;
use skep_proto::time::ClusterTime;

use super::State;

/// The record of the setting.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct EncryptionSetting {
    /// The log index of its last change; 0 if it never changed.
    pub(crate) version: u64,
    /// The time of that change.
    pub(crate) since: ClusterTime,
    /// What the user has asked for.
    pub(crate) enabled: bool,
    pub(crate) stage: EncryptionStage,
}

impl EncryptionSetting {
    /// Returns the next stage towards what the user has asked for, or `None` if that is reached.
    pub(crate) fn next_stage(self) -> Option<EncryptionStage> {
        use EncryptionStage::{Off, On, Receiving, Sending};
        match (self.enabled, self.stage) {
            (true, Off) | (false, Sending) => Some(Receiving),
            (true, Receiving) | (false, On) => Some(Sending),
            (true, Sending) => Some(On),
            (false, Receiving) => Some(Off),
            _ => None,
        }
    }

    /// Whether a user has turned encryption off. Only that allows cleartext between public addresses.
    pub(crate) fn allows_cleartext(self) -> bool {
        !self.enabled && self.version > 0
    }

    /// Whether every node must be able to encrypt.
    pub(crate) fn is_required(self) -> bool {
        self.enabled || self.stage.sends_encrypted()
    }
}

impl State {
    pub(crate) fn encryption(&self) -> EncryptionSetting {
        self.encryption
    }

    /// Whether nodes send the traffic of a network through WireGuard.
    pub(crate) fn sends_encrypted(&self, network: &Network) -> bool {
        network.spec.encrypted || self.encryption.stage.sends_encrypted()
    }

    /// Whether the packets of a network must fit into WireGuard. They do so one stage before they are sent through it.
    pub(crate) fn has_wireguard_overhead(&self, network: &Network) -> bool {
        network.spec.encrypted || self.encryption.stage.has_full_mesh()
    }

    /// Returns what nodes are told. A network with the option `encrypted` never gets a cleartext tunnel.
    pub(crate) fn encryption_policy(&self) -> EncryptionPolicy {
        let EncryptionSetting { version, stage, .. } = self.encryption;
        let mut changing = BTreeSet::new();
        if stage.accepts_both() {
            let networks = self.networks().filter(|network| !network.spec.encrypted);
            changing.extend(networks.map(|network| network.id));
        }
        EncryptionPolicy {
            version,
            stage,
            changing,
        }
    }
}
