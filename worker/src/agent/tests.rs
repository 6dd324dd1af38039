//! Tests the agent with in-memory containers and a fake kernel.

use std::path::Path;
use std::sync::{Mutex as StdMutex, atomic::AtomicBool, atomic::Ordering};

use skep_netd::FakeKernel;
use skep_proto::assignment::AssignedTask;
use skep_proto::ids::ServiceId;
use skep_proto::image::Digest;
use skep_proto::spec::{ContainerSpec, TaskSpec};
use skep_proto::task::{Slot, TaskState, TaskStatus};
use skep_proto::time::WallTime;

use super::*;
use crate::containers::health::Check;
use skep_runtime::runtime::{ExecPlan, RunOutcome};

mod fake;
mod files;
mod hooks;
mod stop;
mod writers;
use crate::containers::{Exit, InjectedFile};
pub(crate) use fake::FakeExec;
use fake::FakeStage;

/// A node whose daemon can die and come back.
pub(crate) struct Node {
    directory: tempfile::TempDir,
    pub(crate) exec: Arc<FakeExec>,
    kernel: Arc<FakeKernel>,
    pub(crate) outbox: Arc<Outbox>,
    pub(crate) db: Option<Db>,
    pub(crate) agent: Option<Arc<Agent<FakeExec, FakeKernel>>>,
}

pub(crate) const ME: NodeId = NodeId::new(1);

impl Node {
    pub(crate) async fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut node = Self {
            directory,
            exec: Arc::default(),
            kernel: Arc::new(FakeKernel::new()),
            outbox: Arc::default(),
            db: None,
            agent: None,
        };
        node.start().await;
        node
    }

    async fn start(&mut self) {
        let records = skep_netd::Config::new(self.directory.path().join("net"));
        let netd = Netd::open(Arc::clone(&self.kernel), records).await.unwrap();
        let db = Db::open(self.directory.path()).unwrap();
        self.outbox = Arc::default();
        self.outbox.begin(Vec::new());
        let (exec, outbox) = (Arc::clone(&self.exec), Arc::clone(&self.outbox));
        self.db = Some(db.clone());
        self.agent = Some(
            Agent::open(ME, exec, Arc::new(netd), db, outbox)
                .await
                .unwrap(),
        );
    }

    /// The daemon dies and another one starts.
    async fn restart(&mut self) {
        self.agent.take().unwrap().stop().await;
        self.db = None;
        self.start().await;
    }

    fn agent(&self) -> &Agent<FakeExec, FakeKernel> {
        self.agent.as_ref().unwrap()
    }

    async fn assign(&self, index: u64, tasks: Vec<AssignedTask>) {
        self.agent()
            .take_whole(assignment(index, tasks))
            .await
            .unwrap();
    }

    /// Waits until a task's report says so.
    pub(crate) async fn reported(&self, task: TaskId, state: TaskState) -> TaskStatus {
        let wait = async {
            loop {
                if let Some(report) = self.outbox.next() {
                    self.outbox.committed();
                    let found = report.tasks.into_iter().find(|(id, _)| *id == task);
                    if let Some((_, status)) = found.filter(|(_, status)| status.state == state) {
                        return status;
                    }
                }
                self.outbox.wait().await;
            }
        };
        let waited = tokio::time::timeout(Duration::from_secs(10), wait).await;
        waited.unwrap_or_else(|_| panic!("{state} was never reported; {:?}", self.exec.acts()))
    }

    /// Waits until nothing of a task is left.
    async fn forgotten(&self, task: TaskId) {
        let wait = async {
            while self.agent().state.lock().await.drivers.contains_key(&task) {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(10), wait)
            .await
            .unwrap();
        assert!(self.exec.containers.lock().unwrap().is_empty());
    }
}

pub(crate) fn assignment(index: u64, tasks: Vec<AssignedTask>) -> Assignment {
    Assignment {
        generation: Generation {
            incarnation: 1,
            term: 1,
            index,
        },
        tasks: tasks
            .into_iter()
            .map(|task| (task.id, Arc::new(task)))
            .collect(),
        view: Arc::default(),
    }
}

pub(crate) const TASK: TaskId = TaskId::new(7);

