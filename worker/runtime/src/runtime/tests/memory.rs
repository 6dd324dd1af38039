//! What happens when the containers together reach their node's limit.

use super::rig::{Rig, until};
use super::*;
use crate::cgroup::{Guard, GuardSettings, Limits};

/// Doubles a variable so many times: 23 give 8 MiB.
const HOLD: &str =
    "hold() { s=x; n=0; while [ $((n += 1)) -le $1 ]; do s=$s$s; done; : >/held; sleep 99; :; }";

/// The kernel logs only ten kills in five seconds. Tests that cause many share this, and one that needs the log takes it.
static KERNEL_LOG: tokio::sync::RwLock<()> = tokio::sync::RwLock::const_new(());

/// As an administrator would.
fn limit_node(rig: &Rig, bytes: u64) {
    let limits = Limits {
        memory_bytes: Some(bytes),
        ..Limits::default()
    };
    rig.runtime
        .cgroups()
        .existing("")
        .update(&Limits::default(), &limits)
        .unwrap();
}

fn score(container: &Container) -> i32 {
    let file = format!("/proc/{}/oom_score_adj", container.pid().unwrap());
    std::fs::read_to_string(file)
        .unwrap()
        .trim()
        .parse()
        .unwrap()
}

/// Limits the node, and starts a large container that is within its reservation.
async fn node_with_database(name: &str) -> (Rig, Container) {
    let rig = Rig::new(name);
    limit_node(&rig, 256 << 20);

    let mut plan = rig.plan("db", &format!("{HOLD}; hold 25"));
    plan.reservations.memory_bytes = Some(160 << 20);
    let database = rig.runtime.create(&plan.bundle()).await.unwrap();
    database.start().await.unwrap();
    until("the database has its memory", || {
        rig.path().join("layers/db/upper/held").exists()
    })
    .await;
    (rig, database)
}

async fn start_leak(rig: &Rig, processes: usize) -> Container {
    let script = format!(
        "{HOLD}; {} wait",
        "hold 22 & sleep 0.02; ".repeat(processes)
    );
    let leak = rig
        .runtime
        .create(&rig.plan("leak", &script).bundle())
        .await
        .unwrap();
    leak.start().await.unwrap();
    leak
}

#[tokio::test]
async fn the_kernel_kills_small_processes_before_a_large_one_within_its_reservation() {
    let _log = KERNEL_LOG.read().await;
    let (rig, database) = node_with_database("reserved").await;
    let leak = start_leak(&rig, 80).await;
    until("the kernel kills", || leak.stats().oom_kills > 3).await;
    assert_eq!(database.stats().oom_kills, 0);
    assert!(!leak.group().has_reached_memory_limit());
}

#[tokio::test]
async fn a_kill_below_the_own_limit_is_blamed_on_the_node() {
    let (rig, _database) = node_with_database("blamed").await;
    let mut plan = rig.plan("leak", "exec tail /dev/zero");
    plan.limits.memory_bytes = Some(512 << 20);
    let (ended, _) = rig.run(&plan).await;
    assert_eq!(
        ended.reason.as_deref(),
        Some("killed: its node ran out of memory")
    );
}

#[tokio::test]
async fn page_cache_that_has_reached_the_own_limit_does_not_shift_the_blame() {
    if std::fs::File::open("/dev/kmsg").is_err() {
        let notice =
            b"SKIPPED the cause of a kill after a full cache: the kernel's log cannot be read\n";
        return io::Write::write_all(&mut io::stderr(), notice).unwrap();
    }
    let (rig, _database) = node_with_database("cached").await;
    let script = "dd if=/dev/zero of=/file bs=1M count=150 conv=fsync; rm /file; : >/read; \
                  until [ -e /go ]; do sleep 0.05; done; exec tail /dev/zero";
    let mut plan = rig.plan("leak", script);
    plan.limits.memory_bytes = Some(128 << 20);
    let leak = rig.runtime.create(&plan.bundle()).await.unwrap();
    leak.start().await.unwrap();
    let root = std::path::PathBuf::from(format!("/proc/{}/root", leak.pid().unwrap()));
    until("the cache has been full", || root.join("read").exists()).await;

    limit_node(&rig, 128 << 20);
    let _log = KERNEL_LOG.write().await;
    tokio::time::sleep(std::time::Duration::from_secs(5)).await;
    std::fs::write(root.join("go"), "").unwrap();
    assert_eq!(
        leak.wait().await.reason.as_deref(),
        Some("killed: its node ran out of memory")
    );
}

#[tokio::test]
async fn an_adopted_reservation_lowers_the_score() {
    let rig = Rig::new("adopted");
    limit_node(&rig, 256 << 20);
    let database = rig
        .runtime
        .create(&rig.plan("db", "exec sleep 99").bundle())
        .await
        .unwrap();
    database.start().await.unwrap();

    let before = score(&database);
    database.group().adopt_reservation(128 << 20);
    let settings = GuardSettings::default();
    Guard::new(rig.runtime.cgroups().clone(), settings).check();
    assert_eq!(score(&database), before - 500);
}

