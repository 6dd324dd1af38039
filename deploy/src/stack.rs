//! Stacks: from compose files to specs, and from the cluster's current state to a plan of changes.
//!
//! `compose` reads files into one canonical tree, `convert` turns it into specs, and `plan` compares those with the
//! cluster. These are pure: files are read through [`ProjectEnv`]. [`apply`] calls the cluster.

mod ambiguity;
pub mod apply;
mod blanks;
mod compose;
mod convert;
mod desired;
mod location;
mod plan;
mod renames;
mod validate;

pub(crate) use compose::tree::{Entry, Map, Node, Value};
pub use compose::{Project, ProjectEnv, Request};
pub use convert::{BuildContext, Preview, ServiceBuild, convert, load_builds, load_preview};

pub use location::{ComposeError, SourceLocation};
pub use plan::{Effect, ExistingObjects, ExistingService, FileStep, Plan, Step, plan};

pub use desired::{
    Condition, Dependency, DesiredFile, DesiredNetwork, DesiredService, DesiredStack, NAMESPACE,
    ServiceKeys,
};
