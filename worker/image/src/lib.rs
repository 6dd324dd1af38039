//! A node's image store: content-addressed, unpacked once, and overlaid for each container.
//!
//! Nothing unverified is ever used: a blob is committed only if its content matches its digest, a layer only if its
//! stream matches its diff id, an image only if all its parts are present. This module does not choose which image
//! runs: it maps a digest to directories.

#![cfg_attr(
    not(feature = "store"),
    expect(dead_code, reason = "only the store calls some functions")
)]

pub mod layer_tar;
mod platform;

#[cfg(feature = "store")]
mod archive;
#[cfg(feature = "store")]
mod blob;
#[cfg(feature = "store")]
mod budget;
#[cfg(feature = "store")]
mod built_in;
#[cfg(feature = "store")]
mod commit;
#[cfg(feature = "store")]
mod compress;
#[cfg(feature = "store")]
mod config;
#[cfg(feature = "store")]
mod damage;
#[cfg(feature = "store")]
mod decompress;
#[cfg(feature = "store")]
mod describe;
#[cfg(feature = "store")]
mod error;
#[cfg(feature = "store")]
mod fetch;
#[cfg(feature = "store")]
mod files;
#[cfg(feature = "store")]
mod gc;
#[cfg(feature = "store")]
mod hasher;
#[cfg(feature = "store")]
mod image_lease;
#[cfg(feature = "store")]
mod implied;
#[cfg(feature = "store")]
mod import;
#[cfg(feature = "store")]
mod layer;
#[cfg(feature = "store")]
mod layer_cache;
#[cfg(feature = "store")]
mod manifest;
#[cfg(feature = "store")]
mod names;
#[cfg(feature = "store")]
mod outgoing;
#[cfg(feature = "store")]
mod progress;
#[cfg(feature = "store")]
mod pulls;
#[cfg(feature = "store")]
mod recover;
mod reference;
#[cfg(feature = "store")]
pub mod registry;
#[cfg(feature = "store")]
mod replaced;
#[cfg(feature = "store")]
pub mod retry;
#[cfg(feature = "store")]
mod rootfs;
#[cfg(feature = "store")]
mod roots;
#[cfg(feature = "store")]
mod save;
#[cfg(feature = "store")]
mod select;
#[cfg(feature = "store")]
mod slots;
#[cfg(feature = "store")]
mod store;
#[cfg(feature = "store")]
mod stream_unpack;
#[cfg(feature = "store")]
pub mod unpack;
#[cfg(feature = "store")]
mod variant;

/// Image references and credential helpers.
#[cfg(not(feature = "store"))]
pub mod registry {
    mod credential_helper;

    pub use crate::reference::{DEFAULT_REGISTRY, Reference, ReferenceError, normal};
    pub use credential_helper::CredentialHelper;
}

pub use platform::ImagePlatform;
pub use skep_proto::image::familiar;

#[cfg(feature = "store")]
pub use archive::Loaded;
#[cfg(feature = "store")]
pub use config::{ImageConfig, ImageHealth, ImportNote};
#[cfg(feature = "store")]
pub use decompress::Decompressor;
#[cfg(feature = "store")]
pub use describe::{DiskUse, Step};
#[cfg(feature = "store")]
pub use error::ImageError;
#[cfg(feature = "store")]
pub use fetch::{BlobStream, ContentRef, Source};
#[cfg(feature = "store")]
pub use gc::Collected;
#[cfg(feature = "store")]
pub use layer_cache::{CacheEntry, CachedLayer};
#[cfg(feature = "store")]
pub use outgoing::Outgoing;
#[cfg(feature = "store")]
pub use progress::{LayerState, Progress};
#[cfg(feature = "store")]
pub use pulls::PulledImage;
#[cfg(feature = "store")]
pub use rootfs::Rootfs;
#[cfg(feature = "store")]
pub use roots::Layer;
#[cfg(feature = "store")]
pub use store::{Store, StoredImage};

#[cfg(test)]
mod tests;
