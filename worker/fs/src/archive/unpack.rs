//! Extracts a tar archive into an existing tree. A file appears by one rename, so an interruption leaves the old one.

use std::ffi::OsStr;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

use rustix::fs::{self, AtFlags, FileType, Mode};
use rustix::io::Errno;
use tar::EntryType;

use super::{CAPABILITY, Entry, Reader, Root, at, invalid};
use crate::attributes::Unsupported;
use crate::system::DIRECTORY;
use crate::{create, system};

/// Names an unfinished file. An earlier process with the same ID may have left one, also on another node.
fn unfinished_name() -> String {
    format!(".skep-cp-{:x}", RandomState::new().hash_one(()))
}

/// Who owns the extracted files. Only with the archive's owners do they keep setuid bits and capabilities.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Owners {
    /// Those in the archive.
    Archive,
    /// This user and group.
    Fixed(u32, u32),
    /// The user of this process.
    Current,
}

/// Returns the path of an entry below the target directory.
fn relative(name: &[u8]) -> io::Result<PathBuf> {
    let path = Path::new(OsStr::from_bytes(name));
    if path.components().any(|it| it == Component::ParentDir) {
        return Err(at(
            path,
            &invalid("a name in an archive must not contain .."),
        ));
    }
    let names = path
        .components()
        .filter(|it| matches!(it, Component::Normal(_)));
    Ok(names.collect())
}

struct Unpacker<'a> {
    root: &'a Root,
    target: &'a Path,
    owners: Owners,
    archive: Reader<&'a mut dyn Read>,
}

impl Root {
    /// Extracts an archive into the directory `target`. Files are replaced, but a directory only ever by a directory.
    ///
    /// # Errors
    /// Fails at the first entry that is invalid or cannot be written; those before it stay.
    pub fn unpack(&self, target: &Path, owners: Owners, input: &mut dyn Read) -> io::Result<()> {
        self.directory(target)
            .map_err(|errno| at(target, &errno.into()))?;
        let mut unpacker = Unpacker {
            root: self,
            target,
            owners,
            archive: Reader::new(input),
        };
        let mut directories = Vec::new();
        let unreadable = |error: io::Error| match error.kind() {
            io::ErrorKind::InvalidData => invalid(format!("invalid tar archive: {error}")),
            _ => error,
        };
        while let Some(mut entry) = unpacker.archive.next_entry().map_err(unreadable)? {
            let path = relative(&entry.path)?;
            if path.is_empty() {
                continue;
            }
            let added = unpacker.restrict(&mut entry);
            let added = added.and_then(|()| unpacker.add(&path, &entry));
            added.map_err(|error| at(&target.join(&path), &error))?;
            directories.extend(entry.is_directory().then_some((path, entry.attributes)));
        }
        // Last, since writing to a directory changes its time, and its mode may forbid that.
        for (path, attributes) in directories.iter().rev() {
            let whole = target.join(path);
            let set = || -> io::Result<()> {
                let (directory, name) = self.locate(&whole)?;
                let opened = fs::openat(directory, name, DIRECTORY, Mode::empty())?;
                attributes.set(opened, Unsupported::Fail).map(drop)
            };
            set().map_err(|error| at(&whole, &error))?;
        }
        Ok(())
    }
}

