//! Reads a volume as a sequence of entries, for its size, its digest or a transfer.

use std::collections::{BTreeMap, HashSet};
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use aws_lc_rs::digest::{Context, Digest, SHA256};
use prost::Message;
use skep_fs::attributes::{Attributes, Xattrs};
use skep_fs::walk::{Node, Visit};
use skep_proto::wire;
use skep_proto::wire::volume_entry::Entry;
use tokio_util::sync::CancellationToken;

use super::hashes::{self, FileHasher, FileHashes, Stamp, hash, sha256, shorten};
use super::open_files::OpenFiles;
use super::pages::{MAX_PAGED_BYTES, PageHashes};
use super::parallel::{Block, BlockReader};
use super::sent::{MIN_RENAMED_SIZE, Sent, SentBlock, SentFile};
use super::{BLOCK, Verification, file_times, interrupted, is_copied};
use crate::volumes::error::IoContext;
use crate::volumes::moving::Stage;
use crate::volumes::record::{Record, VolumeDir};
use crate::volumes::{VolumeError, Volumes};

/// A chunk is sent once it has this many bytes.
const CHUNK: usize = 256 << 10;
/// What an entry counts for in the progress, besides its content.
pub(super) const ENTRY_COST: u64 = 256;

/// The content of a volume, or a capture of it.
#[derive(Clone, Debug)]
pub(crate) struct Tree {
    pub(crate) root: PathBuf,
    /// Those of the volume.
    pub(crate) labels: BTreeMap<String, String>,
}

/// The progress of a transfer.
#[derive(Default)]
pub(crate) struct Pass {
    pub(crate) done: AtomicU64,
    pub(crate) total: AtomicU64,
    pub(crate) sent: AtomicU64,
    pub(crate) verifying: AtomicBool,
    pub(crate) cancelled: CancellationToken,
}

/// Returns the record of a volume, if it may be sent.
fn check_sendable(
    dir: &VolumeDir,
    request: &wire::SendVolumeRequest,
) -> Result<Record, VolumeError> {
    let (record, sealed) = (dir.read()?, dir.stage(request.id)? == Some(Stage::Sealed));
    if !record.is_plain() || request.verify && !sealed {
        return Err(io::Error::other(
            "it has driver options or a plugin, or is open to tasks",
        ))
        .doing("send", &dir.root);
    }
    if !sealed {
        dir.check_not_moving()?;
    }
    dir.check_content()?;
    Ok(record)
}

/// Whether [`Verification::Incremental`] can save any reads of a volume. Blocks briefly.
pub(crate) fn keeps_hashes(root: &Path) -> bool {
    File::open(root).is_ok_and(|root| hashes::is_supported(&root))
}

/// Gathers entries into chunks.
struct Chunks<'a> {
    pass: &'a Pass,
    emit: &'a mut dyn FnMut(wire::VolumeChunk) -> io::Result<()>,
    entries: Vec<wire::VolumeEntry>,
    bytes: usize,
}

impl Chunks<'_> {
    fn push(&mut self, entry: Entry) -> io::Result<()> {
        if let Entry::Block(block) = &entry {
            let bytes = block.bytes.len().try_into().unwrap_or(0);
            self.pass.sent.fetch_add(bytes, Ordering::Relaxed);
        }
        self.bytes += entry.encoded_len();
        self.entries.push(wire::VolumeEntry { entry: Some(entry) });
        if self.bytes < CHUNK {
            return Ok(());
        }
        self.flush()
    }

    fn flush(&mut self) -> io::Result<()> {
        self.bytes = 0;
        if self.entries.is_empty() {
            return Ok(());
        }
        (self.emit)(wire::VolumeChunk {
            header: None,
            entries: std::mem::take(&mut self.entries),
        })
    }
}

