//! Keeps the records of volumes complete: decides what nodes are asked, and what is stored of their responses. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use skep_proto::ids::NodeId;

use super::requests::requests;
use crate::decision::{
    Call, CallError, CallId, CopyReports, Decisions, ErrorKind, Observations, Output, VolumeRequest,
};
use crate::state::{CopyReport, Entry, State, VolumeOperation};

/// How long the nodes get to reconnect after a restore, before tasks start without what the others know.
const RESTORE_WAIT: Duration = Duration::from_secs(15);
/// Estimated bytes of reports in one log entry, which holds 1 MiB.
const MAX_REPORT_BYTES: usize = 256 << 10;

/// The requests for the state at a log index. Many passes follow a heartbeat, and no entry.
#[derive(Default)]
pub(crate) struct Memory {
    index: u64,
    requests: BTreeMap<NodeId, VolumeRequest>,
}

pub(super) fn decide(
    state: &State,
    observed: &Observations,
    memory: &mut Memory,
    decisions: &mut Decisions,
) {
    if let Some(operation) = cluster_step(state, observed, decisions) {
        decisions.propose("volumes", entry(operation));
    }

    if memory.index != state.applied() {
        memory.index = state.applied();
        memory.requests = requests(state);
    }
    for (&node, request) in &memory.requests {
        decisions.run(Call::Volumes(node, request.clone()));

        let id = CallId::Volumes(node);
        if let Some((Call::Volumes(_, asked), output)) = observed.calls.returned(&id) {
            match operations_for(state, node, asked, output) {
                Ok(operations) => decisions.record(id, operations.into_iter().map(entry).collect()),
                Err(error) => decisions.reject(id, error),
            }
        }
    }
}

fn entry(operation: VolumeOperation) -> Entry {
    Entry::new(vec![operation.into()])
}

/// Returns the operation that is due for the whole cluster.
fn cluster_step(
    state: &State,
    observed: &Observations,
    decisions: &mut Decisions,
) -> Option<VolumeOperation> {
    if !state.volume_restore()?.holds_all {
        return None;
    }

    let resume_at = observed.liveness.leading_since.after(RESTORE_WAIT);
    if resume_at > observed.now {
        decisions.wake(resume_at);
        return None;
    }
    Some(VolumeOperation::Resume)
}

/// Returns what is to be stored of a node's response. Each operation needs an entry of its own.
fn operations_for(
    state: &State,
    node: NodeId,
    request: &VolumeRequest,
    output: &Output,
) -> Result<Vec<VolumeOperation>, CallError> {
    let report = |asked, copies| {
        let batches = batches(copies).into_iter();
        batches.map(move |copies| VolumeOperation::Report {
            node,
            asked,
            copies,
        })
    };
    Ok(match (request, output) {
        (VolumeRequest::Inspect(_), Output::Copies(reports)) => {
            report(reports.asked, reports.copies.clone()).collect()
        }
        (VolumeRequest::InspectAll, Output::Copies(reports)) => {
            let copies = copies_after_restore(state, node, reports)?;
            report(reports.asked, copies)
                .chain([VolumeOperation::Reported(node)])
                .collect()
        }
        (VolumeRequest::SetAside { name, number, .. }, Output::SetAside(renamed)) => {
            vec![VolumeOperation::SetAside {
                name: name.clone(),
                node,
                number: *number,
                renamed: *renamed,
            }]
        }
        _ => {
            return Err(CallError::new(
                ErrorKind::Other,
                "the response is not for this request",
            ));
        }
    })
}

/// Adds the copies that a node no longer has. Fails while a task that the backup lacks is still stopping on a volume:
/// its successor must not start beside it.
fn copies_after_restore(
    state: &State,
    node: NodeId,
    reports: &CopyReports,
) -> Result<Vec<CopyReport>, CallError> {
    if reports
        .running
        .iter()
        .any(|task| state.task(*task).is_none())
    {
        let message = "a task from after the backup is still stopping";
        return Err(CallError::new(ErrorKind::NotYet, message));
    }

    let present: BTreeSet<&String> = reports.copies.iter().map(|copy| &copy.name).collect();
    let gone = state
        .volumes_on(node)
        .filter(|name| !present.contains(name) && !skep_proto::backup::is_bind(name));
    let missing = gone.map(|name| CopyReport {
        name: name.clone(),
        missing: true,
        ..CopyReport::default()
    });
    Ok(reports.copies.iter().cloned().chain(missing).collect())
}

/// Splits reports so that each part fits a log entry.
fn batches(reports: Vec<CopyReport>) -> Vec<Vec<CopyReport>> {
    let (mut batches, mut bytes): (Vec<Vec<CopyReport>>, usize) = (Vec::new(), 0);
    for report in reports {
        let size = report.name.len()
            + 32
            + report
                .uses
                .iter()
                .map(|(user, _)| user.service.len() + 32)
                .sum::<usize>();
        bytes += size;
        match batches.last_mut().filter(|_| bytes <= MAX_REPORT_BYTES) {
            Some(batch) => batch.push(report),
            None => {
                batches.push(vec![report]);
                bytes = size;
            }
        }
    }
    batches
}
