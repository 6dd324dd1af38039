//! Builds images from Dockerfiles.
//!
//! The decisions are pure: `dockerfile` parses, `graph` finds the stages to build, `plan` turns an instruction into a
//! change of the configuration or an action, and `key` names an action's result. `stage` carries the actions out:
//! `copy` writes a layer straight from its sources, and `run` commits the changes of a container. Every layer goes into
//! the image store, which is also the cache.

mod add;
mod budget;
mod builder;
mod cache_from;
mod cache_mounts;
mod changes;
pub mod context;
mod copy;
mod dockerfile;
mod error;
mod expand;
pub mod git;
mod graph;
mod ignore;
mod job;
mod key;
mod limits;
mod options;
mod pattern;
mod plan;
mod repeats;
mod run;
mod scratch;
mod selection;
mod squash;
mod stage;
mod text;
mod transfer;
mod view;

pub use builder::{Builder, BuilderPaths};
pub use cache_mounts::CacheMount;
pub use changes::ApplyChanges;
pub use error::BuildError;
pub use graph::base_images;
pub use ignore::Ignore;
pub use limits::Limits;
pub use options::{BaseImages, Context, Endpoint, Event, Network, Networks, Options};

#[cfg(test)]
mod tests;
#[cfg(test)]
#[path = "../../src/unpack_tests.rs"]
mod unpack_tests;
