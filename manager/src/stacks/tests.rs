//! Releases and rollbacks with default options, under the real planner.

use skep_proto::file::{Content, File, FileId, FileKind, FileRevision, FileSpec, Rotation};
use skep_proto::ids::{NodeId, RequestId};
use skep_proto::option::ROUTE;
use skep_proto::spec::{Mode, Mount, MountSource, Propagation, STACK_LABEL, ServiceSpec};
use skep_proto::task::TaskState;

use super::requests::ClientStep;
use super::*;
use crate::decision::entry_with_operations;
use crate::problems::tests::world::{World, spec};
use crate::state::stacks::ReleaseSpec;

const STACK: &str = "shop";

fn create(world: &mut World, name: &str, edit: impl FnOnce(&mut ServiceSpec)) {
    let mut spec = spec(name, "works");
    spec.labels.insert(STACK_LABEL.to_owned(), STACK.to_owned());
    edit(&mut spec);
    world.create(spec);
    wait(world, 10);
}

/// Lets time pass while the client of a release renews its lease.
fn wait(world: &mut World, seconds: u64) {
    for _ in 0..seconds {
        world.run(1);
        let releases = world.state.releases(STACK);
        let renewal = releases.iter().find_map(|release| {
            requests::advance(&world.state, release, ClientStep::Renew, world.facts.now)
        });
        if let Some(renewal) = renewal {
            world.operate(renewal);
        }
    }
}

fn keep_data(spec: &mut ServiceSpec) {
    spec.task.container.mounts.push(Mount {
        source: MountSource::Bind {
            path: "/srv/db".to_owned(),
            propagation: Propagation::default(),
            recursive: true,
        },
        target: "/data".to_owned(),
        read_only: false,
    });
    pin(spec);
}

fn pin(spec: &mut ServiceSpec) {
    spec.task.constraints = vec!["node.hostname==node-1".parse().unwrap()];
}

fn image(world: &World, name: &str) -> String {
    world.service(name).spec.task.container.image.name.clone()
}

fn outcome(world: &World, name: &str, revision: u64) -> skep_proto::rollout::Outcome {
    let request = Request::new(revision, RequestKind::Change);
    let service = world.service(name);
    plan::confirmed_outcome(
        &world.state,
        &service,
        request,
        world.facts.now,
        &world.heard,
    )
    .0
}

fn is_running(world: &World, service: &Service) -> bool {
    let mut tasks = world.state.tasks_of(service.id);
    tasks.any(|task| task.status.state == TaskState::Running)
}

/// A release of `db`, and of `web`, which depends on it.
fn shop() -> ReleaseSpec {
    let member = |name: &str, depends_on: &[&str]| Member {
        name: name.to_owned(),
        depends_on: Vec::from_iter(depends_on.iter().map(|name| (*name).to_owned())),
        is_migration: false,
        is_optional: false,
    };
    ReleaseSpec {
        stack: STACK.to_owned(),
        atomic: true,
        members: vec![member("db", &[]), member("web", &["db"])],
        ..ReleaseSpec::default()
    }
}

fn release(world: &World, id: RequestId) -> Release {
    let releases = world.state.releases(STACK);
    Release::clone(releases.iter().find(|release| release.id == id).unwrap())
}

fn start(world: &mut World, spec: ReleaseSpec) -> RequestId {
    let id = RequestId::new(world.state.applied().into());
    let operations = requests::queue(&world.state, id, spec, world.facts.now);
    world.apply(entry_with_operations(operations));
    world.run(1);
    id
}

fn step(world: &mut World, id: RequestId, step: ClientStep<'_>) {
    let operation = requests::advance(&world.state, &release(world, id), step, world.facts.now);
    world.operate(operation.unwrap());
}

/// Makes the changes as the client of a release does, and returns the release when it has ended.
fn deploy(world: &mut World, spec: ReleaseSpec, changes: impl FnOnce(&mut World)) -> Release {
    let id = start(world, spec);
    changes(world);
    step(world, id, ClientStep::Submit);
    step(world, id, ClientStep::Finish(""));
    world.run(120);
    release(world, id)
}

