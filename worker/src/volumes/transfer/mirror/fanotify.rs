//! Has the kernel report which files of a file system are opened or changed; see fanotify(7). Needs Linux 5.9.
#![expect(
    unsafe_code,
    reason = "no crate that skep uses offers fanotify with file handles"
)]

use std::ffi::OsStr;
use std::fs::File;
use std::hash::{DefaultHasher, Hasher};
use std::io::{self, Read};
use std::os::fd::{AsRawFd, FromRawFd};
use std::os::unix::ffi::OsStrExt;

/// A name in a directory now stands for another file, or for none.
const NAME_EVENTS: u64 =
    libc::FAN_CREATE | libc::FAN_DELETE | libc::FAN_MOVED_FROM | libc::FAN_MOVED_TO;
/// A write to a mapping causes no event, but the open before it does.
const FILE_EVENTS: u64 =
    libc::FAN_OPEN | libc::FAN_MODIFY | libc::FAN_ATTRIB | libc::FAN_CLOSE_WRITE;
/// The size and the type that start a `struct file_handle`.
const HANDLE_HEADER: usize = 8;
/// `MAX_HANDLE_SZ`.
const MAX_HANDLE: u8 = 128;
/// What precedes the handle in a `struct fanotify_event_info_fid`.
const INFO_HEADER: usize = 12;

/// Returns the `struct file_handle` of a file, padded with zeros. Unlike an inode number, no later file gets it.
pub(crate) fn file_handle(file: &File) -> io::Result<[u8; HANDLE_HEADER + MAX_HANDLE as usize]> {
    let mut handle = [0_u8; HANDLE_HEADER + MAX_HANDLE as usize];
    handle[..4].copy_from_slice(&u32::from(MAX_HANDLE).to_ne_bytes());
    let mut mount: libc::c_int = 0;
    // SAFETY: `handle` has the size that its header states, and all pointers outlive the call.
    let result = unsafe {
        libc::syscall(
            libc::SYS_name_to_handle_at,
            file.as_raw_fd(),
            c"".as_ptr(),
            handle.as_mut_ptr(),
            &raw mut mount,
            libc::AT_EMPTY_PATH,
        )
    };
    if result != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(handle)
}

/// A hash of a file's handle. A collision only has an unchanged file examined.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct FileId(u64);

impl FileId {
    pub(super) fn of(file: &File) -> io::Result<Self> {
        let handle = file_handle(file)?;
        Ok(Self::parse(&handle).ok_or(io::ErrorKind::InvalidData)?.0)
    }

    /// Also returns what follows the handle.
    fn parse(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let length = u32::from_ne_bytes(field(bytes, 0)?) as usize;
        let (handle, rest) = bytes.split_at_checked(HANDLE_HEADER + length)?;
        let mut hasher = DefaultHasher::new();
        hasher.write(handle);
        Some((Self(hasher.finish()), rest))
    }
}

/// Gets a file that may have changed, or a directory with the name that has.
type Listener<'a> = dyn FnMut(FileId, Option<&OsStr>) + 'a;

/// The queue of events.
#[derive(Debug)]
pub(super) struct Events(File);

impl Events {
    /// Watches the whole file system of `file`, because a hard link lets a file be changed from any directory.
    pub(super) fn watch(file: &File) -> io::Result<Self> {
        let flags = libc::FAN_CLOEXEC
            | libc::FAN_NONBLOCK
            | libc::FAN_REPORT_FID
            | libc::FAN_REPORT_DFID_NAME;
        // SAFETY: it takes only integers.
        let descriptor = unsafe { libc::fanotify_init(flags, 0) };
        if descriptor < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the descriptor is new, and nothing else owns it.
        let queue = unsafe { File::from_raw_fd(descriptor) };

        let flags = libc::FAN_MARK_ADD | libc::FAN_MARK_FILESYSTEM;
        let mask = NAME_EVENTS | FILE_EVENTS | libc::FAN_ONDIR;
        // SAFETY: both descriptors are open, and the path may be null.
        if unsafe {
            libc::fanotify_mark(descriptor, flags, mask, file.as_raw_fd(), std::ptr::null())
        } != 0
        {
            return Err(io::Error::last_os_error());
        }
        Ok(Self(queue))
    }

    /// Reports all events from before this call. Fails if one was lost.
    pub(super) fn drain(&mut self, listener: &mut Listener<'_>) -> io::Result<()> {
        let mut buffer = [0_u8; 16 << 10];
        // Other programs may keep the queue from ever being empty. Kernels count at least the fixed part of each event.
        let mut left = rustix::io::ioctl_fionread(&self.0)?
            / size_of::<libc::fanotify_event_metadata>() as u64;
        while left > 0 {
            let mut events = match self.0.read(&mut buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                length => &buffer[..length?],
            };
            while !events.is_empty() {
                events = report(events, listener).ok_or(io::ErrorKind::InvalidData)?;
                left = left.saturating_sub(1);
            }
        }
        Ok(())
    }
}

fn field<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

/// Reports the first event, and returns the others. Returns `None` if it does not say which file it is about.
fn report<'a>(events: &'a [u8], listener: &mut Listener<'_>) -> Option<&'a [u8]> {
    let (event, others) = events.split_at_checked(u32::from_ne_bytes(field(events, 0)?) as usize)?;
    let mut records = event.get(usize::from(u16::from_ne_bytes(field(event, 6)?))..)?;
    let mask = u64::from_ne_bytes(field(event, 8)?);
    let pid = u32::from_ne_bytes(field(event, 20)?);
    if mask & libc::FAN_Q_OVERFLOW != 0 || records.is_empty() {
        return None;
    }
    // A pass opens every file itself, and the daemon maps none.
    if mask == libc::FAN_OPEN | libc::FAN_ONDIR
        || mask == libc::FAN_OPEN && pid == std::process::id()
    {
        return Some(others);
    }

    while let Some(kind) = records.first() {
        let (record, rest) =
            records.split_at_checked(u16::from_ne_bytes(field(records, 2)?).into())?;
        let (file, name) = FileId::parse(record.get(INFO_HEADER..)?)?;
        let name = name.split(|byte| *byte == 0).next()?;
        if *kind != libc::FAN_EVENT_INFO_TYPE_DFID_NAME || name == b"." {
            listener(file, None);
        } else if mask & NAME_EVENTS != 0 {
            listener(file, Some(OsStr::from_bytes(name)));
        }
        records = rest;
    }
    Some(others)
}
