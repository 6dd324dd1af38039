//! The daemon's record of its cluster membership: one small file, replaced atomically.

use std::fs::{self, File};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;

use anyhow::{Context, bail};
use serde::{Deserialize, Serialize};
use skep_fs::atomic;
use skep_proto::channel::{Credentials, Identity, has_address};
use skep_proto::ids::{ClusterId, NodeId, RaftId};
use skep_worker::{OwnAddress, interface_of};

/// Version of the file's format.
const VERSION: u32 = 1;
/// The file in the data root.
pub(super) const FILE: &str = "membership.json";
/// A second copy, from which a missing or damaged file is rebuilt.
const COPY: &str = "membership.json.bak";
/// Records that the node is in no cluster on purpose: it has left, or an init, join or restore has not finished. Only
/// with this file is the rest of a cluster's state removed.
const DISCARD: &str = "membership.discard";

/// The cluster this node belongs to. It is written before others can reach a node that joins.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Membership {
    /// The cluster.
    pub cluster: ClusterId,
    /// This node.
    pub node: NodeId,
    /// Its Raft ID, if it has ever been a manager.
    pub raft: Option<RaftId>,
    /// Whether it has created a Raft log under that ID. From then on it must never use the ID with another log.
    pub begun: bool,
    /// Whether this machine has had the advertise address under that ID; false behind NAT.
    pub at_home: bool,
    /// The advertise address.
    pub advertise: SocketAddr,
    /// The advertise address belongs to a NAT gateway.
    pub nat: bool,
    /// The hardware address of the interface that has had the advertise address.
    pub interface: Option<[u8; 6]>,
    /// The address for overlay traffic, if that is not the advertise address.
    pub data_path: Option<IpAddr>,
    /// The listen address.
    pub listen: SocketAddr,
    /// The last known manager addresses.
    pub managers: Vec<SocketAddr>,
}

#[derive(Serialize, Deserialize)]
struct Record {
    version: u32,
    cluster: String,
    node: String,
    raft: Option<u64>,
    /// Absent in files from the first releases.
    #[serde(default)]
    begun: bool,
    #[serde(default)]
    at_home: bool,
    advertise: SocketAddr,
    #[serde(default)]
    nat: bool,
    interface: Option<[u8; 6]>,
    data_path: Option<IpAddr>,
    listen: SocketAddr,
    managers: Vec<SocketAddr>,
}

impl Membership {
    /// Returns the record of a new worker. An advertise address that the machine lacks is taken for a NAT gateway's.
    pub fn new(
        cluster: ClusterId,
        node: NodeId,
        advertise: SocketAddr,
        listen: SocketAddr,
    ) -> Self {
        let mut new = Self {
            cluster,
            node,
            raft: None,
            begun: false,
            at_home: false,
            advertise,
            nat: false,
            interface: None,
            data_path: None,
            listen,
            managers: Vec::new(),
        };
        new.note_address();
        new
    }

    /// Returns this record for the only manager of a cluster.
    pub(super) fn alone(self, raft: RaftId) -> Self {
        Self {
            raft: Some(raft),
            begun: true,
            at_home: !self.nat,
            managers: vec![self.advertise],
            ..self
        }
    }

    /// Changes the advertise address, and the listen address with it.
    pub(super) fn advertise_at(&mut self, address: SocketAddr) {
        self.advertise = address;
        self.note_address();
        self.at_home &= !self.nat;
        if !self.nat {
            self.listen = crate::address::listen_address_for(self.listen, address.ip());
        }
    }

    fn note_address(&mut self) {
        self.nat = !has_address(self.advertise.ip());
        self.interface = interface_of(self.advertise.ip());
    }

    /// Returns how other nodes reach this one.
    pub(super) fn own_address(&self) -> OwnAddress {
        OwnAddress {
            advertise: self.advertise,
            nat: self.nat,
            interface: self.interface,
            data_path: self.data_path,
        }
    }

    /// Returns this node's TLS identity.
    pub(super) fn identity(&self, credentials: &Credentials) -> anyhow::Result<Identity> {
        let identity = Identity::new(credentials)?;
        let local = match self.listen.ip() {
            IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
            ip => ip,
        };
        let local = SocketAddr::new(local, self.listen.port());
        let identity = identity.listening_at(self.node, local);
        Ok(if self.nat {
            identity.behind_nat(self.advertise, local)
        } else {
            identity
        })
    }

