//! Updates of services with routes: what the proxies report, and what each version's tasks get.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use skep_harness::world::routes::enable_acme;
use skep_manager::plan::{Author, Scope, paused, rolled_back};
use skep_manager::routes::{ProxyReport, ProxyReports, backends, sampled_tasks, served};
use skep_manager::state::Entry;
use skep_manager::testing::plan_with_proxies;
use skep_manager::testing::{Ports, listening, report_starvation, report_task, resumed_in};
use skep_proto::ids::{NodeId, TaskId};
use skep_proto::node::Availability;
use skep_proto::service::UpdateState;
use skep_proto::spec::{ContainerSpec, FailureAction, Mode, ServiceSpec, UpdateConfig};
use skep_proto::task::TaskState;
use skep_proto::time::{ClusterTime, WallTime};

use crate::fixture::Bench;
use crate::updates::{config, start_first};

const ROUTE: &str = "http://a.test,port=80";
const OPEN: Ports = Ports::Open(Duration::from_secs(5));

fn label(spec: &mut ServiceSpec, name: &str, value: &str) {
    spec.labels.insert(format!("skep.{name}"), value.into());
}

fn closed(seconds: u64) -> Ports {
    let probed_for = Duration::from_secs(seconds);
    Ports::Closed {
        port: 80,
        probed_for,
    }
}

/// One node with a proxy, and a service whose tasks run.
fn routed(replicas: u32, routes: &str, update: UpdateConfig) -> Bench {
    let mut bench = crate::fixture::running(1, replicas, |spec| {
        label(spec, "route", routes);
        spec.update = update;
    });
    let entry = Entry::new(vec![enable_acme()]);
    let index = bench.state.applied() + 1;
    assert!(bench.state.apply(index, &entry).is_fully_applied());
    bench.now = 100_000;
    bench
}

impl Bench {
    /// Like `settle`, with an up-to-date report of the proxy that `complete` fills in.
    fn settle_with(&mut self, complete: &dyn Fn(&Self, &mut ProxyReport)) {
        let time = (ClusterTime::from_millis(self.now), WallTime::default());
        for _ in 0..20 {
            self.acknowledge();
            let (mut report, mut reports) = (ProxyReport::default(), ProxyReports::default());
            report.index = self.state.applied();
            complete(self, &mut report);
            reports
                .nodes
                .insert(NodeId::new(1), Arc::new(listening(report)));

            let nodes = (&self.seen, &BTreeSet::new(), None);
            let plan = plan_with_proxies(
                Scope::Marked,
                &self.state,
                nodes,
                Some(&reports),
                time,
                &mut self.ids,
            );
            if plan.changes.is_empty() {
                self.seen.looked = plan.looked.unwrap_or(self.seen.looked);
                return;
            }
            let (index, entry) = (self.state.applied() + 1, plan.into_entry(time.0, time.1));
            assert!(self.state.apply(index, &entry).is_fully_applied());
        }
        panic!("it does not settle");
    }

    /// Lets twenty monitor times pass, in which the proxy says the same of each sampled task.
    fn run_with(&mut self, of_task: impl Fn(&mut ProxyReport, TaskId)) {
        for _ in 0..20 {
            self.settle_with(&|bench, report| {
                sampled_tasks(&bench.state, &bench.service())
                    .for_each(|task| of_task(report, task));
            });
            self.step_workers();
            self.now += 5000;
        }
    }

    fn run_with_ports(&mut self, ports: Ports) {
        self.run_with(|report, task| report_task(report, task, ports, 0));
    }

    /// Each served route, with the ports of its backends.
    fn table(&self) -> Vec<(String, Vec<u16>)> {
        let routes = served(&self.state).routes;
        let rows = routes.iter().map(|(service, route)| {
            let backends = backends(&self.state, service, route).into_iter();
            let mut ports = Vec::from_iter(backends.map(|backend| backend.address.port()));
            ports.sort_unstable();
            (route.to_string(), ports)
        });
        rows.collect()
    }
}

