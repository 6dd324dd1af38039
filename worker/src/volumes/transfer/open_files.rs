//! Finds in /proc which files can be written to without being opened again. Blocks.
//!
//! A read lease would tell too, but while it is held, a service's `open` with `O_NONBLOCK` fails (fcntl(2)).

use std::collections::{HashMap, HashSet};
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::fs::{AtFlags, CWD, FileType, Mode, OFlags, StatxFlags, Timespec};

use super::file_times;

/// A long pass looks again for the files that have changed meanwhile, and spends at most one part in this many on that.
const RESCAN_FACTOR: u32 = 50;
/// A process may hand its files to a child and exit during a scan, so /proc is listed again for new processes.
const MAX_LISTINGS: usize = 4;

/// The device and the inode.
type FileId = (u64, u64);
type Files = HashMap<FileId, Access>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Access {
    /// A read-only shared mapping, which its process may yet make writable.
    Mapped,
    /// A descriptor. Each write sets the change time before it begins, and has ended when its process is frozen.
    Open,
    /// A descriptor for direct I/O, whose writes go on while its process is frozen.
    Direct,
    /// A writable shared mapping.
    Writable,
}

/// What one pass knows about the writers of files. It looks at the processes when it is first needed.
#[derive(Debug, Default)]
pub(super) struct OpenFiles {
    scan: Option<Scan>,
    /// It does not look at the processes any more.
    is_final: bool,
}

#[derive(Debug)]
struct Scan {
    /// By the clock of file times.
    started: Timespec,
    next_due: Instant,
    /// `None` if the scan has failed.
    files: Option<Files>,
}

impl OpenFiles {
    /// Whether the file had no writer at some moment after its last change. Any later write then sets a new change time.
    pub(super) fn is_idle(&mut self, about: &Metadata) -> bool {
        self.access(about) < Some(Access::Open)
    }

    /// Whether each of its writers at that moment sets a new change time with every write, and stops writing in a freeze.
    pub(super) fn has_only_descriptors(&mut self, about: &Metadata) -> bool {
        self.access(about) < Some(Access::Direct)
    }

    /// Whether it had no shared mapping either. Any later write then causes an event of fanotify, or follows one.
    pub(super) fn is_unused(&mut self, about: &Metadata) -> bool {
        self.access(about).is_none()
    }

    /// Keeps what it knows, for a pass that has no time for a scan.
    pub(super) fn finalized(self) -> Self {
        Self {
            is_final: true,
            ..self
        }
    }

    fn access(&mut self, about: &Metadata) -> Option<Access> {
        let covers = |scan: &Scan| file_times::has_changed_before(about, scan.started);
        let is_due = |scan: &Scan| !covers(scan) && Instant::now() >= scan.next_due;
        if !self.is_final && self.scan.as_ref().is_none_or(is_due) {
            self.scan = Some(Scan::run());
        }

        let scan = self.scan.as_ref().filter(|scan| covers(scan));
        match scan.and_then(|scan| scan.files.as_ref()) {
            Some(files) => files.get(&(about.dev(), about.ino())).copied(),
            None => Some(Access::Writable),
        }
    }
}

impl Scan {
    fn run() -> Self {
        let began = Instant::now();
        // The clock comes first: a writer that opens a file during the scan must get a later time.
        let started = file_times::next_tick();
        let files = list_files().inspect_err(|error| {
            tracing::warn!(%error, "cannot list the open files, so each pass reads all files");
        });
        Self {
            started,
            next_due: began + began.elapsed().max(Duration::from_millis(20)) * RESCAN_FACTOR,
            files: files.ok(),
        }
    }
}

/// Returns the files that some process has mapped for writing, or has open for direct I/O unless that is seen.
pub(super) fn with_unseen_writers(sees_direct_io: bool) -> io::Result<HashSet<FileId>> {
    let mut files = list_files()?;
    files.retain(|_, access| {
        *access == Access::Writable || *access == Access::Direct && !sees_direct_io
    });
    Ok(files.into_keys().collect())
}

fn list_files() -> io::Result<Files> {
    let mut files = Files::new();
    let mut seen = HashSet::new();
    for _ in 0..MAX_LISTINGS {
        let mut processes = numbered(Path::new("/proc"))?;
        processes.retain(|process| seen.insert(process.clone()));
        if processes.is_empty() {
            break;
        }
        for process in processes {
            if_visible(add_process(&process, &mut files))?;
        }
    }
    Ok(files)
}

/// Ignores what has ended meanwhile, and processes that the daemon may not examine, which are in none of its containers.
fn if_visible(result: io::Result<()>) -> io::Result<()> {
    let code = result.as_ref().err().and_then(io::Error::raw_os_error);
    match code {
        Some(libc::ENOENT | libc::ESRCH | libc::EACCES) => Ok(()),
        _ => result,
    }
}

/// Returns the processes, threads or descriptors in a directory.
fn numbered(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name();
        if name.as_encoded_bytes().iter().all(u8::is_ascii_digit) {
            paths.push(entry.path());
        }
    }
    Ok(paths)
}

