//! A manager's key file: the keys that encrypt the log, the snapshots and this node's private key. With autolock, the
//! file is sealed with the cluster's unlock key. Rotating the unlock key also rotates the key of the log and snapshots,
//! because a copy of the file and the old unlock key may have leaked.
//!
//! The file is replaced atomically, so after a crash either the old or the new key opens it. It records the cluster
//! version of its lock, so a manager that starts with an older state never reverts to an older key.

use std::io;
use std::path::Path;
use std::slice;
use std::sync::Arc;

use data_encoding::HEXLOWER;
use parking_lot::{Mutex, MutexGuard};
use skep_proto::unlock::{Autolock, UnlockKey};
use tokio::sync::watch;
use zeroize::Zeroizing;

use super::disk::{Disk, RealDisk, replace};
use super::id_file::read_id;
use super::log;
use super::seal::{CIPHER_AES_256_GCM, Key, Keys, SaltBytes, Sealer, random};

const KEY_FILE: &str = "key";
/// While the node's private key is being sealed again: the previous identity key, sealed with the new one.
const PREVIOUS_FILE: &str = "key.previous";
/// Tag of the single-key format, which is still written if the file was never locked.
const FORMAT_V1: &str = "skep-key-1";
const FORMAT_V2: &str = "skep-key-2";
const PLAIN: &str = "plain";
const LOCKED: &str = "locked";
/// Read limit in bytes; larger than any valid key file.
const MAX_FILE_LEN: u64 = 1024;
/// Maximum number of log and snapshot keys in the file. Old keys are dropped seconds after a rotation, unless snapshots
/// fail.
const MAX_LOG_KEYS: usize = 8;
/// Key derivation labels.
const FILE_PURPOSE: &[u8] = b"skep manager key file";
const IDENTITY_PURPOSE: &[u8] = b"skep node key";
const PREVIOUS_PURPOSE: &[u8] = b"skep previous identity key";
/// The message counter: each derived key seals only one message.
const COUNTER: u64 = 0;

/// Why a manager's keys cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum VaultError {
    /// The key file is sealed, and no key was given.
    #[error("this manager is locked; unlock it with: skep swarm unlock")]
    Locked,
    /// The given unlock key is wrong.
    #[error(
        "this is not the key that this manager is locked with; nothing was changed. A manager that was down during \
         a key rotation still needs the previous key"
    )]
    WrongKey,
    /// The key file cannot be parsed.
    #[error(
        "the key file manager/key is damaged: put back a copy of it. {}",
        log::RESTORE
    )]
    Damaged,
    /// There is a log, but no key file to decrypt it.
    #[error(
        "there is a log but no key file: put back the key file manager/key that it was made with"
    )]
    Missing,
    /// An I/O operation failed.
    #[error("cannot read or write the key file: {0}")]
    Io(#[from] io::Error),
}

impl From<VaultError> for io::Error {
    fn from(error: VaultError) -> Self {
        match error {
            VaultError::Io(error) => error,
            other => Self::new(io::ErrorKind::InvalidData, other),
        }
    }
}

/// The keys of one manager. Clones share them.
#[derive(Clone)]
pub struct Vault(Arc<Inner>);

struct Inner {
    disk: Arc<dyn Disk>,
    kept: Mutex<KeyFile>,
    /// The log and snapshot keys, as stored in the file.
    log: watch::Sender<Vec<Key>>,
    /// Counts changes of how the file is sealed.
    changes: watch::Sender<u64>,
}

/// The content of the key file, and the lock that seals it.
#[derive(Clone)]
struct KeyFile {
    /// Newest first; older keys stay while data on disk needs them. Releases that support only one key report the file
    /// as damaged while it has several.
    log: Vec<Key>,
    identity: Key,
    lock: Autolock,
}

impl std::fmt::Debug for Vault {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Vault(..)")
    }
}

