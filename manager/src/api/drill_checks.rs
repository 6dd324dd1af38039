//! The drills that cause no fault: those of restores, and of the cluster's capacity.

use skep_proto::level::Feature;
use skep_proto::time::WallTime;
use skep_proto::wire;

use super::Control;
use crate::state::{CapacityDrill, Change, Entry, State};

/// Keeps the record of a large cluster small.
const MAX_FAILED: usize = 20;

fn verdict(has_passed: bool) -> String {
    if has_passed { "passed" } else { "failed" }.to_owned()
}

/// Returns the recent capacity drills, and the last restore drills of each service that have passed and failed.
pub(super) fn list(state: &State) -> Vec<wire::DrillCheck> {
    let mut checks = Vec::new();
    for drill in state.capacity_drills() {
        let unit = if drill.key.is_empty() {
            "node"
        } else {
            &drill.key
        };
        let summary = if drill.failed.is_empty() {
            format!("The cluster survives the loss of each {unit}.")
        } else {
            format!(
                "The cluster does not survive the loss of {}.",
                drill.failed.join(", ")
            )
        };
        checks.push(wire::DrillCheck {
            id: format!("c{:011x}", drill.at.unix_millis()),
            kind: "capacity".to_owned(),
            target: format!("each {unit}"),
            by: drill.by.clone(),
            ended_ms: drill.at.unix_millis(),
            verdict: verdict(drill.failed.is_empty()),
            summary,
        });
    }

    for (service, record) in state.backup_records() {
        for result in record.drills.passed.iter().chain(&record.drills.failed) {
            let summary = match result.error.as_str() {
                "" => format!("Backup {:.8} was restored.", result.backup),
                error => error.to_owned(),
            };
            checks.push(wire::DrillCheck {
                id: format!("r{:011x}", result.ended.unix_millis()),
                kind: "restore".to_owned(),
                target: service.clone(),
                by: String::new(),
                ended_ms: result.ended.unix_millis(),
                verdict: verdict(result.error.is_empty()),
                summary,
            });
        }
    }
    checks
}

impl Control {
    /// The prediction is of use without its record, so a failure is only logged.
    pub(super) async fn record_capacity_drill(&self, key: &str, losses: &[wire::PredictedLoss]) {
        if losses.is_empty() || !self.store.peek(|state| state.has(Feature::CapacityDrills)) {
            return;
        }
        let failed = losses.iter().filter(|loss| !loss.survives).take(MAX_FAILED);
        let change = Change::AddCapacityDrill(CapacityDrill {
            at: WallTime::now(),
            by: crate::actor::current_actor(),
            key: key.to_owned(),
            failed: failed.map(|loss| loss.name.clone()).collect(),
        });
        if let Err(error) = self.store.propose(Entry::new(vec![change])).await {
            tracing::warn!(%error, "cannot record a capacity drill");
        }
    }
}
