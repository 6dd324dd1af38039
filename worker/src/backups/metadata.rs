//! Saves and restores what restic would lose without an error.
//!
//! Its sandbox may neither read `trusted.*` attributes nor set `security.*` ones, and it skips any attribute that a file
//! system does not support. Version 0.14 damages link targets that are not UTF-8, and none restores hard links between
//! FIFOs or devices. So each source has a file in the snapshot with one line of JSON for each entry that has any of these.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, FileType, Mode, ResolveFlags, XattrFlags};
use serde::{Deserialize, Serialize};
use skep_fs::attributes::{Attributes, Unsupported};
use skep_fs::create::{self, Special};
use skep_fs::resolve::openat2;
use skep_fs::walk::{Node, Visit, by_descriptor};

use super::snapshot::{self, decode_bytes, encode};
use crate::volumes::transfer::is_copied;
use crate::volumes::transfer::mirror::open_tree;

/// One entry of a source. All text is percent-encoded, and paths start at the top of the snapshot.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Entry {
    path: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    xattrs: Vec<(String, String)>,
    #[serde(skip_serializing_if = "Option::is_none")]
    symlink_target: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    hard_link_to: Option<String>,
}

/// Writes the file of a source whose copy is below `root`. Returns the size of that copy.
pub(super) fn save(root: &Path, source: &str) -> io::Result<u64> {
    let mut bytes = 0;
    let top = PathBuf::from(snapshot::path_of(source));
    let mut file = BufWriter::new(File::create(root.join(snapshot::metadata_of(source)))?);
    let mut write = |node: &Node, visit: Visit<'_>| {
        if matches!(visit, Visit::File | Visit::Special) {
            bytes += node.about.len();
        }
        let Some(entry) = describe(&top, node, visit)? else {
            return Ok(());
        };
        serde_json::to_writer(&mut file, &entry)?;
        file.write_all(b"\n")
    };
    open_tree(&root.join(&top))?.walk(Path::new(source), &mut write)?;
    file.flush().map(|()| bytes)
}

/// Returns `None` if restic keeps all of it.
fn describe(top: &Path, node: &Node, visit: Visit<'_>) -> io::Result<Option<Entry>> {
    let mut entry = Entry::default();
    match visit {
        Visit::Leave => {}
        Visit::Link(_) if node.about.is_file() => {}
        Visit::Link(first) => {
            entry.hard_link_to = Some(encode(top.join(first).as_os_str().as_bytes()));
        }
        Visit::Enter | Visit::File | Visit::Special => {
            let xattrs = node.xattrs(is_copied)?.into_iter();
            entry.xattrs =
                Vec::from_iter(xattrs.map(|(name, value)| (encode(name), encode(value))));
            let target = node.link_target()?;
            entry.symlink_target = str::from_utf8(&target).is_err().then(|| encode(&target));
        }
    }

    if entry.xattrs.is_empty() && entry.symlink_target.is_none() && entry.hard_link_to.is_none() {
        return Ok(None);
    }
    entry.path = encode(node.path_below(top).as_os_str().as_bytes());
    Ok(Some(entry))
}

/// Completes the copy of a source that restic has restored below `root`.
pub(super) fn restore(root: &Path, source: &str) -> io::Result<()> {
    let file = match File::open(root.join(snapshot::metadata_of(source))) {
        // A user may have rewritten the snapshot with restic.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        opened => opened?,
    };
    let root = File::open(root)?;
    for line in BufReader::new(file).lines() {
        let entry: Entry = serde_json::from_str(&line?)?;
        let path = path_from(&entry.path)?;
        apply(&root, &path, &entry).map_err(|error| skep_fs::error_at(&path, &error))?;
    }
    Ok(())
}

fn bytes_from(text: &str) -> io::Result<Vec<u8>> {
    decode_bytes(text).ok_or_else(|| io::ErrorKind::InvalidData.into())
}

fn path_from(text: &str) -> io::Result<PathBuf> {
    Ok(OsStr::from_bytes(&bytes_from(text)?).into())
}

