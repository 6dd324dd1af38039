//! Tests the ports between machines before a daemon listens on them.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;
use std::{fmt, io};

use anyhow::Context;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::time::timeout;

/// Long enough for three retransmissions of a SYN.
const TIMEOUT: Duration = Duration::from_secs(10);
const RESEND_INTERVAL: Duration = Duration::from_millis(250);
const PING: &[u8] = b"skep ping";
const PONG: &[u8] = b"skep pong";

#[derive(Serialize, Deserialize, Clone, Copy, Debug)]
pub enum Port {
    Tcp(SocketAddr),
    Udp(SocketAddr),
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => write!(f, "{address}/tcp"),
            Self::Udp(address) => write!(f, "{address}/udp"),
        }
    }
}

/// Returns the address that stands for all of the same family.
pub fn unspecified(like: SocketAddr) -> IpAddr {
    if like.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    }
}

/// Binds all ports, and returns the future that responds on them.
pub async fn listen(
    tcp: SocketAddr,
    udp: &[SocketAddr],
) -> anyhow::Result<impl Future<Output = ()> + use<>> {
    let failed = |port: Port| format!("cannot listen on {port}");
    let listener = TcpListener::bind(tcp)
        .await
        .with_context(|| failed(Port::Tcp(tcp)))?;
    let mut responders = Vec::new();
    for address in udp {
        let socket = UdpSocket::bind(address).await;
        responders.push(respond(
            socket.with_context(|| failed(Port::Udp(*address)))?,
        ));
    }

    let accept = async move {
        loop {
            drop(listener.accept().await);
        }
    };
    Ok(async move {
        tokio::select! {
            () = accept => {}
            _ = join_all(responders) => {}
        }
    })
}

async fn respond(socket: UdpSocket) {
    let mut buffer = [0; 16];
    loop {
        if let Ok((count, peer)) = socket.recv_from(&mut buffer).await
            && buffer[..count] == *PING
        {
            // The peer repeats its request.
            drop(socket.send_to(PONG, peer).await);
        }
    }
}

/// Returns each of `ports` that does not respond, with the cause.
pub async fn unreachable(ports: &[Port]) -> Vec<String> {
    let results = join_all(ports.iter().map(|port| async move {
        match timeout(TIMEOUT, reach(*port)).await {
            Ok(Ok(())) => None,
            Ok(Err(error)) => Some(format!("{port} ({})", error.kind())),
            Err(_) => Some(format!("{port} (no response)")),
        }
    }));
    results.await.into_iter().flatten().collect()
}

async fn reach(port: Port) -> io::Result<()> {
    let address = match port {
        Port::Tcp(address) => return TcpStream::connect(address).await.map(drop),
        Port::Udp(address) => address,
    };
    // From a random port, as VXLAN sends: a firewall must not take it for a reply.
    let socket = UdpSocket::bind((unspecified(address), 0)).await?;
    socket.connect(address).await?;
    loop {
        socket.send(PING).await?;
        if let Ok(received) = timeout(RESEND_INTERVAL, socket.recv(&mut [0; 16])).await {
            return received.map(drop);
        }
    }
}
