//! Decides when a leader that no other manager can connect to gives up its leadership.
//!
//! Raft does not notice such a leader, because it runs over the leader's own connections. A successor needs the votes
//! of a majority without it, so every rule here counts followers against more than half of all voters.

use std::time::{Duration, Instant};

/// Interval between checks while nothing looks wrong. A firewall may block only new connections.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between checks while the followers' nodes are silent, or after a failed check.
const RECHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Number of failed checks in a row that lead to a transfer.
const FAILED_CHECKS: u32 = 2;
/// Time for those checks and the transfer.
const TRANSFER_TIME: Duration = Duration::from_secs(8);
/// Minimum time between transfers that change nothing, because each interrupts the cluster for an election.
pub(super) const RETRY_DELAY: Duration = Duration::from_secs(30);

/// The result of asking a follower to connect to the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ConnectBack {
    /// It connected.
    Connected,
    /// It could not.
    Failed,
    /// It did not say.
    NoResponse,
}

/// What a manager has observed as the leader.
#[derive(Clone, Copy, Debug, Default)]
pub struct HandOver {
    /// Since when a majority answers Raft but sends no heartbeats.
    silent_since: Option<Instant>,
    checked: Option<Instant>,
    failures: u32,
    /// The last transfer, until the leader is found reachable.
    transferred: Option<Instant>,
}

impl HandOver {
    /// Forgets the observations of an earlier term.
    pub(crate) fn begin_term(&mut self) {
        *self = Self {
            transferred: self.transferred,
            ..Self::default()
        };
    }

    /// Records how many followers answer Raft while their nodes' heartbeats are overdue. Returns whether no node may be
    /// marked down yet, because the fault is probably the leader's.
    pub fn observe(
        &mut self,
        (silent, voters): (usize, usize),
        now: Instant,
        down_after: Duration,
    ) -> bool {
        self.silent_since = (silent > voters / 2).then(|| self.silent_since.unwrap_or(now));
        self.silent_since
            .is_some_and(|since| now < since + down_after + TRANSFER_TIME)
    }

    /// Whether to ask the followers to connect now.
    pub fn is_check_due(&self, now: Instant) -> bool {
        let interval = match self.silent_since.is_some() || self.failures > 0 {
            true => RECHECK_INTERVAL,
            false => CHECK_INTERVAL,
        };
        self.checked.is_none_or(|at| now >= at + interval)
    }

    /// Records the followers' results. Returns whether to transfer leadership.
    pub fn checked(&mut self, (results, voters): (&[ConnectBack], usize), now: Instant) -> bool {
        self.checked = Some(now);
        let count = |result| results.iter().filter(|it| **it == result).count();
        if count(ConnectBack::Failed) <= voters / 2 {
            self.failures = 0;
            if count(ConnectBack::Connected) >= voters / 2 {
                self.transferred = None;
            }
            return false;
        }
        self.failures = self.failures.saturating_add(1);
        let may = self.transferred.is_none_or(|at| now >= at + RETRY_DELAY);
        let transfers = may && self.failures >= FAILED_CHECKS;
        if transfers {
            self.transferred = Some(now);
        }
        transfers
    }
}

#[cfg(test)]
mod tests {
    use super::ConnectBack::{Connected, Failed, NoResponse};
    use super::*;

    const DOWN_AFTER: Duration = Duration::from_secs(3);

    /// Returns the seconds of the first minute at which leadership is transferred, with one check a second.
    fn transfers(results: &[ConnectBack], silent: usize, voters: usize) -> Vec<u64> {
        let (mut leader, start) = (HandOver::default(), Instant::now());
        let transfers = |second: &u64| {
            let now = start + Duration::from_secs(*second);
            leader.observe((silent, voters), now, DOWN_AFTER);
            leader.checked((results, voters), now)
        };
        (0..60).filter(transfers).collect()
    }

    #[test]
    fn leadership_moves_only_if_those_who_cannot_connect_can_elect_another() {
        let cases: [(&[ConnectBack], usize, usize, &[u64]); 8] = [
            (&[Failed, Failed], 2, 3, &[1, 31]),
            (&[Failed, Failed], 0, 3, &[1, 31]),
            (&[Failed, Connected], 1, 3, &[]),
            (&[Failed, NoResponse], 2, 3, &[]),
            (&[Connected, Connected], 2, 3, &[]),
            (&[Failed], 1, 2, &[]),
            (&[Failed, Failed, Failed, Connected], 0, 5, &[1, 31]),
            (&[Failed, Failed, Connected, Connected], 0, 5, &[]),
        ];
        for (results, silent, voters, expected) in cases {
            assert_eq!(transfers(results, silent, voters), expected, "{results:?}");
        }
    }

    #[test]
    fn a_leader_that_was_reachable_again_transfers_without_the_delay() {
        let (mut leader, now) = (HandOver::default(), Instant::now());
        let checks = [Failed, Connected, Failed, Failed, Connected, Failed, Failed];
        let transfers = checks.map(|it| leader.checked((&[it, it], 3), now));
        assert_eq!(transfers, [false, false, false, true, false, false, true]);
    }

    #[test]
    fn nodes_are_spared_for_a_limited_time_and_only_while_a_majority_is_silent() {
        let (mut leader, start) = (HandOver::default(), Instant::now());
        let observed = [(0, 1), (1, 2), (11, 2), (12, 2), (13, 0), (14, 2)];
        let spared = observed.map(|(second, silent)| {
            leader.observe((silent, 3), start + Duration::from_secs(second), DOWN_AFTER)
        });
        assert_eq!(spared, [false, true, true, false, false, true]);
    }
}
