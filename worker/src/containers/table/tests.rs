//! Records and names in the table. The tests of `container` have real runs.

use skep_proto::spec::{ContainerSpec, TaskSpec};

use super::*;
use crate::containers::error::NotFound;

fn add(table: &Containers, id: TaskId, name: &str, damage: Option<&str>) {
    let task = TaskSpec::new(ContainerSpec::new("localhost/box"));
    let record = Record::new(name.to_owned(), task, Default::default());
    table.add_record(id, record, damage.map(str::to_owned));
}

fn found(table: &Containers, reference: &str) -> Result<TaskId, NotFound> {
    table.find(reference, None).map(|entry| entry.id)
}

#[test]
fn a_name_has_one_holder_and_ends_with_its_record() {
    let (table, [first, second]) = (Containers::default(), [1, 2].map(TaskId::standalone));
    table.reserve_name("db", first).unwrap();
    assert!(found(&table, "db").is_err(), "it is not created yet");
    add(&table, first, "db", None);
    assert_eq!(found(&table, "db"), Ok(first));
    assert!(table.find("db", Some(Owner::Task)).is_err());

    table.release_name("db", second);
    assert!(table.reserve_name("db", second).is_err());
    table.remove_record(first);
    assert!(table.get(first).is_none());
    table.reserve_name("db", second).unwrap();
}

#[test]
fn an_intact_container_of_a_user_gets_a_name_that_several_records_have() {
    let task = TaskId::new(u128::MAX / 3);
    let records = [
        (task, None),
        (task.to_standalone(), None),
        (TaskId::standalone(1), Some("damaged")),
    ];
    for first in 0..records.len() {
        let table = Containers::default();
        for (id, damage) in records.iter().cycle().skip(first).take(records.len()) {
            add(&table, *id, "db", *damage);
        }
        table.remove_record(task);
        assert_eq!(found(&table, "db"), Ok(task.to_standalone()));
        assert_eq!(found(&table, &task.to_string()), Ok(task.to_standalone()));
    }
}

#[test]
fn a_name_counts_before_a_prefix_that_several_ids_have() {
    let (table, [first, second]) = (Containers::default(), [1, 2].map(TaskId::standalone));
    add(&table, first, "one", None);
    add(&table, second, "two", None);
    let prefix = "000".to_owned();
    assert_eq!(
        found(&table, &prefix),
        Err(NotFound::Several(prefix.clone()))
    );

    add(&table, TaskId::standalone(3), &prefix, None);
    assert_eq!(found(&table, &prefix), Ok(TaskId::standalone(3)));
}
