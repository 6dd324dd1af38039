//! Drills on an in-memory node: they run once, revert automatically, and end if the daemon dies.

use std::sync::atomic::{AtomicUsize, Ordering};

use skep_netd::FakeKernel;
use skep_proto::drill::Fill;
use skep_proto::task::TaskState;

use super::*;
use crate::agent::tests::{FakeExec, Node, TASK, assignment, task};

const SOON: Duration = Duration::from_secs(60);
const SHORT: Duration = Duration::from_millis(30);
/// Longer than any test.
const LONG: Duration = Duration::from_secs(300);

type FakeDrills = Arc<Drills<FakeExec, FakeKernel>>;

/// Counts what a drill does to the machine.
#[derive(Clone, Default)]
struct Machine {
    cuts: Arc<AtomicUsize>,
    restarts: Arc<AtomicUsize>,
    data_root: PathBuf,
}

struct PartitionGuard(Arc<AtomicUsize>);

impl Drop for PartitionGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Machine {
    fn cuts(&self) -> usize {
        self.cuts.load(Ordering::SeqCst)
    }

    async fn drills(&self, node: &Node) -> FakeDrills {
        let (agent, db) = (node.agent.clone().unwrap(), node.db.clone().unwrap());
        let (cuts, restarts) = (Arc::clone(&self.cuts), Arc::clone(&self.restarts));
        let again = move || {
            restarts.fetch_add(1, Ordering::SeqCst);
            io::Error::other("it is a test")
        };
        let cutter = move |_: &PartitionPorts| {
            cuts.fetch_add(1, Ordering::SeqCst);
            Ok(Box::new(PartitionGuard(Arc::clone(&cuts))) as Box<dyn Send>)
        };
        let means = FaultInjectors {
            again: Arc::new(again),
            cutter: Arc::new(cutter),
            data_root: self.data_root.clone(),
        };
        Drills::open(&agent, &db, means).await.unwrap()
    }
}

/// One that has never received a drill.
pub(crate) fn idle(node: &Node) -> FakeDrills {
    let (agent, db) = (node.agent.clone().unwrap(), node.db.clone().unwrap());
    let again = || io::Error::other("it is a test");
    let cutter = |_: &PartitionPorts| Err("it is a test".to_owned());
    let means = FaultInjectors {
        again: Arc::new(again),
        cutter: Arc::new(cutter),
        data_root: PathBuf::new(),
    };
    Arc::new(Drills::new(agent, db, means, None))
}

fn fault(id: u128, what: FaultTarget, duration: Duration) -> Order {
    let fault = Fault {
        id: DrillId::new(id),
        fuse: SHORT,
        lasts: duration,
        what,
    };
    Order {
        fault,
        freezes: false,
    }
}

async fn wait_for_status(drills: &FakeDrills, is: impl Fn(&DrillStatus) -> bool) -> DrillStatus {
    let mut status = drills.subscribe();
    let found = status.wait_for(|status| status.as_ref().is_some_and(&is));
    let found = tokio::time::timeout(SOON, found).await.unwrap().unwrap();
    found.clone().unwrap()
}

async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let wait = async {
        while !condition() {
            tokio::task::yield_now().await;
        }
    };
    let waited = tokio::time::timeout(SOON, wait).await;
    waited.unwrap_or_else(|_| panic!("never: {what}"));
}

async fn with_a_task() -> Node {
    let node = Node::new().await;
    let agent = node.agent.as_ref().unwrap();
    let one = assignment(1, vec![task(TaskState::Running)]);
    agent.take_whole(one).await.unwrap();
    node.reported(TASK, TaskState::Running).await;
    node
}

/// The daemon dies: nothing of it goes on, and nothing more is written down.
async fn dies(drills: FakeDrills) {
    let present = drills.running.lock().await.present.take();
    let (_, execution) = present.unwrap();
    execution.abort();
    let _ = execution.await;
}

#[tokio::test]
async fn a_repeated_fault_kills_a_task_once() {
    let (node, machine) = (with_a_task().await, Machine::default());
    let drills = machine.drills(&node).await;
    let order = fault(1, FaultTarget::Task(TASK), Duration::ZERO);
    drills.take(Some(order.clone())).await;
    assert_eq!(wait_for_status(&drills, |_| true).await.id, DrillId::new(1));
    let over = wait_for_status(&drills, |status| status.undone.is_some()).await;
    let undone = over.undone.unwrap();
    assert!(
        undone.error.is_empty() && undone.failed_after >= SHORT,
        "{undone:?}"
    );
    node.reported(TASK, TaskState::Failed).await;
    node.exec.exit(TASK, 0);
    drills.take(Some(order)).await;
    assert!(
        drills
            .running
            .lock()
            .await
            .present
            .as_ref()
            .unwrap()
            .1
            .is_finished()
    );
}

#[tokio::test]
async fn a_partition_ends_on_expiry_or_cancellation() {
    let (node, machine) = (with_a_task().await, Machine::default());
    let drills = machine.drills(&node).await;
    let link = || FaultTarget::Link(PartitionPorts::default());
    drills.take(Some(fault(1, link(), SHORT))).await;
    let over = wait_for_status(&drills, |status| status.undone.is_some()).await;
    let undone = over.undone.unwrap();
    assert!(
        undone.undone_after >= undone.failed_after + SHORT,
        "{undone:?}"
    );
    assert!(over.was_cut && machine.cuts() == 0);
    drills.take(Some(fault(2, link(), LONG))).await;
    until("it is cut off", || machine.cuts() == 1).await;
    drills.take(None).await;
    let over = wait_for_status(&drills, |status| {
        status.id == DrillId::new(2) && status.undone.is_some()
    });
    assert!(over.await.undone.unwrap().error.is_empty());
    assert_eq!(machine.cuts(), 0);
    // Nothing was killed.
    let local = node.agent.as_ref().unwrap().exec().recover().await.unwrap();
    assert!(matches!(
        local[0].stage,
        crate::containers::RecoveredStage::Running { .. }
    ));
}

