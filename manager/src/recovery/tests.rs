//! Backups round-trip or are rejected, and the survivor becomes the only manager.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use skep_proto::cluster::{Authority, Cluster, ClusterSpec, JoinSecrets};
use skep_proto::drill::{Drill, DrillKind, START_DELAY};
use skep_proto::ids::{ClusterId, DrillId, NodeId, RaftId};
use skep_proto::level::KNOWN;
use skep_proto::node::{
    Availability, ManagerStatus, Node, NodeDescription, NodeSpec, NodeState, NodeStatus, Role,
};
use skep_proto::time::{ClusterTime, WallTime};
use skep_proto::unlock::Autolock;

use super::{Backup, BackupError, Survivor, force, remove_staging, restore};
use crate::raft::{Config, Consensus, Published, Vault, has_log};
use crate::state::{Change, Entry, State, VolumeOperation};

const FIRST: NodeId = NodeId::new(1);
const SECOND: NodeId = NodeId::new(2);
const WORKER: NodeId = NodeId::new(3);
const NEW: NodeId = NodeId::new(9);

fn address(last: u8) -> SocketAddr {
    SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 9, 0, last)), 2377)
}

fn node(id: NodeId, role: Role, last: u8) -> Arc<Node> {
    let manager = (role == Role::Manager).then(|| ManagerStatus {
        raft: RaftId(u64::from(last)),
        address: address(last),
    });
    Arc::new(Node {
        id,
        version: 0,
        created: WallTime::default(),
        spec: NodeSpec {
            name: String::new(),
            labels: Default::default(),
            role,
            availability: Availability::Active,
        },
        description: NodeDescription::default(),
        address: address(last).ip(),
        status: NodeStatus {
            state: NodeState::Up,
            since: ClusterTime::ZERO,
            message: String::new(),
            paced: false,
        },
        number: u16::from(last),
        manager,
    })
}

fn entry() -> Entry {
    let cluster = Cluster {
        id: ClusterId::new(5),
        version: 0,
        created: WallTime::default(),
        spec: ClusterSpec::default(),
        authority: Authority {
            certificate: vec![1],
            key: vec![2],
        },
        tokens: JoinSecrets {
            worker: [3; 16],
            manager: [4; 16],
        },
        feature_level: 1,
        incarnation: 4,
        unlock: None,
        rotation: None,
        volume_moves: Vec::new(),
    };
    let nodes = [
        node(FIRST, Role::Manager, 1),
        node(SECOND, Role::Manager, 2),
        node(WORKER, Role::Worker, 3),
    ];
    let mut changes = vec![Change::PutCluster(Arc::new(cluster))];
    changes.extend(nodes.map(Change::PutNode));
    Entry {
        changes,
        ..Entry::default()
    }
}

fn backup() -> Backup {
    let mut state = State::default();
    assert!(state.apply(40, &entry()).dropped.is_empty());
    Backup::new(Published { state, applied: 40 })
}

fn bytes(backup: &Backup) -> Vec<u8> {
    let mut bytes = Vec::new();
    backup.write(&mut bytes).unwrap();
    bytes
}

fn survivor(node: Arc<Node>) -> Survivor {
    Survivor {
        node,
        raft: RaftId(90),
        address: address(9),
        images: Vec::new(),
        removed: Vec::new(),
        asked: "test",
    }
}

fn roles(state: &State) -> Vec<(NodeId, Role, Option<RaftId>)> {
    let role = |node: &Arc<Node>| {
        (
            node.id,
            node.spec.role,
            node.manager.as_ref().map(|it| it.raft),
        )
    };
    state.nodes().map(role).collect()
}

#[test]
fn a_backup_reads_back_equal() {
    let made = backup();
    let read = Backup::read(&mut bytes(&made).as_slice()).unwrap();
    assert_eq!(read.published.state, made.published.state);
    assert_eq!(read.content(), made.content());
    assert_eq!(read.content().revision, 40);
    assert_eq!(read.content().nodes, 3);
    assert_eq!(read.cluster().unwrap().id, ClusterId::new(5));
}

#[test]
fn a_backup_that_is_cut_or_altered_anywhere_is_refused() {
    let whole = bytes(&backup());
    for len in 0..whole.len() {
        let read = Backup::read(&mut whole.get(..len).unwrap());
        assert!(read.is_err(), "cut at {len} of {}", whole.len());
    }
    for at in 0..whole.len() {
        let mut altered = whole.clone();
        if let Some(byte) = altered.get_mut(at) {
            *byte ^= 0x41;
        }
        assert!(Backup::read(&mut altered.as_slice()).is_err(), "byte {at}");
    }
    let mut longer = whole.clone();
    longer.push(0);
    let refused = Backup::read(&mut longer.as_slice()).unwrap_err();
    assert!(matches!(refused, BackupError::Damaged(_)), "{refused}");
}

