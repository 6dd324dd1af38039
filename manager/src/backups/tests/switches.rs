//! Restores of dumps, of bind mounts that other services use, and into another service.

use super::*;
use crate::state::backups::{DumpStage, Script, ScriptStage};
use crate::state::owners::restore_job;

fn plan_from(world: &World, service: &str, snapshot: &Snapshot) -> Result<Restore, String> {
    let request = switch::Request {
        service: &world.service(service),
        snapshot,
        slots: vec!["1"],
        node: None,
        is_drill: false,
        command: Vec::new(),
        start_timeout: Duration::from_secs(20),
    };
    switch::plan(&world.state, request, world.facts.now).map_err(|refusal| refusal.0)
}

fn fetch(world: &mut World, snapshot: &Snapshot) {
    let restore = plan_from(world, "app", snapshot).unwrap();
    world.change(Edit::Restore(RESTORE, Some(Arc::new(restore))).into());
    world.tick();
    fetched(world);
}

fn install(world: &mut World) {
    end(
        world,
        BackupCall::Install(RESTORE),
        Ok(BackupOutput::Installed(Vec::new())),
    );
}

fn create_other(world: &mut World, mounts: &[&str]) {
    let mut other = spec("other", "works");
    other.task.container.mounts = mounts.iter().map(|text| mount(text).unwrap()).collect();
    other.task.constraints = vec!["node.hostname==node-1".parse().unwrap()];
    world.create(other);
    world.run(15);
}

#[test]
fn a_service_is_switched_only_after_its_dump_is_loaded_and_the_loader_is_gone() {
    for failing in [None, Some(DumpStage::Loading), Some(DumpStage::Verifying)] {
        let loads = failing.is_none();
        let mut world = new_world();
        let dump = Snapshot {
            is_dump: true,
            ..snapshot("dump", 0)
        };
        assert_eq!(
            plan_from(&world, "app", &dump).unwrap_err(),
            switch::NO_LOAD_COMMAND
        );
        world.update("app", |spec| {
            for label in ["skep.backup-load", "skep.backup-dump"] {
                spec.labels.insert(label.to_owned(), "sql".to_owned());
            }
        });
        let before = running(&world);
        fetch(&mut world, &dump);

        for stage in [DumpStage::Loading, DumpStage::Verifying] {
            elect_from_snapshot(&mut world);
            // The time of the load must not count against the start of the next task.
            world.run(600);
            let loader = restore_job(RESTORE, Some(stage));
            let call = BackupCall::Load(RESTORE, world.state.tasks_of(loader).next().unwrap().id);
            let succeeds = failing != Some(stage);
            let result = succeeds
                .then_some(BackupOutput::Loaded(70))
                .ok_or(ErrorKind::Refused);
            end(&mut world, call, result);
            world.run(10);
            assert!(world.state.service(loader).is_none());
            assert_eq!(running(&world), before);
            if !succeeds {
                break;
            }
            fetched(&mut world);
        }

        if loads {
            elect_from_snapshot(&mut world);
            assert_eq!(world.state.restores()[&RESTORE].missing_bytes, 70);
            install(&mut world);
        }
        assert_eq!(finish(&mut world).is_empty(), loads);
        assert_eq!(running(&world) != before, loads);
    }
}

#[test]
fn the_users_check_runs_on_the_loaded_data_of_a_restore() {
    let mut world = new_world();
    world.update("app", |spec| {
        for name in ["load", "dump", "drill-command"] {
            spec.labels
                .insert(format!("skep.backup-{name}"), name.to_owned());
        }
    });
    let dump = Snapshot {
        is_dump: true,
        ..snapshot("dump", 0)
    };
    fetch(&mut world, &dump);

    let command = ["/bin/sh", "-c", "drill-command"].map(str::to_owned);
    let check = skep_proto::spec::HealthTest::Command(command.into());
    for (stage, expected) in [
        (DumpStage::Loading, None),
        (DumpStage::Verifying, Some(check)),
    ] {
        world.run(10);
        let loader = restore_job(RESTORE, Some(stage));
        let container = &world.state.service(loader).unwrap().spec.task.container;
        assert_eq!(container.health.as_ref().unwrap().test, expected);

        let task = world.state.tasks_of(loader).next().unwrap().id;
        end(
            &mut world,
            BackupCall::Load(RESTORE, task),
            Ok(BackupOutput::Loaded(0)),
        );
        world.run(10);
        fetched(&mut world);
    }
}