impl Vault {
    /// Opens the keys in `directory` with `lock`. In a fresh directory, creates new keys under that lock.
    ///
    /// # Errors
    /// Fails without changing anything if the unlock key is missing or wrong, or the file is damaged or missing.
    pub fn open(directory: &Path, lock: &Autolock) -> Result<Self, VaultError> {
        let disk = RealDisk::open(directory)?;
        let fresh = read_id(&*disk)?.is_none() && log::is_fresh(&*disk)?;
        Self::open_on(disk, fresh, lock)
    }

    /// Like [`Self::open`], on any disk. `fresh` allows creating a new file.
    pub(super) fn open_on(
        disk: Arc<dyn Disk>,
        fresh: bool,
        lock: &Autolock,
    ) -> Result<Self, VaultError> {
        let kept = if disk.names()?.iter().any(|name| name == KEY_FILE) {
            KeyFile::decode(&read(&*disk, KEY_FILE)?, lock.key.as_ref())?
        } else if fresh {
            let kept = KeyFile {
                log: vec![Key::draw()?],
                identity: Key::draw()?,
                lock: lock.clone(),
            };
            replace(&*disk, KEY_FILE, kept.encode()?.as_bytes())?;
            kept
        } else {
            return Err(VaultError::Missing);
        };
        let vault = Self::of(disk, kept);
        vault.follow(lock)?;
        Ok(vault)
    }

    fn of(disk: Arc<dyn Disk>, kept: KeyFile) -> Self {
        Self(Arc::new(Inner {
            disk,
            log: watch::Sender::new(kept.log.clone()),
            kept: Mutex::new(kept),
            changes: watch::Sender::new(0),
        }))
    }

    /// Returns whether `directory` has a key file, locked or not.
    ///
    /// # Errors
    /// Fails if the directory cannot be read.
    pub fn is_there(directory: &Path) -> io::Result<bool> {
        directory.join(KEY_FILE).try_exists()
    }

