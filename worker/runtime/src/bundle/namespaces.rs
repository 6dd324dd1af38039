//! A container's namespaces, and their conversion to OCI. Pure.

use std::path::{Path, PathBuf};

use oci_spec::runtime::{
    LinuxIdMapping, LinuxIdMappingBuilder, LinuxNamespace, LinuxNamespaceType, Mount,
};

use super::attachment::mount;
use super::{IdMap, IdRange, Network};

const SHM: &str = "/dev/shm";

/// A container's namespaces besides the network. By default it has its own, with the host's users.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Namespaces {
    /// Its PID namespace.
    pub pid: Pid,
    /// Its IPC namespace and /dev/shm.
    pub ipc: Ipc,
    /// Its user namespace.
    pub remap: Option<Remap>,
}

/// A PID namespace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Pid {
    /// A new one.
    #[default]
    Private,
    /// The host's.
    Host,
    /// That of this process.
    Join(i32),
}

/// An IPC namespace and the /dev/shm that goes with it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Ipc {
    /// A new one.
    #[default]
    Private,
    /// A new one that others may join.
    Shareable,
    /// A new one without /dev/shm.
    None,
    /// The host's.
    Host,
    /// That of this process.
    Join(i32),
}

/// A user namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Remap {
    /// Its ids.
    pub ids: IdMap,
    /// A process that is in it already; without one, it is created.
    pub join: Option<i32>,
}

impl Ipc {
    /// Returns what takes the place of a standard mount.
    pub(super) fn adapt(self, standard: Mount) -> Option<Mount> {
        let source = match self {
            _ if standard.destination() != Path::new(SHM) => return Some(standard),
            Self::Private | Self::Shareable => return Some(standard),
            Self::None => return None,
            Self::Host => SHM.to_owned(),
            Self::Join(pid) => format!("/proc/{pid}/root{SHM}"),
        };
        let options = ["rbind", "nosuid", "noexec", "nodev"].map(str::to_owned);
        Some(mount("bind", source.into(), SHM.into(), options.into()))
    }
}

impl Namespaces {
    pub(super) fn list(&self, network: &Network) -> Vec<LinuxNamespace> {
        let of = |pid: i32, name: &str| PathBuf::from(format!("/proc/{pid}/ns/{name}"));
        let mut list = Vec::new();
        let mut add = |kind: LinuxNamespaceType, path: Option<PathBuf>| {
            let mut namespace = LinuxNamespace::default();
            namespace.set_typ(kind).set_path(path);
            list.push(namespace);
        };
        for kind in [
            LinuxNamespaceType::Mount,
            LinuxNamespaceType::Uts,
            LinuxNamespaceType::Cgroup,
        ] {
            add(kind, None);
        }
        match self.ipc {
            Ipc::Private | Ipc::Shareable | Ipc::None => add(LinuxNamespaceType::Ipc, None),
            Ipc::Join(pid) => add(LinuxNamespaceType::Ipc, Some(of(pid, "ipc"))),
            Ipc::Host => {}
        }
        match self.pid {
            Pid::Private => add(LinuxNamespaceType::Pid, None),
            Pid::Join(pid) => add(LinuxNamespaceType::Pid, Some(of(pid, "pid"))),
            Pid::Host => {}
        }
        match network {
            Network::New => add(LinuxNamespaceType::Network, None),
            Network::Join(path) => add(LinuxNamespaceType::Network, Some(path.clone())),
            Network::Host => {}
        }
        if let Some(remap) = self.remap {
            add(
                LinuxNamespaceType::User,
                remap.join.map(|pid| of(pid, "user")),
            );
        }
        list
    }

    pub(super) fn mappings(&self, select: fn(IdMap) -> IdRange) -> Option<Vec<LinuxIdMapping>> {
        let range = select(self.remap?.ids);
        let mapping = LinuxIdMappingBuilder::default()
            .host_id(range.first)
            .size(range.count);
        Some(Vec::from_iter(mapping.build()))
    }
}
