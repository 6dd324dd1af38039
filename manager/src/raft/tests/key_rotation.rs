//! Rotating the unlock key rotates the key of the log and snapshots, and retires the old one.

use openraft::storage::RaftLogStorage;
use skep_proto::unlock::{Autolock, UnlockKey};

use super::*;
use crate::raft::key_rotation::{OldKeyUse, drop_old_keys};
use crate::raft::log::tests::{SEGMENT, append, entry, last, opens};
use crate::raft::seal::Key;
use crate::raft::snapshot::SnapshotStore;
use crate::raft::types::{LogId, SnapshotMeta, StoredMembership, Vote};

fn locked(version: u8) -> Autolock {
    Autolock {
        key: Some(UnlockKey::new([version; 32])),
        version: version.into(),
    }
}

fn newest(vault: &Vault) -> Key {
    vault.log_keys().borrow()[0].clone()
}

/// Whether `key` opens anything that is on `disk`.
fn reads(disk: &SimDisk, key: &Key) -> bool {
    // As it is at one moment.
    let disk = disk.edited("key", |_| {});
    let alone = watch::channel(vec![key.clone()]).1;
    let snapshots = SnapshotStore::open(disk.shared(), alone).unwrap();
    opens(&disk, key) || snapshots.current().is_ok_and(|it| it.is_some())
}

/// Waits until there is one key alone.
async fn forgets(vault: &Vault) {
    let mut keys = vault.log_keys();
    let alone = keys.wait_for(|keys| keys.len() == 1);
    let alone = tokio::time::timeout(Duration::from_secs(30), alone).await;
    alone.expect("the former one is still needed").unwrap();
}

/// A manager alone, on `disk`.
async fn single_manager(disk: &SimDisk, vault: &Vault) -> World {
    let dir = tempfile::tempdir().unwrap();
    let config = Config {
        vault: Some(vault.clone()),
        segment_len: 64 << 10,
        snapshot_each: 40,
        kept_entries: 20,
        ..Config::new(dir.path())
    };
    let switch = Switch::default();
    let port = SwitchPort {
        switch: switch.clone(),
        from: Arc::default(),
    };
    let threads = Threads::start().unwrap();
    let opened = Consensus::open_on(config, disk.shared(), Arc::new(port), threads).await;
    let consensus = opened.unwrap();
    World {
        switch,
        managers: vec![Some(Manager { dir, consensus })],
        config: |config| config,
        disk: None,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unlock_key_rotation_retires_the_old_log_key() {
    let disk = SimDisk::default();
    let vault = Vault::open_on(disk.shared(), true, &Autolock::default()).unwrap();
    let world = single_manager(&disk, &vault).await;
    let only = &world.manager(0).consensus;
    only.initialize("alone").await.unwrap();
    for number in 0..100 {
        world.write(&format!("n{number}"), number).await;
    }
    let former = newest(&vault);
    assert!(reads(&disk, &former));
    vault.follow(&locked(1)).unwrap();
    let writes = async {
        loop {
            world.write("meanwhile", 1).await;
        }
    };
    tokio::select! {
        () = forgets(&vault) => {}
        () = writes => {}
    }
    assert!(!reads(&disk, &former));

    // What a power cut interrupts goes on at the next start, with nothing to write.
    let former = newest(&vault);
    vault.follow(&locked(2)).unwrap();
    let disk = disk.crash(1);
    let vault = Vault::open_on(disk.shared(), false, &locked(2)).unwrap();
    assert!(reads(&disk, &former));
    let world = single_manager(&disk, &vault).await;
    forgets(&vault).await;
    assert!(!reads(&disk, &former));
    world.manager(0).consensus.shutdown().await;

    let disk = disk.crash(2);
    let vault = Vault::open_on(disk.shared(), false, &locked(2)).unwrap();
    let world = single_manager(&disk, &vault).await;
    world.wait_states(|state| state.len() == 101).await;
}

/// What a manager has on its disk.
struct Stores {
    vault: Vault,
    log: LogStore,
    snapshots: Arc<SnapshotStore>,
}

impl Stores {
    fn open(disk: &SimDisk, vault: Vault) -> Self {
        let lock = log::lock(disk).unwrap();
        let snapshots = SnapshotStore::open(disk.shared(), vault.log_keys()).unwrap();
        let log = LogStore::open(disk.shared(), lock, vault.log_keys(), SEGMENT).unwrap();
        Self {
            vault,
            log,
            snapshots,
        }
    }

    /// An entry that is on the disk.
    async fn append(&mut self, index: u64) -> io::Result<()> {
        let flushed = append(&mut self.log, vec![entry(1, index, 3000)]).await;
        flushed.await.map_err(io::Error::other)?
    }

    /// A snapshot up to `index`, and a log without what it covers.
    async fn cover(&mut self, index: u64) -> io::Result<()> {
        let upto = LogId::new_term_index(1, index);
        let meta = SnapshotMeta {
            last_log_id: Some(upto),
            last_membership: StoredMembership::default(),
        };
        let mut snapshot = self.snapshots.begin(&meta)?.finish()?;
        self.snapshots.adopt(&meta, &mut snapshot)?;
        self.log.purge(upto).await
    }

    /// All of a change of keys; `acknowledged` is the last entry that must be there afterwards.
    async fn renew(&mut self, acknowledged: &mut u64) -> io::Result<()> {
        self.vault.follow(&locked(1))?;
        self.log.renew();
        for index in 10..14 {
            self.append(index).await?;
            *acknowledged = index;
        }
        self.cover(13).await?;
        let deadline = Instant::now() + Duration::from_secs(10);
        for term in 2.. {
            if let OldKeyUse::Nothing = drop_old_keys(&self.log, &self.snapshots, &self.vault, 1)? {
                break;
            }
            assert!(Instant::now() < deadline, "it is still needed");
            self.log.save_vote(&Vote::new(term, 1)).await?;
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        self.append(14).await?;
        *acknowledged = 14;
        Ok(())
    }
}

#[tokio::test]
async fn crash_at_any_operation_of_a_renewal_loses_nothing() {
    for fail_after in 0..400 {
        let disk = SimDisk::default();
        let vault = Vault::open_on(disk.shared(), true, &Autolock::default()).unwrap();
        let former = newest(&vault);
        let mut stores = Stores::open(&disk, vault);
        for index in 0..10 {
            stores.append(index).await.unwrap();
        }
        stores.cover(5).await.unwrap();
        let mut acknowledged = 9;
        disk.die_after(fail_after);
        let renewed = stores.renew(&mut acknowledged).await.is_ok();
        drop(stores);
        for seed in 0..4 {
            let after = disk.crash(seed);
            // Where the key file is still the open one, it begins again.
            let vault = Vault::open_on(after.shared(), false, &locked(1)).unwrap();
            let mut stores = Stores::open(&after, vault);
            let (covers, _) = stores.snapshots.current().unwrap().unwrap();
            let state = stores.log.get_log_state().await.unwrap();
            assert!(state.last_purged_log_id <= covers.last_log_id, "a hole");
            let last = last(&mut stores.log).await.max(covers.last_log_id);
            let there = last.map(|id| id.index) >= Some(acknowledged);
            assert!(
                there,
                "fuse {fail_after}, seed {seed}: {last:?} of {acknowledged}"
            );
            drop(stores);
            assert!(!renewed || !reads(&after, &former));
        }
        if renewed {
            return;
        }
    }
    panic!("it never came to its end");
}
