//! Accepts the connections of clients, and limits their number and their idle time.

use std::io;
use std::net::IpAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use rustls::ServerConfig;
use rustls::crypto::aws_lc_rs;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, copy, sink};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;

use crate::backend::BUFFER_BYTES;
use crate::context::Context;
use crate::headers::Peer;
use crate::proxy_protocol;
use crate::query::{BodyLength, Encoded};
use crate::request::Client;
use crate::socket::configure;
use crate::table::Resolver;

/// Also the lifetime of a connection above the limit.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// So many connections above the limit get 503. Further ones are closed.
const MAX_EXCESS_CONNECTIONS: usize = 256;
const MAX_STREAMS: u32 = 100;
/// The pause after a failed `accept`, such as for lack of file descriptors.
pub(crate) const ACCEPT_RETRY: Duration = Duration::from_millis(50);
/// The time for the last bytes to a client that is too slow.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The time for a client to notice a response that came before the end of its body.
const LINGER_TIMEOUT: Duration = Duration::from_secs(5);
const TIMED_OUT: &[u8] =
    b"HTTP/1.1 408 Request Timeout\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

pub(crate) fn acceptor(context: &Context) -> Result<TlsAcceptor, rustls::Error> {
    let mut config = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(Resolver(context.table.clone())));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    config.ticketer = aws_lc_rs::Ticketer::new()?;
    Ok(Arc::new(config).into())
}

/// Serves until the proxy stops.
pub(crate) async fn accept(
    context: Arc<Context>,
    [http, https]: [TcpListener; 2],
    tls: TlsAcceptor,
) {
    let [regular, excess] = [context.config.max_connections, MAX_EXCESS_CONNECTIONS]
        .map(|it| Arc::new(Semaphore::new(it)));
    let workers = Vec::from_iter(context.config.workers.iter().cloned().map(Arc::new));
    loop {
        let (accepted, tls) = tokio::select! {
            accepted = http.accept() => (accepted, None),
            accepted = https.accept() => (accepted, Some(tls.clone())),
            () = context.stop.cancelled() => return,
        };
        let accepted = accepted.and_then(|(stream, address)| Ok((stream.into_std()?, address)));
        let Ok((stream, address)) = accepted else {
            sleep(ACCEPT_RETRY).await;
            continue;
        };
        let permit = regular.clone().try_acquire_owned();
        let is_excess = permit.is_err();
        let Ok(permit) = permit.or_else(|_| excess.clone().try_acquire_owned()) else {
            continue;
        };
        let (shared, worker) = (context.clone(), least_busy(&workers).cloned());
        let runtime = worker.as_deref().cloned();
        let connection = async move {
            tokio::select! {
                // A failed connection concerns only its client.
                _ = serve(shared, stream, address.ip(), tls, is_excess) => {}
                () = sleep(HANDSHAKE_TIMEOUT), if is_excess => {}
            }
            drop((permit, worker));
        };
        match runtime {
            Some(runtime) => context.clients.spawn_on(connection, &runtime),
            None => context.clients.spawn(connection),
        };
    }
}

/// Returns the worker with the fewest clients, each of which holds a reference to it. The number of its tasks would mislead:
/// each idle connection to a backend is one.
fn least_busy(workers: &[Arc<Handle>]) -> Option<&Arc<Handle>> {
    workers
        .iter()
        .min_by_key(|worker| Arc::strong_count(worker))
}

/// Returns the client's address. A listed load balancer must send it: if that were optional, a client behind one that
/// sends none could send its own.
async fn source(context: &Context, stream: &mut TcpStream, peer: IpAddr) -> io::Result<IpAddr> {
    let is_listed = context
        .table
        .load()
        .proxy_protocol
        .iter()
        .any(|range| range.contains(&peer));
    if !is_listed {
        return Ok(peer);
    }
    let source = timeout(HANDSHAKE_TIMEOUT, proxy_protocol::read(stream)).await??;
    Ok(source.unwrap_or(peer))
}

