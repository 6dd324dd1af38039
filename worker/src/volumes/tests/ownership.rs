//! Tests of what managers learn about a volume, and of the changes that they ask for.

use skep_proto::assignment::{AssignedTask, Assignment};
use skep_proto::ids::{NodeId, ServiceId};
use skep_proto::spec::{ContainerSpec, TaskSpec};
use skep_proto::task::{Slot, TaskState};

use super::*;

/// Makes this machine a node that is assigned `TASK`, as db.2, at a log index.
fn join(volumes: &Volumes, node: u128, index: u64) {
    let task = AssignedTask {
        id: TASK,
        service: ServiceId::new(1),
        service_name: "db".into(),
        slot: Slot::Replica(2),
        spec: Arc::new(TaskSpec::new(ContainerSpec::new("image"))),
        desired: TaskState::Running,
        attachments: Vec::new(),
        drained: false,
        auth: None,
        files: Vec::new(),
        surroundings: None,
        data: None,
    };
    let mut assignment = Assignment::default();
    assignment.generation.index = index;
    assignment.tasks.insert(TASK, Arc::new(task));
    let receiver = tokio::sync::watch::channel(Some(Arc::new(assignment))).1;
    volumes.join(NodeId::new(node), receiver);
}

fn acquire(rig: &Rig, volumes: &Volumes, task: TaskId) -> PathBuf {
    let request = VolumeRequest {
        task,
        task_name: "db.2",
        wanted: &named("rows"),
        target: "/none",
        layers: &rig.layers[..1],
    };
    volumes.acquire(&request).unwrap().path
}

#[test]
fn the_last_use_of_each_slot_counts_only_in_its_cluster() {
    let rig = Rig::new();
    let volumes = rig.volumes();
    let uses = || {
        let uses = volumes.copy_details("rows").unwrap().uses.into_iter();
        Vec::from_iter(uses.map(|(it, running)| (it.service, it.slot, it.index, running)))
    };
    for index in [40, 41] {
        join(&volumes, 1, index);
        acquire(&rig, &volumes, TASK);
        // A standalone container.
        acquire(&rig, &volumes, LATER);
        assert_eq!(uses(), [("db".to_owned(), 2, index, Some(TASK))]);
    }
    volumes.mark_stopped(TASK);
    assert_eq!(uses(), [("db".to_owned(), 2, 41, None)]);
    let details = || volumes.copy_details("rows").unwrap();
    for (index, noted) in [(41, None), (42, Some(42))] {
        volumes.note_outdated("rows", index);
        assert_eq!(details().outdated_at, noted);
    }
    join(&volumes, 2, 7);
    assert_eq!(details().former_node, Some(NodeId::new(1)));
    acquire(&rig, &volumes, TASK);
    assert_eq!((details().former_node, details().outdated_at), (None, None));
    assert!(uses().iter().map(|it| it.2).eq([7]));
}

#[test]
fn a_copy_is_renamed_once_and_only_when_nothing_uses_it() {
    let rig = Rig::new();
    let volumes = rig.volumes();
    join(&volumes, 1, 40);
    let path = acquire(&rig, &volumes, TASK);
    let in_use = || {
        matches!(
            volumes.rename_copy("rows", "rows.old"),
            Err(VolumeError::InUse { .. })
        )
    };
    assert!(in_use());
    volumes.mark_stopped(TASK);
    assert!(
        !volumes.rename_copy("rows", "rows.old").unwrap(),
        "it is empty"
    );
    fs::write(path.join("file"), "old").unwrap();
    acquire(&rig, &volumes, LATER);
    volumes.mark_stopped(LATER);
    assert!(in_use(), "a stopped standalone container keeps it");
    volumes.release(LATER).unwrap();
    assert!(volumes.rename_copy("rows", "rows.old").unwrap());
    fs::write(acquire(&rig, &volumes, LATER).join("file"), "new").unwrap();
    assert!(volumes.rename_copy("rows", "rows.old").unwrap());
    let texts = ["rows", "rows.old"]
        .map(|it| fs::read_to_string(volumes.path_of(it).join("file")).unwrap());
    assert_eq!(texts, ["new", "old"]);
    assert!(volumes.copy_details("rows.old").unwrap().uses.is_empty());
    volumes.remove("rows.old").unwrap();
}
