//! Accepts what scripts do to a connection, which Docker tolerates and hyper does not.

use std::io::{self, Cursor};
use std::os::fd::AsFd;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, BufReader, Interest};
use tokio::net::UnixStream;

/// hyper refuses a longer URL.
const MAX_LINE: u64 = 64 << 10;

/// How long a client that has closed its end still gets its response, as in `echo REQUEST | nc -U SOCKET`.
const LINGER: Duration = Duration::from_secs(3);

/// Returns a future that completes a while after the client has stopped writing. Without it, a stream that has nothing
/// to send would outlive its client.
pub fn abandoned(stream: &UnixStream) -> io::Result<impl Future<Output = ()> + use<>> {
    let stream = UnixStream::from_std(stream.as_fd().try_clone_to_owned()?.into())?;
    Ok(async move {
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
    })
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
