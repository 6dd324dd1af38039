//! Finds the paths that carry small packets, and lose those as large as the network's MTU. Connections over such a path
//! open, and then hang. Pure.

use std::collections::BTreeSet;

use skep_proto::ids::{NetworkId, NodeId};

use super::{Echo, Monitor, Path, Request, Status};

/// Rounds from one probe of full size to the next: 5 s. The paths take turns.
const PERIOD: usize = 20;
/// The same after one that got no reply, which is repeated.
const RETRY_PERIOD: usize = 4;
/// A path is narrow once it has left more of them unanswered in a row.
const MAX_UNANSWERED: u8 = 5;

impl Path {
    /// Whether the loss of a large probe could only be due to its size.
    fn is_sound(&self) -> bool {
        self.status == Status::Reachable && !self.is_unused && !self.loss.is_lasting()
    }
}

impl Monitor {
    /// Returns the probe of full size that is due.
    pub fn full_request(&mut self) -> Option<Request> {
        let waited = self.elapsed_rounds.wrapping_sub(self.last_full);
        if waited < RETRY_PERIOD {
            return None;
        }
        for path in self.paths.values_mut().filter(|path| !path.is_sound()) {
            path.full_probes = 0;
        }

        let is_doubted = |path: &Path| (1..=MAX_UNANSWERED).contains(&path.full_probes);
        let position = match self.paths.values().position(is_doubted) {
            Some(position) => position,
            None if waited < PERIOD => return None,
            None => {
                self.full_turns = self.full_turns.wrapping_add(1);
                self.full_turns.checked_rem(self.paths.len())?
            }
        };
        self.last_full = self.elapsed_rounds;
        let path = self.paths.values_mut().nth(position)?;
        let (target, source) = path.preferred.filter(|_| path.is_sound())?;
        let request = self.targets.request(target, Some(source), 0, self.now)?;
        path.full_probes = path.full_probes.saturating_add(1);
        Some(request)
    }

    /// Records the reply to a probe of full size.
    pub fn note_full_reply(&mut self, network: NetworkId, echo: Echo) {
        let target = self.targets.tasks.get(&(network, echo.target));
        if let Some(path) = target.and_then(|target| self.paths.get_mut(&target.path)) {
            path.full_probes = 0;
        }
    }

    /// Returns the nodes that answer only small probes.
    pub fn narrow(&self) -> BTreeSet<NodeId> {
        let paths = self.paths.iter();
        let paths = paths.filter(|(_, path)| path.is_sound() && path.full_probes > MAX_UNANSWERED);
        paths.map(|(peer, _)| peer.node).collect()
    }
}
