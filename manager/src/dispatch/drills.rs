//! Tells a node what it is to suffer, and keeps what it says of it.

use std::sync::Arc;
use std::time::Duration;

use skep_proto::drill::{Drill, DrillKind, ERROR_AT_MOST, Failing, Fault, Obeyed, Undone};
use skep_proto::ids::{DrillId, NodeId};
use skep_proto::time::ClusterTime;

use super::Dispatch;
use crate::plan::drill::{cut_ports, recheck};
use crate::ring::wall_time;
use crate::state::{Change, Entry, State};

/// Tries to keep what a node says, against others who change the drill at the same time.
const TRIES: usize = 5;

/// The guards are checked this often until the fault is due.
pub const RECHECK: Duration = Duration::from_millis(50);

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
    pub fn is_armed(&self) -> bool {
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
        let waited = |it: &Obeyed| {
            wall_time()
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
        let reasons = recheck(state, &self.dispatch.ring.voters(state), drill);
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
            let never = Undone {
                failed_after: Duration::ZERO,
                undone_after: Duration::ZERO,
                error: error.clone(),
            };
            tokio::spawn(heard(self.dispatch.clone(), node, drill.id, Some(never)));
        }
        self.withdrawn = Some((drill.id, error));
        None
    }

    /// Adds the reason to a node's report that a withdrawn fault did not happen.
    pub fn explain(&self, id: DrillId, mut undone: Undone) -> Undone {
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
            DrillKind::Task => Failing::Task(drill.task?),
            DrillKind::RestartDaemon => Failing::Daemon,
            DrillKind::Node => Failing::Node(cut_ports(state)),
            DrillKind::Disk => Failing::Disk(drill.fill?),
            DrillKind::Link | DrillKind::Leader => Failing::Link(cut_ports(state)),
        },
    })
}

/// Keeps what a node says of a drill: that its fuse burns, and later that it is undone. What is known already, or
/// not of this node, changes nothing; it is said anew in the next session if it cannot be kept now.
pub async fn heard(dispatch: Dispatch, node: NodeId, id: DrillId, undone: Option<Undone>) {
    for _ in 0..TRIES {
        let Some(new) = obeyed(&dispatch.ring.stale(), node, id, undone.as_ref()) else {
            return;
        };
        let entry = Entry {
            changes: vec![Change::PutDrill(Arc::new(new))],
            ..Entry::default()
        };
        match dispatch.ring.propose(entry).await {
            Ok(outcome) if outcome.fits() => return,
            // Somebody changed it meanwhile: once more, as it is now.
            Ok(_) => {}
            Err(error) => {
                tracing::debug!(node.id = %node, %error, "what it says of a drill is not kept");
                return;
            }
        }
    }
}

fn obeyed(state: &State, node: NodeId, id: DrillId, undone: Option<&Undone>) -> Option<Drill> {
    let drill = state.drill(id).filter(|drill| drill.node == node)?;
    let known = drill.obeyed.as_ref();
    if drill.undone() || (known.is_some() && undone.is_none()) {
        return None;
    }
    let mut new = Drill::clone(drill);
    new.obeyed = Some(Obeyed {
        accepted: known.map_or_else(wall_time, |known| known.accepted),
        undone: undone.map(|undone| Undone {
            error: undone.error.chars().take(ERROR_AT_MOST).collect(),
            ..undone.clone()
        }),
    });
    Some(new)
}
