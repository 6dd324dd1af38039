//! The interface between the daemon and each container's supervisor.
//!
//! [`plan`] is what the daemon sends once: everything that the container's main process does between clone and exec, in
//! order, with nothing left to decide. [`protocol`] holds the later requests, which a newer daemon may send too, so it
//! may only be extended by appending.
//!
//! This library makes no system calls: the daemon links it, and only the `skep-shim` binary acts.

pub mod plan;
pub mod protocol;
