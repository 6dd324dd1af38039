//! The network file systems that a node has mounted. Pure.
//!
//! Like its volume plugins, a node reports each as an engine label. The key has the mount point, and the value is
//! `TYPE SERVER /EXPORT`, with the name and the address of the server, or `-`.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use crate::limits::LABEL_KEY;

const LABEL_PREFIX: &str = "skep.share.";

/// Other FUSE file systems, such as mergerfs, may be local.
const TYPES: [&str; 19] = [
    "nfs",
    "nfs4",
    "cifs",
    "smb3",
    "ceph",
    "gfs2",
    "ocfs2",
    "lustre",
    "beegfs",
    "gpfs",
    "fuse.glusterfs",
    "fuse.ceph-fuse",
    "fuse.juicefs",
    "fuse.seaweedfs",
    "fuse.mfs",
    "fuse.sshfs",
    "fuse.s3fs",
    "fuse.rclone",
    "fuse.gcsfuse",
];

/// Returns the label for an entry of the mount table, if a file system of its type is shared between machines.
pub fn label(
    source: &str,
    mount_point: &str,
    kind: &str,
    options: &str,
) -> Option<(String, String)> {
    let unknown = ("-", "");
    let (server, export) = match kind {
        "nfs" | "nfs4" => source.split_once(":/").unwrap_or(unknown),
        "cifs" | "smb3" => source
            .trim_start_matches('/')
            .split_once('/')
            .unwrap_or(unknown),
        "fuse.sshfs" => source
            .rsplit('@')
            .next()?
            .split_once(':')
            .unwrap_or(unknown),
        // Each node may name another server of the same storage cluster.
        "ceph" | "fuse.glusterfs" | "lustre" => ("-", source.rsplit([':', '=']).next()?),
        // The source is a name that each node chooses, and may hold credentials.
        _ => unknown,
    };
    let address = options
        .split(',')
        .find_map(|option| option.strip_prefix("addr="));
    let names = Vec::from_iter([server].into_iter().chain(address)).join(",");

    let key = format!("{LABEL_PREFIX}{mount_point}");
    let value = format!("{kind} {names} /{}", export.trim_start_matches('/'));
    (TYPES.contains(&kind) && key.len().max(value.len()) <= LABEL_KEY.max).then_some((key, value))
}

/// Where a directory is on a server.
struct Location<'a> {
    /// The type of the file system, if the server is not known.
    names: Vec<&'a str>,
    path: PathBuf,
}

fn locate<'a>(labels: &'a BTreeMap<String, String>, directory: &Path) -> Option<Location<'a>> {
    // The innermost mount point sorts last.
    let (below, value) = labels.iter().rev().find_map(|(key, value)| {
        let below = directory
            .strip_prefix(key.strip_prefix(LABEL_PREFIX)?)
            .ok()?;
        Some((below, value))
    })?;
    let (kind, rest) = value.split_once(' ')?;
    let (names, export) = rest.split_once(' ')?;
    Some(Location {
        names: names
            .split(',')
            .map(|name| if name == "-" { kind } else { name })
            .collect(),
        path: Path::new(export).join(below),
    })
}

/// Whether a directory is on a share of the node with these engine labels.
pub fn contains(labels: &BTreeMap<String, String>, directory: &str) -> bool {
    is_same(labels, labels, directory)
}

/// Whether a path is the same directory of the same share on the two nodes with these engine labels.
pub fn is_same(
    one: &BTreeMap<String, String>,
    other: &BTreeMap<String, String>,
    directory: &str,
) -> bool {
    let directory = Path::new(directory);
    let Some((one, other)) = locate(one, directory).zip(locate(other, directory)) else {
        return false;
    };
    one.path == other.path
        && one.names.iter().any(|name| other.names.contains(name))
        && directory
            .components()
            .all(|part| part != Component::ParentDir)
}