    /// Reads the file in `root`; `None` if this node is not in a cluster.
    ///
    /// # Errors
    /// Fails if the file exists but cannot be read or parsed; the file is kept.
    pub fn load(root: &Path) -> anyhow::Result<Option<Self>> {
        Self::read(&root.join(FILE))
    }

    /// As [`Self::load`], at the start of a daemon: a missing or damaged file is rebuilt from its copy if the node
    /// `has_state` of a cluster.
    pub(super) fn recover(root: &Path, has_state: bool) -> anyhow::Result<Option<Self>> {
        let (path, copy) = (root.join(FILE), Self::read(&root.join(COPY)).ok().flatten());
        let found = Self::read(&path);
        if let Ok(Some(membership)) = &found {
            remove(root, DISCARD)?;
            if copy.as_ref() != Some(membership)
                && let Err(error) = membership.save(root)
            {
                tracing::warn!(error = format!("{error:#}"), "cannot update {COPY}");
            }
            return found;
        }
        let damaged = found.as_ref().is_err_and(|it| it.is::<serde_json::Error>());
        let usable = has_state && !Self::is_discarded(root) && (found.is_ok() || damaged);
        let Some(copy) = copy.filter(|_| usable) else {
            return found;
        };
        if damaged {
            let aside = root.join(format!("{FILE}.damaged"));
            fs::rename(&path, &aside).with_context(|| format!("move {} aside", path.display()))?;
        }
        copy.save(root)?;
        tracing::warn!(
            "{} was missing or damaged, and is rebuilt from {COPY}",
            path.display()
        );
        Ok(Some(copy))
    }

    fn read(path: &Path) -> anyhow::Result<Option<Self>> {
        let text = match fs::read(path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error).with_context(|| format!("read {}", path.display())),
        };
        let record: Record = serde_json::from_slice(&text)
            .with_context(|| format!("{} is damaged; restore it from a backup", path.display()))?;
        if record.version != VERSION {
            bail!(
                "{} has version {}, but this skep supports {VERSION}: it was written by a newer skep",
                path.display(),
                record.version
            );
        }
        Ok(Some(Self {
            cluster: record.cluster.parse()?,
            node: record.node.parse()?,
            raft: record.raft.map(RaftId),
            begun: record.begun,
            at_home: record.at_home,
            advertise: record.advertise,
            nat: record.nat,
            interface: record.interface,
            data_path: record.data_path,
            listen: record.listen,
            managers: record.managers,
        }))
    }

    /// Replaces the file in `root` durably.
    ///
    /// # Errors
    /// Returns the I/O error, with the path.
    pub fn save(&self, root: &Path) -> anyhow::Result<()> {
        let record = Record {
            version: VERSION,
            cluster: self.cluster.to_string(),
            node: self.node.to_string(),
            raft: self.raft.map(|raft| raft.0),
            begun: self.begun,
            at_home: self.at_home,
            advertise: self.advertise,
            nat: self.nat,
            interface: self.interface,
            data_path: self.data_path,
            listen: self.listen,
            managers: self.managers.clone(),
        };
        let content = serde_json::to_vec_pretty(&record)?;
        // The copy first, so that it is never older than the file.
        replace(&root.join(COPY), &content)?;
        replace(&root.join(FILE), &content)?;
        remove(root, DISCARD)
    }

    /// Returns the address, if any, that distinguishes a manager's machine from a clone of it.
    pub fn home(&self) -> Option<IpAddr> {
        self.at_home.then(|| self.advertise.ip())
    }

    /// Applies `change` on disk first, then in memory, so that a failed save changes nothing and can be retried.
    ///
    /// # Errors
    /// As for [`Self::save`].
    pub fn change(&mut self, root: &Path, change: impl FnOnce(&mut Self)) -> anyhow::Result<()> {
        let mut next = self.clone();
        change(&mut next);
        next.save(root)?;
        *self = next;
        Ok(())
    }

    /// Records that the node is in no cluster, and that the state of one may be removed from `root`.
    ///
    /// # Errors
    /// What the system says, with the path.
    pub fn forget(root: &Path) -> anyhow::Result<()> {
        let marker = root.join(DISCARD);
        // A rename is one step, and works on a full disk.
        let marked = match fs::rename(root.join(FILE), &marker) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                File::create(&marker).map(drop)
            }
            renamed => renamed,
        };
        marked.with_context(|| format!("write {}", marker.display()))?;
        sync_directory(root)
    }

    /// Whether [`Self::forget`] was called, and the state is not removed yet.
    pub(super) fn is_discarded(root: &Path) -> bool {
        root.join(DISCARD).exists()
    }

    /// Records that the state is removed.
    pub(super) fn discarded(root: &Path) -> anyhow::Result<()> {
        remove(root, COPY)?;
        remove(root, DISCARD)
    }
}

