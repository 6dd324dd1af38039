//! The call with which a leader learns whether another manager can connect to it.

use std::net::SocketAddr;
use std::time::Duration;

use skep_proto::channel;
use skep_proto::wire;
use skep_proto::wire::reachability_client::ReachabilityClient;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::{Request, Response, Status};

use crate::leader::hand_over::ConnectBack;
use crate::peers::Peers;
use crate::raft_store::RaftStore;

/// Long enough for one retransmitted SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);
/// Timeout for the whole call.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// The follower's side. It stops after the TCP handshake, which the kernel answers however busy the leader is.
pub struct Reachability(pub RaftStore);

#[tonic::async_trait]
impl wire::reachability_server::Reachability for Reachability {
    async fn connect_back(
        &self,
        request: Request<wire::ConnectBackRequest>,
    ) -> Result<Response<wire::ConnectBackAnswer>, Status> {
        let (caller, state) = (channel::caller(&request)?.node, self.0.stale());
        let manager = state.node(caller).and_then(|node| node.manager.as_ref());
        let unknown = || Status::failed_precondition("the caller has no manager address");
        let address = manager.ok_or_else(unknown)?.address;
        drop(state);
        let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
        let connected = matches!(connected, Ok(Ok(_)));
        Ok(Response::new(wire::ConnectBackAnswer { connected }))
    }
}

/// Asks the manager at `follower` to connect to this one.
pub async fn request(peers: Peers, follower: SocketAddr) -> ConnectBack {
    let Ok(channel) = peers.manager(follower) else {
        return ConnectBack::NoResponse;
    };
    let mut client = ReachabilityClient::new(channel);
    match timeout(
        CALL_TIMEOUT,
        client.connect_back(wire::ConnectBackRequest {}),
    )
    .await
    {
        Ok(Ok(response)) if response.get_ref().connected => ConnectBack::Connected,
        Ok(Ok(_)) => ConnectBack::Failed,
        Ok(Err(_)) | Err(_) => ConnectBack::NoResponse,
    }
}
