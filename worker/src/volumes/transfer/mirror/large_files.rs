//! Lets the passes of a capture compare only the written parts of large files. ext4 has no reflinks. On XFS, each clone
//! splits a database's file into more extents, until the next one stops its writes for seconds.
//!
//! A file that is written through a mapping is compared whole. In case a kernel has yet another way to
//! write, a patched copy is verified after the freeze: it may differ from its source only where the trace has seen a later
//! write. Blocks.

use std::collections::{BTreeMap, HashSet};
use std::fs::{File, Metadata};
use std::io;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::Interrupt;
use super::differences;
use super::mapping_trace::MappingTrace;
use super::write_trace::{Inode, Touched, WriteTrace};
use crate::volumes::transfer::open_files;
use crate::volumes::transfer::pages::PAGE;

/// Comparing a smaller file takes a few milliseconds.
const MIN_SIZE: u64 = 32 << 20;
/// The limit keeps descriptors free for the rest of the daemon.
const MAX_FILES: usize = 256;
/// Limits the memory for one file.
const MAX_RANGES: usize = 1 << 20;

/// The ends of ranges of whole pages, by their starts. They may overlap.
#[derive(Debug, Default)]
struct Written(BTreeMap<u64, u64>);

impl Written {
    fn add(&mut self, range: &Range<u64>) {
        let page = PAGE as u64;
        let end = self.0.entry(range.start / page * page).or_default();
        *end = range.end.div_ceil(page).saturating_mul(page).max(*end);
    }

    /// Returns them in order, and apart from each other.
    fn ranges(&self) -> Vec<Range<u64>> {
        let mut ranges = Vec::from_iter(self.0.iter().map(|(start, end)| *start..*end));
        ranges.dedup_by(|next, kept| {
            let is_adjacent = next.start <= kept.end;
            if is_adjacent {
                kept.end = kept.end.max(next.end);
            }
            is_adjacent
        });
        ranges
    }
}

/// A file and its copy. They stay open, so that their inodes stand for no other files.
#[derive(Debug)]
struct Pair {
    path: PathBuf,
    source: File,
    copy: File,
    inodes: [Inode; 2],
    block_size: u64,
    /// Since its last update began. `None` if that is not known.
    written: Option<Written>,
    /// The copy relies on the trace, and is not verified yet.
    is_patched: bool,
    /// It has failed a verification.
    is_untraceable: bool,
}

impl Pair {
    fn is_traced(&self, traces: Option<&Traces>) -> bool {
        !self.is_untraceable && traces.is_some_and(|traces| traces.shows_all_writes(self.inodes[0]))
    }
}

/// What the kernel reports on the writers of one file system.
#[derive(Debug)]
struct Traces {
    device: u64,
    writes: WriteTrace,
    mappings: MappingTrace,
    /// The files that have had a writer that the trace does not show. `None` if any may have had one.
    unseen: Option<HashSet<Inode>>,
}

impl Traces {
    fn start(source: &File, (device, copy): Inode) -> io::Result<Self> {
        let writes = WriteTrace::start(&format!("skep-{device}-{copy}"), source)?;
        Ok(Self {
            device: source.metadata()?.dev(),
            mappings: MappingTrace::start()?,
            // This comes last, so that the traces report what it misses.
            unseen: Some(open_files::with_unseen_writers(writes.shows_direct_io)?),
            writes,
        })
    }

    fn shows_all_writes(&self, inode: Inode) -> bool {
        let unseen = self.unseen.as_ref().filter(|_| inode.0 == self.device);
        unseen.is_some_and(|files| !files.contains(&inode))
    }

    /// Reports the writes that it shows. Fails if an event of theirs was lost.
    fn drain(&mut self, listener: &mut dyn FnMut(Inode, Touched)) -> io::Result<()> {
        let mut note = |inode: Inode| {
            if let Some(files) = self.unseen.as_mut().filter(|_| inode.0 == self.device) {
                files.insert(inode);
            }
        };
        let mappings = self.mappings.drain(&mut note);
        let writes = self.writes.drain(&mut |inode, touched| match touched {
            Touched::Unknown => note(inode),
            _ => listener(inode, touched),
        });
        // A mapping outlasts the pass that has lost its record.
        self.unseen
            .take_if(|files| mappings.is_err() || files.len() > MAX_RANGES);
        writes
    }
}

/// The large files that the passes of one capture have updated.
#[derive(Debug, Default)]
pub(super) struct LargeFiles {
    /// Whether more files may be followed.
    pub(super) is_on: bool,
    trace: Option<Traces>,
    pairs: Vec<Pair>,
}

fn inode(about: &Metadata) -> Inode {
    (about.dev(), about.ino())
}

impl LargeFiles {
    /// Whether the next pass will compare only parts of some file.
    pub(super) fn follows_any(&self) -> bool {
        let traces = self.trace.as_ref();
        self.pairs.iter().any(|pair| pair.is_traced(traces))
    }

    /// Keeps the kernel's buffers from overflowing.
    pub(super) fn drain(&mut self) {
        let Some(trace) = &mut self.trace else {
            return;
        };
        let drained = trace.drain(&mut |inode, touched| {
            let Some(pair) = self.pairs.iter_mut().find(|pair| pair.inodes[0] == inode) else {
                return;
            };
            let bytes = |block: u64| block.saturating_mul(pair.block_size);
            let range = match touched {
                Touched::Unknown => return,
                Touched::Bytes(range) => range,
                // The blocks beside them may have been cleared in part.
                Touched::Blocks(range) => {
                    bytes(range.start.saturating_sub(1))..bytes(range.end + 1)
                }
            };
            pair.written
                .take_if(|written| written.0.len() >= MAX_RANGES);
            if let Some(written) = &mut pair.written {
                written.add(&range);
            }
        });
        if drained.is_err() {
            self.pairs.iter_mut().for_each(|pair| pair.written = None);
        }
    }

