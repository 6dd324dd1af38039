//! Routes and their certificates, in worlds with faults and over months.

use skep_harness::check::Invariant;
use skep_harness::world::routes::{RoutingBug, enable_acme, simulate_with_routes};
use skep_manager::routes::{Settings, certificates, served};
use skep_manager::state::{Change, Entry, Issued, RouteOperation, State};
use skep_proto::file::Content;
use skep_proto::time::{ClusterTime, WallTime};

use crate::fixture::running;
use crate::seeds::Seeds;

const HOUR: u64 = 3600;
const DAY: u64 = 24 * HOUR;

#[test]
fn invariants_hold_with_routes() {
    check_routes(&Seeds::first(4));
}

pub fn check_routes(seeds: &Seeds) {
    let mut sum = [0; 4];
    for seed in seeds.iter() {
        let it =
            simulate_with_routes(seed, None).unwrap_or_else(|it| panic!("seed {seed}: {it:?}"));
        sum = [
            sum[0] + it.drains,
            sum[1] + it.renewals,
            sum[2] + it.failed_updates,
            sum[3] + it.redirections,
        ];
    }
    println!("drains, renewals, failed updates and redirections: {sum:?}");
    assert!(seeds.is_replay() || !sum.contains(&0));
}

#[test]
fn planted_routing_bugs_are_caught() {
    for (bug, invariant) in [
        (RoutingBug::HidesRequests, 26),
        (RoutingBug::ForgetsBackoff, 27),
        (RoutingBug::KeepsRecords, 45),
    ] {
        let mut broken = (1..30)
            .filter_map(|seed| simulate_with_routes(seed, Some(bug)).err())
            .flatten();
        assert!(
            broken.any(|it| it.invariant == Invariant(invariant)),
            "{bug:?}"
        );
    }
}

fn at(second: u64) -> (ClusterTime, WallTime) {
    (
        ClusterTime::from_millis(second * 1000),
        WallTime::from_unix_millis(second * 1000),
    )
}

fn commit(state: &mut State, operation: Change) {
    let entry = Entry::new(vec![operation]);
    assert!(state.apply(state.applied() + 1, &entry).is_fully_applied());
}

/// A state with these many hosts, in which ACME has just been enabled.
fn with_hosts(count: usize) -> State {
    let routes =
        Vec::from_iter((0..count).map(|it| format!("https://h{it}.test,port=80,tls=acme")));
    let mut state = running(1, 1, |it| {
        it.labels.extend([("skep.route".into(), routes.join(";"))])
    })
    .state;
    assert_eq!(fail_orders(&mut state, 0), 0);
    commit(&mut state, enable_acme());
    state
}

/// Starts the orders that are due, lets them fail, and returns their number.
fn fail_orders(state: &mut State, second: u64) -> usize {
    let (wanted, mut count) = (certificates::wanted(state, &served(state)), 0);
    for operation in certificates::upkeep(state, &wanted, at(second)) {
        commit(state, operation);
    }
    for order in wanted.values() {
        if let Some(start) = order.start(state, at(second)) {
            commit(state, start);
            commit(state, order.fail(state, "refused", ClusterTime::ZERO));
            count += 1;
        }
    }
    count
}

#[test]
fn orders_stay_within_the_limits_of_the_ca() {
    let mut state = with_hosts(1);
    let times = (0..3 * HOUR)
        .step_by(10)
        .filter(|it| fail_orders(&mut state, *it) > 0);
    assert_eq!(Vec::from_iter(times), [0, 10, 70, 670, 2470, 6070]);
    let order = &certificates::wanted(&state, &served(&state))["h0.test"];
    for _ in 0..5 {
        let forced = order.force(&state, at(DAY).0).unwrap();
        commit(&mut state, forced);
        assert_eq!(fail_orders(&mut state, DAY), 1);
    }
    assert!(
        order
            .force(&state.reloaded(), at(DAY).0)
            .unwrap_err()
            .contains("rate limits")
    );
    let mut state = with_hosts(310);
    assert_eq!([0, HOUR].map(|it| fail_orders(&mut state, it)), [300, 0]);
}

#[test]
fn another_directory_replaces_a_certificate_only_when_it_is_due_or_on_request() {
    let mut state = with_hosts(1);
    let order = |state: &State| certificates::wanted(state, &served(state))["h0.test"].clone();
    let issued = Issued::new(Content::new(vec![1]), at(0).1, at(90 * DAY).1);
    let issued = order(&state).succeed(&state, issued, at(0).1);
    let settings_version = state.applied();
    commit(&mut state, issued);

    let changes = [("acme", "on"), ("acme-directory", "https://staging.test")]
        .map(|(name, text)| (name.into(), text.into()));
    let settings = Settings::default().with(&changes.into()).unwrap();
    commit(
        &mut state,
        RouteOperation::PutSettings(settings_version, settings.into()).into(),
    );
    assert!(order(&state).is_met(&state, at(DAY).1));
    assert_eq!(
        [1, 60].map(|day| fail_orders(&mut state.clone(), day * DAY)),
        [0, 1]
    );

    let forced = order(&state).force(&state, at(DAY).0).unwrap();
    commit(&mut state, forced);
    assert_eq!(fail_orders(&mut state, DAY), 1);
}

#[test]
fn a_certificate_is_renewed_early_and_its_expiry_is_announced() {
    let mut state = with_hosts(1);
    let order = &certificates::wanted(&state, &served(&state))["h0.test"];
    let issued = order.succeed(
        &state,
        Issued::new(Content::new(vec![1]), at(0).1, at(90 * DAY).1),
        at(0).1,
    );
    commit(&mut state, issued);
    assert_eq!(
        [59, 60, 75, 90].map(|day| fail_orders(&mut state, day * DAY)),
        [0, 1, 1, 1]
    );
    let attributes = state
        .events_after((0, 0))
        .flat_map(|it| it.attributes.iter());
    let statuses = Vec::from_iter(
        attributes
            .filter(|it| it.0 == "certificate.status")
            .map(|it| it.1),
    );
    assert_eq!(
        statuses,
        [
            "issued", "failed", "expiring", "failed", "expired", "failed"
        ]
    );
    assert!(order.is_met(&state, at(89 * DAY).1) && !order.is_met(&state, at(90 * DAY).1));
    assert_eq!(state.reloaded(), state);
}