#[test]
fn an_invalid_or_newer_backup_is_reported() {
    let refused = Backup::read(&mut b"PK nonsense of some length".as_slice()).unwrap_err();
    assert!(matches!(refused, BackupError::Foreign), "{refused}");
    let mut newer = bytes(&backup());
    if let Some(version) = newer.get_mut(8) {
        *version = 7;
    }
    let refused = Backup::read(&mut newer.as_slice()).unwrap_err();
    assert!(matches!(refused, BackupError::Version(7)), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_node_restores_a_backup_as_the_only_manager() {
    let home = tempfile::tempdir().unwrap();
    let directory = home.path().join("manager");
    let new = node(NEW, Role::Worker, 9);
    restore(&directory, backup(), survivor(new)).await.unwrap();
    let restored: Published<State> = Consensus::salvage(Config::new(&directory)).await.unwrap();
    // Revisions 41 and up happened after the backup, or after an earlier restore of it.
    for lost in [41, restored.applied - 1] {
        assert!(restored.state.lost_in_restore(lost), "{lost}");
    }
    for kept in [0, restored.applied] {
        assert!(!restored.state.lost_in_restore(kept), "{kept}");
    }
    assert!(restored.state.cluster().unwrap().incarnation > 4);
    assert_eq!(
        roles(&restored.state),
        [
            (FIRST, Role::Worker, None),
            (SECOND, Role::Worker, None),
            (WORKER, Role::Worker, None),
            (NEW, Role::Manager, Some(RaftId(90))),
        ]
    );
    let again = restore(&directory, backup(), survivor(node(NEW, Role::Worker, 9))).await;
    assert!(again.is_err(), "nothing is written over");
}

#[test]
fn the_later_of_two_restores_of_one_backup_wins() {
    let before = backup().published.state;
    let incarnation = |at| {
        let new = survivor(node(NEW, Role::Worker, 9));
        let entry = new
            .entry(&before, WallTime::from_unix_millis(at), secrets())
            .unwrap();
        let mut state = before.clone();
        assert!(state.apply(41, &entry).dropped.is_empty());
        state.cluster().unwrap().incarnation
    };
    assert!(incarnation(2000) > incarnation(1000));
    assert_eq!(incarnation(0), 5, "the clock is not set");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_cancels_an_active_drill() {
    let home = tempfile::tempdir().unwrap();
    let directory = home.path().join("manager");
    let mut state = backup().published.state;
    let id = DrillId::new(7);
    let drill = Drill {
        id,
        version: 0,
        kind: DrillKind::Link,
        node: WORKER,
        task: None,
        fill: None,
        target: "worker".into(),
        by: "anna@first".into(),
        begun: WallTime::default(),
        begun_at: ClusterTime::ZERO,
        fuse: START_DELAY,
        lasts: Duration::from_secs(15),
        lease: Duration::from_secs(60),
        services: Vec::new(),
        obeyed: None,
        end: None,
    };
    let begun = Entry {
        changes: vec![Change::PutDrill(Arc::new(drill))],
        ..Entry::default()
    };
    assert!(state.apply(41, &begun).dropped.is_empty());
    assert!(state.drill_of(WORKER, state.time()).is_some());
    let backup = Backup::new(Published { state, applied: 41 });
    let new = survivor(node(NEW, Role::Worker, 9));
    restore(&directory, backup, new).await.unwrap();
    let restored: Published<State> = Consensus::salvage(Config::new(&directory)).await.unwrap();
    let state = restored.state;
    assert_eq!(state.drill_of(WORKER, state.time()), None);
    let end = state.drill(id).unwrap().end.as_ref().unwrap();
    assert_eq!(end.verdict, "stopped");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn force_new_cluster_keeps_all_state() {
    let home = tempfile::tempdir().unwrap();
    let directory = home.path().join("manager");
    let first = node(FIRST, Role::Manager, 1);
    restore(&directory, backup(), survivor(node(NEW, Role::Worker, 9)))
        .await
        .unwrap();
    // A try that was cut short before.
    std::fs::create_dir(home.path().join("manager.next")).unwrap();
    std::fs::write(home.path().join("manager.next/lock"), "").unwrap();

    let vault = Vault::open(&directory, &Autolock::default()).unwrap();
    let unknown = force(&directory, &vault, (NodeId::new(99), address(1))).await;
    assert!(unknown.unwrap_err().to_string().contains("not known"));
    force(&directory, &vault, (FIRST, address(1)))
        .await
        .unwrap();
    assert!(
        has_log(&directory).unwrap(),
        "a daemon that is killed now would take its log for lost"
    );
    let forced: Published<State> = Consensus::salvage(Config::new(&directory)).await.unwrap();
    assert!(forced.state.lost_in_restore(42));
    assert!(forced.state.cluster().unwrap().incarnation > 5);
    let managers = forced.state.nodes().filter(|node| node.manager.is_some());
    assert_eq!(managers.map(|node| node.id).collect::<Vec<_>>(), [first.id]);
    remove_staging(&directory).unwrap();
    assert!(!home.path().join("manager.next").exists());
}

#[test]
fn a_backup_without_volume_records_gets_them_before_any_task_starts() {
    let mut state = State::default();
    state.apply(40, &entry());
    let restore =
        survivor(node(NEW, Role::Manager, 9)).entry(&state, WallTime::default(), secrets());
    assert!(state.apply(41, &restore.unwrap()).is_fully_applied());
    let restore = state.volume_restore().unwrap();
    assert!(restore.holds_all && restore.pending.contains(&WORKER));
}

#[test]
fn recovery_raises_the_level_whatever_the_state_says_of_the_survivor() {
    for level in 1..=KNOWN {
        let mut state = State::default();
        state.apply(40, &entry());
        let cluster = Cluster {
            feature_level: level,
            ..Cluster::clone(state.cluster().unwrap())
        };
        let raise = Entry {
            changes: vec![Change::PutCluster(Arc::new(cluster))],
            ..Entry::default()
        };
        let records = (level >= 7).then_some(VolumeOperation::Enable(None).into());
        state.apply(41, &raise.with(Vec::from_iter(records)));

        let recovery = survivor(state.node(FIRST).unwrap().clone()).entry(
            &state,
            WallTime::default(),
            secrets(),
        );
        assert!(state.apply(42, &recovery.unwrap()).is_fully_applied());
        assert_eq!(state.cluster().unwrap().feature_level, KNOWN, "{level}");
        assert_eq!(crate::plan::level::check(&state), Ok(()), "{level}");
    }
}

fn secrets() -> skep_proto::cluster::JoinSecrets {
    skep_proto::cluster::JoinSecrets {
        worker: [91; 16],
        manager: [92; 16],
    }
}

#[test]
fn a_recovery_revives_no_token_that_may_have_been_revoked() {
    use skep_proto::token::{StoredToken, Token, TokenRole, TokenSpec};

    let id = skep_proto::ids::TokenId::new(1);
    let token = Token {
        id,
        version: 0,
        created: WallTime::default(),
        by: String::new(),
        expires: None,
        spec: TokenSpec {
            name: "leaver".to_owned(),
            role: TokenRole::Admin,
        },
    };
    let digest = skep_proto::image::Digest([1; 32]);
    let mut first = entry();
    first
        .changes
        .push(Change::PutToken(Arc::new(StoredToken { token, digest })));
    let mut state = State::default();
    state.apply(40, &first);

    let recover = |state: &mut State, node: Arc<Node>, secrets| {
        let entry = survivor(node).entry(state, WallTime::default(), secrets);
        let index = state.applied() + 1;
        assert!(state.apply(index, &entry.unwrap()).is_fully_applied());
    };
    recover(&mut state, node(NEW, Role::Manager, 9), secrets());
    assert!(state.is_suspended(id));
    assert_eq!(state.cluster().unwrap().tokens, secrets());
    let applied = state.applied();
    let stored = bytes(&Backup::new(crate::raft::Published {
        state: state.clone(),
        applied,
    }));
    let read = Backup::read(&mut stored.as_slice()).unwrap();
    assert!(read.published.state.is_suspended(id));

    // The only manager knows of every revocation.
    let readmit = vec![crate::state::Change::SetSuspended(id, false)];
    state.apply(applied + 1, &Entry::new(readmit));
    let own = state.node(NEW).unwrap().clone();
    let mut others = secrets();
    others.worker = [93; 16];
    recover(&mut state, own, others);
    assert!(!state.is_suspended(id));
    assert_eq!(state.cluster().unwrap().tokens, secrets());
}
