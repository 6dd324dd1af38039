//! Finds out whether a running task listens on one of its published TCP ports.

use std::time::Duration;

use skep_proto::ids::{ServiceId, TaskId};
use skep_proto::spec::Protocol;
use skep_proto::view::View;
use tokio::time::{Instant, sleep_until};

use super::TaskRuntime;

/// Most programs listen by then, and cause no report. An update stops no old task in the first second.
const INTERVAL: Duration = Duration::from_millis(400);
/// Checks after which a port is probably not meant to be open.
const QUICK_CHECKS: u32 = 150;
const SLOW_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) fn targets(view: &View, service: ServiceId) -> Vec<u16> {
    let own = view
        .ports
        .iter()
        .filter(|port| port.service == service && port.protocol == Protocol::Tcp);
    own.map(|port| port.target).collect()
}

#[derive(Default)]
pub(crate) struct PortCheck {
    /// The ports of which one was found open. They are not checked again.
    open: Vec<u16>,
    due: Option<Instant>,
    checks: u32,
}

impl PortCheck {
    /// Waits until `are_closed` is wrong for these ports. Cancel safe.
    pub(super) async fn toggled(
        &mut self,
        exec: &impl TaskRuntime,
        task: TaskId,
        ports: &[u16],
        are_closed: bool,
    ) {
        while self.open != ports || are_closed {
            let interval = if self.checks < QUICK_CHECKS {
                INTERVAL
            } else {
                SLOW_INTERVAL
            };
            sleep_until(*self.due.get_or_insert_with(|| Instant::now() + interval)).await;
            let listening = exec.listening_ports(task).await;
            self.due = None;
            self.checks = self.checks.saturating_add(1);

            let is_open = match listening {
                Some(found) => ports.is_empty() || ports.iter().any(|port| found.contains(port)),
                None => !are_closed,
            };
            if is_open {
                self.open = ports.to_vec();
            }
            if is_open == are_closed {
                return;
            }
        }
        std::future::pending().await
    }
}
