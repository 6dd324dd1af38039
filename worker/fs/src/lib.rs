//! File operations that stay safe with untrusted input: bounded reads, paths in image layers, copies through tar
//! archives, and removal of trees of any depth.

pub mod archive;
pub mod cleanup;
pub mod disk_space;
pub mod input;
pub mod layers;
pub mod resolve;
pub mod tree;
