//! DNS: a resolver at 127.0.0.11 in every container.
//!
//! It answers names in the view and forwards other queries. It has no cache and no zone.

mod answer;
mod directory;
mod families;
mod forward;
mod quick;
mod search;
mod server;

pub use directory::Directory;
pub(crate) use directory::StoredDirectory;
pub(crate) use directory::scope_of;
pub(crate) use forward::{Forwarder, Upstream};

pub(crate) use server::{Resolver, serve};
