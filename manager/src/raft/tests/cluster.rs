//! Cluster guarantees under manager and link failures.

use super::*;

fn plain(config: Config) -> Config {
    config
}

/// So slow that a busy machine is not taken for a dead leader.
fn long_timeouts(config: Config) -> Config {
    Config {
        election_timeout: ElectionTimeout::new(Duration::from_millis(600)).unwrap(),
        ..config
    }
}

fn short_log(config: Config) -> Config {
    Config {
        snapshot_each: 50,
        kept_entries: 5,
        segment_len: 64 << 10,
        ..config
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_acknowledged_is_lost_when_leaders_die_and_all_restart() {
    let mut world = World::new(3, plain).await;
    for number in 0..1000 {
        let leader = world.manager(world.leader().await);
        leader
            .consensus
            .propose(&(format!("n{number}"), number))
            .await
            .unwrap();
    }
    let dead = world.leader().await;
    let killed = Instant::now();
    let dir = world.kill(dead).await;
    world.write("after", 1).await;
    println!(
        "leader killed, next write accepted after {:?}",
        killed.elapsed()
    );
    world.restart(dead, dir).await;
    world
        .wait_states(|state| state.len() == 1001 && state.get("n999") == Some(999))
        .await;
    let mut dirs = Vec::new();
    for at in 0..3 {
        dirs.push(world.kill(at).await);
    }
    for (at, dir) in dirs.into_iter().enumerate() {
        world.restart(at, dir).await;
    }
    world.write("again", 2).await;
    world.wait_states(|state| state.len() == 1002).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitioned_leader_is_replaced_without_losing_commits() {
    let world = World::new(3, plain).await;
    world.write("before", 1).await;
    let old = world.leader().await;
    let lonely = world.manager(old).consensus.clone();
    world.switch.cut(lonely.id());
    world.write("during", 2).await;
    assert_ne!(world.leader().await, old);
    // The old leader has no majority: it neither writes nor reads.
    let written = lonely.propose(&("lost".to_owned(), 3)).await;
    assert!(written.is_err(), "{written:?}");
    assert!(matches!(
        lonely.read_index().await,
        Err(ReadError::NoQuorum(_))
    ));
    world.switch.heal(lonely.id());
    world.write("after", 4).await;
    world
        .wait_states(|state| state.get("after") == Some(4))
        .await;
    for manager in world.managers.iter().flatten() {
        let read = manager.consensus.read_index().await.unwrap().state;
        assert_eq!((read.get("during"), read.get("lost")), (Some(2), None));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_minority_knows_no_leader() {
    let mut world = World::new(3, long_timeouts).await;
    world.write("before", 1).await;
    let leader = world.leader().await;
    let left = world.manager((leader + 1) % 3).consensus.leader();
    let known = || left.borrow().leader.is_some();
    crate::raft::log::tests::wait_for("the leader to be known", known).await;
    world.kill((leader + 2) % 3).await;
    world.kill(leader).await;
    crate::raft::log::tests::wait_for("it to be missed", || !known()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_isolated_leader_stops_leading_until_the_others_return() {
    let world = World::new(3, long_timeouts).await;
    world.write("before", 1).await;
    let leader = world.manager(world.leader().await).consensus.clone();
    let leads = || leader.leader().borrow().own;
    for other in world.managers.iter().flatten() {
        world.switch.cut(other.consensus.id());
    }
    crate::raft::log::tests::wait_for("it to step down", || !leads()).await;
    assert_eq!(leader.leader().borrow().leader, None);
    for other in world.managers.iter().flatten() {
        world.switch.heal(other.consensus.id());
    }
    world.write("after", 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recently_acknowledged_leader_reads_locally() {
    let world = World::new(3, long_timeouts).await;
    // On a busy machine a read may come too late, and then it has to ask.
    for number in 0..50 {
        world.write("n", number).await;
        let leader = world.manager(world.leader().await).consensus.clone();
        leader.read_index().await.unwrap();
        world.switch.cut(leader.id());
        let read = tokio::time::timeout(Duration::from_millis(100), leader.read_index()).await;
        world.switch.heal(leader.id());
        if let Ok(Ok(read)) = read {
            assert_eq!(read.state.get("n"), Some(number));
            return;
        }
    }
    panic!("every read asked the others");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_brief_follower_partition_keeps_the_leader() {
    let world = World::new(3, long_timeouts).await;
    world.write("before", 1).await;
    let leader = world.manager(world.leader().await).consensus.clone();
    let term = leader.leader().borrow().term;
    let follower = world
        .managers
        .iter()
        .flatten()
        .find(|m| !m.leads())
        .unwrap();
    world.switch.cut(follower.consensus.id());
    // Longer than any election timeout: without pre-vote its term would climb.
    let cut = Instant::now();
    let mut number = 0;
    while cut.elapsed() < Duration::from_secs(3) {
        world.write("during", number).await;
        number += 1;
    }
    world.switch.heal(follower.consensus.id());
    world.write("after", 2).await;
    world
        .wait_states(|state| state.get("after") == Some(2))
        .await;
    let now = leader.leader().borrow().clone();
    assert!(now.own && now.term == term, "{now:?}, was term {term}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_manager_gets_a_snapshot_and_restarts_from_it() {
    let mut world = World::new(1, short_log).await;
    for number in 0..500 {
        world.write(&format!("n{number}"), number).await;
    }
    let joiner = world.add().await;
    world.join(joiner).await;
    assert!(world.switch.snapshots() > 0, "the log was still whole");
    world.wait_states(|state| state.len() == 500).await;
    let dir = world.kill(joiner).await;
    world.restart(joiner, dir).await;
    let state = world.manager(joiner).consensus.state();
    assert!(state.borrow().state.len() >= 400, "it started from nothing");
    world.write("after", 1).await;
    world.wait_states(|state| state.len() == 501).await;
    let segments = std::fs::read_dir(world.manager(0).dir.path().join("raft"))
        .unwrap()
        .count();
    assert!(
        segments < 12,
        "{segments} files are left of 500 small entries"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_transfer_is_immediate() {
    let world = World::new(3, plain).await;
    world.write("before", 1).await;
    for _ in 0..3 {
        let from = world.manager(world.leader().await).consensus.clone();
        let mut ids = world.managers.iter().flatten().map(|m| m.consensus.id());
        let chosen = ids.find(|id| *id != from.id()).unwrap();
        let term = from.leader().borrow().term;
        let started = Instant::now();
        let to = from.transfer_leader(Some(chosen)).await.unwrap();
        world.write("after", 2).await;
        println!("handed over and written after {:?}", started.elapsed());
        // An election after a timeout would have chosen the manager that timed out first.
        assert_eq!((to.id, from.leader().borrow().term), (chosen, term + 1));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_transferred_to_a_reachable_manager() {
    let mut world = World::new(3, plain).await;
    world.write("before", 1).await;
    let leader = world.leader().await;
    let id = |world: &World, at| world.manager(at).consensus.id();
    let mut others: Vec<usize> = (0..3).filter(|at| *at != leader).collect();
    // Where both have the same, the highest number would be taken.
    others.sort_by_key(|at| id(&world, *at));
    let there = id(&world, others[0]);
    world.kill(others[1]).await;
    let from = world.manager(leader).consensus.clone();
    crate::raft::log::tests::wait_for("the loss to be noticed", || from.alive_members() == 2).await;
    let to = from.transfer_leader(None).await.unwrap();
    assert_eq!(to.id, there);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followers_report_the_leader_and_read_committed_writes() {
    let world = World::new(3, plain).await;
    let leader = world.manager(world.leader().await).target();
    for number in 0..50 {
        world.write("n", number).await;
        for manager in world.managers.iter().flatten() {
            let read = manager.consensus.read_index().await.unwrap();
            assert_eq!(read.state.get("n"), Some(number));
        }
    }
    let follower = world
        .managers
        .iter()
        .flatten()
        .find(|m| !m.leads())
        .unwrap();
    match follower.consensus.propose(&("x".to_owned(), 1)).await {
        Err(ProposeError::NotLeader { leader: Some(hint) }) => assert_eq!(hint, leader),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_leave_only_if_quorum_remains() {
    let mut world = World::new(3, plain).await;
    let leader = world.leader().await;
    let others: Vec<usize> = (0..3).filter(|at| *at != leader).collect();
    let (gone, left) = (
        world.manager(others[0]).target(),
        world.manager(others[1]).target(),
    );
    world.kill(others[0]).await;
    let consensus = world.manager(leader).consensus.clone();
    crate::raft::log::tests::wait_for("the loss to be noticed", || {
        let kept = consensus.has_space(0).is_ok();
        kept && consensus.alive_members() == 2
    })
    .await;
    let refused = consensus.remove(left.id).await.unwrap_err();
    assert!(
        matches!(
            refused,
            MembershipError::LosesQuorum {
                voters: 2,
                alive: 1
            }
        ),
        "{refused}"
    );
    consensus.remove(gone.id).await.unwrap();
    assert_eq!(consensus.members().len(), 2);
    let unknown = consensus.remove(gone.id).await.unwrap_err();
    assert!(matches!(unknown, MembershipError::Unknown(_)), "{unknown}");
    // A leader that is to go says who leads then, and that one takes it out.
    let Err(MembershipError::NotLeader { leader: Some(next) }) =
        consensus.remove(consensus.id()).await
    else {
        panic!("the leader took itself out")
    };
    assert_eq!(next.id, left.id);
    let next = world.manager(others[1]).consensus.clone();
    // The former leader can learn of its successor before that has published its own state.
    assert_eq!(world.leader().await, others[1]);
    next.remove(consensus.id()).await.unwrap();
    world.kill(leader).await;
    next.propose(&("alone".to_owned(), 1)).await.unwrap();
    assert_eq!(next.members(), vec![(left, Voting::Yes)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oversized_entry_and_second_initialisation_are_refused() {
    let world = World::new(1, plain).await;
    let only = &world.manager(0).consensus;
    let refused = only
        .propose(&("x".repeat(MAX_ENTRY_LEN + 1), 1))
        .await
        .unwrap_err();
    assert!(matches!(refused, ProposeError::TooLarge(_)), "{refused}");
    let largest = "x".repeat(MAX_ENTRY_LEN - 2);
    only.propose(&(largest, 1)).await.unwrap();
    let refused = only.initialize("again").await.unwrap_err();
    assert!(matches!(refused, MembershipError::Initialized), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_entry_stops_the_manager() {
    let world = World::new(1, plain).await;
    let only = world.manager(0).consensus.clone();
    let mut fatal = only.fatal();
    let bytes = types::Command(Bytes::from_static(b"\xff"));
    let written = only.0.raft.client_write(bytes).await;
    assert!(written.is_err());
    let why = tokio::time::timeout(Duration::from_secs(10), fatal.wait_for(Option::is_some));
    let why = why.await.unwrap().unwrap().clone().unwrap();
    assert!(why.contains("cannot apply log entry"), "{why}");
    assert!(matches!(
        only.propose(&("x".to_owned(), 1)).await,
        Err(ProposeError::Ended(_))
    ));
}

/// Leadership is handed over, the old leader is taken out, and the rest goes on writing: again and again,
/// since what went wrong here once was a race.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_that_leaves_never_blocks_the_rest() {
    for round in 0..60 {
        let mut world = World::new(3, plain).await;
        world.write("before", round).await;
        let old = world.leader().await;
        let id = world.manager(old).consensus.id();
        let handed = world.manager(old).consensus.remove(id).await;
        assert!(
            matches!(handed, Err(MembershipError::NotLeader { leader: Some(_) })),
            "{handed:?}"
        );
        let new = loop {
            let new = world.leader().await;
            if new != old {
                break world.manager(new).consensus.clone();
            }
        };
        // A fresh leader has yet to hear who is alive.
        let deadline = Instant::now() + Duration::from_secs(5);
        while let Err(error) = new.remove(id).await {
            assert!(Instant::now() < deadline, "{error}");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        world.kill(old).await;
        for number in 0..5 {
            world.write(&format!("after {number}"), round).await;
        }
    }
}

/// Answers that come too late are as good as lost, and replication begins again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_answers_never_block_replication() {
    let world = World::new(3, long_timeouts).await;
    for round in 0..40 {
        world.switch.lag(Duration::from_millis(500));
        let leader = world.manager(world.leader().await).consensus.clone();
        for number in 0..3 {
            let _ = leader.propose(&(format!("during {number}"), round)).await;
        }
        world.switch.lag(Duration::ZERO);
        world.write("after", round).await;
        world
            .wait_states(|state| state.get("after") == Some(round))
            .await;
        println!("round {round}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_maximum_size_entry_replicates_over_a_slow_link() {
    let world = World::new(2, long_timeouts).await;
    world.switch.rate(600_000);
    world.write(&"x".repeat(1_000_000), 1).await;
    world.write("what comes after it", 2).await;
    world.wait_states(|state| state.len() == 2).await;
}

/// Short of what a large snapshot takes on a slow link.
fn short_of_time(config: Config) -> Config {
    Config {
        snapshot_bound: Duration::from_millis(400),
        ..long_timeouts(short_log(config))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_snapshot_reaches_a_slow_new_manager_during_writes() {
    const LARGE: usize = 512 << 10;
    let mut world = World::new(2, |config| Config {
        segment_len: crate::raft::log::SEGMENT_LEN,
        ..short_of_time(config)
    })
    .await;
    for number in 0..100 {
        let name = format!("{number}-{}", "x".repeat(LARGE));
        world.write(&name, number).await;
    }
    let joiner = world.add().await;
    let leader = world.leader().await;
    let consensus = world.manager(leader).consensus.clone();
    let term = consensus.leader().borrow().term;
    // 50 MiB in pieces of 256 KiB, 10 ms each: two seconds, and more than the bound without the length.
    world.switch.pace(Duration::from_millis(10));
    let joining = world.join(joiner);
    tokio::pin!(joining);
    let mut written = 0;
    loop {
        tokio::select! {
            () = &mut joining => break,
            // More than what a snapshot is taken after, less than what the log grows by at most.
            () = world.write("meanwhile", 1), if written < 300 => written += world.switch.snapshots(),
        }
    }
    assert!(
        written > 0,
        "nothing was written while the snapshot was under way"
    );
    assert_eq!(consensus.leader().borrow().term, term, "a leader was lost");
    world.wait_states(|state| state.len() == 101).await;
    // A snapshot that was being written when the first transfer began may replace the entries that follow it.
    assert!(world.switch.snapshots() <= 2, "it was sent again and again");
}

/// Sending it a snapshot fails and is retried repeatedly.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_manager_that_is_down_blocks_no_snapshot() {
    let mut world = World::new(3, |config| long_timeouts(short_log(config))).await;
    let leader = world.leader().await;
    let consensus = world.manager(leader).consensus.clone();
    world.kill((leader + 1) % 3).await;
    let mut written = 0;
    let before = world.switch.unreached();
    while world.switch.unreached() == before {
        world.write("before", written).await;
        written += 1;
        assert!(written < 5_000, "no snapshot was sent to it");
    }
    let covers = covered(&consensus);
    for number in 0..200 {
        world.write("after", number).await;
    }
    crate::raft::log::tests::wait_for("the next snapshot", || covered(&consensus) > covers + 100)
        .await;
}

/// Of a disk that was put back to an earlier day: what it lacks is sent again, by a leader that goes on.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reverted_follower_log_does_not_stop_the_leader() {
    let mut world = World::new(3, plain).await;
    for number in 0..50 {
        world.write(&format!("n{number}"), number).await;
    }
    world.wait_states(|state| state.len() == 50).await;
    let leader = world.leader().await;
    let consensus = world.manager(leader).consensus.clone();
    let term = consensus.leader().borrow().term;
    let other = (leader + 1) % 3;
    let dir = world.kill(other).await;
    for file in std::fs::read_dir(dir.path().join("raft")).unwrap() {
        let path = file.unwrap().path();
        if path.extension().is_some_and(|it| it == "seg") || path.ends_with("newest-segment") {
            std::fs::remove_file(path).unwrap();
        }
    }
    world.restart(other, dir).await;
    world.write("after", 1).await;
    world.wait_states(|state| state.len() == 51).await;
    assert_eq!(consensus.leader().borrow().term, term, "a leader was lost");
    assert_eq!(*consensus.fatal().borrow(), None);
}
