//! The dispatcher: one stream per worker, which carries assignments to it and reports from it.
//!
//! `assign` is a function of the committed state; a session sends the changes in its result, with one unacknowledged
//! message at a time. This module makes no decisions and holds no state except messages in flight.

mod admission;
pub mod assign;
mod commit;
mod containers;
mod describe;
mod drills;
mod holders;
mod images;
mod message;
mod needed_images;
mod pacer;
pub(crate) mod relay;
mod rpc;
mod session;
mod stack_names;
mod views;

use tokio::sync::watch;

use crate::leader::{LeaderState, LiveState};
use crate::raft_store::RaftStore;
use views::Views;

use crate::leader::deadline::session_deadline;
use crate::leader::notify::Notifier;
use crate::leader::reports::Reports;
pub use assign::assign;

/// The gRPC service for workers. Cheap to clone.
#[derive(Clone)]
pub struct Dispatch {
    store: RaftStore,
    live: LiveState,
    reports: Reports,
    leadership: watch::Receiver<LeaderState>,
    views: Views,
    notifier: Notifier,
    admissions: admission::Admissions,
    /// Held while an endpoint of a standalone container is changed.
    endpoints: std::sync::Arc<tokio::sync::Mutex<()>>,
}

impl Dispatch {
    /// Creates a dispatcher that reads from `store`.
    pub fn new(
        store: RaftStore,
        live: LiveState,
        reports: Reports,
        leadership: watch::Receiver<LeaderState>,
        notifier: Notifier,
    ) -> Self {
        Self {
            store,
            live,
            reports,
            leadership,
            views: Views::default(),
            notifier,
            admissions: admission::Admissions::default(),
            endpoints: std::sync::Arc::default(),
        }
    }
}
