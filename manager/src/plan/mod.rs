//! The planner: computes the changes to make to a state. Pure.
//!
//! `pass` is a function: the same state, liveness data, time and seed give the same changes. It edits a draft in a
//! fixed order through the same `apply` that replicas use, then returns the differences. It never reads a clock, never
//! waits (a delay is returned as `wake_at`) and keeps nothing between calls.

#![warn(clippy::indexing_slicing, clippy::arithmetic_side_effects)]

pub(crate) mod address;
pub(crate) mod affinity;
pub(crate) mod affinity_rules;
mod allocate;
pub(crate) mod attempt;
mod bind_mounts;
pub(crate) mod claim;
pub mod containers;
pub(crate) mod costs;
pub(crate) mod cron;
pub(crate) mod data;
pub(crate) mod deallocate;
mod difference;
mod draft;
pub mod drain;
pub(crate) mod encryption;
pub mod fence;
pub(crate) mod file_rotation;
mod files;
pub(crate) mod filter;
pub(crate) mod firewall;
mod heard;
mod ids;
mod job;
pub mod level;
mod liveness;
pub mod moved_data;
pub(crate) mod node_loss;
mod node_view;
pub(crate) mod nodes;
mod orchestrate;
mod outcome;
pub(crate) mod own_images;
mod placement;
mod pool;
pub(crate) mod ports;
mod predecessors;
mod prediction;
pub(crate) mod preempt;
pub(crate) mod probes;
mod pulls;
mod reap;
pub mod rebalance;
pub(crate) mod regression;
mod restart;
pub(crate) mod restart_policy;
mod returning;
pub mod rotation;
pub(crate) mod routes;
pub(crate) mod runs;
pub(crate) mod scale_down;
mod shutdown;
pub(crate) mod silent_peers;
mod slot_template;
mod spread;
pub mod standby;
pub mod standby_copy;
pub(crate) mod stateful;
pub(crate) mod stop;
pub(crate) mod suitability;
mod summary;
mod task_edits;
mod update;
pub(crate) mod volume_home;
pub mod volume_move;
pub(crate) mod volume_obstacles;
pub(crate) mod volume_plugins;
mod volume_wait;
pub mod volumes;
mod voters;
pub mod why;

use std::collections::BTreeSet;

use skep_proto::ids::{NodeId, TaskId};
use skep_proto::time::{ClusterTime, WallTime};

use crate::state::{Change, Entry, Mark, State};
use draft::Draft;
use routes::ProxyReports;
use stop::Conditions;

pub use affinity::check as check_affinity;
pub use filter::{no_suitable_node, templated};
pub(crate) use heard::LastHeard;
pub use ids::Ids;
pub use liveness::{Liveness, NodeLiveness, SessionState};
pub(crate) use liveness::{RESTART_GRACE, Unresponsive, UnresponsiveNodes};
pub(crate) use node_view::node_view;
pub(crate) use outcome::confirmed_outcome;
pub use outcome::outcome;
pub use pool::{NetworkError, new_network};
pub(crate) use ports::cluster_ports;
pub use prediction::{Prediction, predict_loss};
pub use pulls::{Pull, PullProgress, Pulls};
pub(crate) use suitability::lacks_encryption;
pub use summary::{ServiceSummary, service_summary};
pub(crate) use summary::{shown_counts, task_counts};
pub(crate) use update::conversion::{interruption_risk, rollback_risk};
pub use update::{
    Author, BeforeError, CanaryError, RollbackError, aborted, earlier, first_revision, job_before,
    paused, promoted, resumed, reverted, revised, revoked, rolled_back, run_again,
    stop_failed_tasks, stuck, waits_again, waits_for, with_canary,
};
pub(crate) use update::{condition_after, new_service, resumed_in, version};
pub use voters::Voters;

/// Maximum size of an entry in bytes. A pass is truncated there and another follows.
pub const MAX_ENTRY_BYTES: usize = skep_proto::limits::CHANGE.max;
/// Bytes of the changes of one entry; the rest is for its header.
const MAX_CHANGES_SIZE: usize = MAX_ENTRY_BYTES - 256;
/// Maximum number of objects that one pass changes; another pass follows.
pub const MAX_PASS_OBJECTS: usize = 4096;

