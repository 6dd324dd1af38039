//! Who may join a cluster that encrypts all traffic between nodes.

use skep_harness::in_process::{SingleManager, request};
use skep_proto::channel::{self, JoinToken, csr};
use skep_proto::level::KNOWN;
use skep_proto::wire;
use skep_proto::wire::ca_client::CaClient;
use skep_proto::wire::encryption_client::EncryptionClient;
use tonic::Status;

const PRIVATE: [u8; 4] = [172, 16, 0, 2];
const PUBLIC: [u8; 4] = [203, 0, 113, 2];

async fn join(manager: &SingleManager, address: [u8; 4], wireguard: bool) -> Result<(), Status> {
    let message = wire::JoinTokensRequest {
        request: request(),
        rotate: Vec::new(),
    };
    let tokens = manager.user().join_tokens(message).await?.into_inner();
    let token: JoinToken = tokens.worker.parse().expect("a token");
    let channel = channel::connect_pinned(manager.address, &token).await;
    let message = wire::JoinRequest {
        secret: token.secret.to_vec(),
        csr: csr::request().expect("a request").csr,
        hostname: "new".into(),
        address: Some(address.to_vec()),
        port: 2377,
        request: request(),
        level: KNOWN,
        wireguard,
        ..Default::default()
    };
    let mut ca = CaClient::new(channel.expect("a connection"));
    ca.join(message).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_machine_that_cannot_encrypt_is_refused_with_the_reason() {
    let manager = SingleManager::found().await;
    let message = wire::SetEncryptionRequest {
        request: request(),
        enabled: true,
    };
    let mut service = EncryptionClient::new(manager.manager.user_service());
    service.set_encryption(message).await.expect("the setting");

    let refused = join(&manager, PRIVATE, false).await.expect_err("a refusal");
    assert!(
        refused.message().contains("its kernel lacks WireGuard"),
        "{refused}"
    );
    assert_eq!(manager.manager.state().nodes().count(), 1);
    join(&manager, PRIVATE, true).await.expect("a new node");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_machine_with_a_public_address_joins_in_cleartext_only_on_request() {
    let manager = SingleManager::found().await;
    let refused = join(&manager, PUBLIC, false).await.expect_err("a refusal");
    assert!(refused.message().contains("--encrypt=false"), "{refused}");
    assert_eq!(manager.manager.state().nodes().count(), 1);

    let message = wire::SetEncryptionRequest {
        request: request(),
        enabled: false,
    };
    let mut service = EncryptionClient::new(manager.manager.user_service());
    service.set_encryption(message).await.expect("the setting");
    join(&manager, PUBLIC, false).await.expect("a new node");
}
