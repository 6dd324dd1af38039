//! Stores this node's key and certificate on disk. With autolock, a manager's key is sealed by a `KeySeal` that the
//! daemon provides; this module knows no cluster keys.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use prost::Message;
use skep_proto::channel::Credentials;

use super::error::IdentityFault;

const FILE: &str = "identity";
/// The first byte of a file in postcard, which is only read. Releases up to 0.4 write it when they join.
const POSITIONAL: u8 = 1;
/// The same format with a sealed key.
const POSITIONAL_SEALED: u8 = 2;
/// The first byte of a file in protobuf.
const TAGGED: u8 = 3;

/// Seals and unseals this node's key.
pub trait KeySeal: Send + Sync {
    /// Returns the sealed key, or `None` if the key is to be stored unsealed.
    ///
    /// # Errors
    /// Fails if the key cannot be sealed; it is then not stored.
    fn seal(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>>;
    /// Unseals the output of [`Self::seal`].
    ///
    /// # Errors
    /// Fails if it cannot be unsealed.
    fn open(&self, sealed: &[u8]) -> io::Result<Vec<u8>>;
}

/// Stores this node's identity below its data root. Clones share the state.
#[derive(Clone)]
pub struct IdentityStore(Arc<Inner>);

struct Inner {
    root: PathBuf,
    /// Held while the file is written.
    seal: Mutex<Option<Arc<dyn KeySeal>>>,
    /// Held during a certificate renewal.
    renewing: tokio::sync::Mutex<()>,
}

#[derive(Message)]
#[prost(skip_debug)]
struct Stored {
    #[prost(bytes = "vec", repeated, tag = "1")]
    chain: Vec<Vec<u8>>,
    #[prost(bytes = "vec", tag = "2")]
    key: Vec<u8>,
    #[prost(bool, tag = "3")]
    sealed: bool,
    #[prost(bytes = "vec", tag = "4")]
    root: Vec<u8>,
}

/// Chain, key and root.
type Positional = (Vec<Vec<u8>>, Vec<u8>, Vec<u8>);

impl Stored {
    fn from_bytes(bytes: &[u8]) -> Result<Self, String> {
        let stored = match bytes.split_first() {
            Some((version @ (&POSITIONAL | &POSITIONAL_SEALED), body)) => {
                let read = postcard::from_bytes::<Positional>(body);
                let (chain, key, root) = read.map_err(|error| error.to_string())?;
                Self {
                    chain,
                    key,
                    sealed: *version == POSITIONAL_SEALED,
                    root,
                }
            }
            Some((&TAGGED, body)) => Self::decode(body).map_err(|error| error.to_string())?,
            Some((version, _)) => return Err(format!("it has unsupported version {version}")),
            None => return Err("it is empty".to_owned()),
        };
        // The root comes last, so a file that is cut between two fields lacks it.
        match stored.root.is_empty() {
            true => Err("it is truncated".to_owned()),
            false => Ok(stored),
        }
    }
}

impl IdentityStore {
    /// Creates a store below `root`. Nothing is sealed until [`Self::seal_with`] is called.
    pub fn new(root: &Path) -> Self {
        Self(Arc::new(Inner {
            root: root.to_owned(),
            seal: Mutex::new(None),
            renewing: tokio::sync::Mutex::new(()),
        }))
    }

    /// Sets how keys are sealed from now on; `None` stores them unsealed. The existing file is unchanged until
    /// [`Self::reseal`].
    pub fn seal_with(&self, seal: Option<Arc<dyn KeySeal>>) {
        *self.seal() = seal;
    }

    /// Returns whether the stored key is sealed.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub fn is_sealed(&self) -> Result<bool, IdentityFault> {
        Ok(self.stored()?.is_some_and(|stored| stored.sealed))
    }

    /// Returns the path of the identity file.
    pub fn path(&self) -> PathBuf {
        self.0.root.join(FILE)
    }

    /// Rewrites a file of the positional format in the tagged one. A sealed key stays sealed.
    ///
    /// # Errors
    /// When the file cannot be read or written; then the old one stays.
    pub fn migrate(&self) -> Result<(), IdentityFault> {
        let _writing = self.seal();
        if self.is_tagged() {
            return Ok(());
        }
        let Some(stored) = self.stored()? else {
            return Ok(());
        };
        self.replace(&stored).map_err(self.failed("migrate"))
    }

    /// Loads the credentials, if this node has any.
    ///
    /// # Errors
    /// Fails if the file cannot be read, parsed or unsealed.
    pub fn load(&self) -> Result<Option<Credentials>, IdentityFault> {
        self.read(self.seal().as_deref())
    }