#[tokio::test]
async fn a_node_drill_partitions_the_node_and_kills_its_containers() {
    let (node, machine) = (with_a_task().await, Machine::default());
    let drills = machine.drills(&node).await;
    let down = FaultTarget::Node(PartitionPorts::default());
    drills.take(Some(fault(1, down, LONG))).await;
    node.reported(TASK, TaskState::Failed).await;
    assert_eq!(machine.cuts(), 1);
    // The daemon stops as it does when it is told to: the drill ends before it.
    drills.stop().await;
    assert_eq!(machine.cuts(), 0);
    assert!(
        node.db
            .as_ref()
            .unwrap()
            .drill()
            .unwrap()
            .unwrap()
            .undone
            .is_some()
    );
}

#[tokio::test]
async fn a_failed_partition_is_reported_and_kills_nothing() {
    let node = with_a_task().await;
    let drills = idle(&node);
    let down = FaultTarget::Node(PartitionPorts::default());
    drills.take(Some(fault(1, down, LONG))).await;
    let over = wait_for_status(&drills, |status| status.undone.is_some()).await;
    assert_eq!(over.undone.unwrap().error, "it is a test");
    let found = node.agent.as_ref().unwrap().exec().recover().await.unwrap();
    assert!(matches!(
        found[0].stage,
        crate::containers::RecoveredStage::Running { .. }
    ));
}

#[tokio::test]
async fn a_daemon_drill_restarts_the_daemon_once() {
    let (node, machine) = (with_a_task().await, Machine::default());
    let drills = machine.drills(&node).await;
    let mut order = fault(1, FaultTarget::Daemon, Duration::ZERO);
    order.fault.fuse = LONG;
    // It is written down before it happens.
    let before = node.db.as_ref().unwrap().drill().unwrap();
    assert_eq!(before, None);
    drills.take(Some(order.clone())).await;
    let kept = node.db.as_ref().unwrap().drill().unwrap().unwrap();
    assert!(kept.restarts && kept.undone.is_none());
    dies(drills).await;
    let drills = machine.drills(&node).await;
    let over = wait_for_status(&drills, |status| status.undone.is_some()).await;
    assert_eq!(over.undone.unwrap().error, "");
    drills.take(Some(order)).await;
    assert!(drills.running.lock().await.present.is_none());
    assert_eq!(machine.restarts.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn a_partition_ends_with_the_daemon_and_is_not_reapplied() {
    let (node, machine) = (with_a_task().await, Machine::default());
    let drills = machine.drills(&node).await;
    let order = fault(1, FaultTarget::Link(PartitionPorts::default()), LONG);
    drills.take(Some(order.clone())).await;
    until("it is cut off", || machine.cuts() == 1).await;
    dies(drills).await;
    assert_eq!(machine.cuts(), 0);
    let drills = machine.drills(&node).await;
    let over = wait_for_status(&drills, |status| status.undone.is_some()).await;
    assert!(over.undone.unwrap().error.contains("ended in the middle"));
    drills.take(Some(order)).await;
    assert!(drills.running.lock().await.present.is_none());
}

#[tokio::test]
async fn an_unknown_fault_is_refused_and_ends_the_previous_one() {
    let (node, machine) = (with_a_task().await, Machine::default());
    let drills = machine.drills(&node).await;
    let link = FaultTarget::Link(PartitionPorts::default());
    drills.take(Some(fault(1, link.clone(), LONG))).await;
    until("it is cut off", || machine.cuts() == 1).await;
    let refuse = || drills.refuse(DrillId::new(2), "of another kind".into());
    refuse().await;
    assert_eq!(machine.cuts(), 0);
    let over = wait_for_status(&drills, |status| status.id == DrillId::new(2)).await;
    let undone = over.undone.unwrap();
    assert_eq!(undone.error, "of another kind");
    assert_eq!(undone.failed_after, undone.undone_after);
    // The refusal is reported once, and the same drill is not run if it is resent in another form.
    let before = drills.subscribe();
    refuse().await;
    drills.take(Some(fault(2, link, LONG))).await;
    assert!(!before.has_changed().unwrap() && machine.cuts() == 0);
}

#[tokio::test]
async fn a_disk_fill_ends_with_the_drill_or_the_daemon() {
    let home = tempfile::tempdir().unwrap();
    let machine = Machine {
        data_root: home.path().to_owned(),
        ..Machine::default()
    };
    let node = with_a_task().await;
    let drills = machine.drills(&node).await;
    // Nothing is to become less here: all stays free.
    let fill = Fill {
        reserve: u64::MAX,
        shared: true,
    };
    drills
        .take(Some(fault(1, FaultTarget::Disk(fill), SHORT)))
        .await;
    let over = wait_for_status(&drills, |status| status.undone.is_some()).await;
    let undone = over.undone.unwrap();
    assert_eq!(undone.error, "");
    assert!(!over.was_cut && undone.undone_after >= undone.failed_after + SHORT);
    // A drill that would fill the root file system without permission.
    let system = Machine {
        data_root: "/".into(),
        ..Machine::default()
    };
    let drills = system.drills(&node).await;
    let own = FaultTarget::Disk(Fill::default());
    drills.take(Some(fault(2, own, LONG))).await;
    let over = wait_for_status(&drills, |status| {
        status.id == DrillId::new(2) && status.undone.is_some()
    });
    let undone = over.await.undone.unwrap();
    assert!(undone.error.contains("--allow-shared"), "{undone:?}");
    assert_eq!(undone.failed_after, undone.undone_after);
}
