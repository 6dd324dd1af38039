//! When anonymous volumes are removed.

use super::*;

#[test]
fn a_volume_of_a_container_goes_only_with_a_removal_that_asks_for_it() {
    // Each step removes the owner, the container with `--volumes-from`, or the one that mounts the volume by name.
    for (users, removals, stays) in [
        ("owner", "owner-v", false),
        ("owner", "owner", true),
        ("owner named", "owner-v named-v", true),
        ("owner named", "named-v owner-v", false),
        ("owner from", "owner-v from-v", false),
        ("owner from", "from-v", true),
        ("owner from", "owner from-v", true),
        ("owner from", "owner-v from", true),
    ] {
        let rig = Rig::new();
        let id = |user: &str| TaskId::standalone(user.as_bytes()[0].into());
        let volume = rig.acquire(id("owner"), &VolumeUse::default()).unwrap();
        for user in users.split(' ').skip(1) {
            rig.acquire(id(user), &named(&volume.name)).unwrap();
        }
        for removal in removals.split(' ') {
            let inherited =
                Vec::from_iter(removal.starts_with("from").then(|| volume.name.clone()));
            let (volumes, remove) = (rig.volumes(), removal.ends_with("-v"));
            volumes
                .settle_anonymous(id(removal), &inherited, remove)
                .unwrap();
            volumes.release(id(removal)).unwrap();
        }
        assert_eq!(
            rig.volumes().inspect(&volume.name).is_ok(),
            stays,
            "{removals}"
        );
    }
}

#[test]
fn a_volume_of_a_container_stays_without_a_user() {
    let (rig, id) = (Rig::new(), TaskId::standalone(1));
    let volume = rig.acquire(id, &VolumeUse::default()).unwrap();
    rig.volumes().release(id).unwrap();
    assert!(
        rig.volumes()
            .inspect(&volume.name)
            .unwrap()
            .users
            .is_empty()
    );
}

#[test]
fn a_volume_of_a_task_stays_once_it_was_mounted_by_name() {
    let rig = Rig::new();
    let volume = rig.acquire(TASK, &VolumeUse::default()).unwrap();
    rig.acquire(LATER, &named(&volume.name)).unwrap();
    for task in [TASK, LATER] {
        rig.volumes().release(task).unwrap();
    }
    assert!(volume.path.exists());
}
