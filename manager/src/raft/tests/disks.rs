//! Cluster behaviour when one manager's disk is full, fails, or is read by a third party.

use std::os::unix::fs::PermissionsExt;

use super::*;
use crate::raft::disk::Disk;
use crate::raft::log::tests::wait_for;

fn small(config: Config) -> Config {
    Config {
        segment_len: 64 << 10,
        ..config
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_with_a_full_disk_refuses_and_hands_over() {
    let disk = SimDisk::default();
    let world = World::new_on(Some(disk.clone()), 3, small).await;
    let full = world.manager(0).consensus.clone();
    if !world.manager(0).leads() {
        let leader = world.manager(world.leader().await).consensus.clone();
        leader.transfer_leader(Some(full.id())).await.unwrap();
    }
    world.write("before", 1).await;
    disk.set_capacity(Some(0));
    let name = "n".repeat(4000);
    let refused = loop {
        match full.propose(&(name.clone(), 2)).await {
            Ok(_) => {}
            Err(error) => break error,
        }
    };
    // It refuses, or has handed over already.
    match &refused {
        ProposeError::NoRoom(NoSpace::DiskFull(_)) => {
            assert!(refused.to_string().contains("free some"), "{refused}");
        }
        ProposeError::NotLeader { .. } => {}
        other => panic!("{other}"),
    }
    wait_for("another leader", || !world.manager(0).leads()).await;
    for number in 0..20 {
        world.write(&name, number).await;
    }
    assert!(full.fatal().borrow().is_none(), "a full disk reached raft");
    disk.set_capacity(None);
    world.write("after", 3).await;
    world
        .wait_states(|state| state.get("after") == Some(3))
        .await;
}

/// A long election timeout, so that no election starts while a manager restarts.
fn long_timeouts(config: Config) -> Config {
    Config {
        election_timeout: ElectionTimeout::new(Duration::from_secs(1)).unwrap(),
        ..small(config)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_lost_acknowledged_entries_stops_leading() {
    let disk = SimDisk::default();
    let mut world = World::new_on(Some(disk.clone()), 3, long_timeouts).await;
    if !world.manager(0).leads() {
        let leader = world.manager(world.leader().await).consensus.clone();
        let first = world.manager(0).consensus.id();
        leader.transfer_leader(Some(first)).await.unwrap();
    }
    world.write("before", 1).await;
    disk.hold_writes();
    world.write("on the others' disks", 2).await;
    let left = disk.kill();
    let dir = world.kill(0).await;
    world.disk = Some(left);
    world.restart(0, dir).await;
    world.write("after", 3).await;
    world.wait_states(|state| state.len() == 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_waits_for_free_space() {
    let disk = SimDisk::default();
    let world = World::new_on(Some(disk.clone()), 1, |config| Config {
        snapshot_each: 20,
        kept_entries: 5,
        ..small(config)
    })
    .await;
    let only = world.manager(0).consensus.clone();
    let spare = || {
        disk.names()
            .is_ok_and(|names| names.iter().filter(|it| it.ends_with(".seg")).count() == 2)
    };
    wait_for("a spare segment", spare).await;
    wait_for("it is complete", || only.has_space(0).is_ok()).await;
    disk.set_capacity(Some(0));
    for number in 0..30 {
        world.write("n", number).await;
    }
    wait_for("a snapshot fails for lack of space", || disk.refusals() > 0).await;
    // It goes on with what it has.
    world.write("during", 1).await;
    assert_eq!(covered(&only), 0);
    disk.set_capacity(None);
    wait_for("the snapshot is taken once there is space", || {
        covered(&only) > 0
    })
    .await;
    world.write("after", 1).await;
    assert!(only.fatal().borrow().is_none(), "a full disk reached raft");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_from_the_leader_does_not_fill_the_disk() {
    let mut world = World::new(1, |config| Config {
        snapshot_each: 20,
        kept_entries: 5,
        segment_len: 256 << 10,
        ..config
    })
    .await;
    for number in 0..150 {
        let name = format!("{number}-{}", "x".repeat(20 << 10));
        world.write(&name, number).await;
    }
    let leader = world.manager(0).consensus.clone();
    wait_for("a snapshot of most of it", || covered(&leader) > 100).await;
    let disk = SimDisk::default();
    world.disk = Some(disk.clone());
    let joiner = world.add().await;
    let target = world.manager(joiner).target();
    let full = world.manager(joiner).consensus.clone();
    // More than the segment that is written to holds.
    wait_for("a spare segment", || full.has_space(300 << 10).is_ok()).await;
    let before = disk.used();
    disk.set_capacity(Some(before + (1 << 20)));
    world.switch.pace(Duration::from_millis(5));
    leader.add_learner(&target).await.unwrap();
    let mut max = 0;
    wait_for("it is refused more than once", || {
        max = max.max(disk.used());
        disk.refusals() > 2
    })
    .await;
    assert!(max < before + (256 << 10), "{max} of {before} before");
    disk.set_capacity(None);
    world.wait_states(|state| state.len() == 150).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failing_disk_stops_only_its_own_manager() {
    let disk = SimDisk::default();
    let world = World::new_on(Some(disk.clone()), 3, small).await;
    world.write("before", 1).await;
    let broken = world.manager(0).consensus.clone();
    let mut fatal = broken.fatal();
    disk.fail_syncs(true);
    // An entry reaches the broken disk regardless of which manager leads.
    let others: Vec<_> = world.managers.iter().flatten().skip(1).collect();
    let _ = broken.propose(&("during".to_owned(), 2)).await;
    let write = async {
        loop {
            for manager in &others {
                if manager
                    .consensus
                    .propose(&("after".to_owned(), 3))
                    .await
                    .is_ok()
                {
                    return;
                }
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(15), write)
        .await
        .expect("the others continued");
    let why = tokio::time::timeout(Duration::from_secs(15), fatal.wait_for(Option::is_some));
    let why = why.await.unwrap().unwrap().clone().unwrap();
    assert!(why.contains("sync failed"), "{why}");
    assert!(matches!(
        broken.propose(&("x".to_owned(), 1)).await,
        Err(ProposeError::Ended(_) | ProposeError::NotLeader { .. } | ProposeError::Unknown)
    ));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_root_is_private_and_locked() {
    let world = World::new(1, |config| config).await;
    let dir = world.manager(0).dir.path().join("raft");
    let mode = |path: &std::path::Path| path.metadata().unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(&dir), 0o700);
    for file in std::fs::read_dir(&dir).unwrap() {
        let path = file.unwrap().path();
        assert_eq!(mode(&path), 0o600, "{path:?}");
    }
    let port = SwitchPort {
        switch: Switch::default(),
        from: Arc::default(),
    };
    let second = Consensus::<Numbers>::open(Config::new(&dir), Arc::new(port)).await;
    let refused = second.err().expect("one data root serves one daemon");
    assert!(
        refused.to_string().contains("another skep daemon"),
        "{refused}"
    );
    let without = world.manager(0).dir.path().join("moved");
    world.manager(0).consensus.shutdown().await;
    std::fs::rename(&dir, &without).unwrap();
    std::fs::remove_file(without.join("key")).unwrap();
    let port = SwitchPort {
        switch: Switch::default(),
        from: Arc::default(),
    };
    let keyless = Consensus::<Numbers>::open(Config::new(&without), Arc::new(port)).await;
    let refused = keyless.err().expect("a log is not read without its key");
    assert!(
        format!("{refused}").contains("put back the key"),
        "{refused}"
    );
}
