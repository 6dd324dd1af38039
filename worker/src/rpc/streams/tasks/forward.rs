//! Connects to a port from inside a task's network namespace.

use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use nix::sched::{CloneFlags, setns};
use skep_proto::wire::ForwardChunk;
use skep_runtime::runtime::Container;
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::codegen::BoxStream;
use tonic::{Status, Streaming};

use crate::rpc::streams::StreamServer;

/// Each connection may buffer a few MiB.
const MAX_CONNECTIONS: usize = 256;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// A program that has run for less may not have opened its port yet.
const START_TIME: Duration = Duration::from_secs(10);

/// A chunk of this size is probably a part of a transfer: PostgreSQL writes 8 KiB at a time.
const SMALL_PART: std::ops::Range<usize> = (8 << 10)..(64 << 10);
/// Such a chunk waits this long, so that the next ones are larger. Each costs a wake-up in three processes.
const GATHER_TIME: Duration = Duration::from_millis(1);
/// Nothing waits until the task has sent so much since the client last did, so no request or usual response is delayed.
const TRANSFER_BYTES: usize = 1 << 20;

static CONNECTIONS: Semaphore = Semaphore::const_new(MAX_CONNECTIONS);

/// Counts the bytes that the task has sent since the client last did.
#[derive(Default)]
struct Pacer(AtomicUsize);

impl Pacer {
    fn note_input(&self) {
        self.0.store(0, Ordering::Relaxed);
    }

    /// Counts a chunk from the task, and returns whether it waits for [`GATHER_TIME`].
    fn delays(&self, bytes: usize) -> bool {
        self.0.fetch_add(bytes, Ordering::Relaxed) >= TRANSFER_BYTES && SMALL_PART.contains(&bytes)
    }
}

pub(super) async fn open(
    server: &StreamServer,
    mut input: Streaming<ForwardChunk>,
) -> Result<BoxStream<ForwardChunk>, Status> {
    let first = input.message().await?.unwrap_or_default();
    let port = u16::try_from(first.port)
        .map_err(|_| Status::invalid_argument("the port is above 65535"))?;
    let permit = CONNECTIONS.try_acquire().map_err(|_| {
        Status::resource_exhausted(format!(
            "a node forwards at most {MAX_CONNECTIONS} connections at once"
        ))
    })?;
    let container = server.find(&first.reference);
    let container = container.map_err(|_| Status::unavailable("the task has no container"))?;

    // Some programs listen only on the address of their host name.
    let mut addresses = vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
    if let Some(task) = server.sources()?.about(&container).task {
        addresses.extend(
            task.attachments
                .iter()
                .map(|attachment| IpAddr::from(attachment.address)),
        );
    }
    let socket = connect(container.clone(), addresses, port)
        .await
        .map_err(|error| {
            let text = format!(
                "cannot connect to port {port} of task {}: {error}",
                container.id()
            );
            let age = container
                .started()
                .and_then(|started| started.elapsed().ok());
            if container.ended().is_some() || age.is_none_or(|age| age < START_TIME) {
                Status::unavailable(text)
            } else {
                Status::failed_precondition(text)
            }
        })?;

    let (sender, receiver) = mpsc::channel(2);
    let pacer = Arc::new(Pacer::default());
    let own = Arc::clone(&pacer);
    tokio::spawn(async move {
        let mut input = input.inspect(move |_| own.note_input()).boxed();
        tokio::select! {
            // The client learns of a failure from the missing end.
            _ = skep_proto::tunnel::carry(socket, &mut input, sender.clone()) => {}
            () = sender.closed() => {}
        }
        drop(permit);
    });
    let paced = ReceiverStream::new(receiver).then(move |chunk: ForwardChunk| {
        let waits = pacer.delays(chunk.bytes.len());
        async move {
            if waits {
                tokio::time::sleep(GATHER_TIME).await;
            }
            Ok(chunk)
        }
    });
    Ok(paced.boxed())
}

/// Uses a thread of its own, which exits in the namespace that it has entered.
async fn connect(container: Container, addresses: Vec<IpAddr>, port: u16) -> io::Result<TcpStream> {
    let inside = move || {
        let namespace = container
            .network_namespace()
            .and_then(|path| File::open(path).ok());
        // Checked afterwards, since the PID of a container that has exited may be another process's.
        let namespace = namespace.filter(|_| container.ended().is_none());
        setns(
            namespace.ok_or_else(|| io::Error::other("it has ended"))?,
            CloneFlags::CLONE_NEWNET,
        )?;

        let mut first_error = None;
        for address in addresses {
            match std::net::TcpStream::connect_timeout(
                &SocketAddr::new(address, port),
                CONNECT_TIMEOUT,
            ) {
                Ok(socket) => return Ok(socket),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        Err(first_error.unwrap_or_else(|| io::ErrorKind::AddrNotAvailable.into()))
    };

    let (sender, connected) = oneshot::channel();
    let thread = std::thread::Builder::new().name("port forward".to_owned());
    thread.spawn(move || drop(sender.send(inside())))?;
    let socket = connected.await.map_err(io::Error::other)??;
    socket.set_nonblocking(true)?;
    TcpStream::from_std(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_transfer_is_delayed() {
        let pacer = Pacer::default();
        for _ in 0..1000 {
            pacer.note_input();
            assert!(!pacer.delays(10_000));
        }
        assert!((0..1000).any(|_| pacer.delays(10_000)));
    }
}
