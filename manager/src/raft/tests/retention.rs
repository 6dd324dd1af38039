//! In-memory retention of entries that a snapshot covers.

use super::*;

const KEPT: usize = 4 << 20;
/// As much as a config may have.
const LARGE: usize = 1_000 << 10;

fn few_bytes(config: Config) -> Config {
    Config {
        election_timeout: ElectionTimeout::new(Duration::from_millis(600)).unwrap(),
        snapshot_each: 20,
        kept_bytes: KEPT,
        ..config
    }
}

/// Writes small entries until `met`.
async fn write_until(world: &World, what: &str, met: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(20);
    let mut number = 0;
    while !met() {
        assert!(Instant::now() < deadline, "never came: {what}");
        world.write("small", number).await;
        number += 1;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_entries_are_evicted_from_memory_on_every_manager() {
    let world = World::new(3, few_bytes).await;
    let large = "x".repeat(LARGE);
    for number in 0..40 {
        world.write(&large, number).await;
    }
    write_until(&world, "each log is cut", || {
        let mut logs = world.managers.iter().flatten();
        logs.all(|manager| manager.consensus.0.log.bytes() < 2 * KEPT)
    })
    .await;
    world.write("after", 1).await;
    world
        .wait_states(|state| (state.get(&large), state.get("after")) == (Some(39), Some(1)))
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_within_log_retention_needs_no_snapshot() {
    let world = World::new(3, few_bytes).await;
    let large = "x".repeat(LARGE);
    for number in 0..8 {
        world.write(&large, number).await;
    }
    world
        .wait_states(|state| state.get(&large) == Some(7))
        .await;
    let leader = world.leader().await;
    let consensus = world.manager(leader).consensus.clone();
    let away = world.manager((leader + 1) % 3).consensus.id();
    world.switch.cut(away);
    for number in 10..13 {
        world.write(&large, number).await;
    }
    let missed = consensus.state().borrow().applied;
    write_until(&world, "a snapshot covers what it missed", || {
        covered(&consensus) >= missed
    })
    .await;
    write_until(&world, "the log is cut", || {
        consensus.0.log.bytes() < 2 * KEPT
    })
    .await;
    let before = world.switch.snapshots();
    world.switch.heal(away);
    world.write("after", 1).await;
    world
        .wait_states(|state| state.get("after") == Some(1))
        .await;
    assert_eq!(world.switch.snapshots(), before, "it was sent a snapshot");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn settings_in_the_state_override_the_configuration() {
    let never = |config| Config {
        snapshot_each: u64::MAX / 4,
        kept_entries: u64::MAX / 4,
        ..config
    };
    let world = World::new(1, never).await;
    world.write(&"x".repeat(LARGE), 1).await;
    let consensus = world.manager(world.leader().await).consensus.clone();
    world.write("snapshot interval", 5).await;
    write_until(&world, "a snapshot is taken", || covered(&consensus) > 0).await;
    assert!(consensus.0.log.bytes() > LARGE);
    world.write("kept entries", 2).await;
    write_until(&world, "the log is cut", || consensus.0.log.bytes() < LARGE).await;
}