pub(crate) fn task(desired: TaskState) -> AssignedTask {
    let container = ContainerSpec::new("app:latest");
    AssignedTask {
        id: TASK,
        service: ServiceId::new(3),
        service_name: "web".to_owned(),
        slot: Slot::Replica(1),
        spec: Arc::new(TaskSpec::new(container)),
        desired,
        attachments: Vec::new(),
        drained: true,
        auth: None,
        files: Vec::new(),
        surroundings: None,
        data: None,
    }
}

fn changed(edit: impl FnOnce(&mut ContainerSpec)) -> AssignedTask {
    let mut task = task(TaskState::Running);
    edit(&mut Arc::make_mut(&mut task.spec).container);
    task
}

#[tokio::test]
async fn a_task_advances_to_running_and_is_removed() {
    let node = Node::new().await;
    node.assign(1, vec![task(TaskState::Running)]).await;
    let status = node.reported(TASK, TaskState::Running).await;
    assert_eq!(status.pid, Some(42));
    node.assign(2, vec![task(TaskState::Shutdown)]).await;
    let status = node.reported(TASK, TaskState::Shutdown).await;
    assert_eq!(status.exit_code, Some(143));
    node.assign(3, vec![task(TaskState::Remove)]).await;
    node.assign(4, vec![]).await;
    node.forgotten(TASK).await;
    assert_eq!(
        node.exec.acts(),
        ["fetch", "create", "start", "signal", "remove"]
    );
    assert!(
        node.db
            .as_ref()
            .unwrap()
            .tasks(Default::default())
            .unwrap()
            .is_empty()
    );
}

#[tokio::test]
async fn an_exit_is_reported_with_its_code() {
    for (code, state) in [(0, TaskState::Complete), (3, TaskState::Failed)] {
        let node = Node::new().await;
        node.assign(1, vec![task(TaskState::Running)]).await;
        node.reported(TASK, TaskState::Running).await;
        node.exec.exit(TASK, code);
        let status = node.reported(TASK, state).await;
        assert_eq!(status.exit_code, Some(code));
    }
}

#[tokio::test]
async fn a_container_that_exited_without_a_daemon_is_detached() {
    let mut node = Node::new().await;
    node.assign(1, vec![task(TaskState::Running)]).await;
    node.reported(TASK, TaskState::Running).await;
    node.agent().stop().await;
    node.exec.exit(TASK, 3);
    assert_eq!(node.agent().tools.netd.attached().await, [TASK]);
    node.restart().await;
    assert_eq!(node.agent().tools.netd.attached().await, []);
}

#[tokio::test]
async fn a_missing_image_rejects_with_its_reason() {
    let node = Node::new().await;
    let missing = changed(|container| container.image.name = "missing:latest".to_owned());
    node.assign(1, vec![missing]).await;
    let status = node.reported(TASK, TaskState::Rejected).await;
    assert_eq!(status.error, "nobody has it");
}

#[tokio::test]
async fn a_fetch_is_cancelled_when_the_task_is_stopped() {
    let node = Node::new().await;
    node.exec.no_image.store(true, Ordering::SeqCst);
    node.assign(1, vec![task(TaskState::Running)]).await;
    node.reported(TASK, TaskState::Preparing).await;
    node.assign(2, vec![task(TaskState::Shutdown)]).await;
    node.reported(TASK, TaskState::Shutdown).await;
}

#[tokio::test]
async fn an_older_assignment_is_refused() {
    let node = Node::new().await;
    node.assign(5, vec![task(TaskState::Running)]).await;
    let refused = node.agent().take_whole(assignment(4, vec![])).await;
    assert!(
        matches!(refused, Err(AssignmentError::Older { .. })),
        "{refused:?}"
    );
    assert_eq!(node.agent().held().await.unwrap().index, 5);
    node.reported(TASK, TaskState::Running).await;
}

#[tokio::test]
async fn a_diff_turns_one_assignment_into_the_next() {
    let node = Node::new().await;
    let generation = |index| assignment(index, vec![]).generation;
    let difference = |base, index| Difference {
        base: generation(base),
        generation: generation(index),
        put_tasks: vec![Arc::new(task(TaskState::Running))],
        ..Difference::default()
    };
    let refused = node.agent().take_difference(difference(1, 2)).await;
    assert!(
        matches!(refused, Err(AssignmentError::NoBase)),
        "{refused:?}"
    );
    node.assign(1, vec![]).await;
    let refused = node.agent().take_difference(difference(7, 8)).await;
    assert!(
        matches!(refused, Err(AssignmentError::Difference(_))),
        "{refused:?}"
    );
    node.agent()
        .take_difference(difference(1, 2))
        .await
        .unwrap();
    node.reported(TASK, TaskState::Running).await;
}

