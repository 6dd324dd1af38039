//! The views that nodes receive, which nodes a change affects, and when a network's revision changes.

use skep_harness::builders;
use skep_manager::dispatch::assign::{assign, empty_assignment, view};
use skep_manager::plan::{Author, SessionState, revised};
use skep_manager::state::{Change, local_endpoint};
use skep_proto::ids::{NodeId, RaftId};
use skep_proto::network::Predefined;
use skep_proto::node::{ManagerStatus, Node, NodeState};
use skep_proto::spec::{PublishMode, ServiceSpec};
use skep_proto::task::{Task, TaskState};
use skep_proto::view::EndpointState;

use crate::fixture::{Bench, OTHER, WEB, attached, edited, other, plain, published, running};

const FIRST: NodeId = NodeId::new(1);

type Step<'a> = &'a dyn Fn(&mut Bench);

/// Of two nodes those that a step concerns, and the networks that it gives another revision.
#[track_caller]
fn check(bench: &Bench, step: Step<'_>, expected: &str) {
    let mut after = bench.clone();
    step(&mut after);
    let (before, after) = (&bench.state, &after.state);
    let concerned = after.concerned_since(before);
    let nodes = [(1, "1"), (2, "2")]
        .into_iter()
        .filter(|it| concerned.has(NodeId::new(it.0)));
    let networks = after
        .networks()
        .filter(|it| after.revision(it.id) != before.revision(it.id));
    let found: Vec<&str> = nodes
        .map(|it| it.1)
        .chain(networks.map(|it| &*it.spec.name))
        .collect();
    assert_eq!(found.join(" "), expected);
}

fn make_manager(node: &mut Node) {
    node.manager = Some(ManagerStatus {
        raft: RaftId(1),
        address: (node.address, 2377).into(),
    });
}

#[test]
fn a_node_change_affects_others_only_as_a_manager_or_through_its_tasks() {
    let bench = running(2, 1, attached);
    let renamed = |node: &mut Node| node.description.hostname = "new".into();
    check(&bench, &|it| it.label(1, "a", "b"), "1");
    check(&bench, &|it| it.edit_node(2, renamed), "2");
    check(&bench, &|it| it.edit_node(1, renamed), "1 2");
    check(&bench, &|it| it.edit_node(2, make_manager), "1 2");
    check(
        &bench,
        &|it| it.edit_node(1, |node| node.status.state = NodeState::Down),
        "1 front ingress",
    );
    check(&bench, &|it| it.remove_node(2), "2 ingress");
    check(&bench, &|it| it.join(builders::up_node(3)), "ingress");
    check(
        &bench,
        &|it| {
            it.put(Change::PutNode(edited(
                &builders::up_node(3).into(),
                make_manager,
            )))
        },
        "1 2 ingress",
    );
}

#[test]
fn a_service_affects_the_nodes_of_its_tasks_through_their_assignments() {
    let bench = running(2, 1, attached);
    check(&bench, &|it| it.scale(2), "");
    check(&bench, &|it| it.revise(|spec| spec.task.force += 1), "1");
    check(
        &bench,
        &|it| it.revise(|spec| spec.name = "app".into()),
        "1 front",
    );
    check(
        &bench,
        &|it| it.revise(|spec| spec.task.networks[0].aliases = vec!["www".into()]),
        "1 front",
    );
    check(
        &bench,
        &|it| it.edit(|service| service.vips.clear()),
        "1 front",
    );
    check(&bench, &|it| it.remove(WEB), "1 front ingress");
    check(&bench, &|it| it.put(other(0, plain)), "ingress");
    check(
        &bench,
        &|it| it.put(other(0, published(PublishMode::Ingress))),
        "1 2 ingress",
    );
}

#[test]
fn a_task_change_affects_its_network_only_if_the_view_changes() {
    let mut bench = running(2, 0, attached);
    bench.scale(1);
    bench.settle();
    check(&bench, &|it| it.see(&it.only(), TaskState::Preparing), "");
    check(
        &bench,
        &|it| it.see(&it.only(), TaskState::Running),
        "1 front",
    );
    let shown = |how: fn(&mut Task)| local_endpoint(&edited(&bench.only(), how));
    assert_eq!(shown(|it| it.node = None), None);
    assert_eq!(
        shown(|it| (it.status.state, it.desired) = (TaskState::Running, TaskState::Ready)),
        Some(EndpointState::Starting)
    );
}

#[test]
fn a_lost_task_leaves_its_network_when_its_replacement_runs_on_another() {
    let mut bench = running(2, 1, attached);
    bench.session(1, SessionState::Silent);
    bench.change(|it| it.task.networks.clear());
    check(
        &bench,
        &|it| it.see(&it.only(), TaskState::Running),
        "1 front",
    );
}

#[test]
fn a_deleted_task_affects_all_only_while_its_slot_has_another() {
    let mut bench = running(2, 1, plain);
    let task = bench.only();
    let forget = |it: &mut Bench| {
        it.put(Change::DeleteTask {
            task: task.id,
            version: it.task(&task).version,
        })
    };
    bench.see(&task, TaskState::Failed);
    check(&bench, &forget, "1");
    bench.settle();
    check(&bench, &forget, "1 2");
}