/// Sends what differs from `before`, and returns what the target has afterwards. `verification` applies if the request
/// asks for one.
pub(crate) fn send(
    volumes: &Volumes,
    request: &wire::SendVolumeRequest,
    verification: Verification,
    before: &Sent,
    pass: &Pass,
    emit: &mut dyn FnMut(wire::VolumeChunk) -> io::Result<()>,
) -> Result<Sent, VolumeError> {
    let (root, record) = volumes.locked(&request.name, |dir| {
        Ok((dir.content(), check_sendable(dir, request)?))
    })?;
    let tree = Tree {
        root,
        labels: record.labels,
    };
    let (sent, own_digest) = send_tree(&tree, request, verification, before, pass, emit)?;

    if let Some(digest) = own_digest {
        volumes.locked(&request.name, |dir| {
            dir.note_digest(request.id, verification, &digest);
            Ok(())
        })?;
    }
    Ok(sent)
}

/// Like [`send`], for any directory. Also returns the digest, if the request asks for a verification.
pub(crate) fn send_tree(
    Tree { root, labels }: &Tree,
    request: &wire::SendVolumeRequest,
    verification: Verification,
    before: &Sent,
    pass: &Pass,
    emit: &mut dyn FnMut(wire::VolumeChunk) -> io::Result<()>,
) -> Result<(Sent, Option<Vec<u8>>), VolumeError> {
    let is_full = request.verify && verification == Verification::Full;
    // A full digest notices a change that the times hide, and without hashes there is no other kind.
    let trusts_times = is_full || !keeps_hashes(root);

    let mut all = || {
        pass.verifying.store(false, Ordering::Relaxed);
        pass.done.store(0, Ordering::Relaxed);
        let bytes = measure(root, &pass.cancelled)?;
        pass.total.store(bytes, Ordering::Relaxed);
        let header = wire::VolumeHeader {
            id: request.id,
            name: request.name.clone(),
            labels: labels.clone(),
            bytes,
        };
        emit(wire::VolumeChunk {
            header: Some(header),
            entries: Vec::new(),
        })?;

        let mut chunks = Chunks {
            pass,
            emit,
            entries: Vec::new(),
            bytes: 0,
        };
        let progress = (&pass.done, &pass.cancelled);
        let purpose = Purpose::Send(Changes {
            before,
            trusts_times,
            sends_pages: before.accepts_pages && bytes <= MAX_PAGED_BYTES,
        });
        let mut sent = walk(root, purpose, progress, &mut |entry| chunks.push(entry))?;
        sent.accepts_pages = before.accepts_pages;
        // The target starts on its digest now, so that both nodes read at the same time.
        chunks.push(Entry::Verify(is_full))?;
        chunks.flush()?;
        if !request.verify {
            return Ok::<_, io::Error>((sent, None));
        }

        // A walk of its own also notices a process that is no task and still writes.
        pass.verifying.store(true, Ordering::Relaxed);
        let own = digest(root, verification, &mut sent.hashes, progress)?;
        chunks.push(Entry::Digest(own.clone()))?;
        chunks.flush()?;
        Ok((sent, Some(own)))
    };
    all().doing("send", root)
}

/// Returns the disk space that a tree needs.
pub(in crate::volumes) fn measure(root: &Path, cancelled: &CancellationToken) -> io::Result<u64> {
    let bytes = AtomicU64::default();
    walk(root, Purpose::Measure, (&bytes, cancelled), &mut |_| Ok(()))?;
    Ok(bytes.into_inner())
}

/// Returns the SHA-256 of a tree's entries. Times count in whole seconds, because some file systems store no more.
///
/// An incremental digest reads only the files that are not in `hashes`, and brings those up to date.
pub(super) fn digest(
    root: &Path,
    verification: Verification,
    hashes: &mut FileHashes,
    progress: (&AtomicU64, &CancellationToken),
) -> io::Result<Vec<u8>> {
    let mut context = Context::new(&SHA256);
    let purpose = match verification {
        Verification::Full => Purpose::Content,
        Verification::Incremental => Purpose::Hashes(hashes),
    };
    let walked = walk(root, purpose, progress, &mut |mut entry| {
        if let Entry::Leave(attributes)
        | Entry::Close(attributes)
        | Entry::Special(wire::SpecialFile {
            attributes: Some(attributes),
            ..
        }) = &mut entry
        {
            attributes.modified_nanos = 0;
        }
        context.update(&wire::VolumeEntry { entry: Some(entry) }.encode_length_delimited_to_vec());
        Ok(())
    })?;
    *hashes = walked.hashes;
    Ok(context.finish().as_ref().to_vec())
}

