//! Has the kernel report which bytes of files on ext4 or XFS are written; see its `Documentation/trace/ftrace.rst`.
//!
//! Writes to a mapping cause no event. Direct I/O may end long after its start, and has an event for its end only since Linux 6.4.

use std::fs::{self, File};
use std::io::{self, Read};
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::PathBuf;

use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};
use skep_fs::walk::by_descriptor;

/// A write has one event before its bytes change, and one after. The last event stands for truncation and for holes.
const EXT4_EVENTS: &str = "ext4:ext4_write_begin ext4:ext4_da_write_begin ext4:ext4_write_end ext4:ext4_da_write_end \
                           ext4:ext4_journalled_write_end ext4:ext4_es_remove_extent";
/// A buffered write needs no event at its end, because XFS lets a read wait for it.
const XFS_EVENTS: &str = "xfs:xfs_file_buffered_write xfs:xfs_file_direct_write xfs:xfs_file_dax_write \
                          xfs:xfs_itruncate_extents_start xfs:xfs_free_file_space xfs:xfs_insert_file_space xfs:xfs_reflink_remap_extent_dest";
/// The types of statfs(2).
const EXT4: u32 = 0xEF53;
const XFS: u32 = 0x5846_5342;
/// The start of direct I/O on ext4. Its filter selects IOMAP_WRITE.
const DIRECT_START: &str = "events/iomap/iomap_iter";
/// The end of direct I/O on both. It does not tell a read from a write.
const DIRECT_END: &str = "events/iomap/iomap_dio_complete";
/// For each processor. It holds the events of about 40,000 writes.
const BUFFER_KIB: &str = "4096";
/// The kernel formats at most a page at a time, and returns whole lines if that fits.
const MAX_READ: usize = 64 << 10;
/// A read of the pipe that returns less has emptied it. A full one returns at least a page, less a line.
const SHORT_READ: usize = 2048;

/// The device and the inode.
pub(super) type Inode = (u64, u64);

/// What an event says of a file.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Touched {
    Bytes(Range<u64>),
    /// In blocks of the file system.
    Blocks(Range<u64>),
    /// It changes in a way that the trace does not show.
    Unknown,
}

/// A trace instance of its own, in a mount that no other program sees.
#[derive(Debug)]
pub(super) struct WriteTrace {
    pub(super) shows_direct_io: bool,
    pipe: File,
    text: Vec<u8>,
    /// Closing it ends the trace and frees its buffers, also if the daemon is killed.
    _buffers: File,
    /// Comes last, because the kernel removes no instance with an open file.
    _instance: Instance,
}

#[derive(Debug)]
struct Instance {
    path: PathBuf,
    _mount: OwnedFd,
}

impl Drop for Instance {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.path) {
            tracing::debug!(%error, "an idle trace instance stays");
        }
    }
}

impl WriteTrace {
    /// Whether the file system of a file has the events.
    pub(super) fn supports(file: &File) -> bool {
        matches!(file_system(file), Some(EXT4 | XFS))
    }

    /// Traces the file system of `sample`. Takes over an instance of that name, which a killed daemon has left.
    pub(super) fn start(name: &str, sample: &File) -> io::Result<Self> {
        let is_xfs = file_system(sample) == Some(XFS);
        let device = sample.metadata()?.dev();
        let context = fsopen("tracefs", FsOpenFlags::FSOPEN_CLOEXEC)?;
        fsconfig_create(&context)?;
        let flags = FsMountFlags::FSMOUNT_CLOEXEC;
        let mount = fsmount(&context, flags, MountAttrFlags::empty())?;
        let path = by_descriptor(&mount).join("instances").join(name);
        fs::create_dir_all(&path)?;
        let instance = Instance {
            path,
            _mount: mount,
        };

        let file = |name| instance.path.join(name);
        let buffers = File::options().write(true).open(file("free_buffer"))?;
        for (name, value) in [
            ("options/disable_on_free", "1"),
            // That would start each line with a name that the writer has chosen.
            ("options/context-info", "0"),
            ("buffer_size_kb", BUFFER_KIB),
            ("set_event", if is_xfs { XFS_EVENTS } else { EXT4_EVENTS }),
            ("tracing_on", "1"),
        ] {
            fs::write(file(name), value)?;
        }
        // The kernel's own form of a device number.
        let device = rustix::fs::major(device) << 20 | rustix::fs::minor(device);
        let enable = |event, filter: String| {
            fs::write(file(event).join("filter"), filter)?;
            fs::write(file(event).join("enable"), "1")
        };
        if !is_xfs {
            enable(DIRECT_START, format!("dev == {device} && flags & 1"))?;
        }
        let shows_direct_io = file(DIRECT_END).exists();
        if shows_direct_io {
            enable(DIRECT_END, format!("dev == {device}"))?;
        }

        let mut options = File::options();
        options.read(true).custom_flags(libc::O_NONBLOCK);
        Ok(Self {
            shows_direct_io,
            pipe: options.open(file("trace_pipe"))?,
            text: vec![0; MAX_READ],
            _buffers: buffers,
            _instance: instance,
        })
    }

