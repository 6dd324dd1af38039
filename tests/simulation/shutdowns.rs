//! Tasks of a machine that shuts down or loses power.

use std::collections::BTreeSet;
use std::time::Duration;

use skep_manager::plan::{Scope, SessionState};
use skep_manager::testing::plan_as_leader;
use skep_proto::ids::NodeId;
use skep_proto::node::Availability;
use skep_proto::service::UpdateState;
use skep_proto::spec::{Mode, RestartCondition, ServiceSpec};
use skep_proto::task::TaskState;
use skep_proto::time::{ClusterTime, WallTime};

use crate::fixture::{Bench, WEB, attached, plain, running};
use crate::stateful::with_volume;
use crate::updates::{config, start_first};

impl Bench {
    /// Settles while the machine of a node shuts down.
    fn shut_down(&mut self, node: NodeId) {
        let (nodes, wall) = (BTreeSet::from([node]), WallTime::default());
        let time = ClusterTime::from_millis(self.now);
        for _ in 0..20 {
            let seen = (&self.seen, &nodes, None);
            let plan = plan_as_leader(
                Scope::Marked,
                &self.state,
                seen,
                (time, wall),
                &mut self.ids,
            );
            if plan.changes.is_empty() {
                return;
            }
            let entry = plan.into_entry(time, wall);
            assert!(
                self.state
                    .apply(self.state.applied() + 1, &entry)
                    .is_fully_applied()
            );
        }
        panic!("it does not settle");
    }
}

#[test]
fn a_task_is_withdrawn_from_all_nodes_before_it_is_signalled() {
    let mut bench = running(2, 2, attached);
    let old = bench.tasks(|it| it.node == Some(NodeId::new(1))).remove(0);
    bench.shut_down(NodeId::new(1));
    assert_eq!(bench.task(&old).desired, TaskState::Shutdown);
    assert!(!bench.state.times(old.id).drained);
    assert_eq!(bench.places(), [2, 2]);
    bench.acknowledge();
    bench.shut_down(NodeId::new(1));
    assert!(bench.state.times(old.id).drained);
    assert_eq!(bench.node(1).spec.availability, Availability::Active);
}

#[test]
fn tasks_that_belong_on_the_node_wait_for_it() {
    type Edit = fn(&mut ServiceSpec);
    let cases: [(Edit, &[u128]); 5] = [
        (plain, &[2]),
        (|it| with_volume(it, "rows"), &[1]),
        (|it| it.lost_after = Some(Duration::from_secs(600)), &[1]),
        (|it| it.mode = Mode::Global, &[1, 2]),
        (|it| it.task.restart.condition = RestartCondition::None, &[]),
    ];
    for (number, (change, places)) in cases.into_iter().enumerate() {
        let mut bench = running(2, 1, change);
        bench.edit_cluster(|it| it.spec.stateful_lost_after = Some(Duration::from_secs(60)));
        bench.edit_node(1, |it| it.description.volumes = vec!["rows".into()]);
        let old = bench.tasks(|it| it.node == Some(NodeId::new(1))).remove(0);
        bench.shut_down(NodeId::new(1));
        assert_eq!(bench.task(&old).desired, TaskState::Shutdown);
        bench.reports(&old, TaskState::Shutdown, Some(0));
        bench.shut_down(NodeId::new(1));
        bench.session(1, SessionState::Silent);
        bench.at(3000);
        bench.at(30_000);
        assert_eq!(bench.places(), places, "case {number}");
    }
}

#[test]
fn the_writer_of_a_share_goes_on_elsewhere() {
    let mut bench = running(2, 1, |spec| {
        let share = "source=rows,target=/data,volume-opt=type=nfs,volume-opt=device=:/rows";
        spec.task.container.mounts = vec![skep_proto::mount::mount(share).unwrap()];
        spec.lost_after = Some(Duration::from_secs(60));
    });
    let old = bench.only();
    bench.shut_down(NodeId::new(1));
    bench.reports(&old, TaskState::Shutdown, Some(0));
    bench.shut_down(NodeId::new(1));
    bench.session(1, SessionState::Silent);
    bench.converge();
    assert_eq!((bench.places(), bench.running(1)), (vec![2], 1));
}

#[test]
fn a_start_first_update_does_not_repeat_a_task_that_runs_once() {
    let mut bench = running(2, 1, |it| {
        it.update = start_first();
        it.task.restart.condition = RestartCondition::None;
    });
    bench.new_version();
    let new = bench.tasks(|it| it.template == 2).remove(0);
    bench.reports(&new, TaskState::Running, None);
    bench.shut_down(new.node.unwrap());
    assert_eq!(bench.tasks(|it| it.template == 2).len(), 1);
}

#[test]
fn a_task_that_its_machine_ended_uses_no_restart_attempt() {
    for (condition, runs_again) in [
        (RestartCondition::OnFailure, true),
        (RestartCondition::None, false),
    ] {
        let mut bench = running(1, 1, |it| {
            it.task.restart.condition = condition;
            it.task.restart.max_attempts = Some(1);
        });
        for _ in 0..3 {
            let task = bench.only();
            if !task.status.state.ended() {
                bench.reports(&task, TaskState::Shutdown, Some(0));
            }
            bench.converge();
            assert_eq!(bench.running(1), usize::from(runs_again));
            assert!(bench.state.restarts(WEB, task.slot).is_none());
        }
    }
}

#[test]
fn a_reboot_does_not_fail_an_update() {
    let mut bench = Bench::serving(1, 1, config());
    bench.new_version();
    bench.converge();
    bench.reports(&bench.only(), TaskState::Shutdown, Some(255));
    bench.converge();
    bench.at(5000);
    assert_eq!(bench.update().state, UpdateState::Completed);
    assert_eq!(bench.running(2), 1);
}
