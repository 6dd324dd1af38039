//! Keeps the sparse files of a backup sparse, and says how much space that saves. Blocks.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use rustix::fs::{FallocateFlags, SeekFrom};
use rustix::io::Errno;
use skep_fs::attributes::{Attributes, Unsupported};
use skep_fs::walk::{Node, Visit, by_descriptor};

use crate::volumes::transfer::mirror::open_tree;

/// restic stores a hole as chunks of zeros, except at its ends, which may share a chunk of up to 8 MiB with data.
const MAX_FILLED: u64 = 16 << 20;
/// A shorter run of zeros is not worth a hole. It is also the size of a read.
const MIN_HOLE: usize = 64 << 10;

fn each_file(top: &Path, visitor: &mut dyn FnMut(&Node) -> io::Result<()>) -> io::Result<()> {
    let mut on_entry = |node: &Node, visit: Visit<'_>| match visit {
        Visit::File => visitor(node),
        _ => Ok(()),
    };
    open_tree(top)?.walk(top, &mut on_entry).map(drop)
}

/// Returns the bytes of a tree that `restic restore --sparse` is sure not to write.
pub(super) fn measure(top: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    each_file(top, &mut |node| {
        let size = node.about.len();
        if size <= node.about.blocks() * 512 + MAX_FILLED {
            return Ok(());
        }

        let file = node.open()?;
        let seek = |to| match rustix::fs::seek(&file, to) {
            Err(Errno::NXIO) => Ok(size),
            found => found,
        };
        let mut data = 0;
        while data < size {
            let hole = seek(SeekFrom::Hole(data))?;
            data = seek(SeekFrom::Data(hole))?;
            bytes += data.saturating_sub(hole + MAX_FILLED);
        }
        Ok(())
    })?;
    Ok(bytes)
}

/// Turns the runs of zeros in a tree into holes, for a restic that has written them.
pub(super) fn punch(top: &Path) -> io::Result<()> {
    let zeros = vec![0; MIN_HOLE];
    let mut block = vec![0; MIN_HOLE];
    let length = MIN_HOLE as u64;
    each_file(top, &mut |node| {
        if node.about.len() < length {
            return Ok(());
        }

        let path = by_descriptor(&node.handle);
        let file = File::options().read(true).write(true).open(path)?;
        // A change of the content sets the times, and removes capabilities.
        let attributes = Attributes::of(&node.about);
        let attributes = attributes.with_xattrs(&file, |name| name == b"security.capability")?;

        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        let mut has_changed = false;
        for index in 0..node.about.len() / length {
            file.read_exact_at(&mut block, index * length)?;
            if block != zeros {
                continue;
            }
            match rustix::fs::fallocate(&file, flags, index * length, length) {
                // This file system has no holes.
                Err(Errno::OPNOTSUPP) => break,
                punched => punched?,
            }
            has_changed = true;
        }
        if has_changed {
            attributes.set(&file, Unsupported::Fail)?;
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn filled_holes_come_back_and_nothing_else_changes() {
        let top = tempfile::tempdir().unwrap();
        let path = top.path().join("disk");
        let mut content = vec![0; (40 << 20) + 3];
        for offset in [0, 1 << 20, content.len() - 1] {
            content[offset] = 1;
        }
        fs::write(&path, &content).unwrap();
        let file = File::open(&path).unwrap();
        file.set_permissions(fs::Permissions::from_mode(0o4750))
            .unwrap();
        file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
        assert_eq!(measure(top.path()).unwrap(), 0);

        punch(top.path()).unwrap();

        let about = path.metadata().unwrap();
        assert_eq!((about.mode() & 0o7777, about.mtime()), (0o4750, 0));
        assert!(about.blocks() * 512 < 1 << 20);
        assert!(fs::read(&path).unwrap() == content);
        assert_eq!(measure(top.path()).unwrap() >> 20, 22);
    }
}
