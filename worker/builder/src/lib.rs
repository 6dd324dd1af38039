//! Builds images from Dockerfiles.
//!
//! The decisions are pure: `dockerfile` parses, `graph` finds the stages to build, `plan` turns an instruction into a
//! change of the configuration or an action, and `key` names an action's result. `stage` carries the actions out:
//! `copy` writes a layer straight from its sources, and `run` commits the changes of a container. Every layer goes into
//! the image store, which is also the cache.

mod add;
mod builder;
mod cache_mounts;
pub mod context;
mod copy;
mod dockerfile;
mod error;
mod expand;
mod graph;
mod ignore;
mod job;
mod key;
mod options;
mod pattern;
mod plan;
mod run;
mod scratch;
mod stage;
mod text;
mod view;

pub use builder::{Builder, BuilderPaths};
pub use error::BuildError;
pub use graph::base_images;
pub use ignore::Ignore;
pub use options::{BaseImages, Context, Event, Network, Options};

#[cfg(test)]
mod tests;
#[cfg(test)]
mod unpack_tests;
