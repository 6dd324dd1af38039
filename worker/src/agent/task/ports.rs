//! Finds out whether a running task accepts connections on one of its published TCP ports.

use std::time::Duration;

use skep_proto::ids::{ServiceId, TaskId};
use skep_proto::spec::Protocol;
use skep_proto::task::TaskCondition;
use skep_proto::view::View;
use tokio::time::{Instant, sleep_until};

use super::TaskRuntime;

/// Most programs listen after one of these delays, and are never reported as closed.
const FIRST_DELAYS_MS: [u64; 3] = [50, 100, 250];
const QUICK_INTERVAL: Duration = Duration::from_millis(400);
const SLOW_INTERVAL: Duration = Duration::from_secs(5);
/// See [`TaskCondition::has_listened_soon`].
const SOON: Duration = Duration::from_secs(30);
/// Failed checks in a row after which a program is not just reloading or busy.
const LASTING_FAILURES: u32 = 15;
/// Those after which no change is expected soon.
const MAX_QUICK_CHECKS: u32 = 150;
/// A program is watched closely until it has passed so many checks, which takes the default monitor time.
const TRIAL_CHECKS: u32 = 12;
/// Failed checks in a row after which it counts as stuck meanwhile.
const TRIAL_FAILURES: u32 = 2;
/// After its trial, so many clients in a row must give up before a check fails.
const MIN_ABANDONED: u64 = 3;

pub(crate) fn targets(view: &View, service: ServiceId) -> Vec<u16> {
    let own = view
        .ports
        .iter()
        .filter(|port| port.service == service && port.protocol == Protocol::Tcp);
    own.map(|port| port.target).collect()
}

/// Counts the clients that have given up. A server whose threads all hang still accepts their connections.
#[derive(Default)]
struct Abandoned {
    /// The connections received when it was last counted.
    received: u64,
    /// The highest number of connections that were not abandoned. It grows while the program works.
    others: u64,
    open: u64,
    /// The part of `open` from before the program last worked.
    earlier: u64,
}

impl Abandoned {
    fn record(&mut self, received: u64, open: u64) {
        let others = received.saturating_sub(open);
        if others > self.others || open < self.earlier {
            self.others = others;
            self.earlier = open;
        }
        self.received = received;
        self.open = open;
    }

    fn in_a_row(&self) -> u64 {
        self.open.saturating_sub(self.earlier)
    }
}

#[derive(Default)]
pub(crate) struct PortCheck {
    abandoned: Abandoned,
    /// The ports when one of them first was open.
    opened: Vec<u16>,
    queued: u32,
    /// The connections accepted so far.
    accepted: Option<u64>,
    checks: usize,
    passes: u32,
    failures: u32,
    due: Option<Instant>,
}

impl PortCheck {
    /// Waits until the condition of a task changes. It has run for `age`. Cancel safe.
    pub(super) async fn next(
        &mut self,
        exec: &impl TaskRuntime,
        (task, age): (TaskId, Duration),
        ports: &[u16],
        before: TaskCondition,
    ) -> TaskCondition {
        let began = Instant::now();
        let mut condition = before;
        while condition == before {
            let delay = self.delay();
            sleep_until(*self.due.get_or_insert_with(|| Instant::now() + delay)).await;
            let listeners = exec.listening_ports(task).await;
            let received = exec.received_connections(task);
            if let Some(received) = received.filter(|received| self.may_have_abandoned(*received))
                && let Some(found) = exec.abandoned_connections(task).await
            {
                let open = found
                    .iter()
                    .map(|port| u64::from(self.opened.contains(port)));
                self.abandoned.record(received, open.sum());
            }
            self.checks = self.checks.saturating_add(1);
            self.due = None;

            if let Some(listeners) = listeners {
                self.record(ports, &listeners, received, &mut condition);
            }
        }
        condition.has_listened_soon |=
            condition.has_listened && age.saturating_add(began.elapsed()) < SOON;
        condition
    }

    /// To find them, the kernel searches all sockets of the machine, so an idle task is skipped.
    fn may_have_abandoned(&self, received: u64) -> bool {
        received != self.abandoned.received
            || self.abandoned.open > 0
            || (received > 0 && self.passes < TRIAL_CHECKS)
    }

    fn delay(&self) -> Duration {
        let is_in_doubt = self.failures > 0 || (1..TRIAL_CHECKS).contains(&self.passes);
        match FIRST_DELAYS_MS.get(self.checks) {
            Some(delay) if self.opened.is_empty() => Duration::from_millis(*delay),
            _ if is_in_doubt && self.failures < MAX_QUICK_CHECKS => QUICK_INTERVAL,
            _ => SLOW_INTERVAL,
        }
    }