/// Returns the stream, and whether the client speaks HTTP/2.
async fn negotiate(
    stream: TcpStream,
    tls: Option<TlsAcceptor>,
) -> io::Result<(Box<dyn Stream>, bool)> {
    let Some(tls) = tls else {
        let mut start = [0; 4];
        stream.peek(&mut start).await?;
        return Ok((Box::new(stream), start == *b"PRI "));
    };
    let stream = timeout(HANDSHAKE_TIMEOUT, tls.accept(stream)).await??;
    let is_h2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
    Ok((Box::new(stream), is_h2))
}

async fn serve(
    context: Arc<Context>,
    stream: std::net::TcpStream,
    peer: IpAddr,
    tls: Option<TlsAcceptor>,
    is_excess: bool,
) -> io::Result<()> {
    let mut stream = TcpStream::from_std(stream)?;
    let limit = context.config.client_timeout;
    configure(&SockRef::from(&stream), limit)?;
    let address = source(&context, &mut stream, peer.to_canonical()).await?;
    let client = Arc::new(Client {
        context,
        peer: Peer::new(address, tls.is_some()),
        activity: Arc::default(),
        is_excess,
    });
    let (stream, is_h2) = timeout(limit, Box::pin(negotiate(stream, tls))).await??;
    let (body_length, shared) = (BodyLength::default(), client.clone());
    let io = TokioIo::new(Encoded::new(stream, is_h2, body_length.clone()));
    let service = service_fn(move |request| {
        body_length.set(&request);
        let client = shared.clone();
        // Boxed, because hyper would copy this large future several times.
        Box::pin(async move { Ok::<_, !>(client.handle(request).await) })
    });
    if is_h2 {
        let mut connection = http2::Builder::new(TokioExecutor::new())
            .max_concurrent_streams(MAX_STREAMS)
            .max_header_list_size(BUFFER_BYTES)
            .max_send_buf_size(BUFFER_BYTES as usize)
            .initial_stream_window_size(8 * BUFFER_BYTES)
            .initial_connection_window_size(16 * BUFFER_BYTES)
            .serve_connection(io, service);
        return drive(&client, &mut connection, |it| it.graceful_shutdown())
            .await
            .map_err(io::Error::other);
    }
    let mut connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(limit)
        .max_buf_size(BUFFER_BYTES as usize)
        .max_header_size(BUFFER_BYTES as usize)
        .keep_alive(!client.is_excess)
        .serve_connection(io, service)
        .with_upgrades();
    let ended = drive(&client, &mut connection, |it| it.graceful_shutdown()).await;
    let Some(parts) = connection.into_parts() else {
        return Ok(());
    };
    let mut stream = parts.io.into_inner();
    match ended {
        // Closing with unread data would reset the connection, and the client might lose its response.
        Ok(()) => drop(timeout(LINGER_TIMEOUT, copy(&mut stream, &mut sink())).await),
        Err(error) if error.is_timeout() && !parts.read_buf.is_empty() => {
            timeout(CLOSE_TIMEOUT, stream.write_all(TIMED_OUT)).await??;
            timeout(CLOSE_TIMEOUT, stream.shutdown()).await??;
        }
        Err(_) => {}
    }
    Ok(())
}

/// Runs a connection. One that stalls is asked to close, and dropped if it stalls again.
async fn drive<C>(client: &Client, connection: &mut C, close: fn(Pin<&mut C>)) -> hyper::Result<()>
where
    C: Future<Output = hyper::Result<()>> + Unpin,
{
    // Polling the shared token would take a lock that all connections contend for.
    let mut stop = pin!(client.context.stop.child_token().cancelled_owned());
    let mut is_closing = false;
    loop {
        tokio::select! {
            biased;
            ended = &mut *connection => return ended,
            () = &mut stop, if !is_closing => {}
            () = sleep(client.context.config.client_timeout) => {
                if !client.activity.has_stalled() {
                    continue;
                }
                if is_closing {
                    return Ok(());
                }
            }
        }
        is_closing = true;
        close(Pin::new(connection));
    }
}
