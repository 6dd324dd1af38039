//! The feature levels of a cluster, and of the nodes that join it.

use skep_harness::in_process::{SingleManager, request, until};
use skep_proto::channel::{self, JoinToken, csr};
use skep_proto::file::FileSpec;
use skep_proto::level::{KNOWN, MINIMUM, MINIMUM_VERSION};
use skep_proto::wire;
use skep_proto::wire::ca_client::CaClient;
use tonic::{Code, Status};

async fn secret(manager: &SingleManager) -> Result<(), Status> {
    let spec = FileSpec {
        name: "key".into(),
        labels: Default::default(),
        template: false,
    };
    let message = wire::CreateFileRequest {
        request: request(),
        kind: wire::FileKind::Secret.into(),
        spec: Some(wire::FileSpec::from(&spec)),
        content: b"open sesame".to_vec(),
    };
    manager.user().create_file(message).await.map(drop)
}

/// A join with the token of managers or workers, by a release that supports `level`.
async fn join(manager: &SingleManager, as_manager: bool, level: u32) -> Result<(), Status> {
    let req = wire::JoinTokensRequest {
        request: request(),
        rotate: Vec::new(),
    };
    let tokens = manager.user().join_tokens(req).await?.into_inner();
    let token = if as_manager {
        tokens.manager
    } else {
        tokens.worker
    };
    let token: JoinToken = token.parse().expect("a token");
    let channel = channel::connect_pinned(manager.address, &token).await;
    let message = wire::JoinRequest {
        secret: token.secret.to_vec(),
        csr: csr::request().expect("a request").csr,
        hostname: "old".into(),
        port: 2377,
        level,
        request: request(),
        ..Default::default()
    };
    let mut ca = CaClient::new(channel.expect("a connection"));
    ca.join(message).await.map(drop)
}

async fn until_level_is_known(manager: &SingleManager) {
    until("the level is raised", async || {
        let cluster = manager.manager.state().cluster().cloned();
        cluster.is_some_and(|cluster| cluster.feature_level == KNOWN)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lone_manager_raises_an_old_level_and_then_accepts_changes() {
    let manager = SingleManager::found_at(1).await.restart().await;

    until_level_is_known(&manager).await;

    secret(&manager).await.expect("a secret");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_release_joins_only_as_a_worker_and_an_older_one_not_at_all() {
    let manager = SingleManager::found().await;
    let upgrade = format!("upgrade it to skep {MINIMUM_VERSION} or later");

    for (as_manager, level, reason) in [
        (false, 0, &*upgrade),
        (false, MINIMUM - 1, &upgrade),
        (true, MINIMUM - 1, &upgrade),
        (true, MINIMUM, "it can be a worker"),
    ] {
        let refused = join(&manager, as_manager, level).await;
        let refused = refused.expect_err("a refusal");
        assert_eq!(refused.code(), Code::FailedPrecondition);
        assert!(refused.message().contains(reason), "{level}: {refused}");
    }
    assert_eq!(manager.manager.state().nodes().count(), 1);

    join(&manager, false, MINIMUM).await.expect("a worker");
}
