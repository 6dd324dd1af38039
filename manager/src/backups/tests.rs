//! Runs backups, restores and drills under the real planner, and answers their calls as nodes would.

mod absences;
mod passwords;
pub(crate) mod proofs;
mod replaced;
mod sharing;
mod switches;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use skep_proto::ids::{ClusterId, NodeId, RequestId};
use skep_proto::mount::mount;
use skep_proto::network::Predefined;
use skep_proto::node::NodeState;
use skep_proto::spec::{Mode, MountSource, ServiceSpec};
use skep_proto::task::{Task, TaskState};
use skep_proto::time::WallTime;

use super::catalog::{self, Snapshot, Wanted};
use super::{drill, restores, runs, switch};
use crate::decision::{BackupCall, BackupOutput, CallError, CallId, ErrorKind, Output};
use crate::problems::tests::world::{START_MS, World, spec};
use crate::record::{decode_object, encode_object};
use crate::state::State;
use crate::state::backups::{CLUSTER, Edit, Phase, Record, Restore, Saved, Settings};

const HOUR_MS: u64 = 3_600_000;
const RESTORE: RequestId = RequestId::new(77);

fn database(name: &str) -> ServiceSpec {
    let mut spec = spec(name, "works");
    spec.task.container.mounts = vec![mount(&format!("source={name}-rows,target=/rows")).unwrap()];
    spec.labels
        .insert("skep.backup".to_owned(), "@daily".to_owned());
    spec
}

/// Sets a repository, and starts `app` on node-1 with daily backups.
pub(crate) fn set_up(world: &mut World) {
    let settings = Settings {
        repository: "/backups".to_owned(),
        password_secret: "key".to_owned(),
        cluster_schedule: "@yearly".to_owned(),
        check_schedule: "@yearly".to_owned(),
        ..Settings::default()
    };
    world.change(Edit::Settings(Some(Arc::new(settings))).into());
    world.change(runs::request(&world.state, CLUSTER));
    serve(world);
    world.create(database("app"));
    world.run(2);
}

pub(crate) fn take_over(world: &mut World) {
    let settings = Settings {
        is_read_only: false,
        ..world.state.backup_settings().unwrap().clone()
    };
    world.change(Edit::Settings(Some(Arc::new(settings))).into());
}

fn new_world() -> World {
    let mut world = World::new();
    set_up(&mut world);
    world
}

pub(crate) fn skip_hours(world: &mut World, hours: u64) {
    world.facts.wall = WallTime::from_unix_millis(world.facts.wall.unix_millis() + hours * HOUR_MS);
    world.tick();
    // Every second tick has a scan.
    world.tick();
}

fn calls(world: &World) -> Vec<BackupCall> {
    let ids = world.calls.keys().cloned();
    ids.filter_map(|id| match id {
        CallId::Backup(call) => Some(call),
        _ => None,
    })
    .collect()
}

fn save(service: &str, run: u64) -> BackupCall {
    BackupCall::Save {
        service: service.to_owned(),
        run,
        part: 0,
    }
}

fn end(world: &mut World, call: BackupCall, result: Result<BackupOutput, ErrorKind>) {
    let id = CallId::Backup(call);
    assert!(
        world.calls.remove(&id).is_some(),
        "{id:?} is not among {:?}",
        calls(world)
    );
    let result = result
        .map(Output::Backup)
        .map_err(|kind| CallError::new(kind, "no luck"));
    world.decider.call_ended(&id, result, world.facts.now);
    world.tick();
}

fn saved(id: &str, incomplete: Option<&str>) -> BackupOutput {
    BackupOutput::Saved(
        Saved {
            id: id.to_owned(),
            ..Saved::default()
        },
        incomplete.map(str::to_owned),
    )
}

/// Lets all calls succeed until none is left.
pub(crate) fn serve(world: &mut World) {
    world.tick();
    while let Some(call) = calls(world).pop() {
        let output = match &call {
            BackupCall::Save { service, run, .. } => saved(&format!("{service}{run}"), None),
            _ => BackupOutput::Done,
        };
        end(world, call, Ok(output));
    }
}

pub(crate) fn back_up_now(world: &mut World) {
    world.change(runs::request(&world.state, "app"));
    serve(world);
}