#[derive(Clone, Copy)]
enum Purpose<'a> {
    /// Opens no file.
    Measure,
    /// Emits all content.
    Content,
    /// Emits the hash of each file in place of its content.
    Hashes(&'a FileHashes),
    /// Emits the content that differs from an earlier pass.
    Send(Changes<'a>),
}

/// How a pass finds what has changed.
#[derive(Clone, Copy)]
struct Changes<'a> {
    before: &'a Sent,
    /// Equal times are enough to skip a file, even one that was open for writing.
    trusts_times: bool,
    /// Of a changed block, only the changed pages are sent.
    sends_pages: bool,
}

struct Walker<'a> {
    root: &'a Path,
    purpose: Purpose<'a>,
    done: &'a AtomicU64,
    cancelled: &'a CancellationToken,
    emit: &'a mut dyn FnMut(Entry) -> io::Result<()>,
    sent: Sent,
    open_files: OpenFiles,
    reader: Rc<BlockReader<Digest>>,
    /// The hashes of the paths whose files the target has renamed in this pass.
    taken_names: HashSet<u128>,
}

fn walk<'a>(
    root: &'a Path,
    purpose: Purpose<'a>,
    (done, cancelled): (&'a AtomicU64, &'a CancellationToken),
    emit: &'a mut dyn FnMut(Entry) -> io::Result<()>,
) -> io::Result<Sent> {
    done.store(0, Ordering::Relaxed);
    let mut walker = Walker {
        root,
        purpose,
        done,
        cancelled,
        emit,
        sent: Sent::default(),
        open_files: OpenFiles::default(),
        reader: Rc::new(BlockReader::new(sha256)),
        taken_names: HashSet::new(),
    };
    super::visit(Node::directory(root)?, &mut |node, visit| {
        walker.visit(node, visit)
    })?;
    Ok(walker.sent)
}