#[test]
fn ingress_is_on_all_nodes_from_the_first_port_to_the_last_address() {
    assert!(
        !running(2, 1, published(PublishMode::Host))
            .state
            .uses_ingress()
    );
    let mut bench = running(2, 0, published(PublishMode::Ingress));
    let shown = view(&bench.state, FIRST);
    assert_eq!(
        (shown.nodes.len(), shown.networks[0].services[0].id),
        (2, WEB)
    );
    bench.scale(1);
    bench.converge();
    let task = bench.only().id;
    bench.remove(WEB);
    bench.converge();
    assert!(bench.state.uses_ingress());
    check(&bench, &|it| it.put(Change::Released { task }), "1 2");
}

#[test]
fn a_service_is_on_a_network_while_its_spec_or_a_task_uses_it() {
    let mut bench = running(1, 1, attached);
    bench.other(0, |it| {
        attached(it);
        it.task.networks[0].aliases = vec!["www".into()];
    });
    bench.revise(|it| it.task.networks.clear());
    let found = view(&bench.state, FIRST).networks.remove(0).services;
    let found: Vec<_> = found.into_iter().map(|it| (it.id, it.aliases)).collect();
    assert_eq!(found, [(WEB, vec![]), (OTHER, vec!["www".to_owned()])]);
}

#[test]
fn a_task_stays_assigned_until_it_has_finished_and_is_marked_for_removal() {
    let bench = running(1, 1, plain);
    let task = bench.only();
    for (state, desired, kept) in [
        (TaskState::Failed, TaskState::Shutdown, 1),
        (TaskState::Running, TaskState::Remove, 1),
        (TaskState::Failed, TaskState::Remove, 0),
    ] {
        let mut bench = bench.clone();
        bench.see(&task, state);
        bench.put(Change::SetDesired {
            task: task.id,
            desired,
        });
        assert_eq!(
            assign(&bench.state, FIRST, 1).tasks.len(),
            kept,
            "{state} {desired}"
        );
    }
    let of = empty_assignment(&bench.state, 7).generation;
    assert_eq!(
        (of.incarnation, of.term, of.index),
        (1, 7, bench.state.applied())
    );
}

#[test]
fn a_task_of_an_earlier_spec_expands_the_labels_of_that_spec() {
    let version = |number: &str, spec: &mut ServiceSpec| {
        spec.labels.insert("version".into(), number.into());
        spec.task.container.env = vec![format!("V{number}={{{{.Service.Name}}}}")];
    };
    let mut bench = running(1, 1, |it| version("1", it));
    bench.revise(|it| version("2", it));
    let assignment = assign(&bench.state, FIRST, 1).tasks[&bench.only().id].clone();
    assert_eq!(
        assignment.surroundings.as_ref().unwrap().labels["version"],
        "1"
    );
}

#[test]
fn the_smallest_underlay_sets_the_mtu_of_all_networks() {
    let mut bench = running(2, 1, attached);
    let narrow = |it: &mut Bench| it.edit_node(2, |node| node.description.network.mtu = Some(1350));
    check(&bench, &narrow, "1 2 front ingress");
    narrow(&mut bench);
    assert_eq!(view(&bench.state, FIRST).networks[0].mtu, 1350);
    check(&bench, &|it| it.remove_node(2), "1 2 front ingress");
    bench.remove_node(2);
    assert_eq!(view(&bench.state, FIRST).networks[0].mtu, 1450);
}

#[test]
fn a_task_keeps_the_target_port_that_it_was_created_with() {
    let mut bench = running(1, 1, published(PublishMode::Ingress));
    let old = bench.state.service(WEB).unwrap().clone();
    let mut spec = ServiceSpec::clone(&old.spec);
    spec.ports[0].target += 1;
    let author = Author {
        at: old.created,
        by: String::new(),
        why: String::new(),
    };
    bench.put(Change::PutService(
        revised(&bench.state, &old, spec, author).into(),
    ));
    bench.settle();
    let view = view(&bench.state, FIRST);
    let before = old.spec.ports[0].target;
    let mut endpoints = view.networks[0].endpoints.iter();
    let first = endpoints
        .find(|it| it.state != EndpointState::Starting)
        .unwrap();
    assert_eq!(
        (view.ports[0].target, first.target_of(&view.ports[0])),
        (before + 1, before)
    );
}

#[test]
fn a_port_on_one_address_is_hidden_from_an_older_node() {
    let address = "127.0.0.1".parse().ok();
    let mut bench = running(1, 1, |spec| {
        published(PublishMode::Ingress)(spec);
        spec.ports[0].address = address;
    });
    for (level, expected) in [(6, vec![address]), (5, Vec::new())] {
        bench.edit_node(1, |node| node.description.level = level);
        let ports = view(&bench.state, FIRST).ports;
        assert_eq!(
            Vec::from_iter(ports.iter().map(|port| port.address)),
            expected
        );
    }
}

#[test]
fn a_task_on_a_predefined_network_gets_no_address() {
    let bench = running(1, 1, |spec| {
        spec.task.networks = vec![builders::on(Predefined::Host.id())]
    });
    let task = bench.only();
    assert_eq!(
        (task.status.state, task.attachments.len()),
        (TaskState::Running, 0)
    );
}
