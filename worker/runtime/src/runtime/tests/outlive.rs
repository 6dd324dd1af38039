//! Tests of containers that outlive their daemon or lose their supervisor.

use super::super::*;
use super::rig::{Output, Rig, SOON, output, until};
use std::os::unix::process::ExitStatusExt;
use std::process::Command;

/// Names the directory for a daemon that a test starts.
const ROLE: &str = "SKEP_TEST_DAEMON";

fn is_alive(pid: i32) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| {
        !stat
            .rsplit(')')
            .next()
            .unwrap_or("")
            .trim_start()
            .starts_with('Z')
    })
}

/// The body of the process that [`run_daemon`] starts: it creates a container and is killed.
async fn create_a_container_and_die(role: &str) {
    let (root, parent) = role.split_once(',').unwrap();
    let runtime = Runtime::open(RuntimePaths::below(Path::new(root), Path::new(parent))).unwrap();
    let layer = Path::new(root).join("layers/long");
    for part in ["upper", "work"] {
        std::fs::create_dir_all(layer.join(part)).unwrap();
    }
    let script = "echo before; while [ ! -e /go ]; do sleep 0.05; done; echo after; exit 7";
    let plan = crate::bundle::ContainerPlan {
        id: "long".into(),
        root: crate::bundle::RootSource::Overlay {
            lower: vec![Path::new(root).join("rootfs")],
            upper: layer.join("upper"),
            work: layer.join("work"),
        },
        args: ["sh", "-c", script].map(str::to_owned).into(),
        labels: [("task".to_owned(), "t1".to_owned())].into(),
        ..Default::default()
    };
    let container = runtime.create(&plan.bundle()).await.unwrap();
    container.start().await.unwrap();
    let pid = container.pid().unwrap().to_string();
    std::fs::write(Path::new(root).join("pid"), pid).unwrap();
    rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL)
        .unwrap();
    std::future::pending::<()>().await;
}

fn run_daemon(rig: &Rig) -> i32 {
    let role = format!(
        "{},{}",
        rig.path().display(),
        rig.paths.cgroup_parent.display()
    );
    let name = "runtime::tests::outlive::a_container_survives_daemon_death";
    let daemon = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", name, "--nocapture"])
        .env(ROLE, role)
        .output()
        .unwrap();
    assert_eq!(daemon.status.signal(), Some(9), "{daemon:?}");
    std::fs::read_to_string(rig.path().join("pid"))
        .unwrap()
        .parse()
        .unwrap()
}

#[tokio::test]
async fn a_container_survives_daemon_death() {
    // A test binary has no entry point but its tests, so `run_daemon` starts this one.
    if let Ok(role) = std::env::var(ROLE) {
        return create_a_container_and_die(&role).await;
    }

    let rig = Rig::new("outlive");
    let pid = run_daemon(&rig);
    assert!(is_alive(pid));
    let found = rig.runtime.recover().await.unwrap();
    let [container] = &found[..] else {
        panic!("{found:?}")
    };
    assert_eq!((container.id(), container.pid()), ("long", Some(pid)));
    assert_eq!(container.labels()["task"], "t1");
    assert_eq!(container.state().await.unwrap(), State::Running);
    std::fs::write(format!("/proc/{pid}/root/go"), "").unwrap();
    let result = tokio::time::timeout(SOON, container.wait()).await.unwrap();
    assert_eq!((result.code, result.signal), (7, None));
    let Output { stdout, .. } = output(container);
    assert_eq!(stdout, "before\nafter\n");
    container.delete().await.unwrap();
    rig.assert_nothing_left("long");
}

