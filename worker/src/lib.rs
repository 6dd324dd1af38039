//! Worker: obeys.
//!
//! It carries out its assignment and reports; it invents no work. `step` decides what comes next for one
//! task; the other rooms do it.

mod agent;
pub mod blobs;
mod cleanup;
pub mod db;
pub mod dial;
mod drill;
pub mod exec;
pub mod features;
pub mod health;
mod healths;
mod holders;
pub mod identity;
pub mod measures;
mod members;
pub mod probe;
mod reach;
pub mod report;
pub mod resources;
mod room;
mod session;
pub mod step;
pub mod streams;
mod task;
mod tree;
pub mod volumes;
mod worker;

pub use agent::{AgentError, Refused};
pub use dial::{Dial, Worn};
pub use drill::Again;
pub use exec::image::unpack::{HIDDEN_WORD, unpack_main};
pub use session::{REMOVED, Told};
pub use worker::{Config, Worker, WorkerError};