    /// Copies these keys to another directory, which must be empty.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn beside(&self, directory: &Path) -> Result<Self, VaultError> {
        let disk = RealDisk::open(directory)?;
        let copy = self.kept().clone();
        if let Ok(previous) = read(&*self.0.disk, PREVIOUS_FILE) {
            replace(&*disk, PREVIOUS_FILE, &previous)?;
        }
        replace(&*disk, KEY_FILE, copy.encode()?.as_bytes())?;
        Ok(Self::of(disk, copy))
    }

    /// Reseals the file with `lock`, unless its current lock is newer. A new unlock key also rotates the key of the log
    /// and snapshots. The change is durable on return.
    ///
    /// # Errors
    /// Fails on an I/O error, or if too many old keys are still needed. The file is then either unchanged or fully
    /// updated.
    pub fn follow(&self, lock: &Autolock) -> io::Result<()> {
        let mut kept = self.kept();
        if lock.version <= kept.lock.version || lock.key == kept.lock.key {
            return Ok(());
        }
        let mut next = kept.clone();
        next.lock = lock.clone();
        if lock.key.is_some() {
            next.renew()?;
        }
        self.keep(&mut kept, next)?;
        drop(kept);
        self.0.changes.send_modify(|count| *count += 1);
        Ok(())
    }

    /// Drops the `count` oldest log and snapshot keys, which no data on disk needs any more.
    pub(super) fn forget(&self, count: usize) -> io::Result<()> {
        // Sync first, so that a crash cannot bring back a removed file without its key.
        self.0.disk.sync_names()?;
        let mut kept = self.kept();
        let mut next = kept.clone();
        let left = next.log.len().saturating_sub(count);
        next.log.truncate(left.max(1));
        self.keep(&mut kept, next)
    }

    /// Saves `next` before publishing it, so that nothing is encrypted with an unsaved key.
    fn keep(&self, kept: &mut KeyFile, next: KeyFile) -> io::Result<()> {
        replace(&*self.0.disk, KEY_FILE, next.encode()?.as_bytes())?;
        self.0.log.send_replace(next.log.clone());
        *kept = next;
        Ok(())
    }

    /// Returns whether `other` is a clone of this vault.
    pub fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Returns a receiver that is notified whenever the file's lock changes.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.0.changes.subscribe()
    }

    /// Encrypts this node's private key for storage. Returns `None` if autolock is off and it may be stored
    /// unencrypted.
    ///
    /// # Errors
    /// Fails if the system provides no random bytes.
    pub fn seal_identity(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let kept = self.kept();
        if kept.lock.key.is_none() {
            return Ok(None);
        }
        seal(&kept.identity, IDENTITY_PURPOSE, &[], key).map(Some)
    }

    /// Decrypts the output of [`Self::seal_identity`].
    ///
    /// # Errors
    /// Fails if it was sealed with other keys, or was altered.
    pub fn open_identity(&self, sealed: &[u8]) -> Result<Zeroizing<Vec<u8>>, VaultError> {
        let current = self.kept().identity.clone();
        let with_previous = || {
            let previous = read(&*self.0.disk, PREVIOUS_FILE).ok()?;
            let previous = key(&unseal(&current, PREVIOUS_PURPOSE, &[], &previous)?).ok()?;
            unseal(&previous, IDENTITY_PURPOSE, &[], sealed)
        };
        let opened = unseal(&current, IDENTITY_PURPOSE, &[], sealed);
        opened.or_else(with_previous).ok_or(VaultError::WrongKey)
    }

    /// Has the node's private key sealed as the lock requires, under a new key: somebody may have a copy of the key file
    /// and the unlock key that opened it. `reseal` opens the stored private key, seals it again and makes that durable.
    /// After a crash at any step, the stored key still opens.
    ///
    /// # Errors
    /// What the disk or `reseal` says.
    pub fn rotate_identity_key(&self, reseal: &dyn Fn() -> io::Result<()>) -> io::Result<()> {
        // First, so that nothing depends on the previous key of an interrupted rotation.
        reseal()?;
        let mut kept = self.kept();
        if kept.lock.key.is_none() {
            return Ok(());
        }
        let mut next = kept.clone();
        next.identity = Key::draw()?;
        let previous = seal(&next.identity, PREVIOUS_PURPOSE, &[], kept.identity.bytes())?;
        replace(&*self.0.disk, PREVIOUS_FILE, &previous)?;
        replace(&*self.0.disk, KEY_FILE, next.encode()?.as_bytes())?;
        *kept = next;
        drop(kept);
        reseal()?;
        self.0.disk.remove(PREVIOUS_FILE)?;
        self.0.disk.sync_names()
    }

    /// Returns the encryption keys of the log and snapshots.
    pub(super) fn log_keys(&self) -> Keys {
        self.0.log.subscribe()
    }

    fn kept(&self) -> MutexGuard<'_, KeyFile> {
        self.0.kept.lock()
    }
}

impl KeyFile {
    /// Generates a new log and snapshot key.
    fn renew(&mut self) -> io::Result<()> {
        if self.log.len() >= MAX_LOG_KEYS {
            return Err(io::Error::other(
                "cannot rotate the log key: too many old keys are still in use; the next snapshot releases them",
            ));
        }
        self.log.insert(0, Key::draw()?);
        Ok(())
    }

    fn encode(&self) -> io::Result<Zeroizing<String>> {
        let version = self.lock.version;
        let keys = std::iter::once(&self.identity).chain(&self.log);
        let keys: Vec<&[u8]> = keys.map(|key| key.bytes().as_slice()).collect();
        let plain = Zeroizing::new(keys.concat());
        Ok(Zeroizing::new(match (&self.lock.key, &*self.log) {
            (None, [only]) if version == 0 => {
                let only = Zeroizing::new(HEXLOWER.encode(only.bytes()));
                format!("{FORMAT_V1} {}\n", *only)
            }
            (None, _) => {
                let plain = Zeroizing::new(HEXLOWER.encode(&plain));
                format!("{FORMAT_V2} {version} {PLAIN} {}\n", *plain)
            }
            (Some(unlock), _) => {
                let key = Key::new(*unlock.bytes());
                let sealed = seal(&key, FILE_PURPOSE, &version.to_le_bytes(), &plain)?;
                let sealed = HEXLOWER.encode(&sealed);
                format!("{FORMAT_V2} {version} {LOCKED} {sealed}\n")
            }
        }))
    }

