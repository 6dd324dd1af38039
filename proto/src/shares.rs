//! The network file systems that a node has mounted. Pure.
//!
//! Like its volume plugins, a node reports each as an engine label. The key has the mount point, and the value the type.

use std::collections::BTreeMap;
use std::path::{Component, Path};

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

/// Returns the label for a mount, if a file system of its type is shared between machines.
pub fn label(mount_point: &str, kind: &str) -> Option<(String, String)> {
    let key = format!("{LABEL_PREFIX}{mount_point}");
    (TYPES.contains(&kind) && key.len() <= LABEL_KEY.max).then(|| (key, kind.to_owned()))
}

/// Whether a directory is on a share of the node with these engine labels.
pub fn contains(labels: &BTreeMap<String, String>, directory: &str) -> bool {
    let directory = Path::new(directory);
    let mut mount_points = labels
        .keys()
        .filter_map(|key| key.strip_prefix(LABEL_PREFIX));
    mount_points.any(|mount_point| directory.starts_with(mount_point))
        && directory
            .components()
            .all(|part| part != Component::ParentDir)
}
