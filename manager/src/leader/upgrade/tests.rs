//! A leader with the state of an old release.

use std::path::Path;

use skep_proto::ids::RaftId;
use skep_proto::level::MINIMUM;
use skep_proto::node::ManagerStatus;
use tokio::time::timeout;
use tonic::Code;

use super::*;
use crate::builders;
use crate::raft::{Config, Consensus, GrpcTransport, Lane, Target, TransportError};
use crate::rpc::errors;
use crate::state::State;

const LEADER: NodeId = NodeId::new(1);
const FOLLOWER: NodeId = NodeId::new(2);
const WORKER: NodeId = NodeId::new(3);
const OLD_LEVEL: u32 = 6;
const DEADLINE: Duration = Duration::from_secs(20);

fn old_node(id: NodeId) -> Change {
    let mut node = builders::node(id);
    node.description.hostname = format!("node-{}", id.bits());
    node.description.engine = "0.1.0".to_owned();
    node.description.level = OLD_LEVEL;
    if id != WORKER {
        node.spec.role = Role::Manager;
        node.manager = Some(ManagerStatus {
            raft: RaftId(id.bits().try_into().unwrap()),
            address: (node.address, 2377).into(),
        });
    }
    Change::PutNode(Arc::new(node))
}

/// Returns the store of a Raft group with one voter, whose state has these nodes.
async fn old_store(directory: &Path, nodes: &[NodeId]) -> (Consensus<State>, RaftStore) {
    let connect = |_: &Target, _: Lane| Err(TransportError::Unreachable("no peers".to_owned()));
    let transport = Arc::new(GrpcTransport::new(connect));
    let consensus = Consensus::open(Config::new(directory), transport)
        .await
        .unwrap();
    consensus.initialize("127.0.0.1:2377").await.unwrap();
    let mut leadership = consensus.leader();
    let elected = leadership.wait_for(|leadership| leadership.own);
    timeout(DEADLINE, elected).await.unwrap().unwrap();

    let mut changes = vec![Change::PutCluster(Arc::new(builders::cluster(OLD_LEVEL)))];
    changes.extend(nodes.iter().copied().map(old_node));
    let entry = Entry {
        changes,
        ..Entry::default()
    };
    let store = RaftStore::new(consensus.clone());
    assert!(store.propose(entry).await.unwrap().is_fully_applied());
    (consensus, store)
}

fn cluster_level(store: &RaftStore) -> u32 {
    store.stale().cluster().unwrap().feature_level
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_manager_upgrades_its_state_without_a_session() {
    let directory = tempfile::tempdir().unwrap();
    let (consensus, store) = old_store(directory.path(), &[LEADER, WORKER]).await;

    timeout(DEADLINE, run(&store, LEADER)).await.unwrap();
    assert_eq!(cluster_level(&store), KNOWN);
    assert!(store.stale().records_volumes());
    store.propose(Entry::default()).await.unwrap();
    consensus.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_are_refused_until_all_managers_are_upgraded() {
    let directory = tempfile::tempdir().unwrap();
    let (consensus, store) = old_store(directory.path(), &[LEADER, FOLLOWER, WORKER]).await;
    let node = |id| store.stale().node(id).unwrap().clone();

    let meanwhile = async {
        let mut changes = store.watch();
        let knows_itself = changes
            .wait_for(|published| published.state.node(LEADER).unwrap().description.level == KNOWN);
        drop(knows_itself.await.unwrap());

        let applied = store.stale().applied();
        let refusal = errors::not_committed(&store.propose(Entry::default()).await.unwrap_err());
        assert_eq!(refusal.code(), Code::Unavailable);
        assert!(
            refusal
                .message()
                .ends_with("0.4.0 or later: upgrade and start node-2 (0.1.0)"),
            "{refusal}"
        );
        record_release(&store, &node(WORKER), KNOWN, "0.5.0").await;
        assert_eq!(store.stale().applied(), applied, "nothing was written");

        record_release(&store, &node(FOLLOWER), MINIMUM - 1, "0.3.0").await;
        assert_eq!(level::upgrade(&store.stale()), None);
        record_release(&store, &node(FOLLOWER), MINIMUM, "0.4.0").await;
    };
    let both = async { tokio::join!(run(&store, LEADER), meanwhile) };
    timeout(DEADLINE, both).await.unwrap();

    assert_eq!(cluster_level(&store), MINIMUM);
    assert!(store.stale().records_volumes());
    store.propose(Entry::default()).await.unwrap();
    consensus.shutdown().await;
}
