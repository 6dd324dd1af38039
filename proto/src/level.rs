//! Feature levels: a number that rises with releases and says what a release can store and do.
//!
//! A cluster has the level that all its managers support. Until it has risen, nothing is written that the previous
//! release cannot read.

/// The level of the oldest release that may run in a cluster with this one.
pub const MINIMUM: u32 = 9;
/// The first version that has [`MINIMUM`].
pub const MINIMUM_VERSION: &str = "0.4.0";
/// The level that this release supports.
pub const KNOWN: u32 = 10;
