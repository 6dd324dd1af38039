//! Upgrading the managers of a cluster from an earlier release to this one.

use skep_harness::in_process::{SingleManager, request, until};
use skep_proto::channel::{self, JoinToken, csr};
use skep_proto::file::FileSpec;
use skep_proto::ids::TokenId;
use skep_proto::level::{FIRST, Feature, KNOWN};
use skep_proto::wire::ca_client::CaClient;
use skep_proto::wire::tokens_client::TokensClient;
use skep_proto::wire::{self, WireId};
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

async fn autolock(manager: &SingleManager) -> Result<(), Status> {
    let message = wire::UpdateClusterRequest {
        request: request(),
        autolock: Some(true),
        ..Default::default()
    };
    manager.user().update_cluster(message).await.map(drop)
}

async fn encrypted_network(manager: &SingleManager) -> Result<(), Status> {
    let spec = wire::NetworkSpec {
        encrypted: true,
        ..(&skep_harness::builders::network_spec("secret")).into()
    };
    let message = wire::CreateNetworkRequest {
        request: request(),
        spec: Some(spec),
    };
    manager.user().create_network(message).await.map(drop)
}

/// A join with the token of managers or workers, by a release that says no level.
async fn old_joins(manager: &SingleManager, as_manager: bool) -> Result<(), Status> {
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
        request: request(),
        ..Default::default()
    };
    let mut ca = CaClient::new(channel.expect("a connection"));
    ca.join(message).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn new_features_are_refused_until_all_managers_support_them() {
    let manager = SingleManager::found_at(FIRST).await;
    let refused = secret(&manager).await.expect_err("no secret yet");
    assert_eq!(refused.code(), Code::FailedPrecondition);
    let why = refused.message();
    assert!(
        why.contains("manager (not heard of yet) run a release"),
        "{why}"
    );
    let refused = autolock(&manager)
        .await
        .expect_err("no locked managers yet");
    assert_eq!(refused.code(), Code::FailedPrecondition);
    let refused = encrypted_network(&manager).await.expect_err("too early");
    assert!(
        refused.message().contains("need feature level 6"),
        "{refused}"
    );
    // Its own worker tells which release it is.
    let _worker = manager.at_home().await;
    let level = || {
        let cluster = manager.manager.state().cluster().cloned();
        cluster.is_some_and(|it| it.feature_level == KNOWN)
    };
    until("the level is raised", async || level()).await;
    secret(&manager).await.expect("a secret");
    autolock(&manager).await.expect("locked managers");
    let refused = encrypted_network(&manager).await.expect_err("no WireGuard");
    assert!(refused.message().starts_with("no node can"), "{refused}");
    let refused = old_joins(&manager, true)
        .await
        .expect_err("no manager of before");
    assert_eq!(refused.code(), Code::FailedPrecondition);
    let why = refused.message();
    assert!(
        why.contains("supports at most 1: it can be a worker"),
        "{why}"
    );
    old_joins(&manager, false)
        .await
        .expect("an existing worker");
}

async fn deploy_token(manager: &SingleManager, name: &str, jobs: bool) -> Result<(), Status> {
    let bounds = wire::DeployRole {
        services: vec!["web".into()],
        images: vec!["registry.example.com/web".into()],
        replicas: None,
        jobs,
    };
    let message = wire::CreateTokenRequest {
        request: request(),
        id: TokenId::new(rand::random()).to_bytes(),
        digest: vec![1; 32],
        spec: Some(wire::TokenSpec {
            name: name.into(),
            role: Some(wire::token_spec::Role::Deploy(bounds)),
        }),
        lasts_ms: None,
    };
    let mut tokens = TokensClient::new(manager.manager.user_service());
    tokens.create_token(message).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn token_permissions_require_support_from_all_managers() {
    let manager = SingleManager::found_at(Feature::JobsBefore.level() - 1).await;
    deploy_token(&manager, "ci", false).await.expect("a token");
    let refused = deploy_token(&manager, "jobs", true).await;
    let refused = refused.expect_err("not all know jobs before updates");
    assert_eq!(refused.code(), Code::FailedPrecondition);
}
