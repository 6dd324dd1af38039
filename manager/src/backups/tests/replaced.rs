//! The backups of data that has been replaced.

use super::*;

#[test]
fn the_backup_of_a_volume_that_started_again_empty_is_restored_only_by_name() {
    let world = new_world();
    let service = world.service("app");
    let select = |snapshots: &[Snapshot], backup| {
        let wanted = Wanted {
            service: &service,
            from: None,
            slot: None,
            backup,
            any_slot: false,
        };
        catalog::select(&world.state, snapshots, &wanted)
            .map(|(snapshot, _)| snapshot.id.clone())
            .map_err(|refusal| refusal.0)
    };
    let foreign = |hour| Snapshot {
        cluster: "another".to_owned(),
        ..snapshot("full", hour)
    };

    for lost in [snapshot("full", 1), foreign(1)] {
        let snapshots = [snapshot("old", 0), lost, snapshot_since(2, "empty", 3)];
        let refused = select(&snapshots, "").unwrap_err();
        assert!(refused.contains("earlier data is full"), "{refused}");
        assert_eq!(select(&snapshots, "empty").unwrap(), "empty");
    }

    let restored = [
        snapshot("full", 1),
        snapshot_since(2, "empty", 2),
        snapshot("again", 3),
    ];
    assert_eq!(select(&restored, "").unwrap(), "again");
    let side_by_side = [foreign(4), snapshot_since(2, "own", 3)];
    assert_eq!(select(&side_by_side, "").unwrap(), "own");
}

#[test]
fn the_last_backup_of_replaced_data_on_a_share_is_kept_and_named() {
    let mut world = new_world();
    world.update("app", |spec| {
        let keep = "skep.backup-keep".to_owned();
        spec.labels.insert(keep, "last=0".to_owned());
    });
    let service = world.service("app");
    let wanted = Wanted {
        service: &service,
        from: None,
        slot: None,
        backup: "",
        any_slot: false,
    };
    let on_share = |identity: Option<u64>, id, hour| Snapshot {
        origins: BTreeMap::from_iter(
            identity.map(|bits| ("app-rows".to_owned(), (1 << 52) + bits)),
        ),
        ..snapshot(id, hour)
    };

    // A backup without an origin may be of the same data, so it stops no restore.
    for (earlier, is_refused) in [(Some(7), true), (None, false)] {
        let snapshots = [
            on_share(earlier, "old", 1),
            on_share(earlier, "full", 2),
            on_share(Some(5), "empty", 3),
            on_share(Some(5), "newest", 4),
        ];
        assert_eq!(catalog::expired(&world.state, &snapshots), ["old", "empty"]);
        let selected = catalog::select(&world.state, &snapshots, &wanted);
        assert_eq!(selected.is_err(), is_refused, "{earlier:?}");
    }

    let rehearsal = Snapshot {
        cluster: "another".to_owned(),
        ..on_share(Some(7), "beside", 2)
    };
    let side_by_side = [
        on_share(Some(5), "old", 1),
        rehearsal,
        on_share(Some(5), "newest", 3),
    ];
    assert!(catalog::select(&world.state, &side_by_side, &wanted).is_ok());
}
