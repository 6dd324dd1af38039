//! What the watcher of a drill measures, in the form that a report stores.

use serde::{Deserialize, Serialize};

/// Times since the failure, in milliseconds; `None` if the event was not observed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Timings {
    /// A manager detected the failure.
    pub detected_ms: Option<u64>,
    /// Another manager became the leader.
    pub leader_ms: Option<u64>,
    /// All desired tasks are running.
    pub replaced_ms: Option<u64>,
    /// All nodes have the current DNS records and addresses.
    pub names_ms: Option<u64>,
    /// All of the above have happened.
    pub recovered_ms: Option<u64>,
    /// The fault was undone, by the node's own clock.
    pub lasted_ms: Option<u64>,
    /// The node was back, and no task was missing.
    pub returned_ms: Option<u64>,
}

/// A service affected by the drill.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ServiceReport {
    /// Service name.
    pub name: String,
    /// Desired number of tasks.
    pub desired: u32,
    /// Lowest number of running tasks.
    pub lowest: u32,
}

/// An event in a drill's timeline.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TimelineEvent {
    /// Milliseconds since the failure.
    pub at_ms: i64,
    /// Human-readable description.
    pub what: String,
}