pub(crate) fn fail_next_backup(world: &mut World) {
    world.change(runs::request(&world.state, "app"));
    world.tick();
    end(
        world,
        save("app", record(world).count),
        Err(ErrorKind::Refused),
    );
}

fn record(world: &World) -> Arc<Record> {
    world.state.backup_records()["app"].clone()
}

/// Replaces the leader with one that has only a snapshot of the state.
fn elect_from_snapshot(world: &mut World) {
    let objects = world.state.objects();
    let objects = objects.map(|object| decode_object(&encode_object(&object)).unwrap());
    let state = State::from_objects(Vec::from_iter(objects));
    assert_eq!(state.backup_records(), world.state.backup_records());
    assert_eq!(state.restores(), world.state.restores());
    assert_eq!(state.backup_settings(), world.state.backup_settings());
    assert_eq!(state.backup_check(), world.state.backup_check());

    world.state = state;
    world.elect();
    world.tick();
}

#[test]
fn a_scheduled_backup_runs_once_across_leaders_and_is_followed_by_the_state_and_retention() {
    let mut world = new_world();
    assert_eq!(calls(&world), []);

    // Three times pass, and only one run makes up for them.
    skip_hours(&mut world, 72);
    assert_eq!(calls(&world), [save("app", 1)]);
    elect_from_snapshot(&mut world);
    end(&mut world, save("app", 1), Ok(saved("a", None)));
    assert_eq!(calls(&world), [save(CLUSTER, 2)]);
    end(&mut world, save(CLUSTER, 2), Ok(saved("c", None)));
    end(
        &mut world,
        BackupCall::Maintain,
        Ok(BackupOutput::Maintained(true)),
    );

    world.run(30);
    assert_eq!(calls(&world), []);
    assert!(record(&world).last_success.is_some());
    assert_eq!(world.names(), [""; 0]);
}

#[test]
fn a_node_saves_one_service_at_a_time() {
    let mut world = new_world();
    let mut other = database("other");
    other.task.constraints = vec!["node.hostname==node-1".parse().unwrap()];
    world.create(other);
    world.run(2);

    skip_hours(&mut world, 24);
    assert_eq!(calls(&world), [save("app", 1)]);
    end(&mut world, save("app", 1), Err(ErrorKind::Refused));
    assert_eq!(calls(&world), [save("other", 1)]);
}

#[test]
fn a_backup_fails_after_three_attempts_with_missing_files_or_without_its_node() {
    let mut world = new_world();
    skip_hours(&mut world, 24);
    for _ in 0..3 {
        assert_eq!(record(&world).last, None);
        end(&mut world, save("app", 1), Err(ErrorKind::Other));
        world.run(6);
    }
    assert_eq!(record(&world).last.as_ref().unwrap().error, "no luck");

    skip_hours(&mut world, 24);
    end(
        &mut world,
        save("app", 2),
        Ok(saved("partial", Some("a file is unreadable"))),
    );
    let partial = snapshot("partial", 0);
    assert_eq!(
        catalog::expired(&world.state, std::slice::from_ref(&partial)),
        ["partial"]
    );
    assert!(catalog::newest(&world.state, &[partial], "app").is_empty());

    skip_hours(&mut world, 24);
    world.turn(1, NodeState::Down);
    world.run(61);
    assert_eq!(
        record(&world).last.as_ref().unwrap().error,
        "node node-1 is down"
    );
    assert_eq!((record(&world).last_success, calls(&world)), (None, vec![]));
}

#[test]
fn a_backup_has_the_volumes_of_the_running_task_while_an_update_is_stuck() {
    let mut world = new_world();
    world.update("app", |spec| {
        spec.task.container.mounts = vec![mount("source=other,target=/rows").unwrap()];
        spec.task.constraints = vec!["node.hostname==none".parse().unwrap()];
    });
    world.change(runs::request(&world.state, "app"));
    world.tick();

    let run = record(&world).active.clone().unwrap();
    assert_eq!(run.parts[0].sources, ["app-rows"]);
}

