//! Sends a node the fault to inject for a drill, and stores what the node reports about it.

use std::sync::Arc;
use std::time::Duration;

use skep_proto::drill::{
    Drill, DrillAck, DrillKind, Fault, FaultTarget, MAX_ERROR_CHARS, UndoReport,
};
use skep_proto::ids::{DrillId, NodeId};
use skep_proto::time::{ClusterTime, WallTime};

use super::Dispatch;
use crate::drills::recheck;
use crate::plan::cluster_ports;
use crate::state::{Change, Entry, State};

/// Maximum number of attempts to commit a node's report while others modify the drill.
const MAX_ATTEMPTS: usize = 5;

/// The guards are checked this often until the fault is due.
pub(crate) const RECHECK: Duration = Duration::from_millis(50);

/// Checks a drill's guards for one session until the fault is due, and withdraws the order if one fails.
///
/// Whether the withdrawal came in time is for the node to say, so a report never claims that a fault did not happen.
pub struct Guard {
    dispatch: Dispatch,
    armed: bool,
    withdrawn: Option<(DrillId, String)>,
}

impl Guard {
    pub fn new(dispatch: Dispatch) -> Self {
        Self {
            dispatch,
            armed: false,
            withdrawn: None,
        }
    }

    /// Whether a fault is pending, so that [`Self::order`] is to be called every [`RECHECK`].
    pub(crate) fn is_armed(&self) -> bool {
        self.armed
    }

    /// The fault to order from `node` now. `ordered` is the one that it knows of.
    pub fn order(
        &mut self,
        state: &State,
        node: NodeId,
        ordered: Option<DrillId>,
        now: ClusterTime,
    ) -> Option<Fault> {
        self.armed = false;
        let drill = state.drill_of(node, now)?;
        if self
            .withdrawn
            .as_ref()
            .is_some_and(|(id, _)| *id == drill.id)
        {
            return None;
        }
        let waited = |it: &DrillAck| {
            WallTime::now()
                .unix_millis()
                .saturating_sub(it.accepted.unix_millis())
        };
        if drill
            .obeyed
            .as_ref()
            .is_some_and(|it| Duration::from_millis(waited(it)) >= drill.fuse)
        {
            return fault(state, drill);
        }
        let reasons = recheck(state, &self.dispatch.store.voters(state), drill);
        if reasons.is_empty() {
            self.armed = true;
            return fault(state, drill);
        }
        let error = format!(
            "the drill was called off before its fault: {}",
            reasons.join("; ")
        );
        tracing::warn!(drill.id = %drill.id, "{error}");
        if ordered != Some(drill.id) && drill.obeyed.is_none() {
            let never = UndoReport {
                failed_after: Duration::ZERO,
                undone_after: Duration::ZERO,
                error: error.clone(),
            };
            tokio::spawn(commit_report(
                self.dispatch.clone(),
                node,
                drill.id,
                Some(never),
            ));
        }
        self.withdrawn = Some((drill.id, error));
        None
    }

    /// Adds the reason to a node's report that a withdrawn fault did not happen.
    pub fn explain(&self, id: DrillId, mut undone: UndoReport) -> UndoReport {
        if let Some((_, error)) = self.withdrawn.as_ref().filter(|(it, _)| *it == id)
            && !undone.error.is_empty()
        {
            undone.error.clone_from(error);
        }
        undone
    }
}

fn fault(state: &State, drill: &Drill) -> Option<Fault> {
    Some(Fault {
        id: drill.id,
        fuse: drill.fuse,
        lasts: drill.lasts,
        what: match drill.kind {
            _ if drill.kind.is_pause(drill.lasts) => FaultTarget::Link(cluster_ports(state)),
            DrillKind::Task => FaultTarget::Task(drill.task?),
            DrillKind::RestartDaemon => FaultTarget::Daemon,
            DrillKind::Node => FaultTarget::Node(cluster_ports(state)),
            DrillKind::Disk => FaultTarget::Disk(drill.fill?),
            DrillKind::Link | DrillKind::Leader => FaultTarget::Link(cluster_ports(state)),
        },
    })
}

/// Commits a node's report on a drill: first that the fault is scheduled, later that it is undone. Ignores duplicates
/// and drills of other nodes. If the commit fails, the node reports again in its next session.
pub(crate) async fn commit_report(
    dispatch: Dispatch,
    node: NodeId,
    id: DrillId,
    undone: Option<UndoReport>,
) {
    for _ in 0..MAX_ATTEMPTS {
        let Some(new) = with_report(&dispatch.store.stale(), node, id, undone.as_ref()) else {
            return;
        };
        let entry = Entry {
            changes: vec![Change::PutDrill(Arc::new(new))],
            ..Entry::default()
        };
        match dispatch.store.propose(entry).await {
            Ok(outcome) if outcome.is_fully_applied() => return,
            // The drill was modified concurrently: retry with the current version.
            Ok(_) => {}
            Err(error) => {
                tracing::debug!(node.id = %node, %error, "cannot commit the node's drill report");
                return;
            }
        }
    }
}

fn with_report(
    state: &State,
    node: NodeId,
    id: DrillId,
    undone: Option<&UndoReport>,
) -> Option<Drill> {
    let drill = state.drill(id).filter(|drill| drill.node == node)?;
    let known = drill.obeyed.as_ref();
    if drill.undone() || (known.is_some() && undone.is_none()) {
        return None;
    }
    let mut new = Drill::clone(drill);
    new.obeyed = Some(DrillAck {
        accepted: known.map_or_else(WallTime::now, |known| known.accepted),
        undone: undone.map(|undone| UndoReport {
            error: undone.error.chars().take(MAX_ERROR_CHARS).collect(),
            ..undone.clone()
        }),
    });
    Some(new)
}
