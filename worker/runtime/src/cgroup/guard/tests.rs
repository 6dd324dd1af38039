//! Tests of the guard's decisions, in MiB on a node with 1 GiB.

use super::decide::MIB;
use super::*;

fn sample(used: u64) -> Sample {
    Sample {
        capacity: 1024 * MIB,
        used: used * MIB,
        available: 896_u64.saturating_sub(used) * MIB,
        ..Sample::default()
    }
}

fn consumer(name: &str, used: u64, reservation: u64, oom_score: i32) -> Consumer {
    Consumer {
        name: name.to_owned(),
        used: used * MIB,
        reservation: reservation * MIB,
        oom_score,
    }
}

#[test]
fn only_a_lasting_lack_of_memory_that_does_harm_evicts() {
    // The use in each second, the free swap, the stalled percentage of the time, and the second of the eviction.
    for (what, uses, swap, stall, expected) in [
        ("a leak", [700, 800, 860, 890, 896, 896], 0, 0, Some(3)),
        ("a peak", [700, 890, 700, 890, 700, 700], 0, 0, None),
        (
            "full at the upgrade",
            [870, 872, 868, 875, 870, 870],
            0,
            5,
            None,
        ),
        ("thrashing", [870; 6], 0, 80, Some(4)),
        ("page cache", [100; 6], 0, 80, None),
        (
            "swap takes it",
            [800, 900, 1000, 1100, 1200, 1300],
            900,
            10,
            None,
        ),
        (
            "thrashing in swap",
            [800, 900, 1000, 1100, 1200, 1300],
            900,
            80,
            Some(5),
        ),
    ] {
        for (threshold, expected) in [(51 * MIB, expected), (0, None)] {
            let mut shortage = Shortage::default();
            let evicted = (0..).zip(uses).position(|(second, used)| {
                let at = Duration::from_secs(second);
                let sample = Sample {
                    at,
                    free_swap: swap * MIB,
                    stalled: at * stall / 100,
                    ..sample(used)
                };
                shortage.must_evict(&sample, threshold).is_some()
            });
            assert_eq!(evicted, expected, "{what}");
        }
    }
}

#[test]
fn fast_growth_evicts_at_once_if_the_machine_itself_runs_out() {
    for (step, is_machine_scarcer, expected) in
        [(10, true, Some(5)), (10, false, None), (1, true, None)]
    {
        let mut shortage = Shortage::default();
        let evicted = (0..10).find(|tenth| {
            let sample = Sample {
                at: Duration::from_millis(tenth * 100),
                is_machine_scarcer,
                ..sample(846 + step * tenth - step * 5)
            };
            shortage.must_evict(&sample, 51 * MIB).is_some()
        });
        assert_eq!(evicted, expected);
    }
}

#[test]
fn stalls_above_the_threshold_evict_only_after_growth() {
    for (first, stall_ms, expected) in [(760, 900, true), (760, 100, false), (820, 900, false)] {
        let mut shortage = Shortage::default();
        let evicts =
            [(0, first, 0), (1, 820, 0), (2, 822, stall_ms)].map(|(second, used, stall_ms)| {
                let sample = Sample {
                    at: Duration::from_secs(second),
                    stalled: Duration::from_millis(stall_ms),
                    is_machine_scarcer: true,
                    ..sample(used)
                };
                shortage.must_evict(&sample, 51 * MIB).is_some()
            });
        assert_eq!(evicts, [false, false, expected]);
    }
}

#[test]
fn the_victim_is_furthest_above_its_reservation() {
    for (db, app, expected) in [
        (
            consumer("db", 500, 600, 0),
            consumer("app", 9, 0, 0),
            Some("app"),
        ),
        (
            consumer("db", 500, 300, 0),
            consumer("app", 300, 200, 0),
            Some("db"),
        ),
        (
            consumer("db", 500, 600, 0),
            consumer("app", 300, 300, 0),
            None,
        ),
        (
            consumer("db", 100, 600, 500),
            consumer("app", 500, 0, 0),
            Some("db"),
        ),
        (
            consumer("db", 600, 0, -500),
            consumer("app", 200, 0, 0),
            Some("app"),
        ),
        (
            consumer("db", 450, 500, -100),
            consumer("app", 200, 0, 0),
            Some("app"),
        ),
        (
            consumer("db", 2000, 0, -1000),
            consumer("app", 9, 10, 0),
            None,
        ),
    ] {
        let both = [db, app];
        let victim = decide::victim(&both, 1024 * MIB, 0);
        assert_eq!(
            victim.map(|victim| victim.name.as_str()),
            expected,
            "{both:?}"
        );
    }
}

#[test]
fn the_container_that_grew_need_not_be_the_largest() {
    let consumers = [
        consumer("db", 500, 0, 0),
        consumer("app", 200, 0, 0),
        consumer("new", 150, 150, 0),
    ];
    let baseline = [("db".to_owned(), 495 * MIB), ("app".to_owned(), 100 * MIB)].into();
    assert_eq!(decide::grown(&consumers, &baseline).as_deref(), Some("app"));
}

#[test]
fn a_new_limit_stays_above_the_use_and_never_follows_it_up() {
    for (used, limit, reserved, expected) in [
        (100, None, None, Some(896)),
        (900, None, None, Some(1104)),
        (800, Some(1104), None, Some(1004)),
        (890, Some(896), None, Some(896)),
        (100, Some(896), Some(24), Some(1000)),
        (100, Some(896), Some(0), None),
    ] {
        let bytes = |mebibytes: Option<u64>| mebibytes.map(|count| count * MIB);
        let settings = GuardSettings {
            reserved_memory: bytes(reserved),
            ..GuardSettings::default()
        };
        let sample = Sample {
            limit: bytes(limit),
            ..sample(used)
        };
        assert_eq!(decide::memory_limit(&sample, settings), bytes(expected));
    }
}

#[test]
fn backups_end_at_the_threshold_even_where_evictions_are_off() {
    for (used, swap, eviction_threshold, expected) in [
        (800, 0, None, false),
        (850, 0, None, true),
        (850, 900, None, false),
        (850, 0, Some(0), true),
        (800, 0, Some(100 * MIB), true),
    ] {
        let settings = GuardSettings {
            eviction_threshold,
            ..GuardSettings::default()
        };
        let sample = Sample {
            free_swap: swap * MIB,
            ..sample(used)
        };
        let must_end = decide::is_too_low_for_backups(&sample, settings);
        assert_eq!(must_end, expected, "{used} MiB, {settings:?}");
    }
}