#[test]
fn a_removed_service_leaves_no_staging_copy_and_no_record() {
    let mut world = new_world();
    back_up_now(&mut world);
    let mut service = skep_proto::service::Service::clone(&world.service("app"));
    service.removed = Some(world.facts.now);
    world.change(crate::state::Change::PutService(Arc::new(service)));
    world.run(3);

    end(
        &mut world,
        BackupCall::DiscardStaging("app".to_owned(), NodeId::new(1)),
        Ok(BackupOutput::Done),
    );
    world.run(1);
    assert!(!world.state.backup_records().contains_key("app"));
}

fn snapshot(id: &str, hour: u64) -> Snapshot {
    Snapshot {
        id: id.to_owned(),
        cluster: ClusterId::new(1).to_string(),
        service: "app".to_owned(),
        node: "node-1".to_owned(),
        slots: vec!["1".to_owned()],
        time: WallTime::from_unix_millis(START_MS + hour * HOUR_MS),
        sources: BTreeMap::from([("app-rows".to_owned(), 1000)]),
        origins: BTreeMap::from([("app-rows".to_owned(), START_MS)]),
        ..Snapshot::default()
    }
}

/// A backup of data that was first backed up at the hour `origin`.
fn snapshot_since(origin: u64, id: &str, hour: u64) -> Snapshot {
    Snapshot {
        origins: BTreeMap::from([("app-rows".to_owned(), START_MS + origin * HOUR_MS)]),
        ..snapshot(id, hour)
    }
}

#[test]
fn retention_keeps_the_newest_of_each_slot_and_all_that_is_not_its_own() {
    let mut world = new_world();
    world.update("app", |spec| {
        drop(
            spec.labels
                .insert("skep.backup-keep".to_owned(), "last=0".to_owned()),
        )
    });
    back_up_now(&mut world);

    let snapshots = [
        // The clock was set back before the last run.
        snapshot("app1", 0),
        snapshot("old", 1),
        snapshot("newest", 2),
        Snapshot {
            slots: vec!["2".to_owned()],
            ..snapshot("only-one-of-slot-2", 0)
        },
        Snapshot {
            cluster: "another".to_owned(),
            ..snapshot("foreign", 0)
        },
        Snapshot {
            service: "removed".to_owned(),
            ..snapshot("first-of-removed", 0)
        },
        Snapshot {
            service: "removed".to_owned(),
            ..snapshot("second-of-removed", 1)
        },
    ];
    assert_eq!(catalog::expired(&world.state, &snapshots), ["old"]);

    let after_loss = [
        snapshot("old", 1),
        snapshot("last-before-the-loss", 2),
        snapshot_since(3, "empty", 3),
        snapshot_since(3, "newest", 4),
    ];
    assert_eq!(
        catalog::expired(&world.state, &after_loss),
        ["old", "empty"]
    );

    world.turn(1, NodeState::Down);
    assert!(catalog::expired(&world.state, &snapshots).is_empty());
}

#[test]
fn a_restore_names_the_volumes_that_its_backup_lacks() {
    let mut world = new_world();
    let restore = plan(&world, 1, false).unwrap();
    assert!(switch::missing(&world.state, &restore).is_empty());

    world.update("app", |spec| {
        let added = [
            "source=logs,target=/logs",
            "source=keys,target=/keys,readonly",
        ];
        let added = added.map(|text| skep_proto::mount::mount(text).unwrap());
        spec.task.container.mounts.extend(added);
    });
    assert_eq!(switch::missing(&world.state, &restore), ["logs"]);
}

fn plan(world: &World, node: u128, is_drill: bool) -> Result<Restore, String> {
    let (service, snapshots) = (
        world.service("app"),
        [snapshot("old", 0), snapshot("new", 1)],
    );
    let wanted = Wanted {
        service: &service,
        from: None,
        slot: None,
        backup: "",
        any_slot: is_drill,
    };
    let (snapshot, slots) = catalog::select(&world.state, &snapshots, &wanted).unwrap();
    let request = switch::Request {
        service: &service,
        snapshot,
        slots,
        node: Some(NodeId::new(node)),
        is_drill,
        command: Vec::new(),
        start_timeout: Duration::from_secs(20),
    };
    switch::plan(&world.state, request, world.facts.now).map_err(|refusal| refusal.0)
}

