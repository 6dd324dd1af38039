//! Applies the entries of a transfer to an incoming volume.
//!
//! The source is another node and is not trusted with this one: every name is a single component below a directory that
//! was opened without following a link.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;

use rustix::fs::{FallocateFlags, FileType, Mode, OFlags, ResolveFlags};
use rustix::io::Errno;
use skep_fs::attributes::{ACCESS_ACL, Attributes, Unsupported, remove_acls, xattr_names};
use skep_fs::create::{self, DIRECTORY, Special};
use skep_fs::disk_space::{self, HumanBytes};
use skep_fs::resolve::openat2;
use skep_fs::walk::by_descriptor;
use skep_proto::validate;
use skep_proto::wire;
use skep_proto::wire::volume_entry::Entry;
use tokio_util::sync::CancellationToken;

use super::hashes::{self, FileHashes};
use super::pages::PAGE;
use super::{BLOCK, Verification, interrupted, is_copied, parallel, read};
use crate::volumes::error::IoContext;
use crate::volumes::fill::MAX_DEPTH;
use crate::volumes::moving::{MovePeer, Stage};
use crate::volumes::record::{Record, VolumeDir};
use crate::volumes::{VolumeError, Volumes};

pub(super) static ZERO_PAGE: [u8; PAGE] = [0; PAGE];

/// Receives one pass. Returns whether the copy is now verified. `hashes` is kept from one pass to the next.
pub(crate) fn receive(
    volumes: &Volumes,
    party: &MovePeer,
    header: wire::VolumeHeader,
    entries: impl Iterator<Item = wire::VolumeEntry>,
    hashes: &mut FileHashes,
    cancelled: CancellationToken,
) -> Result<bool, VolumeError> {
    volumes.transferring(&header.name, || {
        let root = volumes.locked(&header.name, |dir| prepare(dir, party, &header))?;
        check_space(&root, header.bytes, &cancelled).doing("receive", &root)?;
        let Some((verification, digest)) = receive_tree(&root, entries, hashes, &cancelled)? else {
            return Ok(false);
        };
        volumes.locked(&header.name, |dir| {
            dir.note_digest(party.id, verification, &digest);
            dir.mark(party, Stage::Verified).map(|()| true)
        })
    })
}

/// Applies one pass to a directory, and makes that durable. Returns its digest if it equals the source's.
pub(in crate::volumes) fn receive_tree(
    root: &Path,
    entries: impl Iterator<Item = wire::VolumeEntry>,
    hashes: &mut FileHashes,
    cancelled: &CancellationToken,
) -> Result<Option<(Verification, Vec<u8>)>, VolumeError> {
    let mut entries = entries.map(|message| message.entry);
    let mut all = || {
        Writer::apply(root, &mut entries)?;
        // The disk writes while the digest is computed. An early sync also shortens the one for which the tasks are stopped.
        let sync = |_| Ok(rustix::fs::syncfs(File::open(root)?).map(|()| None)?);
        let verify = || verify(root, &mut entries, hashes, cancelled);
        io::Result::Ok(
            parallel::join(2, verify, &sync)?
                .into_iter()
                .flatten()
                .next(),
        )
    };
    all().doing("receive", root)
}

/// Handles the entries that end a pass. Returns the digest if the source has sent one, and the copy has the same.
fn verify(
    root: &Path,
    entries: &mut impl Iterator<Item = Option<Entry>>,
    hashes: &mut FileHashes,
    cancelled: &CancellationToken,
) -> io::Result<Option<(Verification, Vec<u8>)>> {
    let is_full = entries.next().ok_or_else(interrupted)? == Some(Entry::Verify(true));
    let verification = if is_full {
        Verification::Full
    } else {
        Verification::Incremental
    };
    let mut digest = || {
        read::digest(
            root,
            verification,
            hashes,
            (&AtomicU64::default(), cancelled),
        )
    };

    // Even after a pass over a volume in use: what is read now need not be read while the tasks are stopped.
    let reads_ahead = is_full || hashes::is_supported(&File::open(root)?);
    let early = reads_ahead.then(&mut digest).transpose()?;

    let other = match entries.next() {
        None if is_full => return Err(interrupted()),
        Some(Some(Entry::Digest(other))) => other,
        _ => return Ok(None),
    };
    let own = early.map_or_else(digest, Ok)?;
    Ok((own == other).then_some((verification, own)))
}

/// Checks that a volume of this size fits in the free space and in what its copy takes already.
fn check_space(root: &Path, bytes: u64, cancelled: &CancellationToken) -> io::Result<()> {
    let disk = rustix::fs::statvfs(root)?;
    let missing = bytes.saturating_sub(disk.f_bavail.saturating_mul(disk.f_frsize));
    if missing == 0 || missing <= read::measure(root, cancelled)? {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "{} do not fit in {}",
        HumanBytes(bytes),
        disk_space::path_with_free_space(root)
    )))
}

