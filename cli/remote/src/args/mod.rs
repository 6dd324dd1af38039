//! The arguments and value parsers that several commands share. Only parses; makes no decisions.

mod labels;
pub mod objects;
pub(crate) mod options;
pub(crate) mod profiles;
pub mod read;

#[doc(hidden)]
pub use crate::compat::in_args::*;
pub use crate::output::Format;

/// The daemon's default client socket.
pub const DEFAULT_HOST: &str = "unix:///run/skep/skep.sock";
