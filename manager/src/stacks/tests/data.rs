//! The removal of a stack's volumes, and the release that follows a restore.

use skep_proto::mount::mount;
use skep_proto::node::NodeState;

use super::*;
use crate::decision::{Call, CallError, ErrorKind, Output, StandbyOutput, StandbyStep};

fn mounting(sources: &[&str]) -> impl FnOnce(&mut ServiceSpec) {
    let mounts = sources.iter().enumerate().map(|(index, source)| {
        let own = format!(",volume-label={STACK_LABEL}={STACK}");
        let label = if source.starts_with("external") {
            ""
        } else {
            &own
        };
        mount(&format!("source={source},target=/{index}{label}")).unwrap()
    });
    let mounts = Vec::from_iter(mounts);
    |spec| {
        spec.task.container.mounts = mounts;
        pin(spec);
    }
}

fn list(world: &mut World, names: &[&str]) {
    world.edit_node(1, |node| {
        node.description.volumes = names.iter().map(ToString::to_string).collect();
    });
    world.run(1);
}

/// Submits a removal whose client is then killed.
fn remove(world: &mut World, deletes: bool) -> RequestId {
    let removal = ReleaseSpec {
        stack: STACK.to_owned(),
        prune: true,
        ..ReleaseSpec::default()
    };
    let id = start(world, removal);
    let mut doomed = volumes::of(&world.state, STACK).own;
    doomed.retain(|_| deletes);
    step(world, id, ClientStep::Remove(&doomed));
    world.run(20);
    assert_eq!(world.state.reloaded(), world.state);
    id
}

/// Ends the deletions, and returns their volumes.
fn serve_deletions(world: &mut World, result: &Result<Output, CallError>) -> Vec<String> {
    let mut deleted = Vec::new();
    for (id, call) in world.calls.clone() {
        if let Call::DeleteCopies(_, names) = call {
            world.calls.remove(&id);
            world
                .decider
                .call_ended(&id, result.clone(), world.facts.now);
            deleted.extend(names);
        }
    }
    world.run(1);
    deleted
}

#[test]
fn a_stack_owns_the_volumes_that_it_has_declared_and_used_alone() {
    let mut world = with_shop(mounting(&[
        "rows",
        "lent",
        "slot-{{.Task.Slot}}",
        "external",
    ]));
    let mut other = spec("blog", "works");
    other.task.container.mounts = vec![mount("source=lent,target=/lent,readonly").unwrap()];
    world.create(other);
    list(
        &mut world,
        &["external", "lent", "rows", "slot-1", "slot-x"],
    );

    let found = volumes::of(&world.state, STACK);
    assert_eq!(Vec::from_iter(found.own), ["rows", "slot-1"]);
    assert_eq!(Vec::from_iter(found.shared), ["lent"]);

    // The volumes outlast the history.
    remove(&mut world, false);
    assert!(serve_deletions(&mut world, &Ok(Output::Nothing)).is_empty());
    let later = world.facts.now.after(Duration::from_secs(100 * 3600));
    world.apply(Entry::new(history::forget_removed(&world.state, later)));
    assert!(world.state.releases(STACK).is_empty());
    assert_eq!(
        Vec::from_iter(volumes::of(&world.state, STACK).own),
        ["rows", "slot-1"]
    );
}

#[test]
fn a_stack_keeps_the_volumes_that_its_files_have_dropped_unless_they_became_external() {
    let mut world = with_shop(mounting(&["dropped", "given", "rows"]));
    list(&mut world, &["dropped", "given", "rows"]);
    let own = |world: &World| Vec::from_iter(volumes::of(&world.state, STACK).own);

    let mut staged = with_image(&world, "db", "works");
    let mounts = &mut Arc::make_mut(&mut staged.spec).task.container.mounts;
    mounts.remove(0);
    mounts[0] = mount("source=given,target=/1").unwrap();
    deploy_staged(&mut world, shop(), vec![staged]);
    assert_eq!(own(&world), ["dropped", "rows"]);

    let mut files = shop();
    files.prune = true;
    files.members.remove(0);
    files.members[0].depends_on.clear();
    deploy_staged(&mut world, files, Vec::new());
    assert!(world.state.service_named("db").is_none());
    assert_eq!(own(&world), ["dropped", "rows"]);
    assert_eq!(world.state.reloaded(), world.state);
}