impl Unpacker<'_> {
    /// Changes the attributes in the archive to those that the file gets.
    fn restrict(&self, entry: &mut Entry) -> io::Result<()> {
        let keeps_capability = self.owners == Owners::Archive && entry.is_file();
        let (attributes, ids) = (&mut entry.attributes, &self.root.ids);
        let (owner, mask) = match self.owners {
            Owners::Archive => (attributes.owner, 0o7777),
            Owners::Fixed(user, group) => (Some((user, group)), 0o1777),
            Owners::Current => (None, 0o1777),
        };
        let to_host = |it| {
            ids.to_host(it)
                .ok_or_else(|| invalid("its owner is out of range"))
        };
        attributes.owner = owner.map(to_host).transpose()?;
        attributes.mode &= mask;
        let xattrs = attributes.xattrs.iter();
        let kept = xattrs.filter(|it| keeps_capability && it.0 == CAPABILITY);
        let kept = kept.map(|(name, value)| (name.clone(), ids.capability_to_host(value)));
        attributes.xattrs = kept.collect();
        Ok(())
    }

    /// Opens the directory of an entry, and creates it if the archive has not listed it.
    fn parent(&self, path: &Path) -> io::Result<OwnedFd> {
        let parent = path.parent().unwrap_or(path);
        match self.root.directory(&self.target.join(parent)) {
            Err(Errno::NOENT) => {}
            opened => return Ok(opened?),
        }
        let mut whole = self.target.to_owned();
        for name in parent {
            match fs::mkdirat(
                self.root.directory(&whole)?,
                name,
                Mode::from_raw_mode(0o755),
            ) {
                Ok(()) | Err(Errno::EXIST) => whole.push(name),
                Err(errno) => return Err(errno.into()),
            }
        }
        Ok(self.root.directory(&whole)?)
    }

    fn add(&mut self, path: &Path, entry: &Entry) -> io::Result<()> {
        let (directory, name) = (self.parent(path)?, path.file_name().unwrap_or_default());
        let found = fs::statat(&directory, name, AtFlags::SYMLINK_NOFOLLOW).ok();
        let existing = found.map(|found| FileType::from_raw_mode(found.st_mode).is_dir());
        match (entry.is_directory(), existing) {
            (true, Some(true)) => return Ok(()),
            // A rename from another mount namespace would succeed, and detach the mount.
            (_, Some(false)) if system::is_mounted_file(&directory, name) => {
                return Err(invalid(
                    "it is a mount point and cannot be replaced; change the mount's source, or write to it with exec",
                ));
            }
            _ if self.root.discarded.contains(&fs::fstat(&directory)?.st_dev) => {
                return Err(invalid(
                    "it is on a tmpfs, which is empty at each start; start the container first",
                ));
            }
            (true, None) => {
                let mode = system::mode(entry.attributes.mode) | Mode::RWXU;
                return Ok(fs::mkdirat(&directory, name, mode)?);
            }
            (true, Some(false)) => return Err(invalid("a directory cannot replace a file")),
            (false, Some(true)) => return Err(invalid("a file cannot replace a directory")),
            (false, _) => {}
        }
        let fresh = unfinished_name();
        let created = self.create(&directory, fresh.as_ref(), entry);
        let renamed =
            created.and_then(|()| Ok(fs::renameat(&directory, &fresh, &directory, name)?));
        // It is still there after a failure, or if both names were links to one file.
        let _ = fs::unlinkat(&directory, &fresh, AtFlags::empty());
        renamed
    }

    fn create(&mut self, directory: &OwnedFd, name: &OsStr, entry: &Entry) -> io::Result<()> {
        if entry.is_file() {
            let file = create::file(directory, name)?;
            self.archive.extract(&file)?;
            return entry.attributes.set(&file, Unsupported::Fail).map(drop);
        }
        match (entry.kind, entry.special()) {
            (EntryType::Link, _) => {
                let first = self.target.join(relative(&entry.link)?);
                let (from, first) = self.root.locate(&first)?;
                Ok(fs::linkat(from, first, directory, name, AtFlags::empty())?)
            }
            // Anyone whom its mode admits could use the device.
            (EntryType::Char | EntryType::Block, _) if self.owners != Owners::Archive => Err(
                invalid("a device is copied only with its owner; use --archive"),
            ),
            (_, Some(special)) => {
                special.create(directory, name, &entry.attributes, Unsupported::Fail)
            }
            (_, None) => Err(invalid("its type is not supported")),
        }
    }
}
