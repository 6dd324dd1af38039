//! A token that becomes invalid while a call with it is still in progress.

use skep_harness::in_process::{SingleManager, request};
use skep_proto::channel::{AccessToken, Managers, RemoteChannel, connect_remote};
use skep_proto::ids::TokenId;
use skep_proto::token::secret_digest;
use skep_proto::wire::control_client::ControlClient;
use skep_proto::wire::tokens_client::TokensClient;
use skep_proto::wire::{self, WireId};
use tokio::sync::oneshot;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

type Codec = ProstCodec<wire::CreateNetworkRequest, wire::CreateNetworkAnswer>;

async fn administrator(manager: &SingleManager) -> AccessToken {
    let (id, secret) = (TokenId::new(rand::random()), rand::random::<[u8; 32]>());
    let message = wire::CreateTokenRequest {
        request: request(),
        id: id.to_bytes(),
        digest: secret_digest(&secret).0.to_vec(),
        spec: Some(wire::TokenSpec {
            name: "anna".into(),
            role: Some(wire::token_spec::Role::Admin(wire::AdminRole {})),
        }),
        ..Default::default()
    };
    let mut tokens = TokensClient::new(manager.manager.user_service());
    let made = tokens.create_token(message).await.expect("a token");
    let root_digest = made.into_inner().root_digest;
    AccessToken {
        root_digest: root_digest.try_into().expect("a digest"),
        id,
        secret,
    }
}

fn shown<T>(message: T, token: &AccessToken) -> Request<T> {
    let mut request = Request::new(message);
    let text = format!("Bearer {token}").parse().expect("a header");
    request.metadata_mut().insert("authorization", text);
    request
}

/// A call whose message comes when somebody says so.
async fn begun(
    channel: RemoteChannel,
    token: AccessToken,
    go_on: oneshot::Receiver<()>,
) -> Result<(), Status> {
    let message = wire::CreateNetworkRequest {
        request: request(),
        spec: Some(wire::NetworkSpec {
            name: "late".into(),
            ..Default::default()
        }),
    };
    let (sender, messages) = tokio::sync::mpsc::channel(1);
    tokio::spawn(async move {
        if go_on.await.is_ok() {
            drop(sender.send(message).await);
        }
    });
    let asked = shown(
        tokio_stream::wrappers::ReceiverStream::new(messages),
        &token,
    );
    let mut line = Grpc::new(channel);
    line.ready().await.expect("a connection");
    let path = PathAndQuery::from_static("/skep.v1.Control/CreateNetwork");
    line.client_streaming(asked, path, Codec::default())
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_call_changes_nothing_once_its_token_is_revoked() {
    let manager = SingleManager::found().await;
    for revoked in [false, true] {
        let token = administrator(&manager).await;
        let managers = Managers::new([manager.address.to_string()]);
        let channel = connect_remote(managers, token.root_digest).await;
        let channel = channel.expect("a connection");
        let (go_on, waiting) = oneshot::channel();
        let late = tokio::spawn(begun(channel.clone(), token, waiting));
        // What was sent on the same connection later is answered: the first call was let in.
        let mut control = ControlClient::new(channel);
        for _ in 0..3 {
            let nodes = shown(wire::ListNodesRequest::default(), &token);
            control.list_nodes(nodes).await.expect("an answer");
        }
        let mut tokens = TokensClient::new(manager.manager.user_service());
        if revoked {
            let removal = wire::RemoveTokenRequest {
                request: request(),
                reference: "anna".into(),
            };
            tokens.remove_token(removal).await.expect("it goes");
        }
        go_on.send(()).expect("somebody waits");
        let ended = late.await.expect("no panic");
        let mut user = manager.user();
        let networks = user
            .list_networks(wire::ListNetworksRequest::default())
            .await;
        let networks = networks.expect("networks").into_inner().networks;
        let late = networks
            .iter()
            .filter_map(|it| it.network.as_ref()?.spec.as_ref());
        let late = late.filter(|spec| spec.name == "late").count();
        if revoked {
            assert_eq!(ended.expect_err("refused").code(), Code::Unauthenticated);
            assert_eq!(late, 0);
        } else {
            ended.expect("a network");
            assert_eq!(late, 1);
            let removal = wire::RemoveNetworkRequest {
                request: request(),
                reference: "late".into(),
            };
            user.remove_network(removal).await.expect("it goes");
            let removal = wire::RemoveTokenRequest {
                request: request(),
                reference: "anna".into(),
            };
            tokens.remove_token(removal).await.expect("it goes");
        }
    }
}