    /// Saves credentials durably, readable only by root.
    ///
    /// # Errors
    /// Fails if the file cannot be written; the old one then remains.
    pub fn store(&self, credentials: &Credentials) -> Result<(), IdentityFault> {
        self.write(self.seal().as_deref(), credentials)
    }

    /// Rewrites the stored credentials sealed with `next`, and uses `next` from then on.
    ///
    /// # Errors
    /// As for [`Self::load`] and [`Self::store`]; nothing is changed then.
    pub fn reseal(&self, next: Option<Arc<dyn KeySeal>>) -> Result<(), IdentityFault> {
        let mut seal = self.seal();
        if let Some(held) = self.read(seal.as_deref())? {
            self.write(next.as_deref(), &held)?;
        }
        *seal = next;
        Ok(())
    }

    /// Deletes this node's identity.
    ///
    /// # Errors
    /// Fails if the file cannot be removed.
    pub fn forget(&self) -> Result<(), IdentityFault> {
        let mut seal = self.seal();
        match fs::remove_file(self.0.root.join(FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            other => other.map_err(self.failed("remove"))?,
        }
        *seal = None;
        Ok(())
    }

    /// Takes the lock that serializes renewals.
    pub(super) async fn renewing(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.0.renewing.lock().await
    }

    fn seal(&self) -> MutexGuard<'_, Option<Arc<dyn KeySeal>>> {
        self.0.seal.lock()
    }

    fn is_tagged(&self) -> bool {
        fs::read(self.path()).is_ok_and(|bytes| bytes.first() == Some(&TAGGED))
    }

    fn stored(&self) -> Result<Option<Stored>, IdentityFault> {
        let bytes = match fs::read(self.path()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            other => other.map_err(self.failed("read"))?,
        };
        let stored = Stored::from_bytes(&bytes);
        stored.map(Some).map_err(|reason| self.unreadable(reason))
    }

    fn read(&self, seal: Option<&dyn KeySeal>) -> Result<Option<Credentials>, IdentityFault> {
        let Some(stored) = self.stored()? else {
            return Ok(None);
        };
        let key = match (stored.sealed, seal) {
            (false, _) => stored.key,
            (true, Some(seal)) => seal
                .open(&stored.key)
                .map_err(|error| self.unreadable(error.to_string()))?,
            (true, None) => {
                return Err(self
                    .unreadable("its key is sealed, and only a manager can unseal it".to_owned()));
            }
        };
        Ok(Some(Credentials {
            chain: stored.chain,
            key,
            root: stored.root,
        }))
    }

    fn write(
        &self,
        seal: Option<&dyn KeySeal>,
        credentials: &Credentials,
    ) -> Result<(), IdentityFault> {
        let write = || -> io::Result<()> {
            let sealed = seal.map(|seal| seal.seal(&credentials.key)).transpose()?;
            let sealed = sealed.flatten();
            let stored = Stored {
                chain: credentials.chain.clone(),
                sealed: sealed.is_some(),
                key: sealed.unwrap_or_else(|| credentials.key.clone()),
                root: credentials.root.clone(),
            };
            self.replace(&stored)
        };
        write().map_err(self.failed("save"))
    }

    fn replace(&self, stored: &Stored) -> io::Result<()> {
        let bytes = [vec![TAGGED], stored.encode_to_vec()].concat();
        skep_fs::atomic::replace(&self.path(), &bytes, 0o600)
    }

    fn unreadable(&self, reason: String) -> IdentityFault {
        let root = self.0.root.display().to_string();
        IdentityFault::Unreadable { root, reason }
    }

    fn failed(&self, act: &'static str) -> impl FnOnce(io::Error) -> IdentityFault + use<> {
        let root = self.0.root.display().to_string();
        move |source| IdentityFault::File { act, root, source }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn credentials() -> Credentials {
        Credentials {
            chain: vec![vec![1, 2]],
            key: vec![3],
            root: vec![4],
        }
    }

    #[test]
    fn a_positional_file_is_migrated() {
        let directory = tempfile::tempdir().unwrap();
        let store = IdentityStore::new(directory.path());
        fs::write(store.path(), [1, 1, 2, 1, 2, 1, 3, 1, 4]).unwrap();
        store.migrate().unwrap();
        let migrated = fs::read(store.path()).unwrap();
        assert_eq!(migrated[0], TAGGED);
        let read = store.load().unwrap().unwrap();
        assert_eq!(
            (read.chain, read.key, read.root),
            (vec![vec![1, 2]], vec![3], vec![4])
        );
        store.store(&credentials()).unwrap();
        assert_eq!(fs::read(store.path()).unwrap(), migrated);
        for length in 0..migrated.len() {
            fs::write(store.path(), &migrated[..length]).unwrap();
            let refused = store.load().err().unwrap().to_string();
            assert!(
                refused.contains(store.path().to_str().unwrap()),
                "{refused}"
            );
        }
    }
}
