//! Builds images from Dockerfiles.
//!
//! The decisions are pure: `dockerfile` parses, `graph` finds the stages to build, `plan` turns an instruction into a
//! change of the configuration or an action, and `key` names an action's result. `stage` carries the actions out:
//! `copy` writes a layer straight from its sources, and `run` commits the changes of a container. Every layer goes into
//! the image store, which is also the cache.

#![cfg_attr(
    not(feature = "steps"),
    expect(dead_code, reason = "only the steps read most of a Dockerfile")
)]

mod arguments;
mod budget;
pub mod context;
mod dockerfile;
mod error;
mod expand;
pub mod git;
mod graph;
mod ignore;
mod limits;
mod needed;
mod options;
mod pattern;
mod scratch;
mod text;
mod waiter;

#[cfg(feature = "steps")]
mod add;
#[cfg(feature = "steps")]
mod builder;
#[cfg(feature = "steps")]
mod cache_from;
#[cfg(feature = "steps")]
mod cache_mounts;
#[cfg(feature = "steps")]
mod changes;
#[cfg(feature = "steps")]
mod copy;
#[cfg(feature = "steps")]
mod job;
#[cfg(feature = "steps")]
mod key;
#[cfg(feature = "steps")]
mod plan;
#[cfg(feature = "steps")]
mod receive;
#[cfg(feature = "steps")]
mod repeats;
#[cfg(feature = "steps")]
mod run;
#[cfg(feature = "steps")]
mod selection;
#[cfg(feature = "steps")]
mod squash;
#[cfg(feature = "steps")]
mod stage;
#[cfg(feature = "steps")]
mod transfer;
#[cfg(feature = "steps")]
mod view;

pub use error::BuildError;
pub use graph::base_images;
pub use ignore::Ignore;
pub use limits::Limits;
pub use needed::Needed;
pub use options::{BaseImages, Context, Endpoint, Event, Network, Networks, Options};

#[cfg(feature = "steps")]
pub use builder::{Builder, BuilderPaths};
#[cfg(feature = "steps")]
pub use cache_mounts::CacheMount;
#[cfg(feature = "steps")]
pub use changes::ApplyChanges;

#[cfg(test)]
mod tests;
#[cfg(test)]
#[path = "../../src/unpack_tests.rs"]
mod unpack_tests;
