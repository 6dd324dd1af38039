//! Opens connections to cluster nodes, to a cluster that is being joined, and to the local daemon.

use std::error::Error as _;
use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use http::Uri;
use hyper_util::rt::TokioIo;
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use rustls::{AlertDescription, CertificateError, ClientConfig};
use tokio::io::AsyncBufReadExt;
use tokio::net::{TcpStream, ToSocketAddrs, UnixStream};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::transport::{Channel, Endpoint};
use tower::service_fn;

use super::identity::Identity;
use super::token::JoinToken;
use super::verify::ServerVerifier;
use super::{
    CONNECT_TIMEOUT, CONNECTION_WINDOW, KEEPALIVE, KEEPALIVE_TIMEOUT, MAX_FRAME_SIZE,
    STREAM_WINDOW, provider,
};
use crate::node::Role;

/// The server name that TLS requires. No certificate contains it.
const SERVER_NAME: &str = "node.skep.internal";

/// Why a connection failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ConnectError {
    /// A network error.
    #[error("cannot connect to {address}: {reason}")]
    Network {
        /// The remote address.
        address: String,
        /// The system's error.
        reason: String,
    },
    /// The connection attempt timed out.
    #[error("{address} did not answer within {} s; is it reachable from here?", CONNECT_TIMEOUT.as_secs())]
    Timeout {
        /// The remote address.
        address: String,
    },
    /// The peer is not the expected node.
    #[error("{address} is not the node that was expected: {reason}")]
    Foreign {
        /// The remote address.
        address: String,
        /// What is wrong with its certificate.
        reason: String,
    },
    /// The peer rejected our certificate.
    #[error("{address} refused this node's certificate: {reason}")]
    Refused {
        /// The remote address.
        address: String,
        /// The peer's reason.
        reason: String,
    },
    /// No daemon listens on the socket.
    #[error("cannot connect to the skep daemon at {}: {reason}", path.display())]
    Daemon {
        /// The socket.
        path: PathBuf,
        /// The system's error, and the next step.
        reason: String,
    },
}

/// Connects to a node of this cluster, which must have the `expected` role if one is given. The channel reconnects
/// automatically; dropping it closes the connection.
///
/// # Errors
/// Fails if the first connection cannot be established.
pub async fn connect(
    address: SocketAddr,
    expected: Option<Role>,
    identity: &Identity,
) -> Result<Channel, ConnectError> {
    let tls = node_connector(expected, identity).map_err(|error| foreign(&address, &error))?;
    connected(identity.route(address), tls).await
}

/// Like [`connect`], but connects on the first call, for peers that may be down. A peer that is silent for `silence` is
/// considered dead, and the next call reconnects.
///
/// # Errors
/// Fails if this node's certificate cannot be used.
pub fn connect_lazy(
    address: SocketAddr,
    expected: Option<Role>,
    identity: &Identity,
    silence: Duration,
) -> Result<Channel, ConnectError> {
    let tls = node_connector(expected, identity).map_err(|error| foreign(&address, &error))?;
    let address = identity.route(address);
    let dial = service_fn(move |_: Uri| dial(address, tls.clone()));
    let endpoint = keepalive_endpoint().keep_alive_timeout(silence);
    Ok(endpoint.connect_with_connector_lazy(dial))
}

/// Connects without a certificate to a manager of the token's cluster. Used only to join.
///
/// # Errors
/// Fails if the connection cannot be established, or the server's root does not match the token.
pub async fn connect_pinned(
    address: SocketAddr,
    token: &JoinToken,
) -> Result<Channel, ConnectError> {
    let tls = pinned_connector(token.root_digest).map_err(|error| foreign(&address, &error))?;
    connected(address, tls).await
}

/// Connects to the local daemon.
///
/// # Errors
/// Fails if no daemon listens at `path`.
pub async fn connect_unix(path: &Path) -> Result<Channel, ConnectError> {
    let path = path.to_owned();
    let refused = {
        let path = path.clone();
        move |reason: String| ConnectError::Daemon { path, reason }
    };
    let dial = service_fn(move |_: Uri| {
        let path = path.clone();
        async move { UnixStream::connect(path).await.map(TokioIo::new) }
    });
    let channel = endpoint().connect_with_connector(dial).await;
    channel.map_err(|error| {
        let causes = std::iter::successors(error.source(), |it| (*it).source());
        let mut kinds = causes.filter_map(|it| Some(it.downcast_ref::<io::Error>()?.kind()));
        let advice = if kinds.any(|it| it == io::ErrorKind::PermissionDenied) {
            "run the command as root, for example with sudo"
        } else {
            "is it running? Start it with \"skep daemon\""
        };
        refused(format!("{}; {advice}", innermost(&error)))
    })
}

/// Returns whether this machine has `address`. A dynamically assigned address may change after a reboot.
pub fn has_address(address: IpAddr) -> bool {
    let bound = UdpSocket::bind((address, 0));
    !bound.is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable)
}