#[tokio::test]
async fn an_exit_while_the_daemon_is_down_is_recovered() {
    let rig = Rig::new("unseen");
    let pid = run_daemon(&rig);
    std::fs::write(format!("/proc/{pid}/root/go"), "").unwrap();
    until("it exits", || !is_alive(pid)).await;
    until("the exit is recorded", || {
        rig.paths.state_root.join("long/ended").exists()
    })
    .await;
    let found = rig.runtime.recover().await.unwrap();
    assert_eq!(found[0].ended().map(|ended| ended.code), Some(7));
    assert_eq!(output(&found[0]).stdout, "before\nafter\n");
    // A third daemon still learns it.
    let again = Runtime::open(rig.paths.clone())
        .unwrap()
        .recover()
        .await
        .unwrap();
    assert_eq!(again[0].ended(), found[0].ended());
    found[0].delete().await.unwrap();
    rig.assert_nothing_left("long");
}

#[tokio::test]
async fn an_exit_that_could_not_be_saved_is_still_reported() {
    let rig = Rig::new("untaken");
    let pid = run_daemon(&rig);
    // Stands where the note is to be, as long as the disk is full.
    let note = rig.paths.state_root.join("long/ended");
    std::fs::create_dir(&note).unwrap();
    std::fs::write(format!("/proc/{pid}/root/go"), "").unwrap();
    until("the record is refused", || {
        note.with_extension("new").exists()
    })
    .await;
    std::fs::remove_dir(&note).unwrap();
    let found = rig.runtime.recover().await.unwrap();
    assert_eq!(found[0].ended().map(|ended| ended.code), Some(7));
    // The next daemon gets the exit status too, although the supervisor is gone.
    let again = rig.runtime.recover().await.unwrap();
    assert_eq!(again[0].ended(), found[0].ended());
    found[0].delete().await.unwrap();
    rig.assert_nothing_left("long");
}

