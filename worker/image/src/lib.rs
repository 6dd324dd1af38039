//! A node's image store: content-addressed, unpacked once, and overlaid for each container.
//!
//! Nothing unverified is ever used: a blob is committed only if its content matches its digest, a layer only if its
//! stream matches its diff id, an image only if all its parts are present. This module does not choose which image
//! runs: it maps a digest to directories.

mod archive;
mod blob;
mod budget;
mod built_in;
mod commit;
mod compat;
mod compress;
mod config;
mod damage;
mod decompress;
mod describe;
mod docker;
mod error;
mod fetch;
mod files;
mod gc;
mod hasher;
mod image_lease;
mod implied;
mod import;
mod layer;
mod layer_cache;
pub mod layer_tar;
mod layout;
mod manifest;
mod names;
mod outgoing;
mod platform;
mod progress;
mod pulls;
mod recover;
pub mod registry;
pub mod retry;
mod rootfs;
mod save;
mod slots;
mod store;
mod stream_unpack;
pub mod unpack;
mod variant;

pub use archive::Loaded;
pub use commit::Layer;
pub use config::{ImageConfig, ImageHealth, ImportNote};
pub use decompress::Decompressor;
pub use describe::{DiskUse, Step};
pub use error::ImageError;
pub use fetch::{BlobStream, ContentRef, Source};
pub use gc::Collected;
pub use layer_cache::{CacheEntry, CachedLayer};
pub use outgoing::Outgoing;
pub use platform::ImagePlatform;
pub use progress::{LayerState, Progress};
pub use pulls::PulledImage;
pub use rootfs::Rootfs;
pub use skep_proto::image::familiar;
pub use store::{Store, StoredImage};

#[cfg(test)]
mod archive_tests;
#[cfg(test)]
mod commit_tests;
#[cfg(test)]
mod crash;
#[cfg(test)]
mod crash_tests;
#[cfg(test)]
mod fetch_tests;
#[cfg(test)]
mod full_disk_tests;
#[cfg(test)]
mod samples;
#[cfg(test)]
mod store_tests;
#[doc(hidden)]
pub use crate::compat::in_root::*;
