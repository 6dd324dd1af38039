//! A manager's keys on its disk: what log and snapshots are encrypted with, and what this node's own key is. With
//! autolock the file is sealed with the cluster's unlock key. Where that is a new one, so is what log and snapshots are
//! encrypted with from then on: somebody may have a copy of the file, and what opened it.
//!
//! The file is replaced whole, so that after a crash it opens with the old key or with the new one. It names the
//! version of the cluster that it follows: a manager that starts with an older state never goes back to an older key.

use std::io;
use std::path::Path;
use std::slice;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use data_encoding::HEXLOWER;
use skep_proto::unlock::{Lock, UnlockKey};
use tokio::sync::watch;
use zeroize::Zeroizing;

use super::disk::{Disk, RealDisk, replace};
use super::log;
use super::open::read_id;
use super::seal::{CIPHER_AES_256_GCM, Key, Keys, SaltBytes, Sealer, random};

const KEY_FILE: &str = "key";
/// While the node's private key is being sealed again: the previous identity key, sealed with the new one.
const PREVIOUS_FILE: &str = "key.previous";
/// A key alone, as it always was: what was never locked is still written so.
const FIRST: &str = "skep-key-1";
const SECOND: &str = "skep-key-2";
const PLAIN: &str = "plain";
const LOCKED: &str = "locked";
/// No key file is as long as this.
const MOST: u64 = 1024;
/// Keys of log and snapshots in it. One is left some seconds after another was drawn, unless no snapshot can be taken.
const LOG_KEYS: usize = 8;
/// What keys are derived for.
const FILE_PURPOSE: &[u8] = b"skep manager key file";
const IDENTITY_PURPOSE: &[u8] = b"skep node key";
const PREVIOUS_PURPOSE: &[u8] = b"skep previous identity key";
/// A derived key seals one message.
const ONLY: u64 = 0;

/// Why a manager's keys cannot be had.
#[derive(Debug, thiserror::Error)]
pub enum VaultError {
    /// The key file is sealed, and no key was given.
    #[error("this manager is locked; unlock it with: skep swarm unlock")]
    Locked,
    /// The key given is another one.
    #[error(
        "this is not the key that this manager is locked with; nothing was changed. A manager that was off while the \
         key was changed still needs the one before"
    )]
    WrongKey,
    /// The file is there and cannot be understood.
    #[error(
        "the key file manager/key is damaged: put back a copy of it. {}",
        log::RESTORE
    )]
    Damaged,
    /// Nothing can be read without it.
    #[error(
        "there is a log but no key file: put back the key file manager/key that it was made with"
    )]
    Missing,
    /// The disk.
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

/// The keys of one manager. Clones are the same ones.
#[derive(Clone)]
pub struct Vault(Arc<Inner>);

struct Inner {
    disk: Arc<dyn Disk>,
    kept: Mutex<Kept>,
    /// Those of log and snapshots, as the file on the disk has them.
    log: watch::Sender<Vec<Key>>,
    /// Counts changes of how the file is sealed.
    changes: watch::Sender<u64>,
}

/// What the file holds, and what it is sealed with.
#[derive(Clone)]
struct Kept {
    /// Newest first. Behind the first one stand those that something on the disk still needs; releases that know of one
    /// alone take the file for damaged while there are more.
    log: Vec<Key>,
    identity: Key,
    lock: Lock,
}

impl std::fmt::Debug for Vault {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Vault(..)")
    }
}

impl Vault {
    /// The keys in `directory`, opened with `lock`; where nothing was written yet, new ones that are locked so.
    ///
    /// # Errors
    /// When it needs another key, or the file is damaged or gone; nothing is changed then.
    pub fn open(directory: &Path, lock: &Lock) -> Result<Self, VaultError> {
        let disk = RealDisk::open(directory)?;
        let fresh = read_id(&*disk)?.is_none() && log::is_fresh(&*disk)?;
        Self::open_on(disk, fresh, lock)
    }

