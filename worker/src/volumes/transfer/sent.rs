//! What the source of a transfer knows about the target's copy.

use std::collections::HashMap;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use skep_fs::walk::Node;
use skep_proto::wire;

use super::hashes::{FileHashes, Stamp, hash};
use super::pages::PageHashes;

/// A smaller file is sent again after a rename, which saves the memory for its name.
pub(super) const MIN_RENAMED_SIZE: u64 = 256 << 10;

/// What the source remembers of a pass.
#[derive(Default)]
pub(crate) struct Sent {
    /// What the target has, by hash of the path. Hashes are short because the digest of the whole volume is the proof.
    pub(super) files: HashMap<u128, SentFile>,
    /// The paths of the larger ones, by what a rename keeps: the directory and the attributes.
    paths: HashMap<u128, PathBuf>,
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

fn rename_key(node: &Node, attributes: u128) -> u128 {
    let directory = node.path.parent().unwrap_or(Path::new(""));
    hash(&[&attributes.to_be_bytes(), directory.as_os_str().as_bytes()].concat())
}

impl Sent {
    /// Lets the next pass find a file under another name.
    pub(super) fn note_name(&mut self, node: &Node, file: &SentFile) {
        if let Some(attributes) = file.attributes
            && node.about.len() >= MIN_RENAMED_SIZE
        {
            self.paths
                .insert(rename_key(node, attributes), node.path.clone());
        }
    }

    /// Returns a file that the target has in the directory of `node`, with these attributes.
    pub(super) fn lookalike(&self, node: &Node, attributes: u128) -> Option<(&Path, &SentFile)> {
        let path = self.paths.get(&rename_key(node, attributes))?;
        let file = self.files.get(&hash(path.as_os_str().as_bytes()))?;
        (file.attributes == Some(attributes)).then_some((path, file))
    }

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
