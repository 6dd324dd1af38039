//! Wakes the sessions that a change concerns, and no others.
//!
//! Each session looking at each change would cost a cluster of many workers most of its time.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use skep_proto::ids::NodeId;
use tokio::sync::watch;

use crate::ring::Ring;
use crate::state::Concerned;

/// So long news wait for the rest of a plan that was cut: the time of three or four passes. Each pass has a few tasks for
/// every node, and each node would be told, write down and report for each of them.
const GATHERED: Duration = Duration::from_millis(500);

/// Who is to be woken, with the log index of the last change that may concern it. Cheap to clone; all clones are one.
#[derive(Clone, Default)]
pub struct News(Arc<Mutex<BTreeMap<NodeId, watch::Sender<u64>>>>);

impl News {
    /// Wakes whenever there may be news for `node`. What was committed before this call is not told.
    pub fn of(&self, node: NodeId) -> watch::Receiver<u64> {
        let mut listening = self.listening();
        listening.retain(|_, sender| sender.receiver_count() > 0);
        let sender = listening
            .entry(node)
            .or_insert_with(|| watch::Sender::new(0));
        sender.subscribe()
    }

    /// Looks at all that is committed, for as long as this manager leads. `cut` says whether more of a plan is to come.
    pub async fn run(self, ring: Ring, mut cut: watch::Receiver<bool>) {
        let mut changes = ring.watch();
        let mut before = changes.borrow_and_update().state.clone();
        // Who listens already may have looked at less.
        self.tell(&Concerned::All, before.applied());
        while changes.changed().await.is_ok() {
            let _ = tokio::time::timeout(GATHERED, cut.wait_for(|cut| !cut)).await;
            let state = changes.borrow_and_update().state.clone();
            self.tell(&state.concerned_since(&before), state.applied());
            before = state;
        }
    }

    fn tell(&self, concerned: &Concerned, index: u64) {
        let listening = self.listening();
        match concerned {
            Concerned::All => {
                for sender in listening.values() {
                    sender.send_replace(index);
                }
            }
            Concerned::Only(nodes) => {
                for sender in nodes.iter().filter_map(|node| listening.get(node)) {
                    sender.send_replace(index);
                }
            }
        }
    }

    fn listening(&self) -> MutexGuard<'_, BTreeMap<NodeId, watch::Sender<u64>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn who_is_not_concerned_is_not_woken() {
        let (news, nodes) = (News::default(), [1, 2].map(NodeId::new));
        let mut listening = nodes.map(|node| news.of(node));
        let mut woken = |concerned, index| {
            news.tell(&concerned, index);
            listening.each_mut().map(|it| {
                let woken = it.has_changed().unwrap();
                woken.then(|| *it.borrow_and_update())
            })
        };
        let first = Concerned::Only(BTreeSet::from([nodes[0], NodeId::new(3)]));
        assert_eq!(woken(first, 5), [Some(5), None]);
        assert_eq!(woken(Concerned::All, 6), [Some(6), Some(6)]);
    }

    #[test]
    fn sessions_that_ended_are_forgotten() {
        let news = News::default();
        for node in 1..=9 {
            news.of(NodeId::new(node));
        }
        let _last = news.of(NodeId::new(10));
        assert_eq!(news.listening().len(), 1);
    }
}