    fn decode(text: &[u8], unlock: Option<&UnlockKey>) -> Result<Self, VaultError> {
        let text = std::str::from_utf8(text).ok();
        let text = text.and_then(|text| text.strip_suffix('\n'));
        let words: Vec<&str> = text.ok_or(VaultError::Damaged)?.split(' ').collect();
        let bytes = |hex: &str| {
            let bytes = HEXLOWER.decode(hex.as_bytes());
            bytes.map(Zeroizing::new).map_err(|_| VaultError::Damaged)
        };
        let number = |text: &str| text.parse().map_err(|_| VaultError::Damaged);
        match *words {
            [FORMAT_V1, only] => Ok(Self {
                log: vec![key(&bytes(only)?)?],
                identity: Key::draw()?,
                lock: Autolock::default(),
            }),
            [FORMAT_V2, version, PLAIN, keys] => {
                let version = number(version)?;
                Self::from_plain(&bytes(keys)?, Autolock { key: None, version })
            }
            [FORMAT_V2, version, LOCKED, sealed] => {
                let (version, sealed) = (number(version)?, bytes(sealed)?);
                let unlock = unlock.ok_or(VaultError::Locked)?;
                let key = Key::new(*unlock.bytes());
                let keys = unseal(&key, FILE_PURPOSE, &version.to_le_bytes(), &sealed);
                let key = Some(unlock.clone());
                Self::from_plain(
                    &keys.ok_or(VaultError::WrongKey)?,
                    Autolock { key, version },
                )
            }
            _ => Err(VaultError::Damaged),
        }
    }

    fn from_plain(keys: &[u8], lock: Autolock) -> Result<Self, VaultError> {
        let (identity, log) = keys.split_at_checked(32).ok_or(VaultError::Damaged)?;
        if log.is_empty() {
            return Err(VaultError::Damaged);
        }
        Ok(Self {
            log: log.chunks(32).map(key).collect::<Result<_, _>>()?,
            identity: key(identity)?,
            lock,
        })
    }
}

fn key(bytes: &[u8]) -> Result<Key, VaultError> {
    let bytes = bytes.try_into().map_err(|_| VaultError::Damaged)?;
    Ok(Key::new(bytes))
}

fn read(disk: &dyn Disk, name: &str) -> io::Result<Zeroizing<Vec<u8>>> {
    let file = disk.open(name)?;
    let len = usize::try_from(file.len()?.min(MAX_FILE_LEN)).unwrap_or_default();
    let mut text = Zeroizing::new(vec![0; len]);
    file.read_at(0, &mut text)?;
    Ok(text)
}

/// Returns a random salt followed by `plain`, encrypted with a key derived from that salt.
fn seal(key: &Key, purpose: &[u8], bound: &[u8], plain: &[u8]) -> io::Result<Vec<u8>> {
    let mut salt: SaltBytes = [0; 32];
    random(&mut salt)?;
    let sealer = Sealer::new(slice::from_ref(key), &salt, purpose).map_err(io::Error::other)?;
    // Reserve space for the tag: reallocating would leave a plaintext copy in memory.
    let mut message = Vec::with_capacity(plain.len() + sealer.overhead());
    message.extend_from_slice(plain);
    sealer
        .seal(COUNTER, bound, &mut message)
        .map_err(io::Error::other)?;
    Ok([salt.as_slice(), &message].concat())
}

/// Decrypts the output of [`seal`]. Returns `None` if the key is wrong or the data was altered.
fn unseal(key: &Key, purpose: &[u8], bound: &[u8], sealed: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
    let (salt, message) = sealed.split_first_chunk::<32>()?;
    let sealer = Sealer::new(slice::from_ref(key), salt, purpose).ok()?;
    let mut message = Zeroizing::new(message.to_vec());
    sealer
        .open(CIPHER_AES_256_GCM, COUNTER, bound, &mut message)
        .ok()?;
    Some(message)
}

#[cfg(test)]
mod tests;
