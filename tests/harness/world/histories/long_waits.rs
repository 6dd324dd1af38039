//! Waits that have to end once the faults are over, and waits that may last.

use std::time::Duration;

use skep_manager::state::{Change, Entry};
use skep_manager::testing::Choice;
use skep_manager::testing::backups;
use skep_proto::option::VOLUME_WRITERS;
use skep_proto::spec::{Mode, UpdateConfig};

use super::{Command, SETTLE, World, database};
use crate::world::TICK;
use crate::world::manager::Payload;

impl World {
    /// Appends a change to the leader's log.
    fn operate(&mut self, change: Change) {
        let leader = self
            .managers
            .values()
            .find(|manager| manager.leads.is_some());
        let number = leader.unwrap().number;
        let (time, wall) = self.time(number);
        let entry = Entry {
            time,
            wall,
            ..Entry::default()
        };
        let payload = Payload::Entry(entry.with(vec![change]).into());
        self.managers.get_mut(&number).unwrap().write(payload);
    }
}

#[test]
fn a_lost_reader_stops_when_its_replacement_waits_for_the_copy_to_be_renamed() {
    let mut world = World::with_volumes(1).without_faults();
    let mut reader = database("reader");
    reader.task.container.mounts[0].read_only = true;
    let node = world.start(reader);
    world.cut_off(node);
    world.await_down(node);

    world.submit(Command::UseVolume(Choice {
        name: "labelled".to_owned(),
        node: Some(node),
        empty: true,
        ..Default::default()
    }));

    world.settle().unwrap();
    assert_eq!(world.node_of_slot(1), Some(node));
}

#[test]
fn a_global_task_waits_for_the_one_writer_of_its_volume_until_that_is_removed() {
    let mut world = World::with_volumes(1).without_faults();
    let mut sole = database("db");
    sole.labels
        .insert(VOLUME_WRITERS.label.into(), "one".into());
    world.start(sole);
    let mut global = database("global");
    global.mode = Mode::Global;
    let waiting = |world: &World| {
        let tasks = world.newest.tasks();
        tasks
            .filter(|task| task.status.error.contains("db.1 is the one writer"))
            .count()
    };

    world.create(global);
    world.submit(Command::Update(
        "global".to_owned(),
        UpdateConfig::default(),
    ));
    world.settle().unwrap();
    assert_eq!(waiting(&world), 1);

    world.submit(Command::Remove("db".to_owned()));
    world.settle().unwrap();
    assert_eq!(waiting(&world), 0);
}

/// Returns a world with a backup of `db`, whose drill loads a dump after 10 s.
fn before_a_drill(stop_grace: Duration) -> World {
    let mut world = World::with_backups(1, None).without_faults();
    let mut spec = database("db");
    spec.task.container.stop_grace = stop_grace;
    for (option, value) in [
        ("dump", "dump"),
        ("load", "load"),
        ("drill", "10 0 * * * *"),
    ] {
        spec.labels
            .insert(format!("skep.backup-{option}"), value.to_owned());
    }
    let node = world.start(spec);
    world.machines.get_mut(&node).unwrap().ignores_stop_signals = true;

    world.operate(backups::request(&world.newest, "db"));
    world
}

#[test]
fn a_drill_may_outlast_the_time_to_settle() {
    let mut world = before_a_drill(Duration::from_millis((SETTLE + 50) * TICK));
    world.run_until(|world| world.newest.removed_services().next().is_some());
    let healed = world.now;

    world.settle_after_backups().unwrap();
    assert!(world.now > healed + SETTLE * TICK);
}

#[test]
fn a_discarded_copy_owes_its_writes_to_no_backup() {
    let mut world = before_a_drill(Duration::ZERO);
    let owed = |world: &World| world.disks.as_ref().unwrap().expected.len();
    world.run_until(|world| owed(world) > 1);

    world.settle_after_backups().unwrap();

    assert_eq!(owed(&world), 1);
}
