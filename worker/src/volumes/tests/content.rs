//! A volume whose disk is missing is not taken for an empty one, and no prune removes what may be the only data.

use skep_proto::wire::{self, CopyStatus};

use super::*;
use crate::volumes::moving::{MovePeer, Stage};

/// What is done to `_data`, given a place outside the volume.
type Change = fn(&Path, &Path);

const UNMOUNT: Change = |data, aside| {
    fs::rename(data, aside).unwrap();
    fs::create_dir(data).unwrap();
};

fn unfilled() -> VolumeUse {
    VolumeUse {
        no_copy: true,
        ..named("rows")
    }
}

#[test]
fn only_an_empty_directory_in_place_of_one_with_data_is_refused() {
    let vanish: Change = |data, aside| fs::rename(data, aside).unwrap();
    let empty: Change = |data, _| fs::remove_file(data.join("row")).unwrap();
    let copy: Change = |data, aside| {
        UNMOUNT(data, aside);
        fs::copy(aside.join("row"), data.join("row")).unwrap();
    };

    for (case, has_data, stops, change, is_refused) in [
        ("a power failure", true, false, UNMOUNT, true),
        ("a reboot", true, true, UNMOUNT, true),
        ("no directory", true, true, vanish, true),
        ("it never had data", false, true, UNMOUNT, false),
        ("emptied on purpose", true, true, empty, false),
        ("copied to a new disk", true, true, copy, false),
    ] {
        let rig = Rig::new();
        let data = rig.acquire(TASK, &unfilled()).unwrap().path;
        if has_data {
            fs::write(data.join("row"), "kept").unwrap();
        }
        if stops {
            rig.volumes().unmount(TASK).unwrap();
        }
        change(&data, &rig.directory.path().join("disk"));

        // The next daemon finds that the task has ended.
        rig.volumes().unmount(TASK).unwrap();
        let error = rig
            .acquire(LATER, &unfilled())
            .err()
            .map(|error| error.to_string());
        assert_eq!(error.is_some(), is_refused, "{case}: {error:?}");
        assert!(
            error.is_none_or(|text| text.contains("its data is missing")),
            "{case}"
        );
    }
}

#[test]
fn a_missing_disk_is_not_saved_and_can_return_or_be_given_up() {
    let rig = Rig::new();
    let (data, disk) = (
        rig.acquire(TASK, &unfilled()).unwrap().path,
        rig.directory.path().join("disk"),
    );
    fs::write(data.join("row"), "kept").unwrap();
    let volumes = rig.volumes();
    volumes.release(TASK).unwrap();

    UNMOUNT(&data, &disk);
    assert!(volumes.back_up("rows", &mut Vec::new()).is_err());
    assert!(!volumes.copy_details("rows").unwrap().empty);

    fs::rename(&disk, &data).unwrap();
    rig.acquire(TASK, &unfilled()).unwrap();
    let volumes = rig.volumes();
    volumes.release(TASK).unwrap();

    UNMOUNT(&data, &disk);
    assert!(volumes.rename_copy("rows", "rows.outdated-1").unwrap());
    assert_eq!(
        rig.acquire(LATER, &unfilled()).unwrap().made,
        VolumeOrigin::Empty
    );
}

#[test]
fn a_prune_keeps_each_copy_that_may_have_writes_of_its_own() {
    let rig = Rig::new();
    let volumes = rig.volumes();
    volumes
        .create(Some("rows"), None, &BTreeMap::new(), &BTreeMap::new())
        .unwrap();
    let is_kept = |record: Option<(CopyStatus, bool)>| {
        let copy = record.map(|(status, fallback)| wire::VolumeCopy {
            status: status.into(),
            fallback,
            ..Default::default()
        });
        !volumes
            .users_without_container("rows", copy.as_ref())
            .is_empty()
    };

    assert!(!is_kept(None) && !is_kept(Some((CopyStatus::Unused, false))));
    assert!(is_kept(Some((CopyStatus::Unused, true))));
    assert!(is_kept(Some((CopyStatus::Outdated, false))));

    let node = skep_proto::ids::NodeId::new(1).to_string();
    let uses = serde_json::json!({ "node": node, "uses": [{ "service": "db", "slot": 1, "index": 5, "task": "" }] });
    fs::write(
        volumes.place("rows").root.join("uses.json"),
        uses.to_string(),
    )
    .unwrap();
    assert!(is_kept(None) && is_kept(Some((CopyStatus::Unused, false))));
    // Its service was removed.
    assert!(!is_kept(Some((CopyStatus::Current, false))));
}

#[test]
fn a_prune_without_a_leader_keeps_a_moved_copy_on_which_no_task_has_started() {
    let rig = Rig::new();
    let volumes = rig.volumes();
    volumes
        .create(Some("rows"), None, &BTreeMap::new(), &BTreeMap::new())
        .unwrap();
    let party = MovePeer {
        id: 1,
        peer: "node-2".to_owned(),
    };
    let unused = wire::VolumeCopy {
        status: CopyStatus::Unused.into(),
        ..Default::default()
    };

    for (stage, record, is_kept) in [
        (Stage::Installed, None, true),
        (Stage::Reopened, None, true),
        (Stage::Installed, Some(&unused), false),
        (Stage::Retired, None, false),
    ] {
        volumes.place("rows").mark(&party, stage).unwrap();
        let users = volumes.users_without_container("rows", record);
        assert_eq!(!users.is_empty(), is_kept, "{stage:?} {record:?}");
    }
}