#[test]
fn a_reader_below_a_restored_bind_mount_is_replaced_and_a_writer_is_refused() {
    for reads_only in [true, false] {
        let mut world = new_world();
        world.update("app", |spec| {
            spec.task
                .container
                .mounts
                .push(mount("type=bind,source=/srv/site,target=/site").unwrap())
        });
        create_other(
            &mut world,
            &[&format!(
                "type=bind,source=/srv/site/www,target=/www,readonly={reads_only}"
            )],
        );
        let mut backup = snapshot("new", 0);
        backup.sources.insert("/srv/site".to_owned(), 1);
        if !reads_only {
            assert!(
                plan_from(&world, "app", &backup)
                    .unwrap_err()
                    .starts_with("other writes")
            );
            continue;
        }

        let reader = |world: &World| {
            world
                .state
                .tasks_of(world.service("other").id)
                .find(|task| task.status.state == TaskState::Running)
                .unwrap()
                .id
        };
        let before = reader(&world);
        fetch(&mut world, &backup);
        install(&mut world);
        elect_from_snapshot(&mut world);
        assert_eq!(finish(&mut world), "");
        assert_ne!(reader(&world), before);
    }
}

#[test]
fn a_restore_into_another_service_matches_targets_and_spares_the_original() {
    for (rows, expected) in [
        (
            "source=staging,target=/rows",
            r#"Ok({"staging": "app-rows"})"#,
        ),
        ("source=app-rows,target=/rows", "app writes to app-rows too"),
        ("source=staging,target=/else", "it mounts nothing"),
    ] {
        let mut world = new_world();
        create_other(&mut world, &[rows, "source=logs,target=/logs"]);
        let said = format!(
            "{:?}",
            plan_from(&world, "other", &snapshot("new", 0)).map(|restore| restore.stored_as)
        );
        assert!(said.contains(expected), "{said}");
    }
}

#[test]
fn a_drill_or_a_restore_fails_if_its_service_gets_another_volume_during_the_download() {
    for is_drill in [true, false] {
        let mut world = new_world();
        start(&mut world, 1, is_drill);

        world.update("app", |spec| {
            spec.task.container.mounts = vec![mount("source=new-rows,target=/rows").unwrap()];
        });
        world.run(30);
        fetched(&mut world);

        assert_eq!(
            finish(&mut world),
            "app has changed, and no longer writes to app-rows"
        );
        assert!(record(&world).drills.passed.is_none());
    }
}

#[test]
fn a_node_gets_no_task_before_its_restored_directory() {
    let mut world = new_world();
    let bind = mount("type=bind,source=/srv/site,target=/site").unwrap();
    world.update("app", |spec| spec.task.container.mounts.push(bind));
    world.run(15);
    let mut backup = snapshot("new", 0);
    backup.sources.insert("/srv/site".to_owned(), 1);
    let restore = plan_from(&world, "app", &backup).unwrap();
    world.change(Edit::Restore(RESTORE, Some(Arc::new(restore))).into());
    world.tick();

    let fetched = Ok(BackupOutput::Fetched(BTreeMap::new()));
    end(&mut world, BackupCall::Fetch(RESTORE), fetched);
    let is_assigned = |task: &&Arc<Task>| task.status.state == TaskState::Assigned;
    let new = (0..5).find_map(|_| {
        let found = world.state.tasks().find(is_assigned).map(|task| task.id);
        if found.is_none() {
            world.tick();
        }
        found
    });
    let is_sent = |world: &World| {
        let sent = crate::dispatch::assign(&world.state, NodeId::new(1), 1);
        sent.tasks.contains_key(&new.unwrap())
    };
    assert!(!is_sent(&world));
    world.tick();
    install(&mut world);
    assert!(is_sent(&world));
}

#[test]
fn a_service_gets_the_data_only_after_a_script_has_changed_it_in_isolation() {
    for is_saved in [true, false] {
        let mut world = new_world();
        let before = running(&world);
        let command = vec!["scrub".to_owned()];
        let restore = Restore {
            script: Some(Script {
                command: command.clone(),
                stage: ScriptStage::Due,
            }),
            ..plan_from(&world, "app", &snapshot("new", 0)).unwrap()
        };
        world.change(Edit::Restore(RESTORE, Some(Arc::new(restore))).into());
        world.tick();
        fetched(&mut world);
        elect_from_snapshot(&mut world);

        let id = restore_job(RESTORE, None);
        let task = &world.state.service(id).unwrap().spec.task;
        let test = &task.container.health.as_ref().unwrap().test;
        assert_eq!(*test, Some(skep_proto::spec::HealthTest::Command(command)));
        assert_eq!(task.networks[0].network, Predefined::None.id());

        let call = BackupCall::Load(RESTORE, world.state.tasks_of(id).next().unwrap().id);
        let result = is_saved
            .then_some(BackupOutput::Done)
            .ok_or(ErrorKind::Refused);
        end(&mut world, call, result);
        world.run(10);
        assert!(world.state.service(id).is_none());
        assert_eq!(running(&world), before);

        if is_saved {
            fetched(&mut world);
            install(&mut world);
        }
        assert_eq!(finish(&mut world).is_empty(), is_saved);
        assert_eq!(running(&world) != before, is_saved);
    }
}
