//! Reads a volume as a sequence of entries, for its size, its digest or a transfer.

use std::collections::HashMap;
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use aws_lc_rs::digest::{Context, SHA256};
use prost::Message;
use rustix::fs::SeekFrom;
use rustix::io::Errno;
use skep_fs::attributes::{Attributes, Xattrs};
use skep_fs::walk::{Node, Visit};
use skep_proto::wire::v1::volume_entry::Entry;
use skep_proto::wire::{v1, v2};
use tokio_util::sync::CancellationToken;

use super::{BLOCK, interrupted, is_copied};
use crate::volumes::error::IoContext;
use crate::volumes::moving::Stage;
use crate::volumes::record::{Record, VolumeDir};
use crate::volumes::{VolumeError, Volumes};

/// A chunk is sent once it has this many bytes.
const CHUNK: usize = 256 << 10;
/// What an entry counts for in the progress, besides its content.
pub(super) const ENTRY_COST: u64 = 256;
/// The times of a file that changed less than this many seconds ago may stay the same after another write.
const TIME_RESOLUTION: i64 = 2;

/// The progress of a transfer.
#[derive(Default)]
pub(crate) struct Pass {
    pub(crate) done: AtomicU64,
    pub(crate) total: AtomicU64,
    pub(crate) sent: AtomicU64,
    pub(crate) verifying: AtomicBool,
    pub(crate) cancelled: CancellationToken,
}

/// What the target has, by hash of the path. Hashes are short because the digest of the whole volume is the proof.
#[derive(Default)]
pub(crate) struct Sent(HashMap<u128, SentFile>);

#[derive(Clone, Default)]
struct SentFile {
    /// A hash of its inode, size and times, if a change would show in them.
    stamp: Option<u128>,
    /// The index and hash of each block that is not all zeros, ascending.
    blocks: Vec<(u64, u128)>,
}

impl Sent {
    /// Adds a block that the target has listed. A wrong or missing one makes the verification fail at worst.
    pub(crate) fn add(&mut self, block: &v2::BlockHash) {
        let hash = |bytes: &[u8]| bytes.try_into().ok().map(u128::from_be_bytes);
        if let Some((path, content)) = hash(&block.path_hash).zip(hash(&block.content_hash)) {
            let file = self.0.entry(path).or_default();
            file.blocks.push((block.index, content));
        }
    }

    /// Makes the next pass read every file.
    pub(crate) fn distrust_times(&mut self) {
        self.0.values_mut().for_each(|file| file.stamp = None);
    }
}

pub(super) fn hash(bytes: &[u8]) -> u128 {
    let digest = aws_lc_rs::digest::digest(&SHA256, bytes);
    u128::from_be_bytes(digest.as_ref().first_chunk().copied().unwrap_or_default())
}

