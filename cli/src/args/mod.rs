//! The arguments and value parsers that several commands share. Only parses; makes no decisions.

pub mod objects;
pub mod read;

#[doc(hidden)]
pub use crate::compat::in_args::*;
pub use crate::output::Format;

/// The daemon's default client socket.
pub const DEFAULT_HOST: &str = "unix:///run/skep/skep.sock";
