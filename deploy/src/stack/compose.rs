//! Reads compose files: schema 3.x and the Compose Specification.
//!
//! A file goes through `parse` → `keys` (rejects unknown ones) → `tags` → `interpolate` → `canonical` (long forms) →
//! `include` → `extend` → `merge` with the other files → `project` (profiles, references, order) → `write`. Every value
//! keeps its source location, so errors name the file, line and column.

mod budget;
mod canonical;
mod input;
mod interpolate;
mod keys;
mod load;
mod merge;
mod order;
mod parse;
mod project;
mod route;
mod service_files;
mod tags;
pub mod tree;
mod uninterpolated;
mod variables;
mod write;

pub use input::{ProjectEnv, Request};
pub(in crate::stack) use load::Contents;
pub use load::Project;
pub use order::order;
pub(crate) use route::route_text;
