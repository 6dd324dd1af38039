//! Tasks with secrets and configs: what they wait for, what they receive, and what is stored on disk.

use skep_proto::assignment::AssignedFile;
use skep_proto::ids::SecretId;
use skep_proto::spec::FileUse;

use super::*;

const SECRET: SecretId = SecretId::new(5);

/// Cannot be shown.
const UNFIT: &str = "unfit";

pub(super) fn give(exec: &FakeExec, files: &[InjectedFile]) -> Result<(), ExecError> {
    for file in files {
        let content = String::from_utf8_lossy(file.content.bytes());
        exec.note(&format!("give {} {content}", file.target));
        if content == UNFIT {
            return Err(ExecError::new("it cannot be shown"));
        }
    }
    Ok(())
}

fn given(revision: u64, signal: Option<(u64, i32)>) -> AssignedTask {
    let mut task = changed(|container| {
        container.secrets = vec![FileUse {
            id: SECRET,
            name: "key".into(),
            target: "/run/secrets/key".into(),
            uid: 0,
            gid: 0,
            mode: 0o444,
            revision: Some(1),
        }];
    });
    task.files = vec![AssignedFile {
        file: SECRET.into(),
        revision,
        signal,
        template: false,
    }];
    task
}

impl Node {
    async fn send_content(&self, revision: u64, text: &str) {
        let content = Content::new(text.as_bytes().to_vec());
        self.agent()
            .take_content(SECRET.into(), revision, content)
            .await;
    }

    /// Waits until that was done.
    pub(super) async fn did(&self, act: &str) {
        let wait = async {
            while !self.exec.acts().iter().any(|it| it == act) {
                tokio::task::yield_now().await;
            }
        };
        let waited = tokio::time::timeout(Duration::from_secs(10), wait).await;
        waited.unwrap_or_else(|_| panic!("{act}: {:?}", self.exec.acts()));
    }

    async fn held(&self) -> usize {
        self.agent().state.lock().await.contents.len()
    }
}

#[tokio::test]
async fn a_task_with_desired_state_ready_waits() {
    let node = Node::new().await;
    node.assign(1, vec![task(TaskState::Ready)]).await;
    node.reported(TASK, TaskState::Ready).await;
    assert_eq!(node.exec.acts(), ["fetch", "create"]);
    node.assign(2, vec![task(TaskState::Running)]).await;
    node.reported(TASK, TaskState::Running).await;
}

#[tokio::test]
async fn a_task_is_given_its_secret_before_it_starts() {
    let node = Node::new().await;
    node.send_content(1, "sesame").await;
    node.assign(1, vec![given(1, None)]).await;
    node.reported(TASK, TaskState::Running).await;
    assert_eq!(
        node.exec.acts(),
        ["fetch", "create", "give /run/secrets/key sesame", "start"]
    );
}

#[tokio::test]
async fn a_task_waits_for_its_secret_and_reports_it() {
    let node = Node::new().await;
    node.assign(1, vec![given(1, None)]).await;
    let wait = async {
        loop {
            let status = node.reported(TASK, TaskState::Preparing).await;
            if status.error == "waiting for a manager to send secret \"key\"" {
                break;
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(10), wait)
        .await
        .unwrap();
    assert_eq!(node.exec.acts(), ["fetch", "create"]);
    node.send_content(1, "sesame").await;
    node.assign(2, vec![given(1, None)]).await;
    node.reported(TASK, TaskState::Running).await;
}

#[tokio::test]
async fn a_task_that_cannot_be_given_its_secret_leaves_no_process() {
    let node = Node::new().await;
    node.send_content(1, UNFIT).await;
    node.assign(1, vec![given(1, None)]).await;
    let status = node.reported(TASK, TaskState::Rejected).await;
    assert_eq!(status.error, "it cannot be shown");
    assert_eq!(node.exec.acts()[3..], ["kill"]);
}

#[tokio::test]
async fn a_rotated_secret_is_replaced_before_the_signal() {
    let node = Node::new().await;
    node.send_content(1, "one").await;
    node.assign(1, vec![given(1, None)]).await;
    node.reported(TASK, TaskState::Running).await;
    node.send_content(2, "two").await;
    node.assign(2, vec![given(2, None)]).await;
    node.did("give /run/secrets/key two").await;
    assert_eq!(node.held().await, 1, "the old one has gone from memory");
    assert!(!node.exec.acts().contains(&"signal".to_owned()));
    node.send_content(4, "four").await;
    node.assign(3, vec![given(4, Some((3, 1)))]).await;
    node.did("signal").await;
    let acts = node.exec.acts();
    let at = |act: &str| acts.iter().position(|it| it == act).unwrap();
    assert!(at("give /run/secrets/key four") < at("signal"), "{acts:?}");
}

#[tokio::test]
async fn an_exit_is_detected_though_a_rotated_secret_cannot_be_mounted() {
    let node = Node::new().await;
    node.send_content(1, "one").await;
    node.assign(1, vec![given(1, None)]).await;
    node.reported(TASK, TaskState::Running).await;
    node.send_content(2, UNFIT).await;
    node.assign(2, vec![given(2, None)]).await;
    node.did("give /run/secrets/key unfit").await;
    node.exec.exit(TASK, 3);
    let status = node.reported(TASK, TaskState::Failed).await;
    assert_eq!(status.exit_code, Some(3));
}

#[tokio::test]
async fn a_restarted_daemon_knows_the_mounted_revisions_and_stores_no_content() {
    let mut node = Node::new().await;
    node.send_content(1, "open-sesame").await;
    node.assign(1, vec![given(1, Some((1, 1)))]).await;
    node.reported(TASK, TaskState::Running).await;
    let kept = async {
        while node
            .db
            .as_ref()
            .unwrap()
            .tasks(Default::default())
            .unwrap()
            .is_empty()
        {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(10), kept)
        .await
        .unwrap();
    node.restart().await;
    assert_eq!(node.held().await, 0);
    node.send_content(1, "open-sesame").await;
    node.assign(2, vec![given(1, Some((1, 1)))]).await;
    node.send_content(2, "two").await;
    node.assign(3, vec![given(2, Some((2, 1)))]).await;
    node.did("signal").await;
    let acts = node.exec.acts();
    let count = |act: &str| acts.iter().filter(|it| *it == act).count();
    assert_eq!(count("give /run/secrets/key open-sesame"), 1, "{acts:?}");
    assert_eq!(count("signal"), 1, "{acts:?}");
    let kept = std::fs::read(node.directory.path().join("worker.redb")).unwrap();
    assert!(!kept.windows(11).any(|part| part == b"open-sesame"));
}

#[tokio::test]
async fn unneeded_content_is_dropped() {
    let node = Node::new().await;
    node.send_content(1, "one").await;
    node.assign(1, vec![given(1, None)]).await;
    assert_eq!(node.held().await, 1);
    let ending = AssignedTask {
        desired: TaskState::Shutdown,
        ..given(1, None)
    };
    node.assign(2, vec![ending]).await;
    assert_eq!(node.held().await, 0);
}
