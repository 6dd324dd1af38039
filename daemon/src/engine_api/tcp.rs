//! Serves the Docker Engine API over TCP, with mutual TLS.
//!
//! Each connection is relayed to the API through a socket pair. Ending the relay therefore also ends an exec or attach
//! session that has taken the connection over.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::Context;
use hyper::StatusCode;
use rustix::net::sockopt;
use skep_engine_api::{Access, EngineApi};
use skep_manager::remote::{CertificateAuth, CertifiedClient};
use skep_worker::resources::hostname;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, sink};
use tokio::net::{TcpListener, TcpStream, UnixStream};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tonic::{Code, Extensions, Status};

use crate::caller::Caller;
use crate::config::is_host_name;
use crate::listener::ACCEPT_RETRY;
use crate::node::Node;

/// The connections that are not authenticated yet. A further one replaces the oldest, so silent clients block nobody.
const MAX_PENDING: usize = 256;
/// The time for the handshake and the quorum read.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(20);
/// How long input is still read after the last output. Closing with unread input would reset the connection.
const LINGER: Duration = Duration::from_secs(2);
/// The silence after which the kernel probes a client. It also keeps an idle stream in NAT tables.
const KEEPALIVE: Duration = Duration::from_secs(60);

type TlsStream = tokio_rustls::server::TlsStream<TcpStream>;

/// An authenticated connection.
struct Admitted {
    stream: TlsStream,
    auth: CertificateAuth,
    client: CertifiedClient,
}

/// Serves `listener`. The server's certificate has `names` besides the machine's own.
pub async fn accept(listener: TcpListener, names: Vec<String>, api: EngineApi, node: Arc<Node>) {
    let (mut pending, mut connections) = (JoinSet::new(), JoinSet::new());
    let mut oldest_first: VecDeque<AbortHandle> = VecDeque::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => {
                    oldest_first.retain(|it| !it.is_finished());
                    if oldest_first.len() >= MAX_PENDING && let Some(oldest) = oldest_first.pop_front() {
                        oldest.abort();
                    }
                    let admission = admit(stream, names.clone(), node.clone());
                    oldest_first.push_back(pending.spawn(timeout(ADMISSION_TIMEOUT, admission)));
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot accept an Engine API connection");
                    tokio::time::sleep(ACCEPT_RETRY).await;
                }
            },
            Some(ended) = pending.join_next() => match ended {
                Ok(Ok(Ok(admitted))) => drop(connections.spawn(serve(admitted, api.clone()))),
                Ok(Ok(Err(error))) => tracing::debug!(error = format!("{error:#}"), "refused an Engine API connection"),
                _ => tracing::debug!("an Engine API client did not authenticate in time"),
            },
            Some(ended) = connections.join_next() => if let Ok(Err(error)) = ended {
                tracing::debug!(%error, "an Engine API connection failed");
            },
        }
    }
}

async fn admit(
    stream: TcpStream,
    mut names: Vec<String>,
    node: Arc<Node>,
) -> anyhow::Result<Admitted> {
    stream.set_nodelay(true)?;
    sockopt::set_socket_keepalive(&stream, true)?;
    sockopt::set_tcp_keepidle(&stream, KEEPALIVE)?;
    let from = stream.peer_addr()?.ip().to_canonical();
    let auth = node
        .certificate_auth()
        .await
        .context("only an unlocked manager can check certificates")?;
    names.push(stream.local_addr()?.ip().to_canonical().to_string());
    names.extend(
        [hostname(), "localhost".to_owned()]
            .into_iter()
            .filter(|it| is_host_name(it)),
    );
    let acceptor = TlsAcceptor::from(Arc::new(auth.server_config(names, SystemTime::now())?));
    let mut stream = acceptor.accept(stream).await.context(from)?;
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let certificate = chain.first().context("no client certificate")?;
    match auth.authenticate(certificate, from).await {
        Ok(client) => Ok(Admitted {
            stream,
            auth,
            client,
        }),
        Err(status) => {
            node.audit.refused(
                &format!("{}@{from}", crate::audit::ANONYMOUS),
                "client certificate",
            );
            drop(refuse(&mut stream, &status).await);
            anyhow::bail!("{from}: {}", status.message())
        }
    }
}

/// Responds to the first request with the reason, which a TLS alert could not carry.
async fn refuse(stream: &mut TlsStream, status: &Status) -> io::Result<()> {
    let code = match status.code() {
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::FORBIDDEN,
    };
    let body = serde_json::to_string(&BTreeMap::from([("message", status.message())]))?;
    let mut response = format!(
        "HTTP/1.1 {code}\r\nContent-Type: application/json\r\nContent-Length: {}\r\nConnection: close\r\n\r\n",
        body.len()
    );
    let mut method = [0; 4];
    stream.read_exact(&mut method).await?;
    if &method != b"HEAD" {
        response.push_str(&body);
    }
    stream.write_all(response.as_bytes()).await?;
    stream.shutdown().await?;
    timeout(LINGER, copy(stream, &mut sink())).await?.map(drop)
}

async fn serve(admitted: Admitted, api: EngineApi) -> io::Result<()> {
    let Admitted {
        stream,
        auth,
        client,
    } = admitted;
    let access = if client.is_admin {
        Access::Full
    } else {
        Access::Discovery
    };
    let mut identity = Extensions::new();
    identity.insert(Caller::named(&client.actor));
    let (near, far) = UnixStream::pair()?;
    let serving = if client.is_for_stacks {
        api.serve_stacks(far, identity)
    } else {
        api.serve(far, identity, access)
    };
    let served = async { tokio::join!(relay(stream, near), serving).0 };
    tokio::select! {
        biased;
        () = auth.until_invalid(&client) => Ok(()),
        relayed = served => relayed,
    }
}

/// Copies in both directions until the API has no more output.
async fn relay(client: TlsStream, mut api: UnixStream) -> io::Result<()> {
    let (mut from_client, mut to_client) = tokio::io::split(client);
    let (mut from_api, mut to_api) = api.split();
    let input = async {
        // Some clients end their input without a TLS alert, which is an error here, and still read.
        drop(copy(&mut from_client, &mut to_api).await);
        drop(to_api.shutdown().await);
        std::future::pending().await
    };
    // An API that leaves a request body unread resets the pair after its response.
    let copied = tokio::select! {
        copied = copy(&mut from_api, &mut to_client) => copied,
        never = input => never,
    };
    drop(api);
    to_client.shutdown().await?;
    drop(timeout(LINGER, copy(&mut from_client, &mut sink())).await);
    copied.map(drop)
}