    /// The same on any disk. `fresh` says whether a new file may be made.
    pub(super) fn open_on(
        disk: Arc<dyn Disk>,
        fresh: bool,
        lock: &Lock,
    ) -> Result<Self, VaultError> {
        let kept = if disk.names()?.iter().any(|name| name == KEY_FILE) {
            Kept::decode(&read(&*disk, KEY_FILE)?, lock.key.as_ref())?
        } else if fresh {
            let kept = Kept {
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

    fn of(disk: Arc<dyn Disk>, kept: Kept) -> Self {
        Self(Arc::new(Inner {
            disk,
            log: watch::Sender::new(kept.log.clone()),
            kept: Mutex::new(kept),
            changes: watch::Sender::new(0),
        }))
    }

    /// Whether there are keys in `directory`, locked or not.
    ///
    /// # Errors
    /// When it cannot be read.
    pub fn is_there(directory: &Path) -> io::Result<bool> {
        directory.join(KEY_FILE).try_exists()
    }

    /// A copy of these keys in another directory, in which nothing may be.
    ///
    /// # Errors
    /// What the disk says.
    pub fn beside(&self, directory: &Path) -> Result<Self, VaultError> {
        let disk = RealDisk::open(directory)?;
        let copy = self.kept().clone();
        if let Ok(previous) = read(&*self.0.disk, PREVIOUS_FILE) {
            replace(&*disk, PREVIOUS_FILE, &previous)?;
        }
        replace(&*disk, KEY_FILE, copy.encode()?.as_bytes())?;
        Ok(Self::of(disk, copy))
    }

    /// Locks the file as `lock` says, unless it follows a newer one. With another unlock key, log and snapshots get
    /// another key too. Durable when it returns.
    ///
    /// # Errors
    /// What the disk says, or that too many keys are still needed; the file is as it was then, or as it should be.
    pub fn follow(&self, lock: &Lock) -> io::Result<()> {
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

    /// Lets go of the `count` oldest keys of log and snapshots, which nothing on the disk needs any more.
    pub(super) fn forget(&self, count: usize) -> io::Result<()> {
        // What was removed must not come back without its key.
        self.0.disk.sync_names()?;
        let mut kept = self.kept();
        let mut next = kept.clone();
        let left = next.log.len().saturating_sub(count);
        next.log.truncate(left.max(1));
        self.keep(&mut kept, next)
    }

    /// On the disk first: nothing is written with a key that is not there.
    fn keep(&self, kept: &mut Kept, next: Kept) -> io::Result<()> {
        replace(&*self.0.disk, KEY_FILE, next.encode()?.as_bytes())?;
        self.0.log.send_replace(next.log.clone());
        *kept = next;
        Ok(())
    }

    /// Whether these are the keys of the same open manager.
    pub fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Comes whenever the file was sealed in another way.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.0.changes.subscribe()
    }

    /// This node's own private key as it may lie on the disk; `None` where it may lie there as it is.
    ///
    /// # Errors
    /// When the system gives no random bytes.
    pub fn seal_identity(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let kept = self.kept();
        if kept.lock.key.is_none() {
            return Ok(None);
        }
        seal(&kept.identity, IDENTITY_PURPOSE, &[], key).map(Some)
    }

    /// What [`Self::seal_identity`] sealed.
    ///
    /// # Errors
    /// When other keys sealed it, or it was altered.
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

    /// What log and snapshots are encrypted with.
    pub(super) fn log_keys(&self) -> Keys {
        self.0.log.subscribe()
    }

    fn kept(&self) -> MutexGuard<'_, Kept> {
        self.0.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Kept {
    /// Draws another key for log and snapshots.
    fn renew(&mut self) -> io::Result<()> {
        if self.log.len() >= LOG_KEYS {
            return Err(io::Error::other(
                "what is on the disk still needs all keys of before: its next snapshot frees them",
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
                format!("{FIRST} {}\n", *only)
            }
            (None, _) => {
                let plain = Zeroizing::new(HEXLOWER.encode(&plain));
                format!("{SECOND} {version} {PLAIN} {}\n", *plain)
            }
            (Some(unlock), _) => {
                let key = Key::new(*unlock.bytes());
                let sealed = seal(&key, FILE_PURPOSE, &version.to_le_bytes(), &plain)?;
                let sealed = HEXLOWER.encode(&sealed);
                format!("{SECOND} {version} {LOCKED} {sealed}\n")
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
            [FIRST, only] => Ok(Self {
                log: vec![key(&bytes(only)?)?],
                identity: Key::draw()?,
                lock: Lock::default(),
            }),
            [SECOND, version, PLAIN, keys] => {
                let version = number(version)?;
                Self::from_plain(&bytes(keys)?, Lock { key: None, version })
            }
            [SECOND, version, LOCKED, sealed] => {
                let (version, sealed) = (number(version)?, bytes(sealed)?);
                let unlock = unlock.ok_or(VaultError::Locked)?;
                let key = Key::new(*unlock.bytes());
                let keys = unseal(&key, FILE_PURPOSE, &version.to_le_bytes(), &sealed);
                let key = Some(unlock.clone());
                Self::from_plain(&keys.ok_or(VaultError::WrongKey)?, Lock { key, version })
            }
            _ => Err(VaultError::Damaged),
        }
    }

    fn from_plain(keys: &[u8], lock: Lock) -> Result<Self, VaultError> {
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
    let len = usize::try_from(file.len()?.min(MOST)).unwrap_or_default();
    let mut text = Zeroizing::new(vec![0; len]);
    file.read_at(0, &mut text)?;
    Ok(text)
}

/// A salt, and behind it `plain` under a key of its own that is derived with it.
fn seal(key: &Key, purpose: &[u8], bound: &[u8], plain: &[u8]) -> io::Result<Vec<u8>> {
    let mut salt: SaltBytes = [0; 32];
    random(&mut salt)?;
    let sealer = Sealer::new(slice::from_ref(key), &salt, purpose).map_err(io::Error::other)?;
    // Room for the tag from the start: growing would leave a copy behind.
    let mut message = Vec::with_capacity(plain.len() + sealer.overhead());
    message.extend_from_slice(plain);
    sealer
        .seal(ONLY, bound, &mut message)
        .map_err(io::Error::other)?;
    Ok([salt.as_slice(), &message].concat())
}

/// What [`seal`] sealed; `None` with another key, or when it was altered.
fn unseal(key: &Key, purpose: &[u8], bound: &[u8], sealed: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
    let (salt, message) = sealed.split_first_chunk::<32>()?;
    let sealer = Sealer::new(slice::from_ref(key), salt, purpose).ok()?;
    let mut message = Zeroizing::new(message.to_vec());
    sealer
        .open(CIPHER_AES_256_GCM, ONLY, bound, &mut message)
        .ok()?;
    Some(message)
}

#[cfg(test)]
#[path = "vault_tests.rs"]
mod tests;