#[test]
fn no_other_task_is_replaced_until_the_new_one_accepts_connections() {
    for (update, old) in [(config(), 2), (start_first(), 3)] {
        let mut bench = routed(3, ROUTE, update);
        bench.revise(|spec| spec.task.force += 1);
        bench.run_with(|report, _| report.index = 0);
        assert_eq!((bench.running(1), bench.running(2)), (old, 1));
        bench.run_with_ports(closed(59));
        assert_eq!((bench.running(1), bench.running(2)), (old, 1));

        let mut late = bench.clone();
        late.run_with_ports(OPEN);
        assert_eq!(late.update().state, UpdateState::Completed);
        assert_eq!((late.running(1), late.running(2)), (0, 3));

        bench.run_with_ports(closed(60));
        let update = bench.update();
        assert_eq!((update.state, bench.running(1)), (UpdateState::Paused, old));
        assert!(
            update.message.contains("no connection on port 80"),
            "{}",
            update.message
        );
    }
}

#[test]
fn an_update_does_not_wait_for_a_proxy_that_reports_no_ports() {
    let mut bench = routed(3, ROUTE, config());
    bench.revise(|spec| spec.task.force += 1);
    bench.run_with(|_, _| {});
    assert_eq!(bench.update().state, UpdateState::Completed);
}

#[test]
fn a_task_that_has_served_no_request_is_not_proven() {
    // For how long it has listened; its requests and errors; those that wait; and the old tasks that remain.
    for (seconds, sample, pending, old) in [
        (4, (9, 0), 0, 2),
        (5, (0, 0), 3, 2),
        (5, (3, 3), 0, 2),
        (5, (0, 0), 0, 0),
        (5, (1, 0), 3, 0),
        (66, (3, 3), 0, 0),
    ] {
        let mut bench = routed(3, ROUTE, config());
        bench.revise(|spec| {
            label(spec, "update-max-error-rate", "0.1");
            spec.task.force += 1;
        });
        bench.run_with(|report, task| {
            report_task(
                report,
                task,
                Ports::Open(Duration::from_secs(seconds)),
                pending,
            );
            report.samples.insert(task, sample);
        });
        assert_eq!(bench.running(1), old, "{seconds} {sample:?} {pending}");
    }
}

fn failing(report: &mut ProxyReport, task: TaskId) {
    report_task(report, task, OPEN, 0);
    report.samples.insert(task, (30, 30));
}

#[test]
fn an_image_that_failed_its_error_rate_needs_a_request_whichever_change_carries_it() {
    let mut bench = routed(3, ROUTE, config());
    bench.revise(|spec| {
        label(spec, "update-max-error-rate", "0.1");
        spec.task.container.image = ContainerSpec::new("failing").image;
    });
    bench.run_with(failing);
    assert_eq!(bench.update().state, UpdateState::Paused);
    assert_eq!(bench.update().failed.len(), 1);

    bench.revise(|spec| spec.mode = Mode::Replicated { replicas: 4 });
    for _ in 0..2 {
        bench.revise(|spec| spec.task.force += 1);
        bench.run_with_ports(OPEN);
        assert_eq!(
            (bench.update().state, bench.running(1)),
            (UpdateState::Updating, 3)
        );
    }

    bench.run_with(|report, task| {
        report_task(report, task, OPEN, 0);
        report.samples.insert(task, (1, 0));
    });
    assert_eq!(
        (bench.update().state, bench.running(1)),
        (UpdateState::Completed, 0)
    );
}

#[test]
fn the_old_task_outlives_a_successor_that_fails_and_is_replaced_by_its_own_version() {
    let mut bench = routed(1, ROUTE, start_first());
    bench.revise(|spec| {
        label(spec, "update-max-error-rate", "0.1");
        spec.task.force += 1;
    });
    bench.run_with_ports(Ports::Open(Duration::from_secs(1)));
    assert_eq!((bench.running(1), bench.running(2)), (1, 1));
    bench.run_with(failing);
    assert_eq!(
        (bench.update().state, bench.running(1)),
        (UpdateState::Paused, 1)
    );

    let old = bench.tasks(|task| task.template == 1).remove(0);
    bench.reports(&old, TaskState::Failed, Some(1));
    bench.run_with_ports(OPEN);
    assert_eq!((bench.running(1), bench.running(2)), (1, 0));
}