/// Returns the record of a volume, if it may be sent.
fn check_sendable(dir: &VolumeDir, request: &v1::SendVolumeRequest) -> Result<Record, VolumeError> {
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

/// Sends what differs from `before`, and returns what the target has afterwards.
pub(crate) fn send(
    volumes: &Volumes,
    request: &v1::SendVolumeRequest,
    before: &Sent,
    pass: &Pass,
    emit: &mut dyn FnMut(v1::VolumeChunk) -> io::Result<()>,
) -> Result<Sent, VolumeError> {
    let (root, record) = volumes.locked(&request.name, |dir| {
        Ok((dir.content(), check_sendable(dir, request)?))
    })?;
    let mut own_digest = None;
    let all = || {
        pass.verifying.store(false, Ordering::Relaxed);
        pass.done.store(0, Ordering::Relaxed);
        let bytes = measure(&root, &pass.cancelled)?;
        pass.total.store(bytes, Ordering::Relaxed);
        let header = v1::VolumeHeader {
            id: request.id,
            name: request.name.clone(),
            labels: record.labels,
            bytes,
        };
        emit(v1::VolumeChunk {
            header: Some(header),
            entries: Vec::new(),
        })?;
        let (mut entries, mut size) = (Vec::new(), 0);
        let mut push = |entry: Entry, flush: bool| {
            if let Entry::Block(block) = &entry {
                pass.sent
                    .fetch_add(block.bytes.len().try_into().unwrap_or(0), Ordering::Relaxed);
            }
            size += entry.encoded_len();
            entries.push(v1::VolumeEntry { entry: Some(entry) });
            if !flush && size < CHUNK {
                return Ok(());
            }
            size = 0;
            emit(v1::VolumeChunk {
                header: None,
                entries: std::mem::take(&mut entries),
            })
        };
        let progress = (&pass.done, &pass.cancelled);
        let sent = walk(&root, Purpose::Send(before), progress, &mut |entry| {
            push(entry, false)
        })?;
        push(Entry::Verify(request.verify), true)?;
        if request.verify {
            pass.verifying.store(true, Ordering::Relaxed);
            let own = digest(&root, progress)?;
            push(Entry::Digest(own.clone()), true)?;
            own_digest = Some(own);
        }
        Ok::<_, io::Error>(sent)
    };
    let sent = all().doing("send", &root)?;
    if let Some(digest) = own_digest {
        volumes.locked(&request.name, |dir| {
            dir.note_digest(request.id, &digest);
            Ok(())
        })?;
    }
    Ok(sent)
}

/// Returns the disk space that a tree needs.
pub(super) fn measure(root: &Path, cancelled: &CancellationToken) -> io::Result<u64> {
    let bytes = AtomicU64::default();
    walk(root, Purpose::Measure, (&bytes, cancelled), &mut |_| Ok(()))?;
    Ok(bytes.into_inner())
}

/// Returns the SHA-256 of a tree's entries. Times count in whole seconds, because some file systems store no more.
pub(super) fn digest(
    root: &Path,
    progress: (&AtomicU64, &CancellationToken),
) -> io::Result<Vec<u8>> {
    let mut context = Context::new(&SHA256);
    walk(root, Purpose::Digest, progress, &mut |mut entry| {
        if let Entry::Leave(attributes)
        | Entry::Close(attributes)
        | Entry::Special(v1::SpecialFile {
            attributes: Some(attributes),
            ..
        }) = &mut entry
        {
            attributes.modified_nanos = 0;
        }
        context.update(&v1::VolumeEntry { entry: Some(entry) }.encode_length_delimited_to_vec());
        Ok(())
    })?;
    Ok(context.finish().as_ref().to_vec())
}

#[derive(Clone, Copy)]
enum Purpose<'a> {
    /// Opens no file.
    Measure,
    /// Emits all content.
    Digest,
    /// Emits the content that differs from an earlier pass.
    Send(&'a Sent),
}

struct Walker<'a> {
    purpose: Purpose<'a>,
    done: &'a AtomicU64,
    cancelled: &'a CancellationToken,
    emit: &'a mut dyn FnMut(Entry) -> io::Result<()>,
    sent: Sent,
}