/// Follows no link, so it changes nothing outside `root`.
fn apply(root: &File, path: &Path, entry: &Entry) -> io::Result<()> {
    let split = path.parent().zip(path.file_name());
    let (parent, name) = split.ok_or(io::ErrorKind::InvalidData)?;
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
    let parent = File::from(openat2(
        root,
        parent,
        create::DIRECTORY,
        Mode::empty(),
        resolve,
    )?);

    if let Some(target) = &entry.symlink_target {
        let (target, old) = (bytes_from(target)?, Node::at(&parent, name)?);
        let link = Special::new(FileType::Symlink, &target, 0);
        replace(&parent, name, &|| {
            link.create_private(&parent, name, &Attributes::of(&old.about))
        })?;
    }
    if let Some(first) = &entry.hard_link_to {
        let first = path_from(first)?;
        replace(&parent, name, &|| {
            create::hard_link(root, &first, &parent, name)
        })?;
    }

    let mut attributes = Attributes::default();
    for (name, value) in &entry.xattrs {
        attributes
            .xattrs
            .push((bytes_from(name)?, bytes_from(value)?));
    }
    let node = Node::at(&parent, name)?;
    let file = by_descriptor(&node.handle);
    attributes.set_xattrs(Unsupported::Fail, &|name, value| {
        rustix::fs::setxattr(&file, name, value, XattrFlags::empty())
    })?;
    Ok(())
}

/// Creates an entry anew, and keeps the time of its directory.
fn replace(directory: &File, name: &OsStr, create: &dyn Fn() -> io::Result<()>) -> io::Result<()> {
    let modified = directory.metadata()?.modified()?;
    rustix::fs::unlinkat(directory, name, AtFlags::empty())?;
    create()?;
    directory.set_modified(modified)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{MetadataExt, symlink};
    use std::time::SystemTime;

    use skep_fs::attributes::xattrs_at;

    use super::*;

    /// Returns a directory with the layout of a snapshot, and the path of the volume `rows` in it.
    fn layout() -> (tempfile::TempDir, PathBuf) {
        let root = tempfile::tempdir().unwrap();
        let rows = root.path().join("volumes/rows");
        fs::create_dir_all(&rows).unwrap();
        fs::create_dir(root.path().join(snapshot::METADATA)).unwrap();
        (root, rows)
    }

    fn make_fifo(path: &Path) {
        rustix::fs::mknodat(rustix::fs::CWD, path, FileType::Fifo, Mode::RUSR, 0).unwrap();
    }

    #[test]
    fn what_restic_loses_is_put_back() {
        let ((saved, from), (restored, to)) = (layout(), layout());
        let latin1 = OsStr::from_bytes(b"caf\xe9");
        for (rows, target) in [(&from, latin1), (&to, OsStr::new("caf\u{fffd}"))] {
            fs::write(rows.join(latin1), "").unwrap();
            symlink(target, rows.join("link")).unwrap();
            make_fifo(&rows.join("pipe"));
        }
        fs::hard_link(from.join("pipe"), from.join("same")).unwrap();
        make_fifo(&to.join("same"));
        for path in [from.join(latin1), from.join("link"), from.clone()] {
            rustix::fs::lsetxattr(path, "trusted.a", b"\0\n%\xff", XattrFlags::empty()).unwrap();
        }
        let old = SystemTime::UNIX_EPOCH;
        File::open(&to).unwrap().set_modified(old).unwrap();

        save(saved.path(), "rows").unwrap();
        let file = snapshot::metadata_of("rows");
        fs::copy(saved.path().join(&file), restored.path().join(&file)).unwrap();
        restore(restored.path(), "rows").unwrap();

        assert_eq!(fs::read_link(to.join("link")).unwrap(), latin1);
        let inode = |name| to.join(name).metadata().unwrap().ino();
        assert_eq!(inode("pipe"), inode("same"));
        for path in [to.join(latin1), to.join("link"), to.clone()] {
            let expected = (b"trusted.a".to_vec(), b"\0\n%\xff".to_vec());
            assert_eq!(xattrs_at(&path, is_copied).unwrap(), [expected]);
        }
        assert_eq!(to.metadata().unwrap().modified().unwrap(), old);
    }

    #[test]
    fn a_restore_fails_for_an_entry_that_is_missing_or_behind_a_link() {
        let ((root, rows), outside) = (layout(), tempfile::tempdir().unwrap());
        fs::write(outside.path().join("file"), "").unwrap();
        symlink(outside.path(), rows.join("out")).unwrap();

        for path in ["volumes/rows/missing", "volumes/rows/out/file"] {
            let line = serde_json::json!({"path": encode(path), "xattrs": [["user.a", "b"]]});
            let file = root.path().join(snapshot::metadata_of("rows"));
            fs::write(file, line.to_string()).unwrap();
            let error = restore(root.path(), "rows").unwrap_err().to_string();
            assert!(error.contains(path), "{error}");
        }
    }
}
