//! A task does not start on data that its predecessor still writes to.

use skep_proto::assignment::TemplateInputs;
use skep_proto::option::VOLUME_WRITERS;
use skep_proto::spec::{Mount, MountSource, Propagation, VolumeUse};

use super::*;
use crate::agent::writers::{Writer, Writers};

/// Task `id` in slot 1 of service `service`, on the volume `rows`. It ignores its stop signal.
fn writer(id: u128, service: u128) -> AssignedTask {
    let mut task = changed(|container| {
        container.stop_signal = Some(1);
        container.stop_grace = Duration::from_secs(600);
        container.mounts.push(Mount {
            source: volume("rows", None),
            target: "/data".into(),
            read_only: false,
        });
    });
    task.id = TaskId::new(id);
    task.service = ServiceId::new(service);
    task.service_name = format!("service-{service}");
    task
}

fn volume(name: &str, device: Option<&str>) -> MountSource {
    let options = device.map(|device| ("device".to_owned(), device.to_owned()));
    MountSource::Volume(VolumeUse {
        name: Some(name.to_owned()),
        options: options.into_iter().collect(),
        ..VolumeUse::default()
    })
}

fn bind(path: &str) -> MountSource {
    MountSource::Bind {
        path: path.to_owned(),
        propagation: Propagation::default(),
        recursive: true,
    }
}

fn mounting(mut task: AssignedTask, source: MountSource) -> AssignedTask {
    Arc::make_mut(&mut task.spec).container.mounts[0].source = source;
    task
}

fn stopping(mut task: AssignedTask) -> AssignedTask {
    task.desired = TaskState::Shutdown;
    task
}

fn in_slot_2(mut task: AssignedTask) -> AssignedTask {
    task.slot = Slot::Replica(2);
    task
}

fn sole(mut task: AssignedTask) -> AssignedTask {
    task.surroundings = Some(Arc::new(TemplateInputs {
        node: ME,
        hostname: String::new(),
        os: String::new(),
        arch: String::new(),
        labels: [(VOLUME_WRITERS.label.to_owned(), "one".to_owned())].into(),
    }));
    task
}

/// Starts the tasks in `running`, in the desired state that each has by now, and then asks for `next`.
fn waits(running: &[AssignedTask], next: &AssignedTask) -> bool {
    let mut writers = Writers::default();
    for task in running {
        let started = AssignedTask {
            desired: TaskState::Running,
            ..task.clone()
        };
        if let Some(writer) = Writer::of(&started) {
            writers.admit(&writer).unwrap();
        }
    }

    writers.follow(&assignment(1, running.to_vec()));
    Writer::of(next).is_some_and(|next| writers.admit(&next).is_err())
}

#[test]
fn only_successors_and_sole_writers_wait() {
    let old = || stopping(writer(1, 1));
    let on = |source| mounting(writer(2, 2), source);
    let mut reader = writer(2, 2);
    Arc::make_mut(&mut reader.spec).container.mounts[0].read_only = true;

    for (case, running, next, expected) in [
        ("the same slot", vec![old()], writer(2, 1), true),
        ("a renamed service", vec![old()], writer(2, 2), true),
        (
            "another volume",
            vec![old()],
            on(volume("more", None)),
            false,
        ),
        ("a reader", vec![old()], reader, false),
        (
            "another replica",
            vec![old()],
            in_slot_2(writer(2, 1)),
            false,
        ),
        ("a new sharer", vec![writer(1, 1)], writer(2, 2), false),
        ("start-first", vec![writer(1, 1)], writer(2, 1), false),
        (
            "a sharer",
            vec![old(), in_slot_2(writer(3, 2))],
            writer(2, 2),
            false,
        ),
        ("beside one", vec![sole(writer(1, 1))], writer(2, 2), true),
        (
            "one beside another",
            vec![writer(1, 1)],
            sole(writer(2, 2)),
            true,
        ),
    ] {
        assert_eq!(waits(&running, &next), expected, "{case}");
    }

    for (before, after, expected) in [
        (bind("/srv/db"), bind("/srv/db/"), true),
        (bind("/srv"), bind("/srv/db"), true),
        (bind("/srv/db"), bind("/srv/db2"), false),
        (bind("/run/docker.sock"), bind("/run/docker.sock"), false),
        (
            volume("old_rows", Some("/mnt/a")),
            volume("new_rows", Some("/mnt/a")),
            true,
        ),
        (
            volume("old_rows", Some("tmpfs")),
            volume("new_rows", Some("tmpfs")),
            false,
        ),
    ] {
        let case = format!("{before:?} {after:?}");
        assert_eq!(
            waits(&[mounting(old(), before)], &on(after)),
            expected,
            "{case}"
        );
    }
}

#[test]
fn a_container_that_no_assignment_describes_holds_back_every_writer() {
    let mut writers = Writers::default();
    writers.recover(TaskId::new(1));
    writers.follow(&assignment(1, vec![writer(2, 2)]));

    let next = Writer::of(&writer(2, 2)).unwrap();
    assert!(writers.admit(&next).is_err());
    assert!(writers.release(TaskId::new(1)));
    assert_eq!(writers.admit(&next), Ok(()));
}

#[tokio::test]
async fn a_successor_starts_when_a_task_that_the_managers_forgot_has_exited() {
    let node = Node::new().await;
    node.exec.deaf.store(true, Ordering::SeqCst);
    let (old, new) = (writer(1, 1), writer(2, 1));
    node.assign(1, vec![old.clone()]).await;
    node.reported(old.id, TaskState::Running).await;

    node.assign(2, vec![new.clone()]).await;
    let status = node.reported(new.id, TaskState::Ready).await;
    assert!(
        status.message.ends_with("to stop writing to volume rows"),
        "{status:?}"
    );
    assert!(!node.exec.containers.lock().unwrap().contains_key(&new.id));

    node.exec.exit(old.id, 0);
    node.reported(new.id, TaskState::Running).await;
}

#[tokio::test]
async fn a_task_that_waits_for_a_writer_can_be_cancelled() {
    let node = Node::new().await;
    let (first, second) = (sole(writer(1, 1)), writer(2, 2));
    node.assign(1, vec![first.clone()]).await;
    node.reported(first.id, TaskState::Running).await;
    node.assign(2, vec![first.clone(), second.clone()]).await;
    node.reported(second.id, TaskState::Ready).await;

    node.assign(3, vec![first, stopping(second.clone())]).await;
    node.reported(second.id, TaskState::Shutdown).await;
    assert_eq!(node.exec.containers.lock().unwrap().len(), 1);
}
