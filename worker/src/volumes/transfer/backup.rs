//! Writes a volume as a tar archive. The end marker comes last and only on success, so a restore notices any failure.

use std::collections::BTreeSet;
use std::fs::{File, Metadata};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use rustix::fs::{FileType, SeekFrom};
use rustix::io::Errno;
use tar::EntryType;

use super::pax::{self, Member, TAR_BLOCK};
use super::read::attributes;
use super::tree::{self, Visitor, by_descriptor};
use crate::volumes::error::IoContext;
use crate::volumes::record::VolumeDir;
use crate::volumes::{VolumeError, Volumes};

/// Bytes that are read from a file at a time.
const BUFFER: usize = 256 << 10;
/// Maximum number of segments of a sparse file. A restore accepts 100,000.
const MAX_SEGMENTS: usize = 90_000;

pub(super) const HAS_OPTIONS: &str = "it has driver options or a plugin, so its data is on a share, a disk or in a directory of its own; use tar there";

/// What may have made a backup inconsistent.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct BackupSummary {
    /// Names of the tasks that were running on the volume at the start or the end.
    pub users: BTreeSet<String>,
    /// Number of files that changed while they were read.
    pub changed_files: u64,
}

impl Volumes {
    /// Writes the content of a volume as a tar archive. Tasks may use it meanwhile. Blocks.
    ///
    /// # Errors
    /// [`VolumeError::Unknown`], [`VolumeError::Backup`].
    pub fn back_up(&self, name: &str, out: &mut dyn Write) -> Result<BackupSummary, VolumeError> {
        let failed = |reason: &dyn ToString| VolumeError::Backup {
            name: name.to_owned(),
            reason: reason.to_string(),
        };
        let open = |dir: &VolumeDir| {
            if !self.describe(dir)?.is_plain() {
                return Err(failed(&HAS_OPTIONS));
            }
            if dir.marker()?.is_some_and(|it| it.is_incoming()) {
                dir.check_not_moving()?;
            }
            let content = dir.content();
            let root = File::open(&content).doing("open", &content)?;
            let about = root.metadata().doing("stat", &content)?;
            let mut users = dir.used_by()?;
            users.retain(|task, _| !self.stopped().contains(task));
            Ok((root, (about.dev(), about.ino()), users))
        };
        let (root, identity, users) = self.locked(name, open)?;
        let mut archive = Archive {
            out,
            buffer: vec![0; BUFFER],
            changed_files: 0,
        };
        tree::visit(&root, &mut archive).map_err(|error| failed(&error))?;
        // Entries that vanish are skipped, so the archive of a removed volume would look complete.
        let (_, still, later_users) = self.locked(name, open)?;
        if still != identity {
            return Err(failed(&"it was replaced meanwhile"));
        }
        let ended = archive.out.write_all(&[0; 2 * TAR_BLOCK]);
        ended
            .and_then(|()| archive.out.flush())
            .map_err(|error| failed(&error))?;
        Ok(BackupSummary {
            users: users
                .into_values()
                .chain(later_users.into_values())
                .collect(),
            changed_files: archive.changed_files,
        })
    }
}

struct Archive<'a> {
    out: &'a mut dyn Write,
    buffer: Vec<u8>,
    changed_files: u64,
}

/// Returns a path as `tar -C VOLUME .` names it.
fn named(path: &Path) -> Vec<u8> {
    [b"./", path.as_os_str().as_bytes()].concat()
}

/// Returns the type of an entry that is neither a directory nor a file. Tar has none for a socket.
fn special_kind(about: &Metadata) -> Option<EntryType> {
    match FileType::from_raw_mode(about.mode()) {
        FileType::Symlink => Some(EntryType::Symlink),
        FileType::Fifo => Some(EntryType::Fifo),
        FileType::CharacterDevice => Some(EntryType::Char),
        FileType::BlockDevice => Some(EntryType::Block),
        _ => None,
    }
}

fn member<'a>(
    kind: EntryType,
    path: &'a [u8],
    about: &Metadata,
    open: Option<&File>,
) -> io::Result<Member<'a>> {
    Ok(Member {
        kind,
        path,
        link: b"",
        device: about.rdev(),
        attributes: attributes(about, open)?,
        sparse_size: None,
    })
}