fn start(world: &mut World, node: u128, is_drill: bool) {
    let restore = plan(world, node, is_drill).unwrap();
    assert_eq!(restore.backup, "new");
    world.change(Edit::Restore(RESTORE, Some(Arc::new(restore))).into());
    world.tick();
}

fn fetched(world: &mut World) {
    let copies = BTreeMap::from([("app-rows".to_owned(), "copy".to_owned())]);
    end(
        world,
        BackupCall::Fetch(RESTORE),
        Ok(BackupOutput::Fetched(copies)),
    );
    world.run(3);
}

/// Lets the node clean up, and returns the restore's error.
fn finish(world: &mut World) -> String {
    world.run(10);
    end(
        world,
        BackupCall::DiscardRestore(RESTORE),
        Ok(BackupOutput::Done),
    );
    let restore = &world.state.restores()[&RESTORE];
    assert_eq!(restore.phase, Phase::Ended);
    restore.error.clone()
}

/// The tasks of `app` that run on a node that is up.
fn running(world: &World) -> Vec<Arc<Task>> {
    let tasks = world.state.tasks_of(world.service("app").id);
    let tasks = tasks.filter(|task| {
        task.status.state == TaskState::Running && !world.state.is_down(task.node.unwrap())
    });
    tasks.cloned().collect()
}

#[test]
fn no_task_runs_between_the_switch_and_the_installation_of_the_new_copy() {
    for (node, is_lost) in [(1, false), (2, false), (2, true)] {
        let mut world = new_world();
        if is_lost {
            world.turn(1, NodeState::Down);
            let wait = world.state.cluster().unwrap().spec.stateful_lost_after;
            world.run(wait.unwrap().as_secs() + 2);
            let mut tasks = world.state.tasks();
            assert!(tasks.any(|task| {
                format!("{:?}", task.status).contains("skep backup restore app --node")
            }));
        }
        let before = running(&world);
        start(&mut world, node, false);
        world.run(5);
        assert_eq!(running(&world), before);

        fetched(&mut world);
        elect_from_snapshot(&mut world);
        world.run(20);
        assert_eq!(running(&world), [], "node-{node}");
        assert!(restores::cancel(&world.state, "app").is_empty());

        end(
            &mut world,
            BackupCall::Install(RESTORE),
            Ok(BackupOutput::Installed(Vec::new())),
        );
        assert_eq!(finish(&mut world), "");
        let nodes = Vec::from_iter(running(&world).iter().map(|task| task.node.unwrap().bits()));
        assert_eq!(nodes, [node]);
        let copies = world.state.volume("app-rows").unwrap().copies.iter();
        let outdated = BTreeSet::from_iter(
            copies
                .filter(|(_, copy)| copy.outdated)
                .map(|(id, _)| id.bits()),
        );
        assert_eq!(outdated, BTreeSet::from_iter((node != 1).then_some(1)));
    }
}

#[test]
fn a_backup_waits_while_the_restore_of_another_service_replaces_its_volume() {
    for (volume_of, waits) in [("app", true), ("other", false)] {
        let mut world = new_world();
        let mut other = database("other");
        other.task.container.mounts = database(volume_of).task.container.mounts;
        other.task.constraints = vec!["node.hostname==node-1".parse().unwrap()];
        world.create(other);
        world.run(2);
        start(&mut world, 1, false);
        fetched(&mut world);

        world.change(runs::request(&world.state, "other"));
        world.run(2);
        assert_eq!(calls(&world).contains(&save("other", 1)), !waits);

        let installed = BackupOutput::Installed(Vec::new());
        end(&mut world, BackupCall::Install(RESTORE), Ok(installed));
        assert!(calls(&world).contains(&save("other", 1)), "{volume_of}");
    }
}

#[test]
fn a_restore_does_not_replace_the_copy_of_another_slot_of_a_stopped_service() {
    let mut world = new_world();
    world.update("app", |spec| spec.mode = Mode::Replicated { replicas: 2 });
    world.run(5);
    let second = running(&world)
        .iter()
        .filter_map(|task| task.node)
        .max()
        .unwrap();
    world.update("app", |spec| spec.mode = Mode::Replicated { replicas: 0 });
    world.run(20);
    assert!(world.state.volume("app-rows").unwrap().mounts.is_empty());

    let refusal = plan(&world, second.bits(), false).unwrap_err();

    assert!(refusal.contains("app.2 has its own copy"), "{refusal}");
    assert!(plan(&world, 1, false).is_ok());
}

