//! Updates that tolerate failures of new tasks.

use std::sync::Arc;

use skep_harness::builders;
use skep_manager::plan::MAX_ENTRY_BYTES;
use skep_manager::state::Change;
use skep_proto::service::UpdateState;
use skep_proto::spec::{FailureAction, PublishMode, ServiceSpec, UpdateConfig};

use crate::fixture::Bench;
use crate::updates::config;

#[test]
fn failure_action_continue_finishes_and_counts_failures() {
    let update = UpdateConfig {
        failure_action: FailureAction::Continue,
        ..config()
    };
    let mut bench = Bench::serving(3, 3, update);
    bench.new_version();
    bench.step_workers();
    bench.settle();
    bench.fail_new();
    assert_eq!(bench.update().state, UpdateState::Updating);
    bench.converge();
    bench.now = 20_000;
    bench.converge();
    let update = bench.update();
    assert_eq!(update.state, UpdateState::Completed);
    assert_eq!(update.message, "update completed; 1 new task failed");
    assert_eq!(bench.running(2), 3);
}

#[test]
fn a_ratio_of_failures_is_tolerated() {
    let update = UpdateConfig {
        max_failure_millionths: 500_000,
        ..config()
    };
    let mut bench = Bench::serving(2, 2, update);
    bench.new_version();
    bench.step_workers();
    bench.settle();
    bench.fail_new();
    assert_eq!(bench.update().state, UpdateState::Updating);
    assert_eq!(bench.update().failed.len(), 1);
    bench.converge();
    bench.now = 20_000;
    bench.converge();
    assert_eq!(bench.update().state, UpdateState::Completed);
    assert_eq!(bench.running(2), 2);
}

#[test]
fn a_rollback_leaves_out_a_port_that_was_taken_and_reports_why() {
    rolls_back_without_port_80("service \"other\" publishes it", |other| {
        other.ports = published(80)
    });
    rolls_back_without_port_80("it is used for routes", |other| {
        other
            .labels
            .insert("skep.route".into(), "http://a.test,port=1".into());
    });
}

fn published(port: u16) -> Vec<skep_proto::spec::PortSpec> {
    vec![builders::publish(Some(port), PublishMode::Ingress)]
}

fn rolls_back_without_port_80(reason: &str, take_port: fn(&mut ServiceSpec)) {
    let spec = ServiceSpec {
        ports: published(80),
        update: UpdateConfig {
            failure_action: FailureAction::Rollback,
            ..config()
        },
        ..builders::service_spec("web", 2, builders::task_spec())
    };
    let mut bench = Bench::with(vec![builders::up_node(1), builders::up_node(2)], spec);
    bench.converge();
    bench.change(|spec| {
        spec.ports = published(8081);
        spec.task.force += 1;
    });
    let mut other = builders::service_spec("other", 1, builders::task_spec());
    take_port(&mut other);
    let other = builders::service(300, other);
    bench.put(Change::PutService(Arc::new(other)));
    bench.step_workers();
    bench.settle();
    bench.fail_new();
    let service = bench.service();
    assert_eq!(bench.update().state, UpdateState::RollbackStarted);
    assert_eq!((service.spec.task.force, service.spec.ports.len()), (0, 0));
    let why = &service.history.last().unwrap().why;
    assert!(
        why.contains(&format!("leaves out port 80: {reason}")),
        "{why}"
    );
}

/// A service after updates to revisions of so many bytes each. The last one failed.
fn large(revisions: &str, bytes: usize) -> Bench {
    let update = UpdateConfig {
        failure_action: FailureAction::Rollback,
        ..config()
    };
    let mut bench = Bench::serving(1, 1, update);
    for letter in revisions.chars() {
        bench.converge();
        bench.now += 10_000;
        bench.converge();
        let long = letter.to_string().repeat(bytes);
        bench.change(|spec| spec.task.container.env = vec![long]);
    }
    bench.step_workers();
    bench.settle();
    bench.fail_new();
    bench
}

#[test]
fn a_large_service_is_rolled_back_with_its_history() {
    let mut bench = large("abcd", 110_000);
    assert_eq!(bench.update().state, UpdateState::RollbackStarted);
    bench.converge();
    bench.now += 10_000;
    bench.converge();
    assert_eq!(bench.update().state, UpdateState::RollbackCompleted);
    let service = bench.service();
    assert!(service.spec.task.container.env[0].starts_with('c'));
    let kept: Vec<u64> = service.history.iter().map(|it| it.number).collect();
    assert_eq!(kept, [1, 2, 3, 4, 5, 6]);
}

#[test]
fn a_rollback_that_does_not_fit_in_an_entry_pauses() {
    let bench = large("ab", MAX_ENTRY_BYTES - (32 << 10));
    let update = bench.update();
    assert_eq!(update.state, UpdateState::Paused);
    assert!(
        update
            .message
            .contains("it cannot be rolled back: service \"web\" has"),
        "{}",
        update.message
    );
}