#[test]
fn the_leader_deletes_the_volumes_after_their_standby_copies_and_needs_no_client() {
    let mut world = with_shop(|spec| {
        mounting(&["rows"])(spec);
        spec.task.constraints.clear();
        spec.labels
            .insert("skep.standby".to_owned(), "5s".to_owned());
    });
    list(
        &mut world,
        &["rows", "rows.outdated-7", "rows.outdated-notes"],
    );
    world.run(5);
    let standby = world.state.standbys().next().unwrap().id;

    let id = remove(&mut world, true);
    assert!(serve_deletions(&mut world, &Ok(Output::Nothing)).is_empty());
    let clean_up = Call::Standby(standby, StandbyStep::CleanUp).id();
    let output = Output::Standby(StandbyOutput::CleanedUp);
    world
        .decider
        .call_ended(&clean_up, Ok(output), world.facts.now);
    world.run(1);

    world.elect();
    world.run(1);
    let deleted = serve_deletions(&mut world, &Ok(Output::Nothing));
    assert_eq!(deleted, ["rows", "rows.outdated-7"]);
    assert_eq!(release(&world, id).doomed_volumes().count(), 1);

    list(&mut world, &["rows.outdated-notes"]);
    world.run(20);
    let ended = release(&world, id);
    assert!(!ended.is_open() && ended.error.is_empty(), "{ended:?}");
}

#[test]
fn a_volume_that_stays_fails_the_removal_and_is_found_by_the_next() {
    for (is_down, expected) in [(true, "which is down"), (false, "a container uses it")] {
        let mut world = with_shop(mounting(&["rows"]));
        list(&mut world, &["rows"]);
        let id = remove(&mut world, true);
        if is_down {
            world.turn(1, NodeState::Down);
        }
        for _ in 0..40 {
            let refusal = CallError::new(ErrorKind::Refused, "a container uses it");
            serve_deletions(&mut world, &Err(refusal));
        }

        let ended = release(&world, id);
        assert!(
            !ended.is_open() && ended.error.contains(expected),
            "{ended:?}"
        );
        assert_eq!(
            Vec::from_iter(volumes::of(&world.state, STACK).own),
            ["rows"]
        );
    }
}

/// Deploys a migration that `web` waits for.
fn deploy_migration(world: &mut World, image: &str, atomic: bool) -> Release {
    let mut files = ReleaseSpec { atomic, ..shop() };
    let mut migration = files.members[1].clone();
    (migration.name, migration.is_migration) = ("migrate".to_owned(), true);
    files.members[1].depends_on[0].name = "migrate".to_owned();
    files.members[1].depends_on[0].until = Until::Completed;
    files.members.insert(1, migration);

    let mut staged = with_image(world, "migrate", image);
    staged.spec = Arc::new(staged.spec.to_run_once());
    deploy_staged(world, files, vec![staged])
}

fn refresh(world: &mut World) -> RequestId {
    let refresh = ReleaseSpec {
        stack: STACK.to_owned(),
        refreshes: Some("db".to_owned()),
        ..ReleaseSpec::default()
    };
    let id = start(world, refresh);
    assert_eq!(world.state.reloaded(), world.state);
    world.run(120);
    id
}

#[test]
fn the_migration_of_a_release_that_was_rolled_back_is_not_in_force() {
    let mut world = with_shop(mounting(&["rows"]));
    deploy_migration(&mut world, "exits", true);
    let failed = deploy_migration(&mut world, "crashes", true);
    assert_eq!(failed.phase, Phase::RolledBack);
    assert_eq!(image(&world, "migrate"), "crashes");

    let service = world.service("migrate");
    let in_force = world.state.spec_in_force(&service);
    assert_eq!(in_force.task.container.image.name, "exits");

    // Refreshes push no deploy out of the history that a rollback needs.
    for _ in 0..12 {
        let id = refresh(&mut world);
        assert_eq!(release(&world, id).phase, Phase::Succeeded);
        assert_eq!(image(&world, "migrate"), "exits");
    }
    assert!(rollback::target(&world.state, STACK, 0).is_ok());
}

#[test]
fn a_refresh_runs_the_migration_restarts_the_users_of_the_data_and_needs_no_client() {
    for (image, expected, web_restarts) in [
        ("exits", Phase::Succeeded, 1),
        ("crashes", Phase::Failed, 0),
    ] {
        let mut world = with_shop(mounting(&["rows"]));
        deploy_migration(&mut world, image, false);
        let id = refresh(&mut world);

        assert_eq!(release(&world, id).phase, expected);
        let restarts = ["db", "migrate", "web"].map(|name| world.service(name).spec.task.force);
        assert_eq!(restarts, [0, 1, web_restarts]);
    }
}
