//! Finds the network file systems of this machine. A directory on one does not tie its task to the node.

use std::fs::{self, File};
use std::path::Path;

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::Volumes;

const MOUNTS: &str = "/proc/self/mounts";

/// Keeps the node's description small. A directory on a further share counts as local, which is the safe side.
const MAX_SHARES: usize = 64;

/// The shares, as they were when the mount table last changed.
#[derive(Debug, Default)]
pub(super) struct Shares {
    table: Option<File>,
    labels: Vec<(String, String)>,
}

impl Volumes {
    /// Returns an engine label for each share. It touches none of them, so a dead server does not block it.
    pub(crate) fn share_labels(&self) -> Vec<(String, String)> {
        let mut shares = self.0.shares.lock();
        if shares.table.as_ref().is_none_or(has_changed) {
            shares.table = File::open(MOUNTS).ok();
            let mounts = fs::read(MOUNTS).unwrap_or_default();
            let data_root = self.0.root.parent().unwrap_or(&self.0.root);
            shares.labels = labels(&String::from_utf8_lossy(&mounts), data_root);
        }
        shares.labels.clone()
    }
}

fn has_changed(table: &File) -> bool {
    poll(
        &mut [PollFd::new(table, PollFlags::PRI)],
        Some(&Timespec::default()),
    ) != Ok(0)
}

fn labels(mounts: &str, data_root: &Path) -> Vec<(String, String)> {
    let found = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ');
        let source = fields.next()?.replace("\\040", " ");
        let mount_point = fields.next()?.replace("\\040", " ");
        // Volumes have their own records, and each machine that boots from the network has its own root.
        let is_own = Path::new(&mount_point).starts_with(data_root) || mount_point == "/";
        let kind = fields.next().filter(|_| !is_own)?;
        skep_proto::shares::label(&source, &mount_point, kind, fields.next()?)
    });
    found.take(MAX_SHARES).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_nodes_share_a_directory_only_of_the_same_server_and_export() {
        let nas = "nas:/a /srv nfs4 rw,addr=10.0.0.1";
        let gluster = "one:/gv /srv fuse.glusterfs rw";
        for (one, other, expected) in [
            (nas, "10.0.0.1:/a/db /srv/db nfs rw,addr=10.0.0.1", true),
            (nas, "nas:/b /srv nfs4 rw,addr=10.0.0.1", false),
            (nas, "old:/a /srv nfs4 rw,addr=10.0.0.2", false),
            ("//nas/a /srv cifs rw", "//old/a /srv cifs rw", false),
            (gluster, "two:gv /srv fuse.glusterfs rw", true),
            (gluster, "one:/other /srv fuse.glusterfs rw", false),
        ] {
            let of = |mounts: &str| labels(mounts, Path::new("/data")).into_iter().collect();
            assert_eq!(
                skep_proto::shares::is_same(&of(one), &of(other), "/srv/db"),
                expected,
                "{other}"
            );
        }
    }

    #[test]
    fn only_directories_on_a_network_file_system_are_shared() {
        let mounts = "nas:/root / nfs rw 0 0\n\
                      /dev/sdb /srv ext4 rw 0 0\n\
                      nas:/a /srv/our\\040files nfs4 rw 0 0\n\
                      pool /mnt/pool fuse.mergerfs rw 0 0\n\
                      nas:/b /var/lib/skep/volumes/b/_data nfs rw 0 0\n";
        let labels = labels(mounts, Path::new("/var/lib/skep"))
            .into_iter()
            .collect();

        for (directory, expected) in [
            ("/srv/our files", true),
            ("/srv/our files/db/", true),
            ("/srv/our files2", false),
            ("/srv/our files/../db", false),
            ("/mnt/pool", false),
            ("/var/lib/skep/volumes/b/_data", false),
        ] {
            assert_eq!(
                skep_proto::shares::is_same(&labels, &labels, directory),
                expected,
                "{directory}"
            );
        }
    }
}