fn with_shop(edit_db: impl FnOnce(&mut ServiceSpec)) -> World {
    let mut world = World::new();
    for node in world.state.nodes() {
        world.liveness.nodes.entry(node.id).or_default().session = SessionState::Open;
    }

    let first = deploy(&mut world, shop(), |world| {
        create(world, "db", edit_db);
        create(world, "web", pin);
    });
    assert_eq!(first.phase, Phase::Succeeded);
    world
}

/// Stores a secret of the stack, or its next content.
fn store(world: &mut World, content: &str) {
    let at = world.facts.wall;
    let id = FileId::new(FileKind::Secret, 1);
    let new = || File {
        id,
        version: 0,
        created: at,
        updated: at,
        spec: FileSpec {
            name: "password".to_owned(),
            labels: [(STACK_LABEL.to_owned(), STACK.to_owned())].into(),
            template: false,
        },
        revisions: Vec::new(),
    };
    let mut file = world
        .state
        .file(id)
        .map_or_else(new, |old| File::clone(old));
    file.revisions.push(FileRevision {
        number: file.revisions.last().map_or(1, |last| last.number + 1),
        at,
        by: "anna".to_owned(),
        size: 3,
        rotation: Rotation::Rolling,
        keeps_previous: true,
    });
    world.change(Change::PutFile {
        file: Arc::new(file),
        content: Some(Content::new(content.into())),
    });
}

fn roll_back(world: &mut World, name: &str) {
    let back = plan::rolled_back(&world.state, &world.service(name), None, world.author());
    world.change(Change::PutService(Arc::new(back.unwrap())));
    world.run(30);
}

#[test]
fn a_failed_update_rolls_back_unless_its_image_may_have_converted_data() {
    for (has_data, action, expected) in [
        (false, FailureAction::Auto, OutcomeState::RolledBack),
        (false, FailureAction::Pause, OutcomeState::Paused),
        (true, FailureAction::Auto, OutcomeState::Paused),
        (true, FailureAction::Rollback, OutcomeState::RolledBack),
    ] {
        let mut world = World::new();
        create(&mut world, "db", |spec| {
            spec.update.failure_action = action;
            if has_data {
                keep_data(spec);
            }
        });
        world.set_image("db", "crashes");
        world.run(60);

        let outcome = outcome(&world, "db", 2);
        assert_eq!(outcome.state, expected, "{has_data} {action:?}");
        assert_eq!(
            outcome.reason.contains("may have converted its data"),
            has_data && action == FailureAction::Auto,
            "{outcome:?}"
        );
    }
}

#[test]
fn a_failed_release_returns_every_service_and_secret() {
    let mut world = with_shop(|_| {});
    store(&mut world, "old");

    let failed = deploy(&mut world, shop(), |world| {
        store(world, "new");
        world.set_image("db", "works-too");
        wait(world, 8);
        world.set_image("web", "crashes");
    });

    assert_eq!(failed.phase, Phase::RolledBack, "{}", failed.error);
    assert_eq!([image(&world, "db"), image(&world, "web")], ["works"; 2]);
    let secret = world
        .state
        .file_named(FileKind::Secret, "password")
        .unwrap();
    let content = world.state.content(secret.id, secret.newest()).unwrap();
    assert_eq!(content.bytes(), b"old");
    assert_eq!(world.state.reloaded(), world.state);
}

#[test]
fn a_release_without_its_client_is_rolled_back_by_the_next_leader() {
    let mut world = with_shop(|_| {});
    let id = start(&mut world, shop());
    world.set_image("db", "works-too");
    world.run(2);
    world.elect();
    world.run(90);

    assert_eq!(release(&world, id).phase, Phase::RolledBack);
    assert_eq!(image(&world, "db"), "works");
}

