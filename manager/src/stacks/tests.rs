//! Releases and rollbacks with default options, under the real planner.

mod data;

use std::collections::BTreeSet;

use skep_proto::file::{Content, File, FileId, FileKind, FileRevision, FileSpec, Rotation};
use skep_proto::ids::{NodeId, RequestId, ServiceId};
use skep_proto::option::ROUTE;
use skep_proto::rollout::{OutcomeState, RequestKind, Until};
use skep_proto::service::Service;
use skep_proto::spec::{
    FailureAction, Mode, Mount, MountSource, Propagation, STACK_LABEL, ServiceSpec,
};
use skep_proto::task::TaskState;

use super::requests::ClientStep;
use super::*;
use crate::plan::{self, SessionState};
use crate::problems::tests::world::{World, spec};
use crate::state::stacks::{Dependency, Member, ReleaseSpec, Staged};

const STACK: &str = "shop";

fn create(world: &mut World, name: &str, edit: impl FnOnce(&mut ServiceSpec)) {
    let mut spec = spec(name, "works");
    spec.labels.insert(STACK_LABEL.to_owned(), STACK.to_owned());
    edit(&mut spec);
    world.create(spec);
    world.run(10);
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
        depends_on: Vec::from_iter(depends_on.iter().map(|name| Dependency {
            name: (*name).to_owned(),
            until: Until::There,
            is_required: true,
        })),
        is_migration: false,
        is_optional: false,
        build: None,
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
    let changes = requests::queue(&world.state, id, spec, world.facts.now);
    world.apply(Entry::new(changes));
    world.run(1);
    id
}

fn step(world: &mut World, id: RequestId, step: ClientStep<'_>) {
    let change = requests::advance(&world.state, &release(world, id), step, world.facts.now);
    world.change(change.unwrap());
}

/// Returns the spec of a service of the stack with another image, to stage.
fn with_image(world: &World, name: &str, image: &str) -> Staged {
    let old = world.state.service_named(name);
    let mut spec = old.map_or_else(|| spec(name, image), |old| ServiceSpec::clone(&old.spec));
    spec.labels.insert(STACK_LABEL.to_owned(), STACK.to_owned());
    image.clone_into(&mut spec.task.container.image.name);
    Staged {
        id: old.map_or(ServiceId::new(1000 + name.len() as u128), |old| old.id),
        base: old.map(|old| old.revision),
        spec: Arc::new(spec),
        login: None,
        why: String::new(),
        retries: 0,
        retry_delay: Duration::ZERO,
    }
}

fn submit(world: &mut World, id: RequestId, staged: Vec<Staged>) {
    let count = u32::try_from(staged.len()).ok();
    let mut changes = Vec::from_iter(
        (0..)
            .zip(staged)
            .map(|(position, staged)| requests::stage(id, position, staged)),
    );
    changes.extend(requests::submit(
        &world.state,
        &release(world, id),
        count,
        world.facts.now,
    ));
    assert!(world.apply(Entry::new(changes)).is_fully_applied());
    assert_eq!(world.state.reloaded(), world.state);
}

/// Submits a release whose client is then killed, and returns it when it has ended.
fn deploy_staged(world: &mut World, spec: ReleaseSpec, staged: Vec<Staged>) -> Release {
    let id = start(world, spec);
    submit(world, id, staged);
    world.run(120);
    release(world, id)
}

/// Deploys the images of `db` and `web`.
fn deploy(world: &mut World, spec: ReleaseSpec, [db, web]: [&str; 2]) -> Release {
    let staged = vec![with_image(world, "db", db), with_image(world, "web", web)];
    deploy_staged(world, spec, staged)
}

fn with_shop(edit_db: impl FnOnce(&mut ServiceSpec)) -> World {
    let mut world = World::new();
    for node in world.state.nodes() {
        world.liveness.nodes.entry(node.id).or_default().session = SessionState::Open;
    }

    let [mut db, mut web] = ["db", "web"].map(|name| with_image(&world, name, "works"));
    edit_db(Arc::make_mut(&mut db.spec));
    pin(Arc::make_mut(&mut web.spec));
    assert_eq!(
        deploy_staged(&mut world, shop(), vec![db, web]).phase,
        Phase::Succeeded
    );
    world
}

/// Stores a secret of the stack, or its next content.
fn store(world: &mut World, content: &str) {
    store_as(world, 1, "password", content);
}

