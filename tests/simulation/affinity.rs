//! Affinity rules, through updates, failover, drains and rebalancing.

use std::sync::Arc;

use skep_harness::builders;
use skep_manager::plan::rebalance::{self, RebalanceScope};
use skep_manager::plan::{SessionState, check_affinity};
use skep_manager::testing::why;
use skep_proto::ids::NodeId;
use skep_proto::node::Availability;
use skep_proto::spec::{ServiceSpec, UpdateOrder};
use skep_proto::task::{Task, TaskState};

use crate::fixture::{Bench, OTHER, only_on, plain, running};
use crate::stateful::with_volume;

/// Sets the label `skep.NAME`.
pub fn option(name: &str, value: &str) -> impl Fn(&mut ServiceSpec) {
    move |spec| drop(spec.labels.insert(format!("skep.{name}"), value.to_owned()))
}

impl Bench {
    /// For a minute, the nodes that are up do at once what the tasks of all services ask.
    pub(crate) fn converge_all(&mut self) {
        for _ in 0..60 {
            self.at(self.now + 1000);
            for task in Vec::from_iter(self.state.tasks().cloned()) {
                let reached = task.desired.min(TaskState::Shutdown);
                let is_up = task.node.is_some_and(|it| !self.state.is_down(it));
                if is_up && task.status.state < reached && !task.status.state.ended() {
                    self.see(&task, reached);
                }
            }
        }
    }

    /// The tasks of the second service that are to run.
    pub(crate) fn others(&self) -> Vec<Arc<Task>> {
        self.state
            .tasks_of(OTHER)
            .filter(|it| it.desired <= TaskState::Running)
            .cloned()
            .collect()
    }

    /// Like `places`, for the second service.
    pub(crate) fn follower_nodes(&self) -> Vec<u128> {
        let mut places = Vec::from_iter(
            self.others()
                .iter()
                .map(|it| it.node.map_or(0, NodeId::bits)),
        );
        places.sort_unstable();
        places
    }
}

/// Nodes 1 and 2 are in one zone, 3 and 4 in another, and 5 in none.
fn zones(replicas: u32, how: impl FnOnce(&mut ServiceSpec)) -> Bench {
    let mut bench = running(5, 0, how);
    (1..)
        .zip(["a", "a", "b", "b"])
        .for_each(|(node, zone)| bench.label(node, "zone", zone));
    bench.scale(replicas);
    bench.converge_all();
    bench
}

#[test]
fn rules_select_nodes() {
    for (rule, expected) in [
        ("with=web", [1, 1, 1]),
        ("with=web,preferred", [1, 1, 1]),
        ("with=web,by=node.labels.zone", [1, 2, 2]),
        ("away=web", [2, 3, 4]),
        ("away=web,by=node.labels.zone", [3, 3, 4]),
        ("away=other,by=node.labels.zone", [0, 2, 3]),
        ("away=other,by=node.labels.zone,preferred", [2, 3, 4]),
        ("with=web;away=other", [0, 0, 1]),
        ("with=gone", [0, 0, 0]),
        ("with=gone,preferred", [2, 3, 4]),
    ] {
        let mut bench = zones(1, plain);
        bench.other(3, option("affinity", rule));
        assert_eq!(bench.follower_nodes(), expected, "{rule}");
    }
}

#[test]
fn the_named_service_stays_away_too_and_task_why_says_so() {
    let mut bench = running(1, 0, plain);
    bench.other(1, option("affinity", "away=web"));
    bench.scale(1);
    bench.settle();
    let found = why(&bench.state, &bench.only(), bench.state.time());
    assert_eq!(
        found.nodes[0].by,
        ["affinity away=web of service other not met"]
    );
}

#[test]
fn followers_move_with_their_service() {
    let events: [fn(&mut Bench); 4] = [
        |it| it.session(1, SessionState::Silent),
        |it| it.set(1, Availability::Surge),
        |it| it.set(1, Availability::Drain),
        |it| it.revise(only_on("node.hostname==node-3")),
    ];
    for (case, event) in events.into_iter().enumerate() {
        let mut bench = running(3, 1, plain);
        bench.other(2, option("affinity", "with=web"));
        bench.converge_all();
        event(&mut bench);
        bench.converge_all();
        assert!(bench.places()[0] > 1, "{case}");
        assert_eq!(bench.follower_nodes(), bench.places().repeat(2), "{case}");
    }
}