#[test]
fn a_failed_release_keeps_a_database_whose_new_image_has_run() {
    let mut world = with_shop(keep_data);
    let failed = deploy(&mut world, shop(), |world| {
        world.set_image("db", "works-too");
        wait(world, 8);
        world.set_image("web", "crashes");
    });

    assert_eq!(failed.phase, Phase::Failed);
    assert!(
        failed.error.contains("db keeps its new version"),
        "{}",
        failed.error
    );
    assert_eq!(
        [image(&world, "db"), image(&world, "web")],
        ["works-too", "works"]
    );
}

#[test]
fn a_failed_first_release_keeps_its_services() {
    let mut world = World::new();
    let failed = deploy(&mut world, shop(), |world| {
        create(world, "db", |_| {});
        create(world, "web", |spec| {
            "crashes".clone_into(&mut spec.task.container.image.name)
        });
    });

    assert_eq!(failed.phase, Phase::Failed);
    assert_eq!(world.state.stack_services(STACK).count(), 2);
}

#[test]
fn a_failed_optional_dependency_rolls_no_other_service_back() {
    let mut world = with_shop(|_| {});
    let mut spec = shop();
    spec.members[0].is_optional = true;
    let ended = deploy(&mut world, spec, |world| {
        world.set_image("db", "crashes");
        world.set_image("web", "works-too");
    });

    assert_eq!(ended.phase, Phase::Failed, "{ended:?}");
    assert_eq!(
        [image(&world, "db"), image(&world, "web")],
        ["works", "works-too"]
    );
}

#[test]
fn a_release_whose_record_cannot_be_written_is_refused() {
    let world = World::new();
    let mut spec = shop();
    assert!(requests::check_size(&world.state, &spec).is_ok());

    spec.members[1].depends_on = vec!["n".repeat(60); 20_000];
    assert!(requests::check_size(&world.state, &spec).is_err());
}

#[test]
fn a_removal_stops_a_service_before_its_dependency_and_needs_no_client() {
    let mut world = with_shop(|_| {});
    let (db, web) = (world.service("db"), world.service("web"));
    let removal = ReleaseSpec {
        stack: STACK.to_owned(),
        prune: true,
        ..ReleaseSpec::default()
    };
    let id = start(&mut world, removal);
    step(&mut world, id, ClientStep::Submit);

    for _ in 0..60 {
        world.tick();
        let is_removed = world
            .state
            .service(db.id)
            .is_none_or(|db| db.removed.is_some());
        assert!(!(is_removed && is_running(&world, &web)));
    }
    assert!(!is_running(&world, &db));
    assert_eq!(world.state.stack_services(STACK).count(), 0);
}

#[test]
fn a_shutdown_stops_a_service_before_its_dependency() {
    let mut world = with_shop(pin);
    let (db, web) = (world.service("db"), world.service("web"));
    world.shutting_down.insert(NodeId::new(1));

    let mut seen = Vec::new();
    for _ in 0..6 {
        world.tick();
        seen.push([is_running(&world, &db), is_running(&world, &web)]);
    }
    seen.dedup();
    assert!(seen.ends_with(&[[true, false], [false, false]]), "{seen:?}");
}

#[test]
fn a_rollback_changes_the_version_and_keeps_later_settings() {
    let route = |port: u16| format!("http://shop.test,port={port}");
    let mut world = World::new();
    create(&mut world, "web", |spec| {
        spec.labels.insert(ROUTE.label.to_owned(), route(80));
    });
    world.update("web", |spec| {
        "works-too".clone_into(&mut spec.task.container.image.name);
        spec.labels.insert(ROUTE.label.to_owned(), route(81));
    });
    world.run(90);
    world.update("web", |spec| spec.mode = Mode::Replicated { replicas: 2 });
    world.update("web", |spec| {
        spec.labels.insert("team".to_owned(), "sales".to_owned());
    });
    world.run(30);
    assert_eq!(image(&world, "web"), "works-too");

    roll_back(&mut world, "web");

    let spec = &world.service("web").spec;
    assert_eq!(image(&world, "web"), "works");
    assert_eq!(spec.mode, Mode::Replicated { replicas: 2 });
    assert_eq!(spec.labels.get("team").unwrap(), "sales");
    assert_eq!(spec.options().routing.routes[0].port, 80);
}
