//! Extracts a tar archive into an existing tree. A file appears by one rename, so an interruption leaves the old one.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use rustix::fs::{
    self, AtFlags, FileType, Gid, Mode, OFlags, StatxAttributes, StatxFlags, Timespec, Timestamps,
    Uid, XattrFlags,
};
use rustix::io::Errno;
use tar::{EntryType, Header};

use super::{CAPABILITY, CAPABILITY_RECORD, Root, at};

/// Makes the names of unfinished files unique in this process.
static UNFINISHED: AtomicU64 = AtomicU64::new(0);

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

struct Attributes {
    owner: Option<(Uid, Gid)>,
    mode: Mode,
    times: Timestamps,
}

impl Attributes {
    fn of(header: &Header, owners: Owners, root: &Root) -> io::Result<Self> {
        // -1 is no id.
        let id = |id: u64| {
            let id = u32::try_from(id).ok().filter(|id| *id != u32::MAX);
            id.ok_or_else(|| invalid("its owner is out of range"))
        };
        let (owner, mask) = match owners {
            Owners::Archive => (Some((id(header.uid()?)?, id(header.gid()?)?)), 0o7777),
            Owners::Fixed(user, group) => (Some((user, group)), 0o1777),
            Owners::Current => (None, 0o1777),
        };
        let owner = owner.map(|it| {
            root.ids
                .to_host(it)
                .ok_or_else(|| invalid("its owner is out of range"))
        });
        let owner = owner.transpose()?;
        let time = Timespec {
            tv_sec: i64::try_from(header.mtime()?).unwrap_or(0),
            tv_nsec: 0,
        };
        Ok(Self {
            owner: owner.map(|(user, group)| (Uid::from_raw(user), Gid::from_raw(group))),
            mode: Mode::from_raw_mode(header.mode()? & mask),
            times: Timestamps {
                last_access: time,
                last_modification: time,
            },
        })
    }

    fn set(&self, file: &File) -> io::Result<()> {
        // The owner first, since changing it clears the setuid bit.
        if let Some((user, group)) = self.owner {
            fs::fchown(file, Some(user), Some(group))?;
        }
        fs::fchmod(file, self.mode)?;
        Ok(fs::futimens(file, &self.times)?)
    }

    /// For a link or a device, which cannot be opened.
    fn set_at(&self, directory: &OwnedFd, name: &str) -> io::Result<()> {
        let flags = AtFlags::SYMLINK_NOFOLLOW;
        if let Some((user, group)) = self.owner {
            fs::chownat(directory, name, Some(user), Some(group), flags)?;
        }
        Ok(fs::utimensat(directory, name, &self.times, flags)?)
    }
}

fn invalid(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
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
}

impl Root {
    /// Extracts an archive into the directory `target`. Files are replaced, but a directory only ever by a directory.
    ///
    /// # Errors
    /// Fails at the first entry that is invalid or cannot be written; those before it stay.
    pub fn unpack(&self, target: &Path, owners: Owners, input: &mut dyn Read) -> io::Result<()> {
        self.directory(target)
            .map_err(|errno| at(target, &errno.into()))?;
        let unpacker = Unpacker {
            root: self,
            target,
            owners,
        };
        let (mut archive, mut directories) = (tar::Archive::new(input), Vec::new());
        for entry in archive.entries()? {
            let mut entry = entry?;
            let (path, kind) = (relative(&entry.path_bytes())?, entry.header().entry_type());
            if path.as_os_str().is_empty() || kind.is_pax_global_extensions() {
                continue;
            }
            let failed = |error| at(&target.join(&path), &error);
            let attributes = Attributes::of(entry.header(), owners, self).map_err(failed)?;
            unpacker
                .add(&path, &mut entry, &attributes)
                .map_err(failed)?;
            directories.extend(kind.is_dir().then_some((path, attributes)));
        }
        // Last, since writing to a directory changes its time, and its mode may forbid that.
        for (path, attributes) in directories.iter().rev() {
            let whole = target.join(path);
            let set = || -> io::Result<()> {
                let (directory, name) = self.locate(&whole)?;
                let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                attributes.set(&fs::openat(directory, name, flags, Mode::empty())?.into())
            };
            set().map_err(|error| at(&whole, &error))?;
        }
        Ok(())
    }
}