impl Walker<'_> {
    fn advance(&self, bytes: u64) -> io::Result<()> {
        self.done.fetch_add(bytes, Ordering::Relaxed);
        match self.cancelled.is_cancelled() {
            true => Err(interrupted()),
            false => Ok(()),
        }
    }

    fn visit(&mut self, node: &Node, visit: Visit<'_>) -> io::Result<()> {
        let name = node.name().as_bytes().to_vec();
        let entry = match visit {
            Visit::Enter if node.depth == 0 => return Ok(()),
            Visit::Enter => Entry::Enter(name),
            Visit::Leave => {
                let directory = node.open()?;
                let attributes = attributes_of_open(&directory.metadata()?, &directory)?;
                return (self.emit)(Entry::Leave(attributes));
            }
            Visit::Link(first) => {
                let first = first.as_os_str().as_bytes().to_vec();
                Entry::Link(wire::HardLink { name, first })
            }
            Visit::Special => {
                // Both nodes must compute the same digest, and earlier versions leave these out of it.
                let xattrs = match self.purpose {
                    Purpose::Send(_) => node.xattrs(is_copied)?,
                    Purpose::Measure | Purpose::Content | Purpose::Hashes(_) => Xattrs::new(),
                };
                Entry::Special(wire::SpecialFile {
                    name,
                    attributes: Some(attributes(&node.about, xattrs)),
                    link_target: node.link_target()?,
                    device: node.about.rdev(),
                })
            }
            Visit::File => return self.file(node, name),
        };
        self.advance(ENTRY_COST)?;
        (self.emit)(entry)
    }

    fn file(&mut self, node: &Node, name: Vec<u8>) -> io::Result<()> {
        self.advance(ENTRY_COST)?;
        match self.purpose {
            Purpose::Measure => self.advance(disk_usage(&node.about)),
            Purpose::Content => self.emit_content(node, name),
            Purpose::Hashes(known) => self.emit_hash(node, name, known),
            Purpose::Send(changes) => self.emit_changes(node, name, changes),
        }
    }

    /// Passes each block of a file that is not all zeros to `each`, with its hash.
    fn read_blocks<T: Send>(
        &mut self,
        file: &File,
        about: &Metadata,
        reader: &BlockReader<T>,
        mut each: impl FnMut(&mut Self, Block<'_>, T) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut left = disk_usage(about);
        reader.read(file, about.len(), &mut |block, hash| {
            let step = left.min(BLOCK);
            left -= step;
            self.advance(step)?;
            if block.bytes.is_empty() {
                return Ok(());
            }
            each(self, block, hash)
        })?;
        self.advance(left)
    }

    fn emit_content(&mut self, node: &Node, name: Vec<u8>) -> io::Result<()> {
        let file = node.open()?;
        (self.emit)(Entry::Create(name))?;
        self.read_blocks(
            &file,
            &node.about,
            &BlockReader::new(|_| ()),
            |walker, block, ()| (walker.emit)(Entry::Block(block.to_wire())),
        )?;
        (self.emit)(Entry::Close(attributes_of_open(&node.about, &file)?))
    }

    fn emit_hash(&mut self, node: &Node, name: Vec<u8>, known: &FileHashes) -> io::Result<()> {
        let (file, about) = (node.open()?, &node.about);
        let stamp = Stamp::of(about);
        let content = if let Some(content) = known.get(stamp) {
            self.sent.hashes.keep(stamp, content);
            self.advance(disk_usage(about))?;
            content
        } else {
            let mut hasher = FileHasher::start(&file, about, &mut self.open_files);
            self.read_blocks(&file, about, &Rc::clone(&self.reader), |_, block, hash| {
                hasher.add(block.index, &hash);
                Ok(())
            })?;
            hasher.finish(&mut self.sent.hashes)
        };

        (self.emit)(Entry::Create(name))?;
        (self.emit)(Entry::Digest(content.to_vec()))?;
        (self.emit)(Entry::Close(attributes_of_open(about, &file)?))
    }

    fn emit_changes(&mut self, node: &Node, name: Vec<u8>, changes: Changes<'_>) -> io::Result<()> {
        let before = changes.before;
        let (key, stamp) = (
            hash(node.path.as_os_str().as_bytes()),
            Stamp::of(&node.about),
        );
        // A patch under a name that a rename has taken would change the renamed file too.
        let old = before
            .files
            .get(&key)
            .filter(|_| !self.taken_names.contains(&key));
        let content = before.hashes.get(stamp);
        let is_unchanged = |old: &&SentFile| {
            old.stamp == Some(stamp) && (changes.trusts_times || content.is_some())
        };

        let new = if let Some(old) = old.filter(is_unchanged) {
            if let Some(content) = content {
                self.sent.hashes.keep(stamp, content);
            }
            (self.emit)(Entry::Keep(name))?;
            self.advance(disk_usage(&node.about))?;
            old.clone()
        } else if old.is_none()
            && let Some(renamed) = self.emit_rename(node, &name, before)?
        {
            renamed
        } else {
            self.emit_changed_blocks(node, name, old, changes.sends_pages)?
        };
        self.sent.note_name(node, &new);
        self.sent.files.insert(key, new);
        Ok(())
    }

    /// Has the target rename its copy, if a new file is one that has left another name in the same directory. PostgreSQL
    /// renames up to a gigabyte of WAL when it stops.
    fn emit_rename(
        &mut self,
        node: &Node,
        name: &[u8],
        before: &Sent,
    ) -> io::Result<Option<SentFile>> {
        if node.about.len() < MIN_RENAMED_SIZE {
            return Ok(None);
        }
        let (file, about) = (node.open()?, &node.about);
        let attributes = hash(&attributes_of_open(about, &file)?.encode_to_vec());
        let Some((path, old)) = before.lookalike(node, attributes) else {
            return Ok(None);
        };
        // The target keeps the old name until it leaves the directory, unless this pass says something about it.
        let is_gone = self
            .root
            .join(path)
            .symlink_metadata()
            .is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
        let key = hash(path.as_os_str().as_bytes());
        if !is_gone || self.sent.files.contains_key(&key) || self.taken_names.contains(&key) {
            return Ok(None);
        }

        let mut hasher = FileHasher::start(&file, about, &mut self.open_files);
        let stamp = file_times::is_settled(about).then(|| Stamp::of(about));
        let mut blocks = Vec::new();
        Rc::clone(&self.reader).read(&file, about.len(), &mut |block, hash| {
            if !block.bytes.is_empty() {
                hasher.add(block.index, &hash);
                blocks.push((block.index, shorten(&hash)));
            }
            self.advance(0)
        })?;
        if !old
            .blocks
            .iter()
            .map(|block| (block.index, block.hash))
            .eq(blocks)
        {
            return Ok(None);
        }

        hasher.finish(&mut self.sent.hashes);
        self.taken_names.insert(key);
        self.advance(disk_usage(about))?;
        (self.emit)(Entry::Link(wire::HardLink {
            name: name.to_vec(),
            first: path.as_os_str().as_bytes().to_vec(),
        }))?;
        Ok(Some(SentFile {
            stamp,
            ..old.clone()
        }))
    }

    /// Reads a file, and emits what the target lacks. A copy that needs nothing is left alone, so that the target's hash of
    /// it stays valid.
    fn emit_changed_blocks(
        &mut self,
        node: &Node,
        name: Vec<u8>,
        old: Option<&SentFile>,
        sends_pages: bool,
    ) -> io::Result<SentFile> {
        let (file, about) = (node.open()?, &node.about);
        let mut hasher = FileHasher::start(&file, about, &mut self.open_files);
        let mut new = SentFile {
            stamp: file_times::is_settled(about).then(|| Stamp::of(about)),
            ..SentFile::default()
        };

        let mut opening = Some(if old.is_some() {
            Entry::Patch(name.clone())
        } else {
            Entry::Create(name.clone())
        });
        let mut emit_inside = |walker: &mut Self, entry| {
            if let Some(opening) = opening.take() {
                (walker.emit)(opening)?;
            }
            (walker.emit)(entry)
        };

        self.read_blocks(
            &file,
            about,
            &Rc::clone(&self.reader),
            |walker, block, hash| {
                let index = block.index;
                hasher.add(index, &hash);
                let hash = shorten(&hash);
                let known = old.and_then(|old| old.block(index));
                if let Some(same) = known.filter(|known| known.hash == hash) {
                    new.blocks.push(same.clone());
                    return Ok(());
                }

                let pages = PageHashes::of(if sends_pages { block.bytes } else { &[] });
                let parts = match known {
                    Some(known) => pages.changes(&known.pages, block),
                    None => vec![block.to_wire()],
                };
                new.blocks.push(SentBlock { index, hash, pages });
                let mut entries = parts.into_iter().map(Entry::Block);
                entries.try_for_each(|entry| emit_inside(walker, entry))
            },
        )?;
        hasher.finish(&mut self.sent.hashes);

        // These have become zeros.
        let old_blocks = old.iter().flat_map(|old| &old.blocks);
        for gone in old_blocks.filter(|block| new.block(block.index).is_none()) {
            let zeros = wire::FileBlock {
                index: gone.index,
                ..wire::FileBlock::default()
            };
            emit_inside(self, Entry::Block(zeros))?;
        }

        let wire = attributes_of_open(about, &file)?;
        new.attributes = Some(hash(&wire.encode_to_vec()));
        match opening {
            Some(_) if old.is_some_and(|old| old.attributes == new.attributes) => {
                (self.emit)(Entry::Keep(name))?;
            }
            opening => {
                let mut entries = opening.into_iter().chain([Entry::Close(wire)]);
                entries.try_for_each(&mut *self.emit)?;
            }
        }
        Ok(new)
    }
}

/// What the content of a file counts for in the progress.
fn disk_usage(about: &Metadata) -> u64 {
    about.len().min(about.blocks().saturating_mul(512))
}

fn attributes_of_open(about: &Metadata, file: &File) -> io::Result<wire::FileAttributes> {
    let xattrs = Attributes::default().with_xattrs(file, is_copied)?.xattrs;
    Ok(attributes(about, xattrs))
}

fn attributes(about: &Metadata, xattrs: Xattrs) -> wire::FileAttributes {
    let extended = xattrs.into_iter();
    let extended = extended.map(|(name, value)| wire::ExtendedAttribute { name, value });
    wire::FileAttributes {
        mode: about.mode(),
        uid: about.uid(),
        gid: about.gid(),
        modified_seconds: about.mtime(),
        modified_nanos: about.mtime_nsec(),
        size: if about.is_file() { about.len() } else { 0 },
        extended: extended.collect(),
    }
}