/// The changes to propose, and when to plan again.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Plan {
    /// The changes, in the order in which they must be applied.
    pub changes: Vec<Change>,
    /// The conditions of the updates that `changes` advance. They need no entry without those.
    pub conditions: Vec<Change>,
    /// All changes up to this index have been processed. `None` if the pass was truncated or one of its changes was
    /// rejected; the marks are then kept.
    pub looked: Option<u64>,
    /// When to plan again even if nothing changes; may be in the past.
    pub wake_at: Option<ClusterTime>,
    /// Tasks being stopped although these nodes have not confirmed that they no longer route to them; for logging.
    pub late: Vec<(TaskId, BTreeSet<NodeId>)>,
}

impl Plan {
    /// Returns the log entry for this plan.
    pub fn into_entry(self, time: ClusterTime, wall: WallTime) -> Entry {
        Entry {
            time,
            wall,
            looked: self.looked,
            ..Entry::new(self.changes).with(self.conditions)
        }
    }
}

/// The part of the state that a pass examines.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scope {
    /// Everything: used for a new leader's first pass, and as the test oracle.
    Full,
    /// Only what has changed since the last plan.
    Marked,
}

/// What a pass knows besides the state.
#[derive(Clone, Copy)]
pub(crate) struct Inputs<'a> {
    pub(crate) conditions: Conditions<'a>,
    pub(crate) wall: WallTime,
    pub(crate) liveness: &'a Liveness,
    pub(crate) heard: &'a LastHeard,
    /// Without them, no stop waits for routed requests, and no update fails on their errors.
    pub(crate) proxies: Option<&'a ProxyReports>,
    /// The silent nodes where a task has exited or all processes hang.
    pub(crate) stalled: Option<&'a BTreeSet<NodeId>>,
    /// Without it, the pass checks the affinity rules of all services.
    pub(crate) misplaced: Option<&'a affinity::Misplaced>,
}

impl<'a> Inputs<'a> {
    /// For a pass that only predicts or explains. It knows of no shutdown, pull or proxy.
    pub(crate) fn at(now: ClusterTime, liveness: &'a Liveness) -> Self {
        Self {
            conditions: Conditions::without_leader(now),
            wall: WallTime::default(),
            liveness,
            heard: LastHeard::UNKNOWN,
            proxies: None,
            stalled: None,
            misplaced: None,
        }
    }
}

/// Plans the changes of tasks. [`Scope::Marked`] gives the same result as [`Scope::Full`].
pub(crate) fn pass(scope: Scope, state: &State, inputs: Inputs<'_>, ids: &mut Ids) -> Plan {
    let settings_changed = state
        .marks()
        .any(|(mark, at)| mark == Mark::Cluster && at > inputs.liveness.looked);
    let scope = if settings_changed { Scope::Full } else { scope };
    let mut draft = Draft::new(scope, state, inputs, ids);

    // The cluster's own record comes first: its feature level decides what the other steps may write.
    level::raise(&mut draft);
    rotation::end(&mut draft);

    // Losses come before planned stops, so that the guard counts the tasks that are gone anyway.
    nodes::update_and_evict(&mut draft);
    shutdown::stop_tasks(&mut draft, inputs.conditions.shutting_down);
    fence::end_expired(&mut draft);

    // In the pass that marks a node as up, before its tasks are stopped or their replacements are placed on it.
    returning::take_back_tasks(&mut draft);

    // These stop or move tasks. They come before slots are filled, so that a successor is created in the same pass.
    update::withdraw_unprepared(&mut draft);
    volume_move::stop_users(&mut draft);
    volumes::stop_strays(&mut draft);
    scale_down::prepare(&mut draft);
    rebalance::advance_all(&mut draft);

    // An update needs every slot filled to choose its batch. It has to count a failed task before a restart replaces it.
    orchestrate::fill_slots(&mut draft);
    update::advance_all(&mut draft);
    restart::make_new_attempts(&mut draft);

    // A new task needs its addresses before it can get a node.
    allocate::allocate_all(&mut draft);
    placement::place(&mut draft);

    // Both depend on where the new tasks were placed.
    scale_down::end_moves(&mut draft);
    affinity::enforce(&mut draft, inputs.misplaced);

    // Cleaning up comes last, so that a full pass postpones this and not a start. A task is deleted only once its
    // addresses are released, and the content of a secret only once its tasks are gone.
    deallocate::release_unused(&mut draft);
    containers::release(&mut draft);
    reap::collect_garbage(&mut draft);
    files::drop_unused(&mut draft);

    // Schedule another pass if this one reached its limit, in whichever step.
    draft.full();
    difference::finish(draft)
}