/// Durable, and so is every earlier removal in `root`.
fn remove(root: &Path, name: &str) -> anyhow::Result<()> {
    let path = root.join(name);
    if !path.exists() {
        return Ok(());
    }
    sync_directory(root)?;
    fs::remove_file(&path).with_context(|| format!("remove {}", path.display()))?;
    sync_directory(root)
}

fn replace(path: &Path, content: &[u8]) -> anyhow::Result<()> {
    atomic::replace(path, content, 0o666).with_context(|| format!("write {}", path.display()))
}

fn sync_directory(path: &Path) -> anyhow::Result<()> {
    atomic::sync_directory(path).with_context(|| format!("sync {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Membership {
        Membership {
            cluster: ClusterId::new(1),
            node: NodeId::new(2),
            raft: Some(RaftId(3)),
            begun: true,
            at_home: true,
            advertise: "192.0.2.1:2377".parse().unwrap(),
            nat: false,
            interface: Some([2, 0, 0, 0, 0, 1]),
            data_path: "198.51.100.1".parse().ok(),
            listen: "0.0.0.0:2377".parse().unwrap(),
            managers: vec!["192.0.2.2:2377".parse().unwrap()],
        }
    }

    #[test]
    fn saved_membership_is_loaded_again() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(Membership::load(dir.path()).unwrap(), None);
        sample().save(dir.path()).unwrap();
        assert_eq!(Membership::load(dir.path()).unwrap(), Some(sample()));
        Membership::forget(dir.path()).unwrap();
        Membership::forget(dir.path()).unwrap();
        assert_eq!(Membership::load(dir.path()).unwrap(), None);
    }

    #[test]
    fn a_missing_or_damaged_file_is_rebuilt_unless_the_node_has_left() {
        let dir = tempfile::tempdir().unwrap();
        let (root, path) = (dir.path(), dir.path().join(FILE));
        sample().save(root).unwrap();
        let whole = fs::read(&path).unwrap();
        for content in [None, Some(&whole[..0]), Some(&whole[..whole.len() / 2])] {
            match content {
                Some(content) => fs::write(&path, content).unwrap(),
                None => fs::remove_file(&path).unwrap(),
            }
            assert_eq!(Membership::recover(root, true).unwrap(), Some(sample()));
            assert_eq!(fs::read(&path).unwrap(), whole);
        }
        Membership::forget(root).unwrap();
        assert_eq!(Membership::recover(root, true).unwrap(), None);
        assert!(Membership::is_discarded(root));
        sample().save(root).unwrap();
        assert!(!Membership::is_discarded(root));
    }

    #[test]
    fn a_failed_save_changes_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let mut membership = sample();
        let begin_anew = |it: &mut Membership| (it.raft, it.begun) = (None, false);
        let gone = dir.path().join("gone");
        assert!(membership.change(&gone, begin_anew).is_err());
        assert_eq!(membership, sample());
        membership.change(dir.path(), begin_anew).unwrap();
        assert_eq!((membership.raft, membership.begun), (None, false));
        assert_eq!(Membership::load(dir.path()).unwrap(), Some(membership));
    }

    #[test]
    fn a_damaged_or_newer_file_is_refused_and_kept() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FILE);
        let newer = r#"{"version":9,"cluster":"","node":"","raft":null,
            "advertise":"192.0.2.1:1","listen":"192.0.2.1:1","managers":[]}"#;
        for text in ["{", newer] {
            fs::write(&path, text).unwrap();
            assert!(Membership::load(dir.path()).is_err());
            assert!(path.exists());
        }
    }
}