#[test]
fn a_pause_keeps_the_old_task_of_a_successor_that_does_not_listen() {
    let mut bench = routed(1, ROUTE, start_first());
    bench.revise(|spec| spec.task.force += 1);
    bench.run_with_ports(closed(1));
    bench.edit(|service| *service = paused(service, String::new()).unwrap());
    bench.run_with_ports(closed(1));
    assert_eq!((bench.running(1), bench.running(2)), (1, 1));
}

#[test]
fn a_drain_waits_until_the_replacement_listens() {
    for (last, desired) in [
        (OPEN, TaskState::Shutdown),
        (closed(60), TaskState::Running),
    ] {
        let mut bench = routed(1, ROUTE, config());
        let old = bench.only();
        bench.join(skep_harness::builders::node(2));
        bench.set(1, Availability::Surge);
        let run = |bench: &mut Bench, ports| {
            for _ in 0..20 {
                bench.settle_with(&|bench, report| {
                    let new = bench.tasks(|task| task.id != old.id);
                    new.iter()
                        .for_each(|task| report_task(report, task.id, ports, 0));
                });
                bench.step_workers();
            }
        };
        run(&mut bench, closed(59));
        assert_eq!(bench.running(1), 2);
        bench.now += u64::try_from(config().monitor.as_millis()).unwrap();
        run(&mut bench, last);
        assert_eq!(bench.task(&old).desired, desired);
    }
}

#[test]
fn a_wrong_port_in_a_route_is_rolled_back_and_a_later_label_stays() {
    let update = UpdateConfig {
        failure_action: FailureAction::Rollback,
        ..config()
    };
    for replaces_tasks in [false, true] {
        let mut bench = routed(2, ROUTE, update.clone());
        let before = bench.table();
        bench.revise(|spec| {
            label(spec, "route", "http://a.test,port=81");
            spec.task.force += u64::from(replaces_tasks);
        });
        bench.revise(|spec| drop(spec.labels.insert("team".into(), "shop".into())));
        bench.run_with_ports(closed(60));

        assert_eq!(bench.update().state, UpdateState::RollbackCompleted);
        assert_eq!(bench.table(), before, "{replaces_tasks}");
        assert!(
            bench.service().spec.labels.contains_key("team"),
            "{replaces_tasks}"
        );
    }
}

#[test]
fn a_wrong_port_in_a_route_takes_no_site_down_whatever_command_follows() {
    let with_port = |port: u16| {
        move |spec: &mut ServiceSpec| label(spec, "route", &format!("http://a.test,port={port}"))
    };
    let ports = |bench: &Bench| bench.table().remove(0).1;
    let mut bench = routed(2, ROUTE, config());
    bench.revise(with_port(81));
    bench.run_with_ports(closed(59));
    assert_eq!(ports(&bench), [80, 80, 81, 81]);
    bench.run_with_ports(closed(60));
    assert_eq!(bench.update().state, UpdateState::Paused);
    assert_eq!(ports(&bench), [80, 80]);

    let mut corrected = bench.clone();
    corrected.revise(with_port(82));
    assert_eq!(ports(&corrected), [80, 80, 82, 82]);
    corrected.run_with_ports(OPEN);
    assert_eq!(corrected.update().state, UpdateState::Completed);
    assert_eq!(ports(&corrected), [82, 82]);
    assert_eq!(corrected.service().rollback_target(), None);

    bench.revise(|spec| spec.task.force += 1);
    bench.run_with_ports(closed(60));
    assert_eq!(bench.update().state, UpdateState::Paused);
    assert_eq!(ports(&bench), [80, 81]);
    assert_eq!(bench.service().rollback_target().unwrap().number, 1);
}

