//! Tests of each state's status message, and of the times at which the next action changes.

use skep_proto::ids::SecretId;
use skep_proto::spec::FileUse;

use super::*;

/// State, message and error.
fn status_text(task: &AssignedTask, local: &Local) -> String {
    let status = step(Some(task), local, Moment::default()).status.unwrap();
    format!("{}|{}|{}", status.state, status.message, status.error)
}

#[test]
fn a_running_task_reports_its_progress() {
    let (run, now) = (task(TaskState::Running, false), Moment::default());
    let mut health = Health::begin(check_every(1), now, PriorHealth::Nothing);
    assert_eq!(
        status_text(&run, &tested(health.clone())),
        "starting|waiting for its health check|"
    );
    health.record(Outcome::Well, now);
    let mut local = Local {
        note: "its volume is new".into(),
        ..tested(health)
    };
    assert_eq!(status_text(&run, &local), "running|its volume is new|");
    assert_eq!(step(Some(&run), &local, now).status.unwrap().pid, Some(9));
    local.stopped = Some(now);
    assert_eq!(status_text(&run, &local), "running|stopping|");
    local.unwell = Some("unhealthy".into());
    assert_eq!(status_text(&run, &local), "running|stopping|unhealthy");
    local.killed = true;
    assert_eq!(
        step(None, &local, now).action,
        Action::Rest,
        "once is enough"
    );
}

#[test]
fn an_unrequested_exit_has_a_reason() {
    for (cause, stopped, expected) in [
        (Cause::Exited(0), None, "complete||"),
        (Cause::Exited(3), None, "failed||exited with code 3"),
        (Cause::Exited(143), Some(Moment::default()), "shutdown||"),
        (
            Cause::Lost,
            None,
            "failed||its supervisor is gone; how it ended is not known",
        ),
    ] {
        let local = Local {
            stopped,
            ..local(ended(cause))
        };
        assert_eq!(
            status_text(&task(TaskState::Running, false), &local),
            expected
        );
    }
}

#[test]
fn a_pending_secret_is_reported_and_signals_once() {
    let mut run = filed(TaskState::Running, &[(KEY, 3, Some((2, 1)))]);
    Arc::make_mut(&mut run.spec).container.secrets = vec![FileUse {
        id: SecretId::new(1),
        name: "key".into(),
        target: "/key".into(),
        uid: 0,
        gid: 0,
        mode: 0o400,
        revision: None,
    }];
    let mut made = local(Stage::Created);
    assert_eq!(
        status_text(&run, &made),
        "preparing|waiting for its secrets and configs|waiting for a manager to send secret \"key\""
    );
    made.files.insert(KEY, 2);
    assert_eq!(signals(&run, &made), [].into());
}

#[test]
fn an_image_is_retried_at_the_given_time_for_ten_minutes() {
    let (error, run) = (
        ExecError::passing("nobody has it"),
        task(TaskState::Running, false),
    );
    let lacking = PullBackoff::again(None, &error, None, Moment::default()).unwrap();
    assert!(!lacking.waits(&run, lacking.again));
    assert_eq!(
        PullBackoff::again(
            Some(&lacking),
            &error,
            None,
            Moment(Duration::from_secs(600))
        ),
        None
    );
}
