//! Finds out whether a running task accepts connections on one of its published TCP ports.

use std::time::Duration;

use skep_proto::ids::{ServiceId, TaskId};
use skep_proto::spec::Protocol;
use skep_proto::view::View;
use tokio::time::{Instant, sleep_until};

use super::TaskRuntime;

/// Most programs listen by then, and cause no report. An update stops no old task in the first second.
const QUICK_INTERVAL: Duration = Duration::from_millis(400);
const SLOW_INTERVAL: Duration = Duration::from_secs(5);
/// Failed checks in a row after which a program is not just reloading or busy.
const LASTING_FAILURES: u32 = 15;
/// Those after which no change is expected soon.
const MAX_QUICK_CHECKS: u32 = 150;

pub(crate) fn targets(view: &View, service: ServiceId) -> Vec<u16> {
    let own = view
        .ports
        .iter()
        .filter(|port| port.service == service && port.protocol == Protocol::Tcp);
    own.map(|port| port.target).collect()
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Finding {
    pub(super) are_closed: bool,
    /// It did accept connections. Its ports are closed now, or their queues never get shorter.
    pub(super) has_stopped: bool,
}

#[derive(Default)]
pub(crate) struct PortCheck {
    finding: Finding,
    /// The ports when one of them first was open.
    opened: Vec<u16>,
    queued: u32,
    failures: u32,
    due: Option<Instant>,
}

impl PortCheck {
    /// Waits for a new finding. Cancel safe.
    pub(super) async fn next(
        &mut self,
        exec: &impl TaskRuntime,
        task: TaskId,
        ports: &[u16],
    ) -> Finding {
        let before = self.finding;
        while self.finding == before {
            sleep_until(
                *self
                    .due
                    .get_or_insert_with(|| Instant::now() + QUICK_INTERVAL),
            )
            .await;
            if let Some(listeners) = exec.listening_ports(task).await {
                self.record(ports, &listeners);
            }
            let is_in_doubt = (1..MAX_QUICK_CHECKS).contains(&self.failures);
            self.due = Some(
                Instant::now()
                    + if is_in_doubt {
                        QUICK_INTERVAL
                    } else {
                        SLOW_INTERVAL
                    },
            );
        }
        self.finding
    }

    fn record(&mut self, ports: &[u16], listeners: &[(u16, u32)]) {
        // An update publishes the ports of its new tasks while old ones still run.
        let own = listeners
            .iter()
            .filter(|(port, _)| ports.contains(port) || self.opened.contains(port));
        let queued = own.map(|(_, queued)| *queued).reduce(u32::saturating_add);
        if queued.is_some() && self.opened.is_empty() {
            self.opened = ports.to_vec();
        }

        let accepts = queued.is_some_and(|queued| queued == 0 || queued < self.queued);
        self.failures = if accepts {
            0
        } else {
            self.failures.saturating_add(1)
        };
        if queued.is_some() && self.finding.are_closed {
            self.failures = 0;
        }
        self.queued = queued.unwrap_or_default();

        let has_stopped = !self.opened.is_empty() && self.failures >= LASTING_FAILURES;
        self.finding = Finding {
            are_closed: queued.is_none() && (self.opened.is_empty() || has_stopped),
            has_stopped,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_that_has_listened_gets_time_before_it_is_reported() {
        let mut check = PortCheck::default();
        for (listener, times, are_closed, has_stopped) in [
            ((81, 0), 20, true, false),
            ((80, 2), 1, false, false),
            ((80, 3), 14, false, false),
            ((80, 3), 1, false, true),
            ((80, 2), 1, false, false),
            ((81, 0), 14, false, false),
            ((81, 0), 1, true, true),
            ((80, 0), 1, false, false),
        ] {
            for _ in 0..times {
                check.record(&[80], &[listener]);
            }
            assert_eq!(
                check.finding,
                Finding {
                    are_closed,
                    has_stopped
                },
                "{listener:?} {times}"
            );
        }
    }
}