/// Checks that the volume is expected, and stores its labels. Returns the path of its content.
fn prepare(
    dir: &VolumeDir,
    party: &MovePeer,
    header: &wire::VolumeHeader,
) -> Result<PathBuf, VolumeError> {
    let root = dir.content();
    if dir.stage(party.id)? != Some(Stage::Arriving) {
        return Err(interrupted()).doing("receive", &root);
    }
    store_labels(dir, header).map(|()| root)
}

pub(in crate::volumes) fn store_labels(
    dir: &VolumeDir,
    header: &wire::VolumeHeader,
) -> Result<(), VolumeError> {
    let record: Record = dir.read()?;
    validate::volume_sizes(&record.options, &header.labels)?;
    let mut labelled = record.clone();
    labelled.labels.clone_from(&header.labels);
    if labelled != record {
        dir.write(&labelled)?;
    }
    Ok(())
}

fn invalid() -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        "the source sent an invalid entry",
    )
}

/// A directory that has been entered, and the names that it is to have.
struct Level {
    open: File,
    names: BTreeSet<Vec<u8>>,
}

struct Writer {
    /// The root first.
    levels: Vec<Level>,
    file: Option<File>,
    /// For messages: the current directory, and the last name in it.
    place: (PathBuf, PathBuf),
}

impl Writer {
    /// Applies entries until the root directory is left.
    fn apply(root: &Path, entries: &mut impl Iterator<Item = Option<Entry>>) -> io::Result<()> {
        let levels = vec![Level {
            open: File::open(root)?,
            names: BTreeSet::new(),
        }];
        let mut writer = Self {
            levels,
            file: None,
            place: ("/".into(), PathBuf::new()),
        };
        while !writer.levels.is_empty() {
            let entry = entries
                .next()
                .ok_or_else(interrupted)?
                .ok_or_else(invalid)?;
            let applied = writer.entry(entry);
            applied.map_err(|error| {
                skep_fs::error_at(&writer.place.0.join(&writer.place.1), &error)
            })?;
        }
        Ok(())
    }

    /// Notes a name of the current directory, and returns its path.
    fn mention(&mut self, name: &[u8]) -> io::Result<PathBuf> {
        let level = self.levels.last_mut().ok_or_else(invalid)?;
        if matches!(name, b"" | b"." | b"..")
            || name.contains(&b'/')
            || !level.names.insert(name.to_vec())
        {
            return Err(invalid());
        }
        self.place.1 = OsStr::from_bytes(name).into();
        Ok(by_descriptor(&level.open).join(&self.place.1))
    }

    /// Like [`Self::mention`], and removes what is there. Returns the directory and the name.
    fn replace(&mut self, name: &[u8]) -> io::Result<(&File, &OsStr)> {
        skep_fs::tree::remove(&self.mention(name)?)?;
        self.current()
    }

    /// Returns the current directory, and the last name in it.
    fn current(&self) -> io::Result<(&File, &OsStr)> {
        let level = self.levels.last().ok_or_else(invalid)?;
        Ok((&level.open, self.place.1.as_os_str()))
    }

    fn entry(&mut self, entry: Entry) -> io::Result<()> {
        match entry {
            Entry::Enter(name) => self.enter(&name),
            Entry::Leave(attributes) => self.leave(&attributes),
            Entry::Keep(name) => self.mention(&name).map(drop),
            Entry::Create(name) => {
                let (directory, name) = self.replace(&name)?;
                self.file = Some(create::file(directory, name)?);
                Ok(())
            }
            Entry::Patch(name) => {
                let path = self.mention(&name)?;
                self.file = Some(if path.symlink_metadata().is_ok_and(|it| it.is_file()) {
                    File::options().write(true).open(path)?
                } else {
                    // The verification notices what is missing.
                    skep_fs::tree::remove(&path)?;
                    let (directory, name) = self.current()?;
                    create::file(directory, name)?
                });
                Ok(())
            }
            Entry::Block(block) => write_block(self.file.as_ref().ok_or_else(invalid)?, &block),
            Entry::Close(attributes) => {
                let file = self.file.take().ok_or_else(invalid)?;
                file.set_len(attributes.size)?;
                set_attributes(&file, &attributes)
            }
            Entry::Special(special) => self.special(&special),
            Entry::Link(link) => self.link(&link),
            Entry::Verify(_) | Entry::Digest(_) => Err(invalid()),
        }
    }

    fn enter(&mut self, name: &[u8]) -> io::Result<()> {
        let path = self.mention(name)?;
        if self.levels.len() > MAX_DEPTH + 1 {
            return Err(invalid());
        }
        if !path.symlink_metadata().is_ok_and(|it| it.is_dir()) {
            skep_fs::tree::remove(&path)?;
            rustix::fs::mkdir(&path, Mode::RWXU)?;
        }
        let open = File::from(rustix::fs::open(&path, DIRECTORY, Mode::empty())?);
        self.levels.push(Level {
            open,
            names: BTreeSet::new(),
        });
        let name = std::mem::take(&mut self.place.1);
        self.place.0.push(name);
        Ok(())
    }

