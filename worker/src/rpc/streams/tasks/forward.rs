//! Connects to a port from inside a task's network namespace.

use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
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

static CONNECTIONS: Semaphore = Semaphore::const_new(MAX_CONNECTIONS);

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
    tokio::spawn(async move {
        let mut input = input.boxed();
        tokio::select! {
            // The client learns of a failure from the missing end.
            _ = skep_proto::tunnel::carry(socket, &mut input, sender.clone()) => {}
            () = sender.closed() => {}
        }
        drop(permit);
    });
    let paced = ReceiverStream::new(receiver).then(|chunk: ForwardChunk| async move {
        if SMALL_PART.contains(&chunk.bytes.len()) {
            tokio::time::sleep(GATHER_TIME).await;
        }
        Ok(chunk)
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
