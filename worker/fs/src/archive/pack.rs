//! Writes a file or a tree as a tar archive.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Dir, FileType, Mode, OFlags, ResolveFlags, Stat};
use rustix::io::Errno;
use tar::{EntryType, Header};

use super::{CAPABILITY, CAPABILITY_RECORD, Ids, Root, at};
use crate::resolve::openat2;

/// Those of proc and sysfs, whose files have no size and may block.
const VIRTUAL_FILE_SYSTEMS: [rustix::fs::FsWord; 2] = [0x9fa0, 0x6265_6572];

/// Whether an archive has the content of the mounts below its path. Their mount points are always there.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mounts {
    /// All but `/dev`, `/proc` and `/sys`.
    With,
    /// None.
    Without,
}

/// A directory whose entries are being written.
struct Level {
    directory: OwnedFd,
    path: PathBuf,
    /// The last one comes first.
    names: Vec<OsString>,
}

struct Packer<'w> {
    archive: tar::Builder<&'w mut dyn Write>,
    mounts: Mounts,
    ids: Ids,
    /// The inode of `/dev`, unless that is what is being copied.
    dev: Option<(u64, u64)>,
    /// The first name of each file that has several.
    links: BTreeMap<(u64, u64), PathBuf>,
}

impl Root {
    /// Writes `path` as an archive in which it has the name `name`. Without a name, a directory's content is at the top.
    ///
    /// # Errors
    /// Fails if a file cannot be read or the output cannot be written. A file that is removed meanwhile is left out.
    pub fn pack(
        &self,
        path: &Path,
        name: &Path,
        mounts: Mounts,
        output: &mut dyn Write,
    ) -> io::Result<()> {
        let mut packer = Packer {
            archive: tar::Builder::new(output),
            mounts,
            ids: self.ids.clone(),
            dev: None,
            links: BTreeMap::new(),
        };
        let (directory, own) = self.locate(path).map_err(|errno| at(path, &errno.into()))?;
        let top = packer.add(&directory, own, name.to_owned());
        let mut levels = Vec::from_iter(top.map_err(|error| at(path, &error))?);
        packer.dev = self
            .stat(Path::new("/dev"))
            .ok()
            .map(|it| (it.st_dev, it.st_ino));
        while let Some(level) = levels.last_mut() {
            let Some(name) = level.names.pop() else {
                levels.pop();
                continue;
            };
            let path = level.path.join(&name);
            match packer.add(&level.directory, &name, path.clone()) {
                Ok(inner) => levels.extend(inner),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(at(&path, &error)),
            }
        }
        packer.archive.into_inner()?.flush()
    }
}

/// Opens a file without following or reading it. Returns whether it is a mount point too.
fn open(directory: &OwnedFd, name: &OsStr) -> Result<(OwnedFd, bool), Errno> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let open = |resolve| openat2(directory, name, flags, Mode::empty(), resolve);
    match open(ResolveFlags::NO_XDEV) {
        Err(Errno::XDEV) => Ok((open(ResolveFlags::empty())?, true)),
        opened => Ok((opened?, false)),
    }
}

/// Opens the very file that was examined, which its name may no longer be.
fn reopen(file: &OwnedFd) -> io::Result<File> {
    File::open(format!("/proc/self/fd/{}", file.as_raw_fd()))
}