    fn leave(&mut self, attributes: &wire::FileAttributes) -> io::Result<()> {
        let level = self.levels.pop().ok_or_else(invalid)?;
        self.place.1 = PathBuf::new();
        for entry in fs::read_dir(by_descriptor(&level.open))? {
            let entry = entry?;
            if !level.names.contains(entry.file_name().as_bytes()) {
                skep_fs::tree::remove(&entry.path())?;
            }
        }
        set_attributes(&level.open, attributes)?;
        self.place.0.pop();
        Ok(())
    }

    fn special(&mut self, special: &wire::SpecialFile) -> io::Result<()> {
        let wire = special.attributes.as_ref().ok_or_else(invalid)?;
        let (kind, attributes) = (FileType::from_raw_mode(wire.mode), from_wire(wire));
        let (directory, name) = self.replace(&special.name)?;
        let special = Special::new(kind, &special.link_target, special.device);
        special.create(directory, name, &attributes, Unsupported::Fail)?;
        // Its own ACL has replaced an inherited one.
        if !wire
            .extended
            .iter()
            .any(|it| it.name == ACCESS_ACL.as_bytes())
        {
            let path = by_descriptor(directory).join(name);
            remove_acls(|acl| rustix::fs::lremovexattr(&path, acl))?;
        }
        Ok(())
    }

    fn link(&mut self, link: &wire::HardLink) -> io::Result<()> {
        let path = self.mention(&link.name)?;
        let first = Path::new(OsStr::from_bytes(&link.first));
        // To link it again would change the file's times, and so have it read again.
        if is_same_file(&self.levels[0].open, first, &path) {
            return Ok(());
        }

        skep_fs::tree::remove(&path)?;
        let (directory, name) = self.current()?;
        match create::hard_link(&self.levels[0].open, first, directory, name) {
            // The verification notices what is missing.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            other => other,
        }
    }
}

/// Whether `path` is another name of the file at `first` below `root`.
fn is_same_file(root: &File, first: &Path, path: &Path) -> bool {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
    let Ok(first) = openat2(root, first, flags, Mode::empty(), resolve) else {
        return false;
    };
    match (File::from(first).metadata(), path.symlink_metadata()) {
        (Ok(one), Ok(other)) => {
            one.is_file() && (one.dev(), one.ino()) == (other.dev(), other.ino())
        }
        _ => false,
    }
}

/// Writes a block or a part of it, with a hole for each run of pages that are all zeros.
fn write_block(file: &File, block: &wire::FileBlock) -> io::Result<()> {
    let start = block.index.checked_mul(BLOCK).ok_or_else(invalid)?;
    if block.bytes.is_empty() {
        return punch_hole(file, start, BLOCK);
    }
    let start = start.checked_add(block.offset.into()).ok_or_else(invalid)?;
    let (size, mut done) = (file.metadata()?.len(), 0);
    let is_zero = |page: &[u8]| *page == ZERO_PAGE[..page.len()];
    let pages = Vec::from_iter(block.bytes.chunks(ZERO_PAGE.len()).map(is_zero));
    for run in pages.chunk_by(bool::eq) {
        let end = block.bytes.len().min(done + run.len() * ZERO_PAGE.len());
        let offset = start.checked_add(done as u64).ok_or_else(invalid)?;
        if !run[0] {
            file.write_all_at(&block.bytes[done..end], offset)?;
        } else if offset < size {
            // An earlier pass may have written here.
            punch_hole(file, offset, (end - done) as u64)?;
        }
        done = end;
    }
    Ok(())
}

fn punch_hole(file: &File, offset: u64, length: u64) -> io::Result<()> {
    let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    match rustix::fs::fallocate(file, flags, offset, length) {
        Err(Errno::OPNOTSUPP) => {
            let zeros = vec![0; usize::try_from(length).map_err(io::Error::other)?];
            file.write_all_at(&zeros, offset)
        }
        other => Ok(other?),
    }
}

fn from_wire(wire: &wire::FileAttributes) -> Attributes {
    let mtime = (wire.modified_seconds, wire.modified_nanos);
    let mut attributes = Attributes::new(wire.mode, (wire.uid, wire.gid), mtime);
    let xattrs = wire.extended.iter();
    attributes.xattrs = xattrs
        .map(|it| (it.name.clone(), it.value.clone()))
        .collect();
    attributes
}

fn set_attributes(file: &File, attributes: &wire::FileAttributes) -> io::Result<()> {
    // They are from an earlier pass, or inherited from the directory's default ACL.
    for name in xattr_names(file)?.into_iter().filter(|it| is_copied(it)) {
        rustix::fs::fremovexattr(file, name)?;
    }
    from_wire(attributes).set(file, Unsupported::Fail).map(drop)
}