#[test]
fn a_restore_that_ends_before_the_switch_leaves_the_service_alone() {
    type Cause = fn(&mut World);
    let causes: [(Cause, &str); 3] = [
        (
            |world| end(world, BackupCall::Fetch(RESTORE), Err(ErrorKind::Refused)),
            "no luck",
        ),
        (
            |world| world.change(restores::cancel(&world.state, "app").remove(0)),
            "it was cancelled",
        ),
        (
            |world| {
                world.turn(2, NodeState::Down);
                world.run(61);
                world.turn(2, NodeState::Up);
            },
            "node node-2 is down",
        ),
    ];
    for (cause, error) in causes {
        let mut world = new_world();
        let before = running(&world);
        start(&mut world, 2, false);
        assert!(
            plan(&world, 3, false)
                .unwrap_err()
                .contains("already under way")
        );

        cause(&mut world);
        assert_eq!(finish(&mut world), error);
        assert_eq!(running(&world), before);
    }
}

#[test]
fn transfers_outlast_a_pause_of_their_node() {
    let mut world = new_world();
    skip_hours(&mut world, 24);
    start(&mut world, 1, false);

    world.turn(1, NodeState::Down);
    world.run(10);
    world.turn(1, NodeState::Up);
    world.run(2);

    end(&mut world, save("app", 1), Ok(saved("a", None)));
    assert!(record(&world).last_success.is_some());
    assert!(calls(&world).contains(&BackupCall::Fetch(RESTORE)));
}

#[test]
fn a_backup_does_not_wait_for_a_node_whose_copy_a_restore_has_replaced() {
    let mut world = new_world();
    skip_hours(&mut world, 24);
    world.turn(1, NodeState::Down);
    start(&mut world, 2, false);
    fetched(&mut world);

    assert_eq!(
        record(&world).last.as_ref().unwrap().error,
        "node node-1 is down"
    );
}

#[test]
fn a_download_waits_for_the_repository_and_says_why() {
    let mut world = new_world();
    start(&mut world, 2, false);
    for _ in 0..20 {
        end(
            &mut world,
            BackupCall::Fetch(RESTORE),
            Err(ErrorKind::NotYet),
        );
        world.run(6);
    }
    assert_eq!(world.state.restores()[&RESTORE].obstacle, "no luck");

    fetched(&mut world);
    let restore = &world.state.restores()[&RESTORE];
    assert_eq!((restore.phase, &*restore.obstacle), (Phase::Switching, ""));
}

#[test]
fn a_restore_is_refused_on_a_node_where_the_service_cannot_run() {
    let mut world = new_world();
    world.update("app", |spec| {
        spec.task.constraints = vec!["node.hostname==node-1".parse().unwrap()]
    });
    world.edit_node(3, |node| node.description.level = 7);

    assert!(
        plan(&world, 2, false)
            .unwrap_err()
            .contains("cannot run on node-2")
    );
    assert!(
        plan(&world, 3, false)
            .unwrap_err()
            .contains("older than 0.4.0")
    );
}

#[test]
fn a_restore_stops_no_task_that_an_unfinished_update_has_left_running() {
    let mut world = new_world();
    world.set_image("app", "slow");
    for is_drill in [false, true] {
        let refusal = plan(&world, 1, is_drill).unwrap_err();
        assert!(refusal.contains("skep service rollback app"), "{refusal}");
    }

    // Nothing runs that could be lost.
    world.turn(1, NodeState::Down);
    plan(&world, 2, false).unwrap();
}

