//! What the source of a transfer knows about the target's copy.

use std::collections::HashMap;

use skep_proto::wire;

use super::hashes::{FileHashes, Stamp};
use super::pages::PageHashes;

/// What the source remembers of a pass.
#[derive(Default)]
pub(crate) struct Sent {
    /// What the target has, by hash of the path. Hashes are short because the digest of the whole volume is the proof.
    pub(super) files: HashMap<u128, SentFile>,
    /// Of the source's own files.
    pub(super) hashes: FileHashes,
    /// The target has said that it takes parts of a block.
    pub(super) accepts_pages: bool,
}

#[derive(Clone, Default)]
pub(super) struct SentFile {
    /// Its stamp, if a write would change that. One through a mapping may not.
    pub(super) stamp: Option<Stamp>,
    /// A hash of its attributes, if this node has sent them.
    pub(super) attributes: Option<u128>,
    /// The blocks that are not all zeros, ascending.
    pub(super) blocks: Vec<SentBlock>,
}

#[derive(Clone)]
pub(super) struct SentBlock {
    pub(super) index: u64,
    pub(super) hash: u128,
    pub(super) pages: PageHashes,
}

impl SentFile {
    pub(super) fn block(&self, index: u64) -> Option<&SentBlock> {
        let found = self
            .blocks
            .binary_search_by_key(&index, |block| block.index);
        self.blocks.get(found.ok()?)
    }
}

impl Sent {
    /// Adds the blocks that the target has listed. A wrong or missing one makes the verification fail at worst.
    pub(crate) fn add(&mut self, listed: &wire::ListBlocksResponse) {
        self.accepts_pages = listed.accepts_pages;
        let read = |bytes: &[u8]| bytes.try_into().ok().map(u128::from_be_bytes);
        for block in &listed.blocks {
            if let Some((path, hash)) = read(&block.path_hash).zip(read(&block.content_hash)) {
                self.files.entry(path).or_default().blocks.push(SentBlock {
                    index: block.index,
                    hash,
                    pages: PageHashes::from_wire(&block.page_hashes),
                });
            }
        }
    }

    /// Makes the next pass read every file.
    pub(crate) fn distrust_times(&mut self) {
        for file in self.files.values_mut() {
            (file.stamp, file.attributes) = (None, None);
        }
    }

    /// Makes the next pass send every file.
    pub(crate) fn forget(&mut self) {
        self.files.clear();
        self.hashes = FileHashes::default();
    }
}
