//! Accepts what scripts do to a connection, which Docker tolerates and hyper does not.

use std::io::{self, Cursor};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, BufReader, Interest};
use tokio::net::UnixStream;

use crate::kernel::has_unread;

/// hyper refuses a longer URL.
const MAX_LINE: u64 = 64 << 10;

/// How long a client that has closed its end still gets its response, as in `echo REQUEST | nc -U SOCKET`.
const LINGER: Duration = Duration::from_secs(3);

/// How long output waits for a client that does not read the head of its response, and how often it checks.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
const READ_POLL: Duration = Duration::from_millis(1);

/// A second handle of a connection, which only observes it.
#[derive(Clone)]
pub struct Observer(Arc<UnixStream>);

impl Observer {
    /// Returns when the client has closed the connection in both directions.
    pub async fn closed(self) {
        let stream = self.0;
        while stream
            .ready(Interest::WRITABLE)
            .await
            .is_ok_and(|it| !it.is_write_closed())
        {
            // This only waits for the next event.
            drop(stream.try_io(Interest::WRITABLE, || {
                Err::<(), _>(io::ErrorKind::WouldBlock.into())
            }));
        }
    }

    pub fn new(stream: &UnixStream) -> io::Result<Self> {
        let stream = UnixStream::from_std(stream.as_fd().try_clone_to_owned()?.into())?;
        Ok(Self(Arc::new(stream)))
    }

    /// Waits until the client has read what was sent. docker-py loses the output of an exec that arrives together with
    /// the head of the response, because it reads the head through a buffer and the rest from the socket.
    pub async fn until_read(self) {
        let start = Instant::now();
        while has_unread(self.0.as_fd()).unwrap_or(false) && start.elapsed() < READ_TIMEOUT {
            tokio::time::sleep(READ_POLL).await;
        }
    }

    /// Completes a while after the client has stopped writing. Without it, a stream that has nothing to send would
    /// outlive its client.
    pub async fn abandoned(self) {
        let stream = self.0;
        while stream
            .ready(Interest::READABLE)
            .await
            .is_ok_and(|it| !it.is_read_closed())
        {
            // The data is for hyper; this only waits for the next event.
            drop(stream.try_io(Interest::READABLE, || {
                Err::<(), _>(io::ErrorKind::WouldBlock.into())
            }));
        }
        tokio::time::sleep(LINGER).await;
    }
}

/// Returns the connection with the quotes in its first line escaped, as in `curl -g '…?filters={"name":["web"]}'`.
/// Finding the later requests would take a second HTTP parser.
pub async fn escape_first(
    stream: UnixStream,
) -> io::Result<impl AsyncRead + AsyncWrite + Unpin + Send + 'static> {
    let (reader, writer) = stream.into_split();
    let (mut reader, mut line) = (BufReader::new(reader), Vec::new());
    (&mut reader)
        .take(MAX_LINE)
        .read_until(b'\n', &mut line)
        .await?;
    let mut escaped = Vec::with_capacity(line.len());
    for byte in line {
        match byte {
            b'"' => escaped.extend(b"%22"),
            _ => escaped.push(byte),
        }
    }
    Ok(tokio::io::join(Cursor::new(escaped).chain(reader), writer))
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::io::AsyncWriteExt;

    use super::*;

    #[tokio::test]
    async fn output_waits_until_the_client_has_read() {
        let (mut server, mut client) = UnixStream::pair().unwrap();
        let observer = Observer::new(&server).unwrap();
        server.write_all(b"head").await.unwrap();
        assert!(observer.clone().until_read().now_or_never().is_none());
        client.read_exact(&mut [0; 4]).await.unwrap();
        assert!(observer.until_read().now_or_never().is_some());
    }
}
