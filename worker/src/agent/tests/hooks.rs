//! The commands that run after a task's start and before its stop.

use skep_proto::spec::Hook;

use super::*;

fn hooked(post_start: &[&str], pre_stop: &[&str], desired: TaskState) -> AssignedTask {
    let hook = |program: &&str| Hook {
        command: vec![(*program).to_owned()],
        ..Hook::default()
    };
    let mut task = changed(|container| {
        container.post_start = post_start.iter().map(hook).collect();
        container.pre_stop = pre_stop.iter().map(hook).collect();
    });
    task.desired = desired;
    task
}

#[tokio::test]
async fn hooks_run_once_also_across_a_restart_of_the_daemon() {
    let mut node = Node::new().await;
    let task = |desired| hooked(&["true", "true"], &["false", "true"], desired);
    node.assign(1, vec![task(TaskState::Running)]).await;
    node.reported(TASK, TaskState::Running).await;
    assert_eq!(node.exec.acts()[2..], ["start", "run", "run"]);

    node.restart().await;
    node.reported(TASK, TaskState::Running).await;
    node.assign(2, vec![task(TaskState::Shutdown)]).await;
    node.reported(TASK, TaskState::Shutdown).await;
    assert_eq!(node.exec.acts()[5..], ["run", "signal"]);
}

#[tokio::test]
async fn a_task_fails_with_its_post_start() {
    let node = Node::new().await;
    let task = hooked(&["false", "true"], &[], TaskState::Running);
    node.assign(1, vec![task]).await;
    let status = node.reported(TASK, TaskState::Failed).await;
    assert_eq!(status.error, "post_start failed: exit code 1: false");
    assert_eq!(node.exec.acts()[2..], ["start", "run", "signal"]);
}
