//! Carries a TCP connection over a gRPC call. Both ends of a forwarded port use it.

use std::io;

use bytes::BytesMut;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tonic::Status;

use crate::wire::ForwardChunk;

/// Bytes read at a time. Each message costs a wake-up in three processes.
const CHUNK: usize = 256 << 10;

/// Copies in both directions until both are closed.
///
/// # Errors
/// Fails if the socket or the call breaks. The socket is then reset, so that its peer does not take a part for the whole.
pub async fn carry(
    mut socket: TcpStream,
    incoming: &mut BoxStream<'static, Result<ForwardChunk, Status>>,
    outgoing: mpsc::Sender<ForwardChunk>,
) -> io::Result<()> {
    socket.set_nodelay(true)?;
    let (mut reader, mut writer) = socket.split();
    let send = async {
        let mut buffer = BytesMut::new();
        loop {
            // An idle connection gets no new buffer.
            reader.readable().await?;
            if buffer.capacity() < CHUNK / 4 {
                buffer.reserve(CHUNK);
            }
            let end = reader.read_buf(&mut buffer).await? == 0;
            let chunk = ForwardChunk {
                bytes: buffer.split().freeze(),
                end,
                ..ForwardChunk::default()
            };
            // If the call is over, the other direction has the rest of the data, and the reason.
            if outgoing.send(chunk).await.is_err() || end {
                return io::Result::Ok(());
            }
        }
    };
    let receive = async {
        while let Some(chunk) = incoming.next().await {
            let chunk = chunk.map_err(|status| io::Error::other(status.message().to_owned()))?;
            // A peer that has stopped reading may have sent a last response, which still has to be passed on.
            if writer.write_all(&chunk.bytes).await.is_err() {
                return Ok(());
            }
            if chunk.end {
                drop(writer.shutdown().await);
                return Ok(());
            }
        }
        Err(io::ErrorKind::ConnectionReset.into())
    };
    let send = async {
        tokio::select! {
            sent = send => sent,
            () = outgoing.closed() => Ok(()),
        }
    };

    let result = tokio::try_join!(send, receive);
    if result.is_err() {
        socket.set_zero_linger()?;
    }
    result.map(drop)
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn only_a_stream_with_an_end_closes_the_socket_cleanly() {
        for end in [true, false] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let mut peer = TcpStream::connect(listener.local_addr().unwrap())
                .await
                .unwrap();
            let chunk = ForwardChunk {
                bytes: "rows".into(),
                end,
                ..ForwardChunk::default()
            };
            let (outgoing, mut sent) = mpsc::channel(4);
            let mut incoming = futures_util::stream::iter([Ok(chunk)]).boxed();
            let (socket, _) = listener.accept().await.unwrap();
            tokio::spawn(async move { carry(socket, &mut incoming, outgoing).await });

            assert_eq!(
                peer.read_to_end(&mut Vec::new()).await.ok(),
                end.then_some(4)
            );
            if end {
                // The other direction is still open.
                peer.write_all(b"thanks").await.unwrap();
                assert_eq!(sent.recv().await.unwrap().bytes, "thanks");
            }
        }
    }
}
