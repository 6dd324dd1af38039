//! Tests of how reports are batched into one entry.

use std::sync::Arc;

use skep_proto::ids::ServiceId;
use skep_proto::spec::{ContainerSpec, ServiceSpec, TaskSpec};
use skep_proto::task::{Slot, Task, TaskState};
use skep_proto::time::WallTime;

use super::*;
use crate::raft::MAX_ENTRY_LEN;
use crate::{builders, record};

const WEB: ServiceId = ServiceId::new(1);
const NODE: NodeId = NodeId::new(7);

fn node() -> Change {
    Change::PutNode(Arc::new(builders::node(NODE)))
}

fn service() -> Change {
    let spec = ServiceSpec::new("web", TaskSpec::new(ContainerSpec::new("skep/hello")));
    Change::PutService(Arc::new(builders::service(WEB, spec)))
}

fn task(number: u32) -> Change {
    Change::PutTask(Arc::new(Task {
        slot: Slot::Replica(number),
        node: Some(NODE),
        ..builders::task(TaskId::new(number.into()), WEB)
    }))
}

fn of(changes: Vec<Change>) -> Entry {
    Entry {
        changes,
        ..Entry::default()
    }
}

/// All these tasks were rejected, with as much to say of each as there may be.
fn report(numbers: std::ops::Range<u32>) -> (PendingReport, oneshot::Receiver<()>) {
    let (committed, receiver) = oneshot::channel();
    let mut status = TaskStatus::of(TaskState::Rejected, WallTime::default());
    status.error = "no such user ".repeat(1000);
    let status = status.shortened();
    let tasks = numbers.map(|number| (TaskId::new(number.into()), status.clone()));
    let waiting = PendingReport {
        node: NODE,
        tasks: tasks.collect(),
        conditions: None,
        committed,
    };
    (waiting, receiver)
}

#[test]
fn an_oversized_report_is_split_across_entries() {
    let mut state = State::default();
    state.apply(1, &of(vec![node(), service()]));
    state.apply(2, &of((1..=1200).map(task).collect()));
    let (many, mut many_done) = report(1..1001);
    let (few, mut few_done) = report(1001..1201);
    let (mut left, mut index) = (vec![many, few], 2);
    while !left.is_empty() {
        index += 1;
        assert!(index < 10, "it never ends");
        let (entry, waiters) = gather(&state, &mut left);
        assert!(record::encode_entry(&entry).len() <= MAX_ENTRY_LEN);
        assert!(state.apply(index, &entry).dropped.is_empty());
        for teller in waiters {
            teller.send(()).unwrap();
        }
    }
    assert!(many_done.try_recv().is_ok() && few_done.try_recv().is_ok());
    let rejected = |task: &&Arc<Task>| task.status.state == TaskState::Rejected;
    assert_eq!(state.tasks_on(NODE).filter(rejected).count(), 1200);
}
