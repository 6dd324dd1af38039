//! Managers with default settings on slow disks and distant links.

use super::*;

/// Three managers whose syncs take `millis` each, 200 ms apart. The last one leads.
async fn slow_world(millis: [u64; 3]) -> World {
    let disks = [(); 3].map(|()| SimDisk::default());
    let small = |config| Config {
        segment_len: 64 << 10,
        ..config
    };
    let mut world = World::new_on(Some(disks[0].clone()), 1, small).await;
    for disk in &disks[1..] {
        world.disk = Some(disk.clone());
        let at = world.add().await;
        world.join(at).await;
    }
    let leader = world.manager(world.leader().await).consensus.clone();
    if !world.manager(2).leads() {
        let last = world.manager(2).consensus.id();
        leader.transfer_leader(Some(last)).await.unwrap();
    }
    world.write("fast", 1).await;
    for (disk, millis) in disks.iter().zip(millis) {
        disk.slow_syncs(Duration::from_millis(millis));
    }
    world.switch.0.lock().unwrap().distance = Duration::from_millis(100);
    world
}

async fn survives_leader_loss(millis: [u64; 3]) {
    let mut world = slow_world(millis).await;
    world.write("slow", 1).await;
    let leader = world.leader().await;
    world.kill(leader).await;
    let survivor = world.managers.iter().flatten().next().unwrap();
    let mut leadership = survivor.consensus.leader();
    let dead = leadership.borrow().term;
    let elected = leadership.wait_for(|now| now.term > dead && now.leader.is_some());
    let elected = tokio::time::timeout(Duration::from_secs(60), elected).await;
    drop(elected.expect("a new leader"));
    world.write("first", 1).await;
    let term = leadership.borrow().term;
    for number in 1..=2 {
        world.write("later", number).await;
    }
    for manager in world.managers.iter().flatten() {
        let read = manager.consensus.read_index().await.unwrap();
        assert_eq!(read.state.get("later"), Some(2));
    }
    // One more election is allowed for a stall of the test machine.
    assert!(
        leadership.borrow().term <= term + 1,
        "the leader is unstable"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_is_elected_and_stays_on_slow_disks_and_links() {
    tokio::join!(
        survives_leader_loss([130, 130, 130]),
        survives_leader_loss([1_000, 1_000, 1_000]),
        survives_leader_loss([0, 1_000, 0]),
    );
}
