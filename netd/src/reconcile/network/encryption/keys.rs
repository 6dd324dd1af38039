//! The node's WireGuard keys, and their file beside the task records.
//!
//! The file lets a restarted daemon keep the keys and their schedule. A reboot deletes it along with the devices.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

use aws_lc_rs::agreement::{PrivateKey, X25519};
use serde::{Deserialize, Serialize};
use skep_proto::network::{KeySlot, WireguardKey};

use crate::wireguard::KeyPair;

const FILE: &str = "wireguard.keys";

/// One of the node's keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Key {
    pub(super) slot: KeySlot,
    pub(super) pair: KeyPair,
    /// Seconds since the Unix epoch.
    created: u64,
}

#[derive(Serialize, Deserialize)]
struct StoredKey {
    second_port: bool,
    private: [u8; 32],
    created: u64,
}

fn now() -> u64 {
    SystemTime::UNIX_EPOCH
        .elapsed()
        .unwrap_or_default()
        .as_secs()
}

fn pair_of(private: [u8; 32]) -> Option<KeyPair> {
    let key = PrivateKey::from_private_key(&X25519, &private).ok()?;
    let public = key.compute_public_key().ok()?.as_ref().try_into().ok()?;
    Some(KeyPair { private, public })
}

impl Key {
    pub(super) fn generate(slot: KeySlot) -> io::Result<Self> {
        let mut private = [0; 32];
        let pair = aws_lc_rs::rand::fill(&mut private)
            .ok()
            .and_then(|()| pair_of(private));
        let pair = pair.ok_or_else(|| io::Error::other("the cryptographic library failed"))?;
        Ok(Self {
            slot,
            pair,
            created: now(),
        })
    }

    /// A key from the future counts as old, so that a clock that was set back does not suspend rotations.
    pub(super) fn age(&self) -> Duration {
        Duration::from_secs(now().abs_diff(self.created))
    }

    pub(super) fn public(&self) -> WireguardKey {
        WireguardKey {
            public: self.pair.public,
            slot: self.slot,
        }
    }
}

/// Returns the stored keys, oldest first. If they are unreadable, the node generates a new one.
pub(super) fn load(dir: &Path) -> Vec<Key> {
    let bytes = fs::read(dir.join(FILE)).unwrap_or_default();
    let stored: Vec<StoredKey> = serde_json::from_slice(&bytes).unwrap_or_default();
    let keys = stored.into_iter().filter_map(|key| {
        Some(Key {
            slot: if key.second_port {
                KeySlot::Second
            } else {
                KeySlot::First
            },
            pair: pair_of(key.private)?,
            created: key.created,
        })
    });
    keys.collect()
}

/// Replaces the stored keys atomically. Without keys there is no file.
pub(super) fn store(dir: &Path, keys: &[Key]) -> io::Result<()> {
    let path = dir.join(FILE);
    if keys.is_empty() {
        return match fs::remove_file(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            done => done,
        };
    }
    let stored = keys.iter().map(|key| StoredKey {
        second_port: key.slot == KeySlot::Second,
        private: key.pair.private,
        created: key.created,
    });
    let fresh = path.with_extension("new");
    let mut options = fs::OpenOptions::new();
    let mut file = options
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&fresh)?;
    file.write_all(&serde_json::to_vec(&stored.collect::<Vec<_>>())?)?;
    fs::rename(fresh, path)
}