#[test]
fn an_update_keeps_a_service_beside_its_followers() {
    for order in [UpdateOrder::StopFirst, UpdateOrder::StartFirst] {
        let mut bench = running(3, 1, |it| it.update.order = order);
        bench.other(2, option("affinity", "with=web"));
        bench.converge_all();
        let followers = bench.others();
        bench.new_version();
        bench.converge_all();
        assert_eq!(
            (bench.running(2), bench.others()),
            (1, followers),
            "{order:?}"
        );
    }
}

#[test]
fn a_new_rule_moves_one_task_at_a_time_but_none_with_data_or_without_a_place() {
    let mut bench = running(1, 3, plain);
    bench.revise(option("affinity", "away=web"));
    bench.converge_all();
    assert_eq!(bench.places(), [1, 1, 1]);
    (2..=3).for_each(|node| bench.join(builders::up_node(node)));
    bench.settle();
    assert_eq!(bench.running(1), 2);
    bench.converge_all();
    assert_eq!(bench.places(), [1, 2, 3]);

    let mut bench = running(2, 1, |it| with_volume(it, "rows"));
    bench.other(1, only_on("node.hostname==node-2"));
    bench.revise(option("affinity", "with=other"));
    bench.converge_all();
    let reason = why(&bench.state, &bench.only(), bench.state.time()).reason;
    assert!(
        reason.contains("not met, because it has a volume"),
        "{reason}"
    );
}

#[test]
fn a_start_first_service_keeps_its_tasks_while_they_move() {
    let mut bench = running(1, 3, |it| it.update.order = UpdateOrder::StartFirst);
    (2..=3).for_each(|node| bench.join(builders::up_node(node)));
    bench.change(option("affinity", "away=web"));
    assert_eq!((bench.running(1), bench.wanted().len()), (3, 4));

    // A replacement that fails is restarted like any other task, after its delay.
    let new = bench.tasks(|it| it.status.state < TaskState::Running);
    bench.reports(&new[0], TaskState::Failed, Some(1));
    bench.settle();
    assert_eq!(bench.tasks(|it| it.start_at.is_some()).len(), 1);

    for _ in 0..20 {
        bench.step_workers();
        bench.at(bench.now + 1000);
        assert!(bench.running(1) >= 3);
    }
    assert_eq!(bench.places(), [1, 2, 3]);
}

#[test]
fn replicas_in_every_zone_can_be_updated_and_drained() {
    for order in [UpdateOrder::StopFirst, UpdateOrder::StartFirst] {
        let mut bench = zones(2, |spec| {
            option("affinity", "away=web,by=node.labels.zone")(spec);
            spec.update.order = order;
        });
        bench.new_version();
        bench.converge_all();
        assert_eq!(bench.running(2), 2, "{order:?}");
        bench.scale(3);
        (1..=3)
            .step_by(2)
            .for_each(|node| bench.set(node, Availability::Surge));
        bench.converge_all();
        assert_eq!(bench.places(), [0, 2, 4], "{order:?}");
    }
}

#[test]
fn a_rebalance_separates_nothing() {
    for rule in ["with=web", "with=web,preferred"] {
        let mut bench = running(2, 1, plain);
        bench.other(3, option("affinity", rule));
        bench.converge_all();
        let services = Vec::from_iter(bench.state.services().map(|it| &**it));
        assert!(
            rebalance::moves(&bench.state, &services, RebalanceScope::Nodes).is_empty(),
            "{rule}"
        );
    }
}

#[test]
fn contradictions_are_refused() {
    for (of_web, own, expected) in [
        ("", "with=web;away=web", "contradict"),
        ("", "with=web;away=web,by=node.labels.zone", "contradict"),
        ("", "with=web,by=node.labels.zone;away=web", "accepted"),
        ("", "with=web;away=web,preferred;away=new", "accepted"),
        ("away=new", "with=web", "contradict"),
        ("away=other", "with=web;with=other", "contradict"),
        ("with=other", "with=web;away=other", "contradict"),
        ("with=new", "with=web", "neither could start"),
        ("", "with=new", "cannot follow itself"),
        ("", "with=web;away=wbe", "rule 2 (away=wbe): no service"),
    ] {
        let mut bench = running(1, 0, option("affinity", of_web));
        bench.other(0, plain);
        let mut spec = builders::service_spec("new", 1, builders::task_spec());
        option("affinity", own)(&mut spec);
        let found = check_affinity(&bench.state, &spec, None).err();
        assert!(
            found.as_deref().unwrap_or("accepted").contains(expected),
            "{own}: {found:?}"
        );
    }
}
