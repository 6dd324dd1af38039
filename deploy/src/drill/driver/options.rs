//! The options of a drill.

use std::time::Duration;

use skep_machine::probe::ProbeKind;
use skep_proto::drill::{DrillKind, Fill};

use crate::clock::millis;
use crate::drill::report::Budget;

/// The options of one drill.
#[derive(Clone, Debug)]
pub struct DrillOptions {
    /// The kind of drill.
    pub kind: DrillKind,
    /// The node, service or task; `None` lets the manager choose.
    pub target: Option<String>,
    /// The duration of the fault; zero for the kinds that have none. See [`DrillKind::is_reboot`] and
    /// [`DrillKind::is_pause`].
    pub lasts: Duration,
    /// How a disk drill fills the disk.
    pub fill: Option<Fill>,
    /// The limits and probes.
    pub measure: MeasureOptions,
}

/// The limits and probes of a drill.
#[derive(Clone, Debug)]
pub struct MeasureOptions {
    /// The drill fails if the recovery takes longer.
    pub max_recovery: Duration,
    /// The drill fails if more requests are lost.
    pub max_lost: Option<u64>,
    /// What to probe; empty means the published ports of the affected services.
    pub probe: Vec<Probe>,
    /// Whether to send no requests.
    pub no_probe: bool,
    /// Requests per second to each address.
    pub rate: u32,
    /// A request without a response in this time is lost.
    pub probe_timeout: Duration,
}

/// A port to probe.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Probe {
    /// The probe type.
    pub how: ProbeKind,
    /// A service or host name; `None` means every node that is not cut off.
    pub host: Option<String>,
    /// Whether the requests use TLS.
    pub is_tls: bool,
    /// The port.
    pub port: u16,
}

/// The part of the options that is sent to a manager.
#[derive(Clone, Copy, Debug)]
pub struct DrillParams<'a> {
    /// The kind of drill.
    pub kind: DrillKind,
    /// The node, service or task; `None` lets the manager choose.
    pub target: Option<&'a str>,
    /// The duration of the fault; zero for the kinds that have none. See [`DrillKind::is_reboot`] and
    /// [`DrillKind::is_pause`].
    pub lasts: Duration,
    /// How a disk drill fills the disk.
    pub fill: Option<Fill>,
    /// The recovery budget, which extends the lease.
    pub max_recovery: Duration,
}

impl DrillOptions {
    /// Returns the part that is sent to a manager.
    pub fn params(&self) -> DrillParams<'_> {
        DrillParams {
            kind: self.kind,
            target: self.target.as_deref(),
            lasts: self.lasts,
            fill: self.fill,
            max_recovery: self.measure.max_recovery,
        }
    }
}

impl MeasureOptions {
    pub(super) fn budget(&self) -> Budget {
        Budget {
            max_recovery_ms: millis(self.max_recovery),
            max_lost: self.max_lost,
        }
    }
}