#[test]
fn a_drill_runs_cut_off_passes_only_with_a_health_check_and_leaves_nothing() {
    for (has_check, error) in [(true, ""), (false, drill::NO_CHECK)] {
        let mut world = new_world();
        world.update("app", |spec| {
            let binds = [
                "type=bind,source=/srv/logs,target=/logs",
                "type=bind,source=/run/docker.sock,target=/sock",
            ];
            spec.task
                .container
                .mounts
                .extend(binds.map(|text| mount(text).unwrap()));
        });
        world.run(15);
        assert!(
            plan(&world, 1, true)
                .unwrap_err()
                .contains("lacks the data in /srv/logs")
        );

        world.update("app", |spec| {
            spec.labels
                .insert("skep.backup-exclude".to_owned(), "/logs".to_owned());
        });
        let before = running(&world);
        start(&mut world, 1, true);
        fetched(&mut world);

        let id = crate::state::owners::restore_job(RESTORE, None);
        let task = world.state.service(id).unwrap().spec.task.clone();
        let mounts = Vec::from_iter(
            task.container
                .mounts
                .iter()
                .map(|mount| (&*mount.target, mount.read_only)),
        );
        assert_eq!(mounts, [("/rows", false), ("/logs", true)]);
        assert_eq!(task.container.oom_score_adj, 1000);
        assert!(
            matches!(&task.container.mounts[0].source, MountSource::Volume(volume) if volume.name.as_deref() == Some("copy"))
        );
        assert_eq!(
            Vec::from_iter(task.networks.iter().map(|used| used.network)),
            [Predefined::None.id()]
        );

        let call = BackupCall::InspectCheck(RESTORE, world.state.tasks_of(id).next().unwrap().id);
        end(&mut world, call, Ok(BackupOutput::HasCheck(has_check)));
        assert_eq!(finish(&mut world), error);
        assert!(world.state.service(id).is_none());
        assert_eq!(running(&world), before);
    }
}

/// Answers a call as a node that is up may, and checks what must hold when it is carried out.
fn answer(world: &mut World, call: BackupCall, fails: bool) {
    let output = match &call {
        _ if fails => return end(world, call, Err(ErrorKind::Other)),
        BackupCall::Save { service, run, .. } => saved(&format!("{service}{run}"), None),
        BackupCall::Install(id) => {
            let node = Some(world.state.restores()[id].node);
            let mut tasks = running(world).into_iter();
            assert!(
                !tasks.any(|task| task.node == node),
                "a task runs on the copy that is replaced"
            );
            BackupOutput::Installed(Vec::new())
        }
        _ => BackupOutput::Done,
    };
    end(world, call, Ok(output));
}

#[test]
#[ignore = "slow tier"]
fn random_faults_and_commands_leave_one_task_and_nothing_under_way() {
    let mut installed = 0;
    for seed in 0..40 {
        let (mut world, mut rng) = (new_world(), StdRng::seed_from_u64(seed));
        for step in 0..150 {
            let (node, open) = (rng.random_range(1..=3), calls(&world));
            match rng.random_range(0..16) {
                0 => elect_from_snapshot(&mut world),
                1 => world.turn(node, NodeState::Down),
                2..=4 => world.turn(node, NodeState::Up),
                5 => world.change(runs::request(&world.state, "app")),
                6 => restores::cancel(&world.state, "app")
                    .into_iter()
                    .for_each(|operation| world.change(operation)),
                7 | 8 => {
                    if let Ok(restore) = plan(&world, node, false) {
                        world.change(
                            Edit::Restore(RequestId::new(step), Some(Arc::new(restore))).into(),
                        );
                    }
                }
                _ if open.is_empty() => {}
                _ => {
                    let call = open[rng.random_range(0..open.len())].clone();
                    installed += u32::from(matches!(call, BackupCall::Install(_)));
                    answer(&mut world, call, rng.random_bool(0.2));
                }
            }
            world.tick();
            let open = calls(&world);
            let is_saving = open
                .iter()
                .any(|call| matches!(call, BackupCall::Save { .. }));
            assert!(
                !(is_saving && open.contains(&BackupCall::Maintain)),
                "seed {seed}"
            );
        }

        (1..=3).for_each(|node| world.turn(node, NodeState::Up));
        for _ in 0..150 {
            world.tick();
            if let Some(call) = calls(&world).pop() {
                answer(&mut world, call, false);
            }
        }
        let mut restores = world.state.restores().values();
        assert!(
            restores.all(|restore| restore.phase == Phase::Ended),
            "seed {seed}: {:?}",
            world.state.restores()
        );
        assert_eq!(
            (running(&world).len(), calls(&world)),
            (1, vec![]),
            "seed {seed}"
        );
    }
    assert!(installed > 40, "{installed}");
}
