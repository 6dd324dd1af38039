//! The arguments and value parsers that several commands share. Only parses; makes no decisions.

mod labels;
pub mod objects;
pub(crate) mod options;
pub mod read;
pub(crate) mod security;

pub use crate::output::Format;

/// The daemon's default client socket.
pub const DEFAULT_HOST: &str = "unix:///run/skep/skep.sock";