fn store_as(world: &mut World, id: u128, name: &str, content: &str) {
    let at = world.facts.wall;
    let id = FileId::new(FileKind::Secret, id);
    let new = || File {
        id,
        version: 0,
        created: at,
        updated: at,
        spec: FileSpec {
            name: name.to_owned(),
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

    let id = start(&mut world, shop());
    store(&mut world, "new");
    let staged = vec![
        with_image(&world, "db", "works-too"),
        with_image(&world, "web", "crashes"),
    ];
    submit(&mut world, id, staged);
    world.run(120);

    let failed = release(&world, id);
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
fn the_next_leader_finishes_a_release_unless_its_client_has_stopped_it() {
    for (is_cancelled, phase, expected) in [
        (false, Phase::Succeeded, "works-too"),
        (true, Phase::RolledBack, "works"),
    ] {
        let mut world = with_shop(|_| {});
        let id = start(&mut world, shop());
        let staged = ["db", "web"].map(|name| with_image(&world, name, "works-too"));
        submit(&mut world, id, staged.into());
        world.tick();
        assert_eq!(
            [image(&world, "db"), image(&world, "web")],
            ["works-too", "works"]
        );

        if is_cancelled {
            step(&mut world, id, ClientStep::Finish(""));
        }
        world.elect();
        world.run(90);
        assert_eq!(release(&world, id).phase, phase);
        assert_eq!([image(&world, "db"), image(&world, "web")], [expected; 2]);
        assert_eq!(world.state.staged(&release(&world, id)).count(), 0);
    }
}

#[test]
fn a_release_overwrites_no_change_that_was_made_while_it_waited() {
    let mut world = with_shop(|_| {});
    let id = start(&mut world, shop());
    let staged = ["db", "web"].map(|name| with_image(&world, name, "works-too"));
    submit(&mut world, id, staged.into());
    world.tick();
    world.update("web", |spec| spec.mode = Mode::Replicated { replicas: 2 });
    world.run(90);

    let ended = release(&world, id);
    assert!(
        ended.error.starts_with("web: it was changed while"),
        "{ended:?}"
    );
    assert_eq!([image(&world, "db"), image(&world, "web")], ["works"; 2]);
}

#[test]
fn a_failing_migration_runs_as_often_as_its_file_allows() {
    for retries in [0, 2] {
        let mut world = with_shop(|_| {});
        let mut spec = shop();
        spec.members[0].is_migration = true;
        "migrate".clone_into(&mut spec.members[0].name);
        spec.members[1].depends_on[0] = Dependency {
            name: "migrate".to_owned(),
            until: Until::Completed,
            is_required: true,
        };
        let mut migration = with_image(&world, "migrate", "crashes");
        (migration.spec, migration.retries) = (Arc::new(migration.spec.to_run_once()), retries);
        let web = with_image(&world, "web", "works-too");
        let ended = deploy_staged(&mut world, spec, vec![migration, web]);

        assert_eq!(ended.phase, Phase::RolledBack, "{ended:?}");
        assert_eq!(world.service("web").revision, 1);
        let migration = world.service("migrate");
        assert_eq!(
            world.state.tasks_of(migration.id).count(),
            1 + retries as usize
        );
        assert!(migrations::is_due(&world.state, &migration));
    }
}

#[test]
fn a_failed_release_keeps_a_database_whose_new_image_has_run() {
    let mut world = with_shop(keep_data);
    let failed = deploy(&mut world, shop(), ["works-too", "crashes"]);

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
    let failed = deploy(&mut world, shop(), ["works", "crashes"]);

    assert_eq!(failed.phase, Phase::Failed);
    assert_eq!(world.state.stack_services(STACK).count(), 2);
}

#[test]
fn a_failed_optional_dependency_rolls_no_other_service_back() {
    let mut world = with_shop(|_| {});
    let mut spec = shop();
    spec.members[0].is_optional = true;
    spec.members[1].depends_on[0].is_required = false;
    let ended = deploy(&mut world, spec, ["crashes", "works-too"]);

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

    spec.members[1].depends_on = vec![spec.members[1].depends_on[0].clone(); 200_000];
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
    step(&mut world, id, ClientStep::Remove(&Default::default()));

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

#[test]
fn a_service_that_was_failing_and_is_unchanged_rolls_no_release_back() {
    let mut world = with_shop(|spec| spec.update.failure_action = FailureAction::Continue);
    world.set_image("db", "crashes");
    world.run(60);

    let mut spec = shop();
    spec.members[1].depends_on.clear();
    let staged = vec![with_image(&world, "web", "works-too")];
    let ended = deploy_staged(&mut world, spec, staged);
    assert!(
        ended.phase == Phase::Failed && ended.error.starts_with("db: "),
        "{ended:?}"
    );
    assert_eq!(image(&world, "web"), "works-too");
}

#[test]
fn a_migration_is_due_after_its_database_was_stopped_for_a_restore() {
    let mut world = with_shop(keep_data);
    let mut spec = shop();
    spec.members[1].is_migration = true;
    "migrate".clone_into(&mut spec.members[1].name);
    let mut migration = with_image(&world, "migrate", "exits");
    migration.spec = Arc::new(migration.spec.to_run_once());
    assert_eq!(
        deploy_staged(&mut world, spec, vec![migration]).phase,
        Phase::Succeeded
    );
    assert!(!migrations::is_due(&world.state, &world.service("migrate")));

    for replicas in [0, 1] {
        world.update("db", |spec| spec.mode = Mode::Replicated { replicas });
        world.run(10);
    }
    assert!(migrations::is_due(&world.state, &world.service("migrate")));
}

#[test]
fn a_rollback_does_without_a_network_that_has_been_removed() {
    let world = with_shop(|_| {});
    let current = world.service("web").spec.clone();
    let mut earlier = ServiceSpec::clone(&current);
    earlier.task.networks.push(skep_proto::spec::NetworkUse {
        network: skep_proto::ids::NetworkId::new(77),
        aliases: Vec::new(),
    });
    assert_eq!(
        plan::version::with_version(&world.state, &current, &earlier),
        *current
    );
}

#[test]
fn a_failed_release_deletes_the_secret_that_it_has_added() {
    let mut world = with_shop(|_| {});
    let id = start(&mut world, shop());
    store(&mut world, "new");
    let staged = vec![with_image(&world, "web", "crashes")];
    submit(&mut world, id, staged);
    world.run(120);

    assert_eq!(release(&world, id).phase, Phase::RolledBack);
    assert_eq!(world.state.files().count(), 0);
}

#[test]
fn a_one_off_service_is_waited_for_and_never_rolled_back() {
    let mut world = with_shop(|spec| {
        spec.task.restart.condition = skep_proto::spec::RestartCondition::None;
        "exits".clone_into(&mut spec.task.container.image.name);
    });
    let mut spec = shop();
    spec.members[1].depends_on.clear();
    let staged = vec![with_image(&world, "db", "crashes")];
    deploy_staged(&mut world, spec.clone(), staged);
    assert_eq!(image(&world, "db"), "crashes");

    let id = start(&mut world, spec);
    let staged = vec![with_image(&world, "db", "works")];
    submit(&mut world, id, staged);
    world.run(30);
    assert!(release(&world, id).is_open());
    world.run(40);
    assert_eq!(release(&world, id).phase, Phase::Succeeded);
}

#[test]
fn many_services_and_secrets_are_rolled_back_and_removed_with_few_entries() {
    const COUNT: u128 = 30;
    let names = Vec::from_iter((0..COUNT).map(|number| format!("s{number}")));
    let mut spec = shop();
    let db = spec.members[0].clone();
    spec.members.extend(names.iter().map(|name| Member {
        name: name.clone(),
        ..db.clone()
    }));

    let mut world = with_shop(|_| {});
    for (image, content, web) in [("works", "old", "works"), ("works-too", "new", "crashes")] {
        world.release_entries = 0;
        let id = start(&mut world, spec.clone());
        let mut staged = Vec::new();
        for (number, name) in (1..).zip(&names) {
            store_as(&mut world, number, name, content);
            let mut service = with_image(&world, name, image);
            if service.base.is_none() {
                service.id = ServiceId::new(2000 + number);
            }
            staged.push(service);
        }
        staged.push(with_image(&world, "web", web));
        submit(&mut world, id, staged);
        world.run(120);
    }

    assert!(names.iter().all(|name| image(&world, name) == "works"));
    assert!(world.state.files().all(|file| file.newest() == 3));
    let entries = BTreeSet::from_iter(world.state.files().map(|file| file.version));
    assert_eq!(entries.len(), 1);
    assert!(world.release_entries < 15, "{}", world.release_entries);

    world.release_entries = 0;
    let removal = ReleaseSpec {
        stack: STACK.to_owned(),
        prune: true,
        ..ReleaseSpec::default()
    };
    let id = start(&mut world, removal);
    step(&mut world, id, ClientStep::Remove(&Default::default()));
    world.run(20);
    assert_eq!(world.state.stack_services(STACK).count(), 0);
    assert!(world.release_entries < 8, "{}", world.release_entries);
}
