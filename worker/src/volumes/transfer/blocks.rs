//! Lists the blocks that an incoming volume has already, so that the source sends only the others.
//!
//! The list comes from the content on disk. So it is right after a crash, and no change hides behind equal times.

use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::rc::Rc;

use rustix::fs::FallocateFlags;
use rustix::io::Errno;
use skep_fs::walk::{Node, Visit, by_descriptor};
use skep_proto::wire;

use super::hashes::hash;
use super::pages::PageHashes;
use super::parallel::BlockReader;
use super::read::ENTRY_COST;
use super::write::ZERO_PAGE;
use super::{BLOCK, interrupted};
use crate::volumes::error::IoContext;
use crate::volumes::moving::Stage;
use crate::volumes::{VolumeError, Volumes};

/// A response is sent after this many examined bytes, which shows progress, and with this many blocks at most.
const BATCH_BYTES: u64 = 16 << 20;
const BATCH_BLOCKS: usize = 1024;

/// Emits the hashes of an incoming volume's blocks.
pub(crate) fn list(
    volumes: &Volumes,
    request: &wire::ListBlocksRequest,
    emit: &mut dyn FnMut(wire::ListBlocksResponse) -> io::Result<()>,
) -> Result<(), VolumeError> {
    volumes.transferring(&request.name, || {
        let root = volumes.locked(&request.name, |dir| match dir.stage(request.id)? {
            Some(Stage::Arriving) => Ok(dir.content()),
            _ => Err(interrupted()).doing("read", &dir.root),
        })?;
        list_tree(&root, emit)
    })
}

/// Like [`list`], for any directory that a transfer is about to patch.
pub(in crate::volumes) fn list_tree(
    root: &Path,
    emit: &mut dyn FnMut(wire::ListBlocksResponse) -> io::Result<()>,
) -> Result<(), VolumeError> {
    let mut lister = Lister {
        emit,
        reader: Rc::new(BlockReader::new(hash)),
        blocks: Vec::new(),
        done: 0,
        reported: 0,
    };
    Node::directory(root)
        .and_then(|root| super::visit(root, &mut |node, visit| lister.visit(node, visit)))
        .and_then(|()| lister.flush())
        .doing("read", root)
}

struct Lister<'a> {
    emit: &'a mut dyn FnMut(wire::ListBlocksResponse) -> io::Result<()>,
    reader: Rc<BlockReader<u128>>,
    blocks: Vec<wire::BlockHash>,
    done: u64,
    /// The value of `done` in the last response.
    reported: u64,
}

impl Lister<'_> {
    fn advance(&mut self, bytes: u64) -> io::Result<()> {
        self.done += bytes;
        if self.done - self.reported < BATCH_BYTES && self.blocks.len() < BATCH_BLOCKS {
            return Ok(());
        }
        self.flush()
    }

    fn flush(&mut self) -> io::Result<()> {
        self.reported = self.done;
        (self.emit)(wire::ListBlocksResponse {
            blocks: std::mem::take(&mut self.blocks),
            done: self.done,
            accepts_pages: true,
        })
    }

    fn visit(&mut self, node: &Node, visit: Visit<'_>) -> io::Result<()> {
        match visit {
            Visit::File => self.file(node),
            Visit::Leave => Ok(()),
            // An unlisted name is created anew, so a transfer never patches one file under two names.
            Visit::Enter | Visit::Link(_) | Visit::Special => self.advance(ENTRY_COST),
        }
    }

    /// Also turns pages of zeros into holes, as a transfer does: the source may have a hole where this copy has none.
    fn file(&mut self, node: &Node) -> io::Result<()> {
        let (path, handle, about) = (&node.path, &node.handle, &node.about);
        let mut options = File::options();
        let file = options.read(true).write(true).open(by_descriptor(handle))?;
        let path_hash = hash(path.as_os_str().as_bytes()).to_be_bytes();
        let (page_size, mut data_end) = (ZERO_PAGE.len() as u64, 0);
        Rc::clone(&self.reader).read(&file, about.len(), &mut |block, content| {
            for (number, page) in (0u64..).zip(block.bytes.chunks(ZERO_PAGE.len())) {
                if *page != ZERO_PAGE[..page.len()] {
                    let start = block.index * BLOCK + number * page_size;
                    free_zeros(&file, data_end, start)?;
                    data_end = start + page_size;
                }
            }
            if !block.bytes.is_empty() {
                self.blocks.push(wire::BlockHash {
                    path_hash: path_hash.to_vec(),
                    index: block.index,
                    content_hash: content.to_be_bytes().to_vec(),
                    page_hashes: PageHashes::of(block.bytes).to_wire(),
                });
            }
            self.advance(BLOCK.min(about.len()))
        })?;
        free_zeros(&file, data_end, about.len().next_multiple_of(page_size))?;
        self.advance(ENTRY_COST)
    }
}

/// Makes a hole of a range that is all zeros, where the file system has holes.
fn free_zeros(file: &File, start: u64, end: u64) -> io::Result<()> {
    if start >= end {
        return Ok(());
    }
    let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    match rustix::fs::fallocate(file, flags, start, end - start) {
        Err(Errno::OPNOTSUPP) => Ok(()),
        other => Ok(other?),
    }
}