/// Returns the root cause of a connection error, since the outer errors say little.
pub fn innermost(error: &tonic::transport::Error) -> String {
    let mut reason = error.to_string();
    let mut next = error.source();
    while let Some(inner) = next {
        reason = inner.to_string();
        next = inner.source();
    }
    reason
}

/// Returns an endpoint without keepalive. Its URI is never resolved, because the connector dials. On a local socket the
/// kernel reports a dead peer, and a slow daemon is waited for.
pub fn endpoint() -> Endpoint {
    let uri = Uri::from_static("http://node.skep.internal");
    Endpoint::from(uri)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(MAX_FRAME_SIZE)
}

fn node_connector(
    expected: Option<Role>,
    identity: &Identity,
) -> Result<TlsConnector, rustls::Error> {
    let config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(ServerVerifier::Node {
            ours: identity.clone(),
            role: expected,
        }))
        .with_client_cert_resolver(Arc::new(identity.clone()));
    Ok(connector(config))
}

pub(super) fn pinned_connector(root_digest: [u8; 32]) -> Result<TlsConnector, rustls::Error> {
    let config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(ServerVerifier::Root(root_digest)))
        .with_no_client_auth();
    Ok(connector(config))
}

fn connector(mut config: ClientConfig) -> TlsConnector {
    config.alpn_protocols = vec![b"h2".to_vec()];
    config.resumption = Resumption::disabled();
    TlsConnector::from(Arc::new(config))
}

/// Returns an endpoint with HTTP/2 keepalive.
pub(super) fn keepalive_endpoint() -> Endpoint {
    endpoint()
        .http2_keep_alive_interval(KEEPALIVE)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .keep_alive_while_idle(true)
}

async fn connected(address: SocketAddr, tls: TlsConnector) -> Result<Channel, ConnectError> {
    let dial = service_fn(move |_: Uri| dial(address, tls.clone()));
    let channel = keepalive_endpoint().connect_with_connector(dial).await;
    channel.map_err(|error| {
        let mut next = error.source();
        while let Some(inner) = next {
            if let Some(ours) = inner.downcast_ref::<ConnectError>() {
                return ours.clone();
            }
            next = inner.source();
        }
        ConnectError::Network {
            address: address.to_string(),
            reason: innermost(&error),
        }
    })
}

pub(super) async fn dial<A>(
    address: A,
    tls: TlsConnector,
) -> Result<TokioIo<TlsStream<TcpStream>>, ConnectError>
where
    A: ToSocketAddrs + fmt::Display,
{
    let connecting = async {
        let stream = TcpStream::connect(&address).await?;
        stream.set_nodelay(true)?;
        let name = ServerName::try_from(SERVER_NAME).map_err(io::Error::other)?;
        let mut stream = tls.connect(name, stream).await?;
        // In TLS 1.3 the client finishes before the server has checked its certificate. The server sends first in
        // HTTP/2, so its first bytes or its alert show whether the certificate was accepted.
        if stream.fill_buf().await?.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(stream)
    };
    match timeout(CONNECT_TIMEOUT, connecting).await {
        Ok(Ok(stream)) => Ok(TokioIo::new(stream)),
        Ok(Err(error)) => Err(explained(&address, &error)),
        Err(_) => Err(ConnectError::Timeout {
            address: address.to_string(),
        }),
    }
}

fn explained(address: &impl fmt::Display, error: &io::Error) -> ConnectError {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref());
    match inner {
        Some(rustls::Error::AlertReceived(alert)) => ConnectError::Refused {
            address: address.to_string(),
            reason: refusal(*alert),
        },
        Some(error) => foreign(address, error),
        None => ConnectError::Network {
            address: address.to_string(),
            reason: error.to_string(),
        },
    }
}

/// Explains a TLS alert about our certificate.
fn refusal(alert: AlertDescription) -> String {
    match alert {
        AlertDescription::CertificateExpired => "by its clock the certificate has expired or is not yet valid; compare the clocks of both machines, and if \
         this one is correct, check this node's log"
            .to_owned(),
        alert => format!("{alert:?}; it belongs to another cluster, or this node was removed"),
    }
}

fn foreign(address: &impl fmt::Display, error: &rustls::Error) -> ConnectError {
    use CertificateError as CertError;
    let reason = match error {
        rustls::Error::InvalidCertificate(CertError::UnknownIssuer | CertError::BadSignature) => {
            "its certificate was signed by another cluster's authority".to_owned()
        }
        rustls::Error::InvalidCertificate(
            CertError::Expired
            | CertError::ExpiredContext { .. }
            | CertError::NotValidYet
            | CertError::NotValidYetContext { .. },
        ) => format!("{error}; compare the clocks of both machines"),
        rustls::Error::InvalidCertificate(CertError::Other(reason)) => reason.0.to_string(),
        _ => error.to_string(),
    };
    ConnectError::Foreign {
        address: address.to_string(),
        reason,
    }
}