impl Visitor for Archive<'_> {
    fn enter(&mut self, path: &Path, directory: &File) -> io::Result<()> {
        let (name, about) = (named(&path.join("")), directory.metadata()?);
        let member = member(EntryType::Directory, &name, &about, Some(directory))?;
        self.out.write_all(&member.encode()?)
    }

    fn leave(&mut self, _: &File) -> io::Result<()> {
        Ok(())
    }

    fn link(&mut self, path: &Path, first: &Path, about: &Metadata) -> io::Result<()> {
        if !about.is_file() && special_kind(about).is_none() {
            return Ok(());
        }
        let (name, first) = (named(path), named(first));
        let mut member = member(EntryType::Link, &name, about, None)?;
        member.link = &first;
        self.out.write_all(&member.encode()?)
    }

    fn special(&mut self, path: &Path, link_target: Vec<u8>, about: &Metadata) -> io::Result<()> {
        let Some(kind) = special_kind(about) else {
            return Ok(());
        };
        let name = named(path);
        let mut member = member(kind, &name, about, None)?;
        member.link = &link_target;
        self.out.write_all(&member.encode()?)
    }

    fn file(&mut self, path: &Path, handle: &File, about: &Metadata) -> io::Result<()> {
        let (name, file) = (named(path), File::open(by_descriptor(handle))?);
        let mut member = member(EntryType::Regular, &name, about, Some(&file))?;
        let mut segments = match about.blocks().saturating_mul(512) < about.len() {
            true => segments(&file, about.len(), MAX_SEGMENTS)?,
            false => vec![(0, about.len())],
        };
        let length: u64 = segments.iter().map(|it| it.1).sum();
        let mut map = Vec::new();
        if length < about.len() {
            // GNU tar takes the length of the file from the last segment.
            if segments.last().is_none_or(|it| it.0 + it.1 < about.len()) {
                segments.push((about.len(), 0));
            }
            map = pax::sparse_map(&segments);
            member.sparse_size = Some(map.len() as u64 + length);
        }
        self.out.write_all(&member.encode()?)?;
        self.out.write_all(&map)?;
        for (offset, length) in segments {
            self.copy(&file, offset, offset + length)?;
        }
        let version = |it: &Metadata| (it.len(), it.ctime(), it.ctime_nsec());
        self.changed_files += u64::from(version(&file.metadata()?) != version(about));
        self.out.write_all(&[0; TAR_BLOCK][..pax::padding(length)])
    }
}

impl Archive<'_> {
    /// Copies a range of a file. The header has promised its length, so what was truncated meanwhile becomes zeros.
    fn copy(&mut self, file: &File, mut offset: u64, end: u64) -> io::Result<()> {
        while offset < end {
            let wanted = usize::try_from(end - offset).map_or(BUFFER, |it| it.min(BUFFER));
            let buffer = &mut self.buffer[..wanted];
            let read = match file.read_at(buffer, offset)? {
                0 => {
                    buffer.fill(0);
                    wanted
                }
                read => read,
            };
            self.out.write_all(&buffer[..read])?;
            offset += read as u64;
        }
        Ok(())
    }
}

/// Returns the offsets and lengths of a file's data. To stay within `max` segments, the smallest holes count as data.
pub(super) fn segments(file: &File, size: u64, max: usize) -> io::Result<Vec<(u64, u64)>> {
    let (mut found, mut min_hole, mut offset) = (Vec::<(u64, u64)>::new(), TAR_BLOCK as u64, 0);
    let seek = |to| match rustix::fs::seek(file, to) {
        Err(Errno::NXIO) => Ok(size),
        other => other.map(|at| at.min(size)),
    };
    loop {
        let start = seek(SeekFrom::Data(offset))?;
        if start == size {
            return Ok(found);
        }
        // GNU tar reads each segment in whole blocks.
        let start = (start - start % TAR_BLOCK as u64).max(offset);
        let end = seek(SeekFrom::Hole(start))?.max(start + 1);
        offset = end.next_multiple_of(TAR_BLOCK as u64).min(size);
        found.push((start, offset - start));
        while found.len() > max {
            min_hole *= 2;
            found.dedup_by(|next, before| {
                let is_near = next.0 - (before.0 + before.1) < min_hole;
                if is_near {
                    before.1 = next.0 + next.1 - before.0;
                }
                is_near
            });
        }
    }
}
