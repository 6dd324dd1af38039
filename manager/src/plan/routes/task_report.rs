//! What a proxy reports of one task.

use std::time::Duration;

/// What one proxy knows of the responses of a task. `ResponseSample` in `routes.proto` describes the fields.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Responses {
    pub(crate) recent: u32,
    pub(crate) errors: u32,
    pub(crate) is_unavailable: bool,
    pub(crate) check_status: Option<u32>,
    pub(crate) failed_before: bool,
    pub(crate) check_failed_before: bool,
}

/// Whether a task has accepted a connection on each port of its routes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ports {
    /// It has, so long ago.
    Open(Duration),
    /// It has not.
    Closed {
        /// One of the ports.
        port: u16,
        /// For how long the proxy has tried.
        probed_for: Duration,
    },
}

/// What a proxy knows of a sampled task, besides the numbers of its requests and errors.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct TaskReport {
    pub(crate) ports: Ports,
    /// The errors that are no response with 5xx, by their cause.
    pub(crate) refused: u64,
    pub(crate) reset: u64,
    pub(crate) unanswered: u64,
    /// The requests that still wait for their response.
    pub(crate) pending: u64,
    pub(crate) responses: Responses,
}