/// The supervisor of a container, as its note says.
fn supervisor_of(rig: &Rig, id: &str) -> i32 {
    let note = std::fs::read(rig.paths.exec_root.join(id).join("created")).unwrap();
    match skep_shim::protocol::decode_state(&note) {
        Some(skep_shim::protocol::StateRecord::Created { supervisor, .. }) => supervisor,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_container_dies_with_its_supervisor_and_counts_as_failed() {
    let rig = Rig::new("orphan");
    let container = rig
        .runtime
        .create(&rig.plan("orphan", "sleep 100").bundle())
        .await
        .unwrap();
    container.start().await.unwrap();
    let pid = container.pid().unwrap();
    let supervisor = Pid::from_raw(supervisor_of(&rig, "orphan")).unwrap();
    rustix::process::kill_process(supervisor, rustix::process::Signal::KILL).unwrap();
    let result = tokio::time::timeout(SOON, container.wait()).await.unwrap();
    assert_eq!(result.code, 255);
    assert!(result.reason.unwrap().contains("supervisor was killed"));
    until("it is dead", || !is_alive(pid)).await;
    container.delete().await.unwrap();
    rig.assert_nothing_left("orphan");
}

#[tokio::test]
async fn an_orphan_of_a_dead_daemon_is_reported_too() {
    let rig = Rig::new("orphan2");
    let pid = run_daemon(&rig);
    let supervisor = Pid::from_raw(supervisor_of(&rig, "long")).unwrap();
    rustix::process::kill_process(supervisor, rustix::process::Signal::KILL).unwrap();
    until("it is dead", || !is_alive(pid)).await;
    let found = rig.runtime.recover().await.unwrap();
    assert_eq!(found[0].ended().map(|ended| ended.code), Some(255));
    found[0].delete().await.unwrap();
    rig.assert_nothing_left("long");
}

#[tokio::test]
async fn a_container_that_its_supervisor_never_created_has_not_failed() {
    let rig = Rig::new("no-plan");
    let pid = run_daemon(&rig);
    let supervisor = Pid::from_raw(supervisor_of(&rig, "long")).unwrap();
    rustix::process::kill_process(supervisor, rustix::process::Signal::KILL).unwrap();
    until("it is dead", || !is_alive(pid)).await;
    for file in ["sock", "created", "started"] {
        std::fs::remove_file(rig.paths.exec_root.join("long").join(file)).unwrap();
    }
    std::fs::remove_file(rig.paths.state_root.join("long/log")).unwrap();
    assert!(rig.runtime.recover().await.unwrap().is_empty());
    rig.assert_nothing_left("long");
}

#[tokio::test]
async fn a_container_whose_socket_is_gone_gets_its_stop_signal() {
    let rig = Rig::new("no-socket");
    let script = "trap 'echo closed; exit 0' TERM; echo open; while :; do sleep 0.05; done";
    let bundle = rig.plan("no-socket", script).bundle();
    let container = rig.runtime.create(&bundle).await.unwrap();
    container.start().await.unwrap();
    until("it runs", || output(&container).stdout == "open\n").await;
    std::fs::remove_dir_all(rig.paths.exec_root.join("no-socket")).unwrap();
    let found = rig.runtime.recover().await.unwrap();
    assert!(found[0].ended().is_some());
    assert_eq!(container.wait().await.code, 0);
    assert_eq!(output(&container).stdout, "open\nclosed\n");
    container.delete().await.unwrap();
}

#[tokio::test]
async fn a_half_created_container_is_removed() {
    let rig = Rig::new("begun");
    for root in [&rig.paths.exec_root, &rig.paths.state_root] {
        std::fs::create_dir(root.join("begun")).unwrap();
    }
    rig.runtime
        .cgroups()
        .make("begun", &crate::cgroup::Limits::default())
        .unwrap();
    assert!(rig.runtime.recover().await.unwrap().is_empty());
    rig.assert_nothing_left("begun");
}

#[tokio::test]
async fn a_container_with_an_empty_record_after_power_loss_is_removed() {
    let rig = Rig::new("cut");
    let record = rig.paths.state_root.join("cut/record");
    std::fs::create_dir(record.parent().unwrap()).unwrap();
    std::fs::write(&record, "").unwrap();
    assert!(rig.runtime.recover().await.unwrap().is_empty());
    rig.assert_nothing_left("cut");
}

#[tokio::test]
async fn a_record_of_another_release_is_left_alone() {
    let rig = Rig::new("newer");
    let record = rig.paths.state_root.join("newer/record");
    std::fs::create_dir(record.parent().unwrap()).unwrap();
    std::fs::write(&record, "{\"version\":9}").unwrap();
    assert!(rig.runtime.recover().await.unwrap().is_empty());
    assert!(record.exists());
}

#[tokio::test]
async fn a_cancelled_creation_leaves_nothing() {
    let rig = Rig::new("unwanted");
    let bundle = rig.plan("unwanted", "true").bundle();
    // Polled once: it has begun, and is then dropped.
    assert!(futures_util::FutureExt::now_or_never(rig.runtime.create(&bundle)).is_none());
    // Mount points are made in its own layer, which the runtime never removes.
    let trace = rig.path().join("layers/unwanted/upper/proc");
    until("it was created", || trace.exists()).await;
    let record = rig.paths.state_root.join("unwanted");
    until("it is removed", || !record.exists()).await;
    rig.assert_nothing_left("unwanted");
}

#[tokio::test]
async fn an_exit_after_sigterm_to_the_supervisor_counts_only_if_no_reboot_follows() {
    for (reboots, code) in [(true, 255), (false, 7)] {
        let rig = Rig::new("last-term");
        let pid = run_daemon(&rig);
        let supervisor = supervisor_of(&rig, "long");
        let target = Pid::from_raw(supervisor).unwrap();
        rustix::process::kill_process(target, rustix::process::Signal::TERM).unwrap();
        std::fs::write(format!("/proc/{pid}/root/go"), "").unwrap();
        until("the supervisor exits", || !is_alive(supervisor)).await;
        if reboots {
            std::fs::remove_dir_all(rig.paths.exec_root.join("long")).unwrap();
        }
        let found = rig.runtime.recover().await.unwrap();
        assert_eq!(found[0].ended().map(|ended| ended.code), Some(code));
        assert_eq!(found[0].was_interrupted(), reboots);
        found[0].delete().await.unwrap();
        rig.assert_nothing_left("long");
    }
}