#[tokio::test]
async fn a_restart_adopts_running_containers() {
    let mut node = Node::new().await;
    node.assign(1, vec![task(TaskState::Running)]).await;
    node.reported(TASK, TaskState::Running).await;
    node.restart().await;
    node.reported(TASK, TaskState::Running).await;
    assert_eq!(node.exec.acts(), ["fetch", "create", "start"]);
    assert_eq!(node.agent().held().await.unwrap().index, 1);
}

#[tokio::test]
async fn an_exit_while_the_daemon_is_down_is_reported_after_the_restart() {
    let mut node = Node::new().await;
    node.assign(1, vec![task(TaskState::Running)]).await;
    node.reported(TASK, TaskState::Running).await;
    node.agent.take().unwrap().stop().await;
    node.exec.exit(TASK, 9);
    node.db = None;
    node.start().await;
    assert_eq!(
        node.reported(TASK, TaskState::Failed).await.exit_code,
        Some(9)
    );
}

#[tokio::test]
async fn a_task_that_was_rejected_is_not_tried_again_after_a_restart() {
    let mut node = Node::new().await;
    let missing = changed(|container| container.image.name = "missing:latest".to_owned());
    node.assign(1, vec![missing]).await;
    node.reported(TASK, TaskState::Rejected).await;
    node.restart().await;
    node.reported(TASK, TaskState::Rejected).await;
    assert_eq!(node.exec.acts(), ["fetch"]);
}

#[tokio::test]
async fn a_stopping_task_is_shut_down_even_if_the_daemon_died_meanwhile() {
    let mut node = Node::new().await;
    let deaf = |desired| {
        let mut task = changed(|container| container.stop_signal = Some(1));
        task.desired = desired;
        task
    };
    node.assign(1, vec![deaf(TaskState::Running)]).await;
    node.reported(TASK, TaskState::Running).await;
    node.assign(2, vec![deaf(TaskState::Shutdown)]).await;
    let reported = async {
        while !node.exec.acts().contains(&"signal".to_owned()) {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(10), reported)
        .await
        .unwrap();
    node.agent.take().unwrap().stop().await;
    node.exec.exit(TASK, 1);
    node.db = None;
    node.start().await;
    assert_eq!(
        node.reported(TASK, TaskState::Shutdown).await.exit_code,
        Some(1)
    );
}

#[tokio::test]
async fn without_an_assignment_nothing_is_stopped() {
    let mut node = Node::new().await;
    node.exec.set(TASK, FakeStage::Running);
    node.restart().await;
    assert!(node.agent().state.lock().await.drivers.is_empty());
    assert!(node.exec.acts().is_empty());
    node.assign(1, vec![task(TaskState::Running)]).await;
    node.reported(TASK, TaskState::Running).await;
    assert!(node.exec.acts().is_empty());
}

#[tokio::test]
async fn unassigned_containers_are_removed() {
    let mut node = Node::new().await;
    node.exec.set(TASK, FakeStage::Running);
    node.restart().await;
    node.assign(1, vec![]).await;
    node.forgotten(TASK).await;
    assert_eq!(node.exec.acts(), ["signal", "remove"]);
}

#[test]
fn an_assignment_that_cannot_be_saved_only_stops_tasks() {
    let numbered = |id, desired| AssignedTask {
        id: TaskId::new(id),
        ..task(desired)
    };
    let current = [1, 2, 3].map(|id| numbered(id, TaskState::Running));
    let next = vec![
        numbered(1, TaskState::Running),
        numbered(2, TaskState::Remove),
        numbered(4, TaskState::Running),
        numbered(5, TaskState::Shutdown),
    ];
    let applied = crate::agent::with_stops_of(&assignment(1, current.into()), &assignment(2, next));

    let tasks = applied.tasks.values();
    assert_eq!(
        Vec::from_iter(tasks.map(|task| (task.id.bits(), task.desired))),
        [
            (1, TaskState::Running),
            (2, TaskState::Remove),
            (3, TaskState::Shutdown),
            (5, TaskState::Shutdown)
        ]
    );
    assert_eq!(applied.generation.index, 1);
}