#[test]
fn a_wrong_port_during_an_unfinished_update_takes_no_site_down() {
    let wrong_port = |spec: &mut ServiceSpec| label(spec, "route", "http://a.test,port=81");
    let ports = |bench: &Bench| bench.table().remove(0).1;

    // The only task is of the new version, and is still being monitored.
    let mut updating = routed(1, ROUTE, config());
    updating.revise(|spec| {
        spec.task.force += 1;
        spec.update.monitor = Duration::from_secs(150);
    });
    updating.run_with_ports(OPEN);
    assert_eq!(updating.update().state, UpdateState::Updating);
    assert_eq!(updating.running(1), 0);

    let mut paused = updating.clone();
    paused.revise(wrong_port);
    assert_eq!(ports(&paused), [80, 81]);
    paused.run_with_ports(closed(60));
    assert_eq!(paused.update().state, UpdateState::Paused);
    assert_eq!(ports(&paused), [80, 81]);

    let mut corrected = paused.clone();
    corrected.revise(|spec| label(spec, "route", "http://a.test,port=82"));
    corrected.now += 200_000;
    corrected.settle_with(&|bench, report| {
        report.index = 1;
        sampled_tasks(&bench.state, &bench.service())
            .for_each(|task| report_task(report, task, OPEN, 0));
    });
    assert_eq!(
        corrected.update().state,
        UpdateState::Updating,
        "the report is of a former port"
    );
    corrected.run_with_ports(OPEN);
    assert_eq!(corrected.update().state, UpdateState::Completed);

    paused.revise(|spec| spec.task.force += 1);
    assert_eq!(ports(&paused), [80, 81]);

    let mut undone = updating.clone();
    undone.revise(|spec| {
        wrong_port(spec);
        spec.update.failure_action = FailureAction::Rollback;
    });
    undone.run_with_ports(closed(60));
    assert!(undone.update().state.rolls_back());
    assert_eq!(undone.service().spec.labels["skep.route"], ROUTE);

    // The new port has its own monitor time.
    updating.revise(wrong_port);
    updating.run_with_ports(OPEN);
    assert_eq!(updating.update().state, UpdateState::Updating);
    updating.run_with_ports(Ports::Open(Duration::from_secs(150)));
    assert_eq!(updating.update().state, UpdateState::Completed);
    assert_eq!(ports(&updating), [81]);
}

#[test]
fn a_port_that_is_given_during_a_rollback_is_tried() {
    let mut bench = routed(1, ROUTE, config());
    bench.revise(|spec| spec.task.force += 1);
    bench.run_with_ports(OPEN);
    let back = rolled_back(&bench.state, &bench.service(), None, Author::default()).unwrap();
    bench.edit(|service| *service = back);

    bench.revise(|spec| label(spec, "route", "http://a.test,port=81"));
    bench.run_with_ports(closed(60));
    assert_eq!(bench.update().state, UpdateState::Paused);
    assert_eq!(bench.table().remove(0).1, [80, 81]);
}

#[test]
fn settings_that_failed_the_error_rate_need_requests_after_a_resume_or_another_change() {
    let mut failed = routed(3, ROUTE, config());
    failed.revise(|spec| {
        label(spec, "update-max-error-rate", "0.1");
        spec.task.container.args.push("--failing".into());
    });
    failed.run_with(failing);

    for is_resumed in [true, false] {
        let mut bench = failed.clone();
        if is_resumed {
            let resumed = resumed_in(&bench.state, &bench.service()).unwrap();
            bench.edit(|service| *service = resumed);
        } else {
            bench.revise(|spec| spec.task.force += 1);
        }
        for (sample, old) in [((0, 0), 2), ((4, 2), 2), ((4, 0), 0)] {
            bench.run_with(|report, task| {
                report_task(report, task, OPEN, 0);
                report.samples.insert(task, sample);
            });
            assert_eq!(bench.running(1), old, "{is_resumed} {sample:?}");
        }
    }
}

