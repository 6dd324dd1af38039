//! Tests that every RPC has a remote access rule.

use std::collections::BTreeSet;

use skep_proto::token::DeployScope;
use skep_proto::wire;

use super::*;

/// Services that are not available remotely: they require a node certificate, or are served only on the daemon's local
/// socket. The join call has its own secret.
const INSIDE: &[&str] = &[
    "/skep.v1.Blobs/",
    "/skep.v1.Bridges/",
    "/skep.v1.Builds/Prune",
    "/skep.v1.Ca/",
    "/skep.v1.ContainerFiles/",
    "/skep.v1.Containers/",
    "/skep.v1.Dispatch/",
    "/skep.v1.Images/",
    "/skep.v1.Local/",
    "/skep.v1.Raft/",
    "/skep.v1.Reachability/",
    "/skep.v1.Standalone/",
    "/skep.v1.VolumeTransfer/",
    "/skep.v1.Volumes/",
    "/skep.v2.ContainerCounters/",
    "/skep.v2.IncomingVolumes/",
    "/skep.v2.LocalBackups/",
    "/skep.v2.NodeBackups/",
    "/skep.v2.NodeStandbyCopies/",
    "/skep.v2.NodeHistory/",
    "/skep.v2.NodeImages/",
    "/skep.v2.NodeProxy/",
    "/skep.v2.NodeTasks/",
    "/skep.v2.Witness/",
    "/skep.v2.NodeVolumes/",
    "/skep.v2.VolumeUsers/",
];

#[test]
fn every_rpc_has_a_permission_rule() {
    for call in wire::CALLS {
        let inside = INSIDE.iter().any(|service| call.starts_with(service));
        assert!(
            permission_of(call).is_some() != inside,
            "{call}: say in CALLS who may make this call from outside, or in INSIDE that its service is for \
             nodes alone"
        );
    }
    let known: BTreeSet<&str> = wire::CALLS.iter().copied().collect();
    for (call, _) in CALLS {
        assert!(known.contains(call), "{call} is in no schema");
    }
    let once: BTreeSet<&str> = CALLS.iter().map(|(call, _)| *call).collect();
    assert_eq!(once.len(), CALLS.len(), "a call stands twice");
}

#[test]
fn each_role_is_limited_to_its_rpcs() {
    let of = |role: &TokenRole| -> BTreeSet<&str> {
        let name = |call: &&'static str| call.rsplit('/').next().unwrap_or_default();
        let let_in = wire::CALLS.iter().filter(|call| may(role, call));
        let_in.map(name).collect()
    };
    let deploy = of(&TokenRole::Deploy(DeployScope::default()));
    let expected = [
        "AnonymousVolumes",
        "AdvanceRelease",
        "BeginRelease",
        "ListReleases",
        "ChangeRollout",
        "CheckChanges",
        "SubmitRelease",
        "GetNetwork",
        "GetService",
        "GetTask",
        "ListTasks",
        "Logs",
        "RollbackService",
        "UpdateService",
        "WatchService",
    ];
    assert_eq!(deploy, expected.into());
    let read = of(&TokenRole::Read);
    let changes = [
        "Create", "Update", "Remove", "Rotate", "Put", "Forget", "Change", "Drain",
    ];
    for call in &read {
        assert!(!changes.iter().any(|word| call.starts_with(word)), "{call}");
    }
    for call in ["Exec", "JoinTokens", "RollbackService"] {
        assert!(!read.contains(call), "{call}");
    }
    assert!(read.contains("ListNodes") && read.contains("Logs") && read.contains("Events"));
    assert_eq!(of(&TokenRole::Admin).len(), CALLS.len());
    for call in [
        "/skep.v1.Raft/Append",
        "/skep.v1.Ca/Join",
        "",
        "/skep.v1.Control/",
        "x",
    ] {
        assert!(!may(&TokenRole::Admin, call), "{call}");
    }
}

#[test]
fn calls_have_readable_names() {
    assert_eq!(words("/skep.v1.Control/ListNodes"), "list nodes");
    assert_eq!(words("Exec"), "exec");
}