fn add_process(process: &Path, files: &mut Files) -> io::Result<()> {
    let mut process = process.to_owned();
    // After its first thread has exited, only the others show the files of a process.
    if fs::read_link(process.join("root")).is_err()
        && let Some(thread) = numbered(&process.join("task"))?.last()
    {
        process.set_file_name(thread.file_name().unwrap_or_default());
    }

    // Descriptors come first, because a program may map a file and then close it.
    for descriptor in numbered(&process.join("fd"))? {
        // The mode of this link says how its file was opened.
        let mode = descriptor
            .symlink_metadata()
            .map_or(0, |about| about.mode());
        if Mode::from_raw_mode(mode).contains(Mode::WUSR) {
            let access = || descriptor_access(&process, &descriptor);
            if_visible(add_link(&descriptor, &access, files))?;
        }
    }
    for line in String::from_utf8_lossy(&fs::read(process.join("maps"))?).lines() {
        if let Some((range, access)) = shared_mapping(line) {
            if_visible(add_link(
                &process.join("map_files").join(range),
                &|| Ok(access),
                files,
            ))?;
        }
    }
    Ok(())
}

fn descriptor_access(process: &Path, descriptor: &Path) -> io::Result<Access> {
    let number = descriptor.file_name().unwrap_or_default();
    let info = fs::read_to_string(process.join("fdinfo").join(number))?;
    let flags = info.lines().find_map(|line| line.strip_prefix("flags:"));
    let flags = flags.and_then(|digits| u32::from_str_radix(digits.trim(), 8).ok());
    Ok(match flags.map(OFlags::from_bits_retain) {
        Some(flags) if !flags.contains(OFlags::DIRECT) => Access::Open,
        Some(_) => Access::Direct,
        None => Access::Writable,
    })
}

/// Parses a line of `maps`, and returns its name in `map_files`. The mode of that link may be from an earlier mapping.
fn shared_mapping(line: &str) -> Option<(String, Access)> {
    let mut fields = line.split(' ');
    let (start, end) = fields.next()?.split_once('-')?;
    let access = match fields.next()?.as_bytes() {
        [_, b'w', _, b's'] => Access::Writable,
        [.., b's'] => Access::Mapped,
        _ => return None,
    };
    // `maps` pads the addresses.
    let address = |digits| u64::from_str_radix(digits, 16).ok();
    Some((format!("{:x}-{:x}", address(start)?, address(end)?), access))
}

/// Calls `access` only for a regular file.
fn add_link(
    link: &Path,
    access: &dyn Fn() -> io::Result<Access>,
    files: &mut Files,
) -> io::Result<()> {
    // The file may be on a share that hangs.
    let wanted = StatxFlags::TYPE | StatxFlags::INO;
    let about = match rustix::fs::statx(CWD, link, AtFlags::STATX_DONT_SYNC, wanted) {
        // Only shares fail like this, and no stamp is kept for their files.
        Err(rustix::io::Errno::STALE | rustix::io::Errno::IO | rustix::io::Errno::NOTCONN) => {
            return Ok(());
        }
        about => about?,
    };
    if FileType::from_raw_mode(about.stx_mode.into()).is_file() {
        let access = access()?;
        let device = rustix::fs::makedev(about.stx_dev_major, about.stx_dev_minor);
        let known = files.entry((device, about.stx_ino)).or_insert(access);
        *known = access.max(*known);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use super::*;
    use crate::volumes::transfer::lease::testing::Mapping;

    #[test]
    fn a_mapping_counts_as_a_writer_after_its_descriptor_is_closed() {
        let path = tempfile::NamedTempFile::new().unwrap().into_temp_path();
        let is_idle = || OpenFiles::default().is_idle(&path.metadata().unwrap());
        let writer = File::options().read(true).write(true).open(&path).unwrap();
        writer.set_len(1).unwrap();
        assert!(!is_idle());

        let mapping = Mapping::of(&writer, libc::PROT_WRITE);
        drop(writer);
        assert!(!is_idle());

        drop(mapping);
        let _read_only = Mapping::of(&File::open(&path).unwrap(), libc::PROT_READ);
        // A child of another test has a copy of it until its exec.
        let deadline = Instant::now() + Duration::from_secs(10);
        while !is_idle() {
            assert!(Instant::now() < deadline);
        }
        assert!(!OpenFiles::default().is_unused(&path.metadata().unwrap()));
    }

    #[test]
    fn a_scan_proves_nothing_about_a_file_that_has_changed_since() {
        let path = tempfile::NamedTempFile::new().unwrap().into_temp_path();
        let mut open_files = OpenFiles::default();
        open_files.is_idle(&path.metadata().unwrap());

        let writer = File::options().write(true).open(&path).unwrap();
        writer.set_len(1).unwrap();
        file_times::next_tick();
        assert!(!open_files.is_idle(&path.metadata().unwrap()));
    }
}