#[tokio::test]
async fn the_guard_warns_and_then_kills_the_container_that_leaks() {
    if std::fs::read_to_string("/proc/swaps").is_ok_and(|swaps| swaps.lines().count() > 1) {
        let notice = b"SKIPPED the eviction of a leak: it would first fill this machine's swap\n";
        return io::Write::write_all(&mut io::stderr(), notice).unwrap();
    }
    let _log = KERNEL_LOG.read().await;
    let (rig, database) = node_with_database("evicted").await;
    let settings = GuardSettings {
        eviction_threshold: Some(100 << 20),
        ..GuardSettings::default()
    };
    let mut guard = Guard::new(rig.runtime.cgroups().clone(), settings);
    guard.check();

    let leak = start_leak(&rig, 80).await;
    let mut was_warned = false;
    until("the leak ends", || {
        guard.check();
        was_warned |= guard
            .pressure()
            .is_some_and(|found| found.killed.is_none() && found.grown.as_deref() == Some("leak"));
        leak.ended().is_some()
    })
    .await;

    assert!(was_warned && leak.group().is_evicted() && leak.ended().unwrap().out_of_memory);
    assert_eq!(guard.pressure().unwrap().killed.as_deref(), Some("leak"));
    assert_eq!(database.ended(), None);
}

#[tokio::test]
async fn the_kernel_takes_the_container_furthest_above_its_reservation_first_while_memory_is_low() {
    if std::fs::read_to_string("/proc/swaps").is_ok_and(|swaps| swaps.lines().count() > 1) {
        let notice = b"SKIPPED the score of a leak: it would first fill this machine's swap\n";
        return io::Write::write_all(&mut io::stderr(), notice).unwrap();
    }
    let _log = KERNEL_LOG.read().await;
    let (rig, database) = node_with_database("suspect").await;
    let settings = GuardSettings {
        eviction_threshold: Some(0),
        ..GuardSettings::default()
    };
    let mut guard = Guard::new(rig.runtime.cgroups().clone(), settings);
    let mut plan = rig.plan("earlier", "exec tail /dev/zero");
    plan.limits.memory_bytes = Some(512 << 20);
    let earlier = rig.runtime.create(&plan.bundle()).await.unwrap();
    earlier.start().await.unwrap();
    earlier.wait().await;
    limit_node(&rig, 4 << 30);
    guard.check();
    assert_eq!(guard.pressure().unwrap().killed.as_deref(), Some("earlier"));

    let plan = rig.plan("leak", "dd if=/dev/zero bs=300M count=1 | sleep 99");
    let leak = rig.runtime.create(&plan.bundle()).await.unwrap();
    leak.start().await.unwrap();
    let before = score(&leak);
    limit_node(&rig, 512 << 20);
    until("the leak has the highest score", || {
        guard.check();
        score(&leak) == 1000
    })
    .await;
    assert!(score(&database) < before);
    assert_eq!(guard.pressure().unwrap().grown.as_deref(), Some("leak"));

    limit_node(&rig, 4 << 30);
    guard.check();
    assert_eq!(score(&leak), before);
}

#[tokio::test]
async fn the_guard_kills_the_container_that_takes_all_process_ids() {
    let (rig, database) = node_with_database("forks").await;
    let limits = Limits {
        pids: Some(100),
        ..Limits::default()
    };
    let parent = rig.runtime.cgroups().existing("");
    parent.update(&Limits::default(), &limits).unwrap();
    let mut guard = Guard::new(rig.runtime.cgroups().clone(), GuardSettings::default());

    let plan = rig.plan("leak", "(while :; do sleep 99 & done); exec sleep 99");
    let leak = rig.runtime.create(&plan.bundle()).await.unwrap();
    leak.start().await.unwrap();
    until("the leak ends", || {
        guard.check();
        leak.ended().is_some()
    })
    .await;
    assert!(leak.wait().await.reason.unwrap().contains("process IDs"));
    assert_eq!(database.ended(), None);
}

#[tokio::test]
async fn the_score_of_a_running_container_follows_a_new_limit_of_its_node() {
    let rig = Rig::new("rescored");
    let mut plan = rig.plan("db", "exec sleep 99");
    plan.reservations.memory_bytes = Some(200 << 20);
    let database = rig.runtime.create(&plan.bundle()).await.unwrap();
    database.start().await.unwrap();

    let before = score(&database);
    let settings = GuardSettings {
        reserved_memory: Some(u64::MAX),
        ..GuardSettings::default()
    };
    Guard::new(rig.runtime.cgroups().clone(), settings).check();
    assert!(score(&database) < before);
}