impl Unpacker<'_> {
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

    fn add(
        &self,
        path: &Path,
        entry: &mut tar::Entry<'_, &mut dyn Read>,
        attributes: &Attributes,
    ) -> io::Result<()> {
        let (directory, name) = (self.parent(path)?, path.file_name().unwrap_or_default());
        let found = fs::statx(
            &directory,
            name,
            AtFlags::SYMLINK_NOFOLLOW,
            StatxFlags::TYPE,
        )
        .ok();
        let existing = found.map(|it| FileType::from_raw_mode(it.stx_mode.into()).is_dir());
        match (entry.header().entry_type().is_dir(), existing) {
            (true, Some(true)) => return Ok(()),
            // A rename from another mount namespace would succeed, and detach the mount.
            (_, Some(false))
                if found
                    .is_some_and(|it| it.stx_attributes.contains(StatxAttributes::MOUNT_ROOT)) =>
            {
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
                return Ok(fs::mkdirat(&directory, name, attributes.mode | Mode::RWXU)?);
            }
            (true, Some(false)) => return Err(invalid("a directory cannot replace a file")),
            (false, Some(true)) => return Err(invalid("a file cannot replace a directory")),
            (false, _) => {}
        }
        let number = UNFINISHED.fetch_add(1, Ordering::Relaxed);
        let fresh = format!(".skep-cp-{}-{number}", std::process::id());
        let created = self.create(&directory, &fresh, entry, attributes);
        let renamed =
            created.and_then(|()| Ok(fs::renameat(&directory, &fresh, &directory, name)?));
        // It is still there after a failure, or if both names were links to one file.
        let _ = fs::unlinkat(&directory, &fresh, AtFlags::empty());
        renamed
    }

    fn create(
        &self,
        directory: &OwnedFd,
        name: &str,
        entry: &mut tar::Entry<'_, &mut dyn Read>,
        attributes: &Attributes,
    ) -> io::Result<()> {
        let link = entry.link_name_bytes().unwrap_or_default().into_owned();
        let header = entry.header();
        let node = |kind, device| fs::mknodat(directory, name, kind, attributes.mode, device);
        let device = || -> io::Result<fs::Dev> {
            let (major, minor) = (header.device_major()?, header.device_minor()?);
            Ok(fs::makedev(major.unwrap_or(0), minor.unwrap_or(0)))
        };
        match header.entry_type() {
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                return self.write_file(directory, name, entry, attributes);
            }
            EntryType::Link => {
                let first = self.target.join(relative(&link)?);
                let (from, first) = self.root.locate(&first)?;
                return Ok(fs::linkat(from, first, directory, name, AtFlags::empty())?);
            }
            EntryType::Symlink => fs::symlinkat(OsStr::from_bytes(&link), directory, name)?,
            EntryType::Fifo => node(FileType::Fifo, 0)?,
            // Anyone whom its mode admits could use the device.
            EntryType::Char | EntryType::Block if self.owners != Owners::Archive => {
                return Err(invalid(
                    "a device is copied only with its owner; use --archive",
                ));
            }
            EntryType::Char => node(FileType::CharacterDevice, device()?)?,
            EntryType::Block => node(FileType::BlockDevice, device()?)?,
            _ => return Err(invalid("its type is not supported")),
        }
        attributes.set_at(directory, name)
    }

    fn write_file(
        &self,
        directory: &OwnedFd,
        name: &str,
        entry: &mut tar::Entry<'_, &mut dyn Read>,
        attributes: &Attributes,
    ) -> io::Result<()> {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let mut file = File::from(fs::openat(directory, name, flags, Mode::RUSR | Mode::WUSR)?);
        if io::copy(entry, &mut file)? != entry.size() {
            return Err(invalid("the archive ends inside it"));
        }
        attributes.set(&file)?;
        for record in entry.pax_extensions()?.into_iter().flatten().flatten() {
            if self.owners == Owners::Archive && record.key_bytes() == CAPABILITY_RECORD.as_bytes()
            {
                let value = self.root.ids.capability_to_host(record.value_bytes());
                fs::fsetxattr(&file, CAPABILITY, &value, XattrFlags::empty())?;
            }
        }
        Ok(())
    }
}
