//! Checks of the repository, the results of drills, and what a rebuild needs.

use super::*;
use crate::backups::catalog::Listing;
use crate::backups::{check, proof};
use crate::state::BackupChange;
use crate::state::owners::restore_job;

fn check_call(world: &World) -> BackupCall {
    BackupCall::Check(world.state.backup_check().unwrap().number)
}

pub(crate) fn fail_check(world: &mut World) {
    set_up(world);
    world.change(check::request(&world.state, true));
    world.tick();
    end(world, check_call(world), Err(ErrorKind::Refused));
}

pub(crate) fn pass_check(world: &mut World) {
    world.change(check::request(&world.state, true));
    serve(world);
}

pub(crate) fn fail_drill(world: &mut World) {
    set_up(world);
    start(world, 1, true);
    end(world, BackupCall::Fetch(RESTORE), Err(ErrorKind::Refused));
    assert_eq!(finish(world), "no luck");
    world.change(Edit::Restore(RESTORE, None).into());
}

pub(crate) fn pass_drill(world: &mut World) {
    start(world, 1, true);
    complete_drill(world);
}

fn complete_drill(world: &mut World) {
    fetched(world);
    let task = world
        .state
        .tasks_of(restore_job(RESTORE, None))
        .next()
        .unwrap()
        .id;
    end(
        world,
        BackupCall::InspectCheck(RESTORE, task),
        Ok(BackupOutput::HasCheck(true)),
    );
    assert_eq!(finish(world), "");
    world.change(Edit::Restore(RESTORE, None).into());
}

fn configure(world: &mut World, change: fn(&mut Settings)) {
    let mut settings = world.state.backup_settings().unwrap().clone();
    change(&mut settings);
    world.change(Edit::Settings(Some(Arc::new(settings))).into());
    world.tick();
}

#[test]
fn a_check_goes_on_to_the_next_part_only_after_a_pass() {
    let mut world = new_world();
    configure(&mut world, |settings| {
        settings.check_schedule = "@hourly".to_owned()
    });
    for (result, passes) in [
        (Ok(BackupOutput::Done), 1),
        (Err(ErrorKind::Refused), 1),
        (Ok(BackupOutput::Done), 2),
    ] {
        skip_hours(&mut world, 1);
        elect_from_snapshot(&mut world);
        let call = check_call(&world);
        end(&mut world, call, result);
        assert_eq!(world.state.backup_check().unwrap().passes, passes);
    }
}

#[test]
fn nothing_is_removed_from_a_damaged_or_append_only_repository() {
    let is_maintained = |world: &mut World| {
        let before = world.state.backup_maintenance().through;
        back_up_now(world);
        world.state.backup_maintenance().through > before
    };
    let mut world = World::new();
    fail_check(&mut world);
    assert!(!is_maintained(&mut world));

    // A part of the data would not take back the failure.
    world.change(check::request(&world.state, false));
    assert!(world.state.backup_check().unwrap().reads_all);

    configure(&mut world, |settings| {
        settings.repository = "/new".to_owned()
    });
    assert!(is_maintained(&mut world));
    configure(&mut world, |settings| settings.is_append_only = true);
    assert!(!is_maintained(&mut world));
}

#[test]
fn a_scheduled_drill_follows_its_backup_and_an_older_backup_ends_no_failure() {
    let mut world = World::new();
    fail_drill(&mut world);
    world.update("app", |spec| {
        drop(
            spec.labels
                .insert("skep.backup-drill".to_owned(), "@daily".to_owned()),
        )
    });
    world.run(2);
    let planning = BackupCall::PlanDrill("app".to_owned());

    for (run, id, hour, is_failed) in [(1, "old", 0, true), (2, "newer", 2, false)] {
        skip_hours(&mut world, 24);
        assert!(!calls(&world).contains(&planning));
        end(&mut world, save("app", run), Ok(saved(id, None)));

        let listing = Listing {
            backups: vec![snapshot(id, hour)],
            ..Listing::default()
        };
        let drill = proof::plan(&world.state, &listing, "app", world.facts.now).unwrap();
        let change = BackupChange(Edit::Restore(RESTORE, Some(Arc::new(drill))));
        end(
            &mut world,
            planning.clone(),
            Ok(BackupOutput::Planned(change)),
        );
        elect_from_snapshot(&mut world);
        complete_drill(&mut world);
        serve(&mut world);

        let drills = &record(&world).drills;
        assert_eq!(drills.passed.as_ref().unwrap().backup, id);
        assert_eq!(drills.failed.is_some(), is_failed);
    }
}

