//! What the leader's steps observe, and what they decide. Pure.
//!
//! A step never waits and never acts. It says which entries to commit, which calls should be running, and when it wants to
//! look again. `leader::decide` runs all steps, and `leader::runner` carries their decisions out.

mod backup;
mod call;
mod calls;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skep_proto::ids::NodeId;
use skep_proto::image::Digest;
use skep_proto::time::{ClusterTime, WallTime};

use crate::plan::Voters;
use crate::plan::encryption::EncryptionReports;
use crate::plan::probes::ProbeReports;
use crate::plan::routes::ProxyReports;
use crate::plan::routes::dns::DnsReport;
use crate::plan::stop::Conditions;
use crate::plan::{Inputs, LastHeard, Liveness, Plan, PullProgress, Pulls, UnresponsiveNodes};
use crate::state::{Entry, Problem};
pub use backup::{BackupCall, BackupOutput};
pub use call::{
    Call, CallError, CallId, CopyReports, ErrorKind, MoveStep, OrderError, Output, RecordReport,
    RecordTarget, StandbyOutput, StandbyStep, Ttls, VolumeRequest,
};
pub(crate) use calls::{Calls, Progress};

/// What a leader knows besides the state. It is lost with the leader, and the next one learns it again.
#[derive(Clone, Debug, Default)]
pub struct Observations {
    /// The cluster's monotonic time.
    pub now: ClusterTime,
    /// The leader's wall clock, which may be set forward or back.
    pub wall: WallTime,
    /// The sessions of the nodes.
    pub liveness: Liveness,
    /// The nodes whose machines are shutting down.
    pub shutting_down: BTreeSet<NodeId>,
    /// The last report of each proxy.
    pub proxies: ProxyReports,
    pub(crate) dns: DnsReport,
    pub(crate) unresponsive: UnresponsiveNodes,
    pub(crate) heard: LastHeard,
    /// The silent nodes whose containers a peer reaches.
    pub(crate) reached: BTreeSet<NodeId>,
    /// Those of them where a task has exited or all processes hang.
    pub(crate) stalled: BTreeSet<NodeId>,
    pub(crate) probes: ProbeReports,
    pub(crate) encryption: EncryptionReports,
    /// Only while a maintenance turn is open.
    pub(crate) voters: Voters,
    /// That of the node whose turn is active, from its last session with this leader.
    pub(crate) boot_id: Option<String>,
    pub(crate) image_copies: Arc<RecentCopies>,
    /// `None` until this leader has listed them.
    pub(crate) problems: Option<Arc<[Problem]>>,
    pub(crate) calls: Calls,
}

/// Users' recent requests for a second copy of an image, and the copies that have failed.
#[derive(Clone, Debug, Default)]
pub(crate) struct RecentCopies {
    pub(crate) requests: BTreeMap<Digest, ClusterTime>,
    pub(crate) failures: BTreeMap<(Digest, NodeId), FailedCopy>,
}

#[derive(Clone, Debug)]
pub(crate) struct FailedCopy {
    pub(crate) at: ClusterTime,
    pub(crate) error: String,
}

/// What a leader knows that stops depend on. It lends [`Conditions`].
pub(crate) struct LeaderView {
    pub(crate) now: ClusterTime,
    pub(crate) shutting_down: BTreeSet<NodeId>,
    pub(crate) unresponsive: UnresponsiveNodes,
    pub(crate) pulls: Pulls,
}

impl LeaderView {
    pub(crate) fn conditions(&self) -> Conditions<'_> {
        Conditions {
            now: self.now,
            shutting_down: &self.shutting_down,
            unresponsive: &self.unresponsive,
            pulls: Some(&self.pulls),
        }
    }
}

impl Observations {
    pub(crate) fn leader_view(&self) -> LeaderView {
        LeaderView {
            now: self.now,
            shutting_down: self.shutting_down.clone(),
            unresponsive: self.unresponsive.clone(),
            pulls: self.pulls(),
        }
    }

    pub(crate) fn plan_inputs<'a>(&'a self, view: &'a LeaderView) -> Inputs<'a> {
        Inputs {
            conditions: view.conditions(),
            wall: self.wall,
            liveness: &self.liveness,
            heard: &self.heard,
            proxies: Some(&self.proxies),
            stalled: Some(&self.stalled),
            misplaced: None,
        }
    }

    /// Returns the progress of the pulls that the last pass asked about.
    pub fn pulls(&self) -> Pulls {
        let known = self.calls.pulls().map(|(pull, record)| {
            let progress = match (&record.progress, &record.error) {
                (Progress::Done, _) => PullProgress::Done,
                (_, Some(error)) if error.kind == ErrorKind::Refused => {
                    PullProgress::Failed(error.message.clone())
                }
                (_, error) => {
                    let message = error.as_ref().map(|error| error.message.clone());
                    PullProgress::Running(record.since, message)
                }
            };
            (pull, progress)
        });
        let inspected = self.calls.image_volumes();
        let inspected = inspected.filter_map(|(service, found)| Some((service, found?)));
        Pulls::new(known.collect()).with_image_volumes(inspected.collect())
    }
}

/// Log entries that are committed apart from the plan, so that a refused one drops no change of a task.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Proposal {
    /// Who learns of the outcome.
    pub source: Source,
    /// They are committed in this order, until one is refused.
    pub entries: Vec<Entry>,
}

/// What a proposal comes from.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Source {
    /// The step with this name.
    Step(&'static str),
    /// The output of a call, which is kept until the proposal is applied.
    Call(CallId),
}

/// What a leader should do now.
#[derive(Debug, Default)]
pub(crate) struct Decisions {
    /// The changes of tasks, and of what they need.
    pub(crate) plan: Plan,
    pub(crate) proposals: Vec<Proposal>,
    /// The calls that should be running. The runner cancels all others and forgets their results.
    pub(crate) calls: BTreeMap<CallId, Call>,
    /// The calls whose output needs no entry, and the reason if it was of no use.
    pub(crate) handled: Vec<(CallId, Result<(), CallError>)>,
    /// When to decide again even if nothing changes.
    pub(crate) wake_at: Option<ClusterTime>,
}

impl Decisions {
    pub(crate) fn run(&mut self, call: Call) {
        self.calls.insert(call.id(), call);
    }

    pub(crate) fn propose(&mut self, step: &'static str, entry: Entry) {
        self.proposals.push(Proposal {
            source: Source::Step(step),
            entries: vec![entry],
        });
    }

    /// Commits what follows from the output of a call. If one of the entries is stale, the step gets the output again.
    pub(crate) fn record(&mut self, call: CallId, entries: Vec<Entry>) {
        if entries.is_empty() {
            self.handled.push((call, Ok(())));
        } else {
            let source = Source::Call(call);
            self.proposals.push(Proposal { source, entries });
        }
    }

    /// Counts a call as failed although it has returned.
    pub(crate) fn reject(&mut self, call: CallId, error: CallError) {
        self.handled.push((call, Err(error)));
    }

    pub(crate) fn wake(&mut self, at: ClusterTime) {
        self.wake_at = Some(self.wake_at.map_or(at, |known| known.min(at)));
    }

    /// Decides again when the wall clock shows `at`. The runner also wakes when that clock is set.
    pub(crate) fn wake_at_wall(&mut self, at: WallTime, observed: &Observations) {
        let millis = at.unix_millis().saturating_sub(observed.wall.unix_millis());
        self.wake(observed.now.after(Duration::from_millis(millis)));
    }
}
