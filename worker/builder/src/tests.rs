//! Tests of real builds. They need root and a static busybox.

mod cache;
mod files;
mod git;
mod options;
mod rig;
mod steps;