#[test]
fn old_tasks_keep_their_routes_and_restrictions_until_they_are_replaced() {
    let old = "http://a.test,port=80,allow=192.0.2.0/24;http://old.test,port=80";
    let mut bench = routed(3, old, config());
    bench.revise(|spec| {
        label(
            spec,
            "route",
            "http://a.test,port=81;http://new.test,port=81",
        );
        spec.task.force += 1;
    });
    let row = |route: &str, ports: &[u16]| (format!("http://{route}"), ports.to_vec());

    bench.run_with_ports(closed(1));
    let both = [
        row("a.test,port=81,allow=192.0.2.0/24", &[80, 80, 81]),
        row("new.test,port=81", &[81]),
        row("old.test,port=80", &[80, 80]),
    ];
    assert_eq!(bench.table(), both);

    let mut moved = bench.clone();
    moved.other(0, |spec| label(spec, "route", "http://old.test,port=1"));
    assert_eq!(moved.table()[2..], [row("old.test,port=1", &[])]);

    bench.run_with_ports(OPEN);
    let new = [
        row("a.test,port=81", &[81; 3]),
        row("new.test,port=81", &[81; 3]),
    ];
    assert_eq!(bench.table(), new);
}

#[test]
fn old_tasks_keep_the_guards_that_a_new_version_weakens() {
    let guards = "allow=10.0.0.0/8,request-header=x-admin:,forward-auth=http://auth:80/,forward-auth-header=user";
    let mut bench = routed(2, &format!("{ROUTE},{guards}"), config());
    let before = bench.table().remove(0).0;
    bench.revise(|spec| {
        let weaker = format!("{ROUTE},allow=0.0.0.0/0,forward-auth=http://auth:80/");
        label(spec, "route", &weaker);
        spec.task.force += 1;
    });
    bench.run_with_ports(closed(1));
    assert_eq!(bench.table().remove(0).0, before);
}

#[test]
fn a_rollback_leaves_out_the_routes_and_rules_that_conflict_now() {
    let update = UpdateConfig {
        failure_action: FailureAction::Rollback,
        ..config()
    };
    let routes = "http://a.test,port=80;http://a.test/api,port=80;http://b.test,port=80,auth=gone";
    let mut bench = routed(2, routes, update);
    bench.change(|spec| label(spec, "affinity", "away=web,preferred;away=other;with=gone"));
    bench.change(|spec| {
        label(spec, "route", ROUTE);
        spec.labels.remove("skep.affinity");
        spec.task.force += 1;
    });
    bench.other(0, |spec| {
        label(spec, "route", "http://a.test/api,port=80");
        label(spec, "affinity", "with=web");
    });
    bench.converge();
    bench.fail_new();

    let service = bench.service();
    assert_eq!(
        (bench.update().state, service.template),
        (UpdateState::RollbackStarted, 1)
    );
    assert_eq!(service.spec.labels["skep.route"], ROUTE);
    assert_eq!(service.spec.labels["skep.affinity"], "away=web,preferred");
    let why = &service.history.last().unwrap().why;
    for part in [
        "route http://a.test/api",
        "route http://b.test",
        "affinity away=other",
        "affinity with=gone",
    ] {
        assert!(why.contains(&format!("leaves out {part}: ")), "{why}");
    }
}

#[test]
fn a_drain_is_cut_short_while_it_holds_up_new_requests() {
    for (is_starved, streams, seconds) in [(false, true, 30), (true, false, 10), (true, true, 2)] {
        let mut bench = routed(1, ROUTE, config());
        let (old, start) = (bench.only().id, bench.now);
        let report = |_: &Bench, report: &mut ProxyReport| {
            report.busy.insert(old);
            let service = if is_starved { "web" } else { "other" };
            report_starvation(report, service, streams.then_some(old).as_slice());
        };
        bench.revise(|spec| spec.task.force += 1);
        bench.settle_with(&report);
        assert_eq!(bench.state.task(old).unwrap().desired, TaskState::Shutdown);

        for (early, expected) in [(1, false), (0, true)] {
            bench.now = start + seconds * 1000 - early;
            bench.settle_with(&report);
            assert_eq!(bench.state.times(old).drained, expected, "{seconds}");
        }
    }
}