impl Packer<'_> {
    /// Writes one entry. Returns the directory to go on with, if it is one.
    fn add(
        &mut self,
        directory: &OwnedFd,
        name: &OsStr,
        path: PathBuf,
    ) -> io::Result<Option<Level>> {
        let (file, is_mount) = open(directory, name)?;
        let stat = rustix::fs::fstat(&file)?;
        let is_omitted = is_mount
            && (self.mounts == Mounts::Without
                || self.dev == Some((stat.st_dev, stat.st_ino))
                || VIRTUAL_FILE_SYSTEMS.contains(&rustix::fs::fstatfs(&file)?.f_type));
        let kind = match FileType::from_raw_mode(stat.st_mode) {
            FileType::RegularFile if !is_omitted => {
                return self.add_file(&file, &stat, path).map(|()| None);
            }
            FileType::RegularFile => EntryType::Regular,
            FileType::Directory => EntryType::Directory,
            FileType::Symlink => EntryType::Symlink,
            FileType::Fifo => EntryType::Fifo,
            FileType::CharacterDevice => EntryType::Char,
            FileType::BlockDevice => EntryType::Block,
            FileType::Socket | FileType::Unknown => return Ok(None),
        };
        let link = match kind {
            EntryType::Symlink => rustix::fs::readlinkat(&file, "", Vec::new())?.into_bytes(),
            _ => Vec::new(),
        };
        if !path.as_os_str().is_empty() {
            let header = self.header(&path, &stat, (kind, 0), &link, &[])?;
            self.archive.append(&header, io::empty())?;
        }
        if kind != EntryType::Directory || is_omitted {
            return Ok(None);
        }
        let mut names = Vec::new();
        for entry in Dir::new(reopen(&file)?)? {
            names.push(OsStr::from_bytes(entry?.file_name().to_bytes()).to_owned());
        }
        names.retain(|name| name != "." && name != "..");
        names.sort_by(|one, other| other.cmp(one));
        Ok(Some(Level {
            directory: file,
            path,
            names,
        }))
    }

    fn add_file(&mut self, file: &OwnedFd, stat: &Stat, path: PathBuf) -> io::Result<()> {
        let (content, inode) = (reopen(file)?, (stat.st_dev, stat.st_ino));
        if let Some(first) = self.links.get(&inode).cloned() {
            let header = self.header(
                &path,
                stat,
                (EntryType::Link, 0),
                first.as_os_str().as_bytes(),
                &[],
            )?;
            return self.archive.append(&header, io::empty());
        }
        let mut buffer = [0_u8; 64];
        let length = rustix::fs::fgetxattr(&content, CAPABILITY, &mut buffer[..]).unwrap_or(0);
        let capability = self.ids.capability_to_archive(&buffer[..length]);
        let size = u64::try_from(stat.st_size).unwrap_or(0);
        let header = self.header(&path, stat, (EntryType::Regular, size), &[], &capability)?;
        if stat.st_nlink > 1 {
            self.links.insert(inode, path);
        }
        // The header has fixed the size, so a file that shrinks is padded.
        self.archive
            .append(&header, content.chain(io::repeat(0)).take(size))
    }

    /// Returns the header of an entry, after writing what does not fit into it as PAX records.
    fn header(
        &mut self,
        path: &Path,
        stat: &Stat,
        (kind, size): (EntryType, u64),
        link: &[u8],
        capability: &[u8],
    ) -> io::Result<Header> {
        let mut header = Header::new_ustar();
        header.set_entry_type(kind);
        header.set_size(size);
        header.set_mode(stat.st_mode & 0o7777);
        let (user, group) = self.ids.to_archive((stat.st_uid, stat.st_gid));
        header.set_uid(user.into());
        header.set_gid(group.into());
        header.set_mtime(u64::try_from(stat.st_mtime).unwrap_or(0));
        header.set_device_major(rustix::fs::major(stat.st_rdev))?;
        header.set_device_minor(rustix::fs::minor(stat.st_rdev))?;
        let mut name = path.as_os_str().as_bytes().to_vec();
        name.extend((kind.is_dir() && name != b"/").then_some(b'/'));
        let mut records =
            Vec::from_iter((!capability.is_empty()).then_some((CAPABILITY_RECORD, capability)));
        // The setters of the tar crate would drop a leading `./`, which Docker's client replaces to rename a directory.
        let fields = header.as_old_mut();
        for (key, field, value) in [
            ("path", &mut fields.name, name.as_slice()),
            ("linkpath", &mut fields.linkname, link),
        ] {
            field.iter_mut().zip(value).for_each(|(to, it)| *to = *it);
            records.extend((value.len() > field.len()).then_some((key, value)));
        }
        self.archive.append_pax_extensions(records)?;
        header.set_cksum();
        Ok(header)
    }
}