    /// Reports all events from before this call. Fails if one was lost.
    pub(super) fn drain(&mut self, listener: &mut dyn FnMut(Inode, Touched)) -> io::Result<()> {
        loop {
            let length = match self.pipe.read(&mut self.text) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
                length => length?,
            };
            for line in String::from_utf8_lossy(&self.text[..length]).lines() {
                let (inode, touched) =
                    parse(line, self.shows_direct_io).ok_or(io::ErrorKind::InvalidData)?;
                listener(inode, touched);
            }
            if length < SHORT_READ {
                return Ok(());
            }
        }
    }
}

fn file_system(file: &File) -> Option<u32> {
    rustix::fs::fstatfs(file).ok()?.f_type.try_into().ok()
}

/// Returns `None` for any other line, such as the one that counts lost events.
fn parse(line: &str, shows_direct_io: bool) -> Option<(Inode, Touched)> {
    let mut words = line.split([' ', ',', ':', '[', '/', ')']).skip(1);
    let mut number = || {
        words.find_map(|word| match word.strip_prefix("0x") {
            Some(digits) => u64::from_str_radix(digits, 16).ok(),
            None => word.parse().ok(),
        })
    };
    let [major, minor, inode] = [number()?, number()?, number()?];
    let device = rustix::fs::makedev(major.try_into().ok()?, minor.try_into().ok()?);

    let mut range_after = |skipped: usize| {
        let mut numbers = std::iter::from_fn(&mut number).skip(skipped);
        let start: u64 = numbers.next()?;
        Some(start..start.saturating_add(numbers.next().unwrap_or(u64::MAX)))
    };
    // The lines of XFS, and that for the end of direct I/O, first have the size of the file.
    let touched = match line.split_once(": dev ")?.0 {
        "ext4_es_remove_extent" => Touched::Blocks(range_after(0)?),
        event if event.starts_with("ext4_") => Touched::Bytes(range_after(0)?),
        // A truncation has only the new size.
        "xfs_file_buffered_write" | "xfs_itruncate_extents_start" => {
            Touched::Bytes(range_after(1)?)
        }
        "iomap_iter" if shows_direct_io => Touched::Bytes(range_after(0)?),
        "xfs_file_direct_write" if shows_direct_io => Touched::Bytes(range_after(1)?),
        "iomap_dio_complete" => {
            // The offset has already advanced by the result, which is negative for a failure.
            let end = range_after(1)?.start;
            let length = line.rsplit_once(" ret ")?.1.parse().unwrap_or(0);
            Touched::Bytes(end.saturating_sub(length)..end)
        }
        _ => Touched::Unknown,
    };
    Some(((device, inode), touched))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_lines_of_events_are_parsed() {
        let inode = (rustix::fs::makedev(254, 1), 12);
        for (line, expected) in [
            (
                "ext4_da_write_begin: dev 254,1 ino 12 pos 8192 len 100 flags 0",
                Some(Touched::Bytes(8192..8292)),
            ),
            (
                "ext4_es_remove_extent: dev 254,1 ino 12 es [2/5)",
                Some(Touched::Blocks(2..7)),
            ),
            (
                "iomap_iter: dev 254:1 ino 0xc pos 0x9000 length 0x1000 flags WRITE|DIRECT (0x11)",
                Some(Touched::Unknown),
            ),
            (
                "iomap_dio_complete: dev 254:1 ino 0xc size 0x9000 offset 0x3000 flags DIRECT|0x400000 aio 1 error 0 ret 4096",
                Some(Touched::Bytes(8192..12288)),
            ),
            (
                "xfs_itruncate_extents_start: dev 254:1 ino 0xc disize 0x9000 new_size 0x2000",
                Some(Touched::Bytes(8192..u64::MAX)),
            ),
            (
                "xfs_file_buffered_write: dev 254:1 ino 0xc disize 0x9000 pos 0x2000 bytecount 0x64",
                Some(Touched::Bytes(8192..8292)),
            ),
            (
                "xfs_free_file_space: dev 254:1 ino 0xc",
                Some(Touched::Unknown),
            ),
            ("CPU:0 [LOST 123 EVENTS]", None),
        ] {
            assert_eq!(parse(line, false), expected.map(|touched| (inode, touched)));
        }
    }
}
