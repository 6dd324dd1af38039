//! The small static programs that the `skep` binary carries. The build script compiles them.

/// The supervisor of a container.
pub static SHIM: &[u8] = include_bytes!(env!("SKEP_SHIM"));
/// The program of the built-in image.
pub static HELLO: &[u8] = include_bytes!(env!("SKEP_HELLO"));
/// The init process of `--init`.
pub static INIT: &[u8] = include_bytes!(env!("SKEP_INIT"));
