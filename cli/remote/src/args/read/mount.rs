//! Parses `--mount`, `-v` and `--tmpfs` values in Docker's syntax, with the parsers that the Engine API also uses.

pub(super) use skep_proto::mount::fields;
pub use skep_proto::mount::{TMPFS_MODE, joined, mount, short, tmpfs};
