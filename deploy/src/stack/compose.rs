//! Reads compose files: schema 3.x and the Compose Specification.
//!
//! A file goes through `parse` → `keys` (rejects unknown ones) → `interpolate` → `canonical` (long forms) → `extend` →
//! `merge` with the other files → `project` (profiles, service environment, references, order) → `write`. Every value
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
pub mod tree;
mod uninterpolated;
mod variables;
mod write;

pub use canonical::BUILD_DIRECTORY;
pub use input::{ProjectEnv, Request};
pub use load::Project;
pub use order::order;
pub(crate) use route::route_text;
