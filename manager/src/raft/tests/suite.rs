//! Runs openraft's storage test suite against our log and state machine.

use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};

use super::*;
use crate::raft::log::tests::{SEGMENT, keys};
use crate::raft::log::{LogStore, lock};
use crate::raft::sim_disk::SimDisk;
use crate::raft::snapshot::SnapshotStore;
use crate::raft::types::Types;

struct Builder;

impl StoreBuilder<Types, LogStore, Machine<Numbers>, SimDisk> for Builder {
    async fn build(&self) -> Result<(SimDisk, LogStore, Machine<Numbers>), StorageError<Types>> {
        let disk = SimDisk::default();
        let store = SnapshotStore::open(disk.shared(), keys(&[7])).unwrap();
        let (published, _) = watch::channel(Published::default());
        let machine = Machine::open(store, published).unwrap();
        let log = LogStore::open(disk.shared(), lock(&disk).unwrap(), keys(&[7]), SEGMENT).unwrap();
        Ok((disk, log, machine))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn openrafts_suite_passes() {
    Suite::test_all(Builder).await.unwrap();
}
