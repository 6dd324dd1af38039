//! Large services: they are planned in bounded changes, and one that cannot be saved fails alone.

use skep_harness::builders;
use skep_manager::plan::MAX_ENTRY_BYTES;
use skep_manager::plan::{Author, earlier, revised};
use skep_manager::record::{change_size, decode_entry, encode_entry};
use skep_manager::state::{Change, Entry};
use skep_proto::event::Action;
use skep_proto::limits::{HISTORY, SPEC, TASK_HISTORY, spec_size, task_size};
use skep_proto::spec::{PortSpec, Protocol, PublishMode, ServiceSpec};
use skep_proto::task::TaskState;

use crate::fixture::{OTHER, WEB, running, two};

fn dynamic_ports(count: u16) -> Vec<PortSpec> {
    let port = |target| PortSpec {
        protocol: Protocol::Tcp,
        target,
        published: None,
        mode: PublishMode::Ingress,
        address: None,
    };
    (1..=count).map(port).collect()
}

#[test]
fn a_service_that_cannot_be_saved_waits_alone() {
    let mut bench = two();
    let mut spec = builders::service_spec("web", 1, builders::task_spec());
    spec.task.container.env = vec!["x".repeat(MAX_ENTRY_BYTES)];
    spec.ports = dynamic_ports(1);
    bench.put(Change::PutService(
        builders::service(WEB.bits(), spec).into(),
    ));
    bench.other(1, |_| {});
    assert!(bench.state.tasks_of(OTHER).all(|task| task.node.is_some()));
    assert_eq!(bench.state.tasks_of(OTHER).count(), 1);
    assert!(bench.pass().looked.is_some(), "the marks are cleared");
    let status = bench.only().status.clone();
    assert_eq!(status.state, TaskState::New);
    assert!(status.error.starts_with("cannot save"), "{}", status.error);
    let events = bench.state.events_after((0, 0));
    let reported = events.filter(|it| it.attributes.get("reason") == Some(&status.error));
    assert!(reported.map(|it| it.action).eq([Action::Update]));
}

#[test]
fn a_stored_range_larger_than_the_free_ports_takes_each_once() {
    let mut bench = running(1, 1, |spec| spec.ports = dynamic_ports(11_001));
    let given = bench.service().ports.clone();
    assert!(given.iter().map(|it| it.published).eq(30_000..=32_767));
    bench.change(|spec| spec.ports[..2].reverse());
    assert_eq!(
        bench.service().ports[..2],
        [given[1].clone(), given[0].clone()]
    );
}

#[test]
fn a_patch_holds_one_spec_and_has_the_effect_of_the_whole_service() {
    let large = |letter: &str| vec![letter.repeat(SPEC.max - 100)];
    let mut bench = running(1, 1, |spec| spec.task.container.env = large("a"));
    bench.change(|spec| spec.task.container.env = large("b"));
    let old = bench.service();
    let mut spec = ServiceSpec::clone(&old.spec);
    spec.task.container.env = large("c");
    let new = revised(&bench.state, &old, spec, Author::default());
    assert!(new.kept(old.revision).unwrap().abandoned);
    let whole = Change::PutService(new.into());
    let patch = bench.state.compacted(whole.clone());
    assert!(change_size(&patch) < SPEC.max + 1000);
    let entry = Entry {
        changes: vec![patch],
        ..Entry::default()
    };
    let mut patched = bench.clone();
    patched.put(
        decode_entry(&encode_entry(&entry))
            .unwrap()
            .changes
            .remove(0),
    );
    bench.put(whole.clone());
    assert!(patched.state == bench.state);

    bench.change(|spec| spec.task.container.env = large("d"));
    let outdated = bench.state.compacted(whole);
    assert!(change_size(&outdated) < SPEC.max + 1000);
    bench.refuses(outdated, "has changed meanwhile");
}

#[test]
fn revisions_and_ended_tasks_keep_a_bounded_size_of_specs() {
    let mut bench = running(1, 1, |_| {});
    bench.edit_cluster(|cluster| cluster.spec.task_history = 1000);
    for letter in 'a'..='h' {
        let large = letter.to_string().repeat(SPEC.max - 100);
        bench.change(|spec| spec.task.container.env = vec![large]);
        bench.converge();
        bench.now += 10_000;
        bench.converge();
    }
    let service = bench.service();
    let sizes = service.templates.values().map(|spec| task_size(spec));
    assert!(sizes.sum::<usize>() <= TASK_HISTORY.max);
    assert_eq!(bench.tasks(|_| true).len(), 4);
    let sizes = service.history.iter().map(|it| spec_size(&it.spec));
    assert!(sizes.sum::<usize>() <= HISTORY.max);
    let target = earlier(&service, None).unwrap();
    assert!(target.spec.task.container.env[0].starts_with('g'));
}