    /// Returns the ranges in which `copy` may differ from `source`, or `None` for all. The caller updates those.
    pub(super) fn begin_update(
        &mut self,
        path: &Path,
        [source, copy]: [&File; 2],
        may_follow: bool,
    ) -> io::Result<Option<Vec<Range<u64>>>> {
        if !self.is_on && self.pairs.is_empty() {
            return Ok(None);
        }
        self.drain();
        let about = source.metadata()?;
        let inodes = [inode(&about), inode(&copy.metadata()?)];
        if let Some(pair) = self.pairs.iter_mut().find(|pair| pair.inodes == inodes) {
            let written = pair.written.replace(Written::default());
            let written = written.filter(|_| self.is_on && pair.is_traced(self.trace.as_ref()));
            pair.is_patched = written.is_some();
            return Ok(written.as_ref().map(Written::ranges));
        }

        // One of the two was replaced.
        self.pairs
            .retain(|pair| pair.inodes[0] != inodes[0] && pair.inodes[1] != inodes[1]);
        if may_follow && self.can_add(source, &about, inodes[1]) {
            self.pairs.push(Pair {
                path: path.to_owned(),
                source: source.try_clone()?,
                copy: copy.try_clone()?,
                inodes,
                block_size: about.blksize(),
                written: Some(Written::default()),
                is_patched: false,
                is_untraceable: false,
            });
        }
        Ok(None)
    }

    fn can_add(&mut self, source: &File, about: &Metadata, copy: Inode) -> bool {
        let has_room = self.is_on && self.pairs.len() < MAX_FILES;
        has_room && about.len() >= MIN_SIZE && self.traces(source, copy)
    }

    /// Whether an existing copy is to be patched, although it could be cloned. A frozen pass has no time to compare it whole.
    pub(super) fn prefers_patch(
        &mut self,
        [source, copy]: [&File; 2],
        is_running: bool,
    ) -> io::Result<bool> {
        if !self.is_on {
            return Ok(false);
        }
        self.drain();
        let about = source.metadata()?;
        let inodes = [inode(&about), inode(&copy.metadata()?)];
        if let Some(pair) = self.pairs.iter().find(|pair| pair.inodes == inodes) {
            return Ok(
                pair.is_traced(self.trace.as_ref()) && (is_running || pair.written.is_some())
            );
        }
        let is_new = is_running && self.can_add(source, &about, inodes[1]);
        Ok(is_new
            && self
                .trace
                .as_ref()
                .is_some_and(|traces| traces.shows_all_writes(inodes[0])))
    }

    /// Forgets a file whose copy a clone replaces.
    pub(super) fn forget(&mut self, path: &Path) {
        self.pairs.retain(|pair| pair.path != path);
    }

    /// Takes back what [`Self::begin_update`] has returned for an update that has failed.
    pub(super) fn put_back(&mut self, path: &Path, ranges: Option<&[Range<u64>]>) {
        for pair in self.pairs.iter_mut().filter(|pair| pair.path == path) {
            match pair.written.as_mut().zip(ranges) {
                Some((written, ranges)) => ranges.iter().for_each(|range| written.add(range)),
                None => pair.written = None,
            }
        }
    }

    /// Starts the trace if it can report the writes to `source`.
    fn traces(&mut self, source: &File, copy: Inode) -> bool {
        if !WriteTrace::supports(source) {
            return false;
        }
        if self.trace.is_none() {
            let started = Traces::start(source, copy);
            self.trace = started
                .inspect_err(|error| {
                    tracing::debug!(%error, "cannot trace writes, so each pass compares whole files");
                })
                .ok();
            self.is_on = self.trace.is_some();
        }
        self.is_on
    }

    /// Verifies the patched copies. Returns the paths of those that fail, which later passes compare whole.
    pub(super) fn verify(&mut self, interrupt: &Interrupt<'_>) -> io::Result<Vec<PathBuf>> {
        for index in 0..self.pairs.len() {
            let pair = &self.pairs[index];
            if !pair.is_patched {
                continue;
            }
            let [source, copy] = [pair.source.try_clone()?, pair.copy.try_clone()?];
            let different = differences::pages(&source, &copy, &mut || {
                self.drain();
                interrupt()
            })?;
            self.drain();

            let pair = &mut self.pairs[index];
            let ranges = pair.written.as_ref().map(Written::ranges);
            let ranges = ranges.unwrap_or_default();
            let is_explained = |page: &u64| {
                let range = ranges.get(ranges.partition_point(|range| range.end <= *page));
                range.is_some_and(|range| range.contains(page))
            };
            pair.is_untraceable = !different.iter().all(is_explained);
            pair.is_patched = pair.is_untraceable;
        }
        Ok(self.take_unverified())
    }

    /// Returns the paths of the copies that rely on the trace. The caller has the next pass visit them.
    pub(super) fn take_unverified(&mut self) -> Vec<PathBuf> {
        let patched = self
            .pairs
            .iter_mut()
            .filter_map(|pair| std::mem::take(&mut pair.is_patched).then_some(pair));
        patched.map(|pair| pair.path.clone()).collect()
    }
}