fn walk<'a>(
    root: &Path,
    purpose: Purpose<'a>,
    (done, cancelled): (&'a AtomicU64, &'a CancellationToken),
    emit: &'a mut dyn FnMut(Entry) -> io::Result<()>,
) -> io::Result<Sent> {
    done.store(0, Ordering::Relaxed);
    let mut walker = Walker {
        purpose,
        done,
        cancelled,
        emit,
        sent: Sent::default(),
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
                Entry::Link(v1::HardLink { name, first })
            }
            Visit::Special => {
                // Both nodes must compute the same digest, and earlier versions leave these out of it.
                let xattrs = match self.purpose {
                    Purpose::Send(_) => node.xattrs(is_copied)?,
                    Purpose::Measure | Purpose::Digest => Xattrs::new(),
                };
                Entry::Special(v1::SpecialFile {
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
        let (path, about) = (&node.path, &node.about);
        let mut left = about.len().min(about.blocks().saturating_mul(512));
        let key = hash(path.as_os_str().as_bytes());
        let before = match self.purpose {
            Purpose::Measure => return self.advance(left),
            Purpose::Digest => None,
            Purpose::Send(before) => before.0.get(&key),
        };
        let mut now = SentFile {
            stamp: stamp(about),
            blocks: Vec::new(),
        };
        if let Some(before) = before.filter(|it| it.stamp.is_some() && it.stamp == now.stamp) {
            self.sent.0.insert(key, before.clone());
            (self.emit)(Entry::Keep(name))?;
            return self.advance(left);
        }
        let file = node.open()?;
        (self.emit)(if before.is_some() {
            Entry::Patch(name)
        } else {
            Entry::Create(name)
        })?;
        let (old, remembers) = (
            before.map_or(&[][..], |it| &it.blocks),
            matches!(self.purpose, Purpose::Send(_)),
        );
        let mut offset = 0;
        while let Some(block) = next_block(&file, &mut offset, about.len())? {
            let step = left.min(BLOCK);
            left -= step;
            self.advance(step)?;
            if block.bytes.is_empty() {
                continue;
            }
            let known = remembers.then(|| (block.index, hash(&block.bytes)));
            now.blocks.extend(known);
            if known.is_none_or(|it| old.binary_search(&it).is_err()) {
                (self.emit)(Entry::Block(block))?;
            }
        }
        for (index, _) in old {
            if now.blocks.binary_search_by_key(index, |it| it.0).is_err() {
                (self.emit)(Entry::Block(v1::FileBlock {
                    index: *index,
                    bytes: Vec::new(),
                }))?;
            }
        }
        if remembers {
            self.sent.0.insert(key, now);
        }
        (self.emit)(Entry::Close(attributes_of_open(about, &file)?))?;
        self.advance(left)
    }
}

/// Reads the next block that is no hole. A block of zeros has no bytes.
pub(super) fn next_block(
    file: &File,
    offset: &mut u64,
    size: u64,
) -> io::Result<Option<v1::FileBlock>> {
    let index = match rustix::fs::seek(file, SeekFrom::Data(*offset)) {
        Err(Errno::NXIO) => return Ok(None),
        data => data? / BLOCK,
    };
    let start = index * BLOCK;
    if start >= size {
        return Ok(None);
    }
    *offset = start.saturating_add(BLOCK);
    let mut bytes = vec![0; usize::try_from(BLOCK.min(size - start)).map_err(io::Error::other)?];
    match file.read_exact_at(&mut bytes, start) {
        // The file was truncated meanwhile, so the next pass reads it again.
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        other => other?,
    }
    if bytes.first() == Some(&0) && bytes[1..] == bytes[..bytes.len() - 1] {
        bytes.clear();
    }
    Ok(Some(v1::FileBlock { index, bytes }))
}

fn stamp(about: &Metadata) -> Option<u128> {
    let now = i64::try_from(crate::node::clock::wall_now().unix_millis() / 1000).ok()?;
    let identity = [about.dev(), about.ino(), about.len()].map(u64::to_be_bytes);
    let times = [
        about.mtime(),
        about.mtime_nsec(),
        about.ctime(),
        about.ctime_nsec(),
    ]
    .map(i64::to_be_bytes);
    (now.saturating_sub(about.ctime()) > TIME_RESOLUTION)
        .then(|| hash(&[identity.concat(), times.concat()].concat()))
}

fn attributes_of_open(about: &Metadata, file: &File) -> io::Result<v1::FileAttributes> {
    let xattrs = Attributes::default().with_xattrs(file, is_copied)?.xattrs;
    Ok(attributes(about, xattrs))
}

fn attributes(about: &Metadata, xattrs: Xattrs) -> v1::FileAttributes {
    let extended = xattrs.into_iter();
    let extended = extended.map(|(name, value)| v1::ExtendedAttribute { name, value });
    v1::FileAttributes {
        mode: about.mode(),
        uid: about.uid(),
        gid: about.gid(),
        modified_seconds: about.mtime(),
        modified_nanos: about.mtime_nsec(),
        size: if about.is_file() { about.len() } else { 0 },
        extended: extended.collect(),
    }
}
