//! Builders of freshly created objects for tests. A test overrides the fields that it is about.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use skep_proto::cluster::{Authority, Cluster, ClusterSpec, JoinSecrets};
use skep_proto::ids::{ClusterId, NodeId, ServiceId, TaskId};
use skep_proto::login::Logins;
use skep_proto::node::{
    Availability, Node, NodeDescription, NodeSpec, NodeState, NodeStatus, Role,
};
use skep_proto::service::Service;
use skep_proto::spec::ServiceSpec;
use skep_proto::task::{Slot, Task, TaskState, TaskStatus};
use skep_proto::time::{ClusterTime, WallTime};

/// A cluster at a feature level, without a usable root CA.
pub fn cluster(feature_level: u32) -> Cluster {
    Cluster {
        id: ClusterId::new(1),
        version: 0,
        created: WallTime::default(),
        spec: ClusterSpec::default(),
        authority: Authority {
            certificate: Vec::new(),
            key: Vec::new(),
        },
        tokens: JoinSecrets {
            worker: [1; 16],
            manager: [2; 16],
        },
        feature_level,
        incarnation: 1,
        unlock: None,
        rotation: None,
        volume_moves: Vec::new(),
    }
}

/// A worker that is up.
pub fn node(id: NodeId) -> Node {
    Node {
        id,
        version: 0,
        created: WallTime::default(),
        spec: NodeSpec {
            name: String::new(),
            labels: BTreeMap::new(),
            role: Role::Worker,
            availability: Availability::Active,
        },
        description: NodeDescription::default(),
        address: IpAddr::from([192, 168, 0, 1]),
        status: NodeStatus {
            state: NodeState::Up,
            since: ClusterTime::ZERO,
            message: String::new(),
            paced: false,
        },
        number: 0,
        manager: None,
    }
}

/// A service that follows `spec`, at its first revision.
pub fn service(id: ServiceId, spec: ServiceSpec) -> Service {
    Service {
        id,
        version: 0,
        created: WallTime::default(),
        updated: WallTime::default(),
        templates: BTreeMap::from([(1, Arc::new(spec.task.clone()))]),
        spec: Arc::new(spec),
        revision: 1,
        template: 1,
        vips: BTreeMap::new(),
        ports: Vec::new(),
        removed: None,
        logins: Logins::default(),
        history: Vec::new(),
        update: None,
        moving: BTreeSet::new(),
        rebalance: None,
        scale_reason: String::new(),
        condition: None,
    }
}

/// A task of a service's first revision, in the first slot and without a node.
pub fn task(id: TaskId, service: ServiceId) -> Task {
    Task {
        id,
        version: 0,
        service,
        template: 1,
        slot: Slot::Replica(1),
        node: None,
        desired: TaskState::Running,
        status: TaskStatus::of(TaskState::New, WallTime::default()),
        created: ClusterTime::ZERO,
        start_at: None,
        lease_end: None,
        condition: None,
        attachments: Vec::new(),
    }
}
