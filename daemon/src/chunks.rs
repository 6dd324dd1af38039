//! Connects gRPC streams of chunks to the readers and writers of blocking threads.

use std::io;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use tokio::sync::mpsc;
use tokio_util::io::{StreamReader, SyncIoBridge};
use tonic::{Status, Streaming};

/// The size of a chunk that is sent, in bytes.
const CHUNK: usize = 256 << 10;

/// The content of a request stream.
pub type Reader = SyncIoBridge<StreamReader<BoxStream<'static, io::Result<Bytes>>, Bytes>>;

/// Returns the first message of a request stream.
pub async fn first<T>(chunks: &mut Streaming<T>) -> Result<T, Status> {
    let first = chunks.message().await?;
    first.ok_or_else(|| Status::invalid_argument("the request stream is empty"))
}

/// Returns a reader of a request stream. `split` returns a chunk's bytes, and the sender's failure if that is not empty.
pub fn reader<T: Send + 'static>(
    first: T,
    rest: Streaming<T>,
    split: fn(T) -> (Bytes, String),
) -> Reader {
    let chunks = stream::iter([Ok(first)])
        .chain(rest)
        .map(move |chunk| match chunk.map(split) {
            Ok((bytes, failure)) if failure.is_empty() => Ok(bytes),
            Ok((_, failure)) => Err(io::Error::other(failure)),
            Err(status) => Err(io::Error::other(status.message().to_owned())),
        });
    SyncIoBridge::new(StreamReader::new(chunks.fuse().boxed()))
}

/// Returns a buffered writer to a response stream. `wrap` turns a chunk's bytes into a message.
pub fn writer<T>(
    sender: mpsc::Sender<Result<T, Status>>,
    wrap: fn(Vec<u8>) -> T,
) -> impl io::Write {
    io::BufWriter::with_capacity(CHUNK, Writer { sender, wrap })
}

struct Writer<T> {
    sender: mpsc::Sender<Result<T, Status>>,
    wrap: fn(Vec<u8>) -> T,
}

impl<T> io::Write for Writer<T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let part = bytes.get(..bytes.len().min(CHUNK)).unwrap_or_default();
        let sent = self.sender.blocking_send(Ok((self.wrap)(part.to_vec())));
        sent.map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))?;
        Ok(part.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
