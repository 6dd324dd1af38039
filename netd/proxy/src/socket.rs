//! The options of TCP connections, and the socket to a task.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

/// The silence that means a lost node, if all that is sent fits into the task's receive buffer.
const SILENCE: Duration = Duration::from_secs(5);
/// The same for a stream.
const STREAM_SILENCE: Duration = Duration::from_secs(60);

/// Has the kernel close a connection whose peer acknowledges nothing for `silence`.
pub(crate) fn configure(socket: &SockRef<'_>, silence: Duration) -> io::Result<()> {
    let interval = (silence / 5).max(Duration::from_secs(1));
    socket.set_tcp_nodelay(true)?;
    socket.set_tcp_keepalive(
        &TcpKeepalive::new()
            .with_time(2 * interval)
            .with_interval(interval)
            .with_retries(3),
    )?;
    socket.set_tcp_user_timeout(Some(silence))
}

/// A connection to a task.
pub(crate) struct TaskSocket {
    stream: TcpStream,
    is_read_closed: bool,
    /// Until then, unsent data has no time limit.
    retirement: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
}

impl TaskSocket {
    pub fn new(stream: TcpStream) -> io::Result<Self> {
        configure(&SockRef::from(&stream), SILENCE)?;
        Ok(Self {
            stream,
            is_read_closed: false,
            retirement: None,
        })
    }

    /// For data that the task may leave unread. The kernel's time limit does not tell a busy task from a lost node, so it
    /// starts only once the task is `retired`, as the task of a lost node is.
    pub fn for_streams(stream: TcpStream, retired: &CancellationToken) -> io::Result<Self> {
        let socket = SockRef::from(&stream);
        configure(&socket, STREAM_SILENCE)?;
        socket.set_tcp_user_timeout(None)?;
        Ok(Self {
            stream,
            is_read_closed: false,
            // Polling the shared token would take a lock that all connections contend for.
            retirement: Some(Box::pin(retired.child_token().cancelled_owned())),
        })
    }

    fn follow_retirement(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if let Some(retirement) = &mut self.retirement
            && retirement.as_mut().poll(cx).is_ready()
        {
            self.retirement = None;
            SockRef::from(&self.stream).set_tcp_user_timeout(Some(STREAM_SILENCE))?;
        }
        Ok(())
    }
}

impl AsyncRead for TaskSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.follow_retirement(cx)?;
        let free = buffer.remaining();
        let read = ready!(Pin::new(&mut self.stream).poll_read(cx, buffer));
        self.is_read_closed |= free > 0 && buffer.remaining() == free;
        Poll::Ready(read)
    }
}

impl AsyncWrite for TaskSocket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    /// A task may respond and close without reading the body. The write then fails before the response is read, so the
    /// failure is left for the read to find.
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.follow_retirement(cx)?;
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, parts));
        let is_closed = written.as_ref().is_err_and(|error| {
            matches!(
                error.kind(),
                io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset
            )
        });
        if is_closed && !self.is_read_closed {
            return Poll::Ready(Ok(parts.iter().map(|part| part.len()).sum()));
        }
        Poll::Ready(written)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
