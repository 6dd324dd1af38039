//! The integration tests of this crate. They are one binary, so that the crate is linked once.

mod compose;
mod drill;