#[test]
fn no_newer_backup_is_passed_over_in_silence() {
    let mut world = new_world();
    back_up_now(&mut world);
    let foreign = Snapshot {
        cluster: "another".to_owned(),
        ..snapshot("foreign", 2)
    };
    for (backups, unreadable, expected) in [
        (vec![snapshot("app1", 1)], None, "Ok([])"),
        (
            vec![snapshot("old", 0)],
            None,
            "app1, is not in the repository",
        ),
        (vec![snapshot("old", 0)], Some("app1"), "Err("),
        (
            vec![snapshot("app1", 1)],
            Some("other"),
            "other cannot be read",
        ),
        (vec![snapshot("app1", 1), foreign], None, "foreign is newer"),
    ] {
        let listing = Listing {
            backups,
            unreadable: unreadable.map(str::to_owned).into_iter().collect(),
            ..Listing::default()
        };
        let said = format!("{:?}", catalog::passed_over(&world.state, &listing, "app"));
        assert!(said.contains(expected), "{said}");
    }
}

#[test]
fn a_backup_keeps_its_state_and_a_state_its_images() {
    let mut world = new_world();
    configure(&mut world, |settings| {
        settings.cluster_keep = "last=1".to_owned()
    });
    let state = |id: &str, revision| Snapshot {
        service: CLUSTER.to_owned(),
        revision,
        images: vec![id.to_owned()],
        ..snapshot(id, revision)
    };
    let backup = Snapshot {
        revision: 15,
        ..snapshot("rows", 35)
    };
    let listing = Listing {
        backups: vec![
            state("a", 10),
            state("b", 20),
            state("c", 30),
            backup,
            state("d", 40),
        ],
        images: vec![state("b", 20), state("unused", 1)],
        ..Listing::default()
    };
    assert_eq!(catalog::expired(&world.state, &listing.backups), ["a", "c"]);
    assert_eq!(catalog::unused_images(&world.state, &listing), ["unused"]);
}

#[test]
fn a_run_shows_its_failed_attempt_and_can_be_cancelled() {
    let mut world = new_world();
    skip_hours(&mut world, 24);
    end(&mut world, save("app", 1), Err(ErrorKind::NotYet));
    world.run(6);
    assert_eq!(
        record(&world).active.as_ref().unwrap().obstacle,
        "attempt 1 failed: no luck"
    );
    assert_eq!(runs::visited(&world.state, false).len(), 2);

    world.change(runs::request(&world.state, "app"));
    world.change(runs::cancel(&world.state, "app", world.facts.wall).unwrap());
    world.run(2);
    let last = record(&world).last.clone().unwrap();
    assert_eq!(
        (last.number, &*last.error, calls(&world)),
        (2, "it was cancelled", vec![])
    );
    // Only the cluster's own record is left for a pass without a scan.
    assert_eq!(runs::visited(&world.state, false).len(), 1);
}

#[test]
fn a_drill_does_not_wait_for_a_node_that_was_drained_during_its_download() {
    let mut world = new_world();
    start(&mut world, 2, true);
    world.edit_node(2, |node| {
        node.spec.availability = skep_proto::node::Availability::Drain
    });
    fetched(&mut world);
    assert!(finish(&mut world).contains("takes no tasks"));
}