    fn record(
        &mut self,
        ports: &[u16],
        listeners: &[(u16, u32)],
        received: Option<u64>,
        condition: &mut TaskCondition,
    ) {
        // An update publishes the ports of its new tasks while old ones still run.
        let own = listeners
            .iter()
            .filter(|(port, _)| ports.contains(port) || self.opened.contains(port));
        let queued = own.map(|(_, queued)| *queued).reduce(u32::saturating_add);
        let was_closed = self.opened.is_empty() || condition.has_closed_ports;
        if queued.is_some() && self.opened.is_empty() {
            self.opened = ports.to_vec();
        }

        // Under a steady load, the queue of a working program keeps its length.
        let waiting: u64 = listeners.iter().map(|(_, queued)| u64::from(*queued)).sum();
        let accepted = received.map(|received| received.saturating_sub(waiting));
        let has_accepted = accepted.is_none() || accepted > self.accepted;
        let min_abandoned = if self.passes < TRIAL_CHECKS {
            1
        } else {
            MIN_ABANDONED
        };
        let hangs = self.abandoned.in_a_row() >= min_abandoned;
        if !hangs
            && queued.is_some_and(|queued| {
                queued == 0 || queued < self.queued || has_accepted || was_closed
            })
        {
            self.failures = 0;
            self.passes = self.passes.saturating_add(1);
        } else {
            self.failures = self.failures.saturating_add(1);
        }
        self.queued = queued.unwrap_or_default();
        self.accepted = accepted;

        condition.has_listened = !self.opened.is_empty();
        condition.has_stopped_accepting =
            condition.has_listened && self.failures >= LASTING_FAILURES;
        let has_never_opened = !condition.has_listened && self.checks >= FIRST_DELAYS_MS.len();
        condition.has_closed_ports =
            queued.is_none() && (has_never_opened || condition.has_stopped_accepting);
        // A server that replaces its hung workers accepts a connection now and then.
        condition.is_stuck = (self.queued > 0 || hangs)
            && self.passes < TRIAL_CHECKS
            && (condition.is_stuck || self.failures >= TRIAL_FAILURES);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct Checked {
        check: PortCheck,
        condition: TaskCondition,
    }

    impl Checked {
        fn see(&mut self, listener: (u16, u32), received: u64, times: u32) -> TaskCondition {
            for _ in 0..times {
                self.check.checks += 1;
                self.check
                    .record(&[80], &[listener], Some(received), &mut self.condition);
            }
            self.condition
        }
    }

    #[test]
    fn a_program_gets_time_before_it_is_reported() {
        let mut task = Checked::default();
        for (listener, times, are_closed, has_stopped) in [
            ((81, 0), 2, false, false),
            ((81, 0), 20, true, false),
            ((80, 2), 1, false, false),
            ((80, 3), 14, false, false),
            ((80, 3), 1, false, true),
            ((80, 2), 1, false, false),
            ((81, 0), 14, false, false),
            ((81, 0), 1, true, true),
            ((80, 0), 1, false, false),
        ] {
            let found = task.see(listener, 0, times);
            assert_eq!(
                (found.has_closed_ports, found.has_stopped_accepting),
                (are_closed, has_stopped),
                "{listener:?} {times}"
            );
        }
    }

    #[test]
    fn a_queue_of_steady_length_is_no_fault_while_connections_are_accepted() {
        let mut task = Checked::default();
        for received in 8..40 {
            let found = task.see((80, 8), received, 1);
            assert!(!found.is_stuck && !found.has_stopped_accepting);
        }
    }

    #[test]
    fn a_program_hangs_if_all_its_clients_give_up() {
        for (served_per_check, hangs) in [(0, true), (1, false)] {
            for passes in [1, TRIAL_CHECKS] {
                let mut task = Checked::default();
                task.see((80, 0), 0, passes);
                for abandoned in 0..20 {
                    let received = 1 + abandoned * (1 + served_per_check);
                    task.check.abandoned.record(received, abandoned);
                    task.see((80, 0), received, 1);
                }
                assert_eq!(task.condition.has_stopped_accepting, hangs);
                assert_eq!(task.condition.is_stuck, hangs && passes == 1);

                task.check.abandoned.record(40, 0);
                let recovered = task.see((80, 0), 40, 1);
                assert!(!recovered.is_stuck && !recovered.has_stopped_accepting);
            }
        }
    }

    #[test]
    fn only_a_new_program_is_stuck_and_until_it_catches_up() {
        let mut task = Checked::default();
        assert!(!task.see((80, 3), 4, 2).is_stuck);
        assert!(task.see((80, 3), 4, 1).is_stuck);
        assert!(task.see((80, 2), 4, 1).is_stuck);
        assert!(!task.see((80, 0), 4, TRIAL_CHECKS).is_stuck);
        assert!(!task.see((80, 3), 7, 20).is_stuck);
    }
}
