//! Finds the pages of a block that have changed. A database changes a few in every block, so whole blocks would send most of it.
//!
//! The hashes are short and fast. A collision makes the verification fail, and the volume is sent again.

use std::sync::Arc;

use skep_proto::wire;
use xxhash_rust::xxh3::xxh3_64;

use super::BLOCK;
use super::parallel::Block;

/// The page of SQLite, and the smallest hole that common file systems store.
pub(super) const PAGE: usize = 4096;
/// The hashes take a 512th of a volume's size in memory. Of a larger volume, whole blocks are sent.
pub(super) const MAX_PAGED_BYTES: u64 = 128 << 30;
pub(crate) const MAX_PAGED_BLOCKS: u64 = MAX_PAGED_BYTES / BLOCK;

/// The hash of each page of a block. It is empty if they are not known.
#[derive(Clone, Default)]
pub(super) struct PageHashes(Arc<[u64]>);

impl PageHashes {
    pub(super) fn of(block: &[u8]) -> Self {
        // Most files are that small, and the hash of their block says the same.
        if block.len() <= PAGE {
            return Self::default();
        }
        Self(block.chunks(PAGE).map(xxh3_64).collect())
    }

    /// Reads the hashes that a target has listed.
    pub(super) fn from_wire(hashes: &[u64]) -> Self {
        if hashes.is_empty() || hashes.len() as u64 > BLOCK / PAGE as u64 {
            return Self::default();
        }
        Self(hashes.into())
    }

    pub(super) fn to_wire(&self) -> Vec<u64> {
        self.0.to_vec()
    }

    /// Returns the parts of `block`, which has these hashes, that differ from a block with the hashes `old`.
    pub(super) fn changes(&self, old: &Self, block: Block<'_>) -> Vec<wire::FileBlock> {
        if self.0.is_empty() || old.0.is_empty() {
            return vec![block.to_wire()];
        }

        let mut parts: Vec<wire::FileBlock> = Vec::new();
        let offsets = (0_u32..).step_by(PAGE);
        for ((number, page), offset) in block.bytes.chunks(PAGE).enumerate().zip(offsets) {
            if self.0.get(number) == old.0.get(number) {
                continue;
            }
            match parts.last_mut() {
                Some(part) if part.offset as usize + part.bytes.len() == offset as usize => {
                    part.bytes.extend_from_slice(page);
                }
                _ => parts.push(wire::FileBlock {
                    index: block.index,
                    offset,
                    bytes: page.to_vec(),
                }),
            }
        }
        parts
    }
}
