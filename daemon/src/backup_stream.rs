//! Streams backups between a manager and the client, in chunks.

use std::io::{self, Read, Write};

use bytes::Bytes;
use skep_manager::recovery::Backup;
use skep_proto::wire;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

/// The chunk size in bytes.
const CHUNK: usize = 256 << 10;
/// The capacity of the chunk queue.
const QUEUE_CAPACITY: usize = 4;

/// Streams a backup in chunks. An incomplete stream ends with an error, unless the receiver is gone.
pub fn chunks(backup: Backup) -> ReceiverStream<Result<wire::BackupChunk, Status>> {
    let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
    tokio::task::spawn_blocking(move || {
        let mut out = io::BufWriter::with_capacity(CHUNK, ChunkWriter(sender.clone()));
        if let Err(error) = backup.write(&mut out) {
            // If this fails too, the receiver is gone.
            let _ = sender.blocking_send(Err(Status::internal(error.to_string())));
        }
    });
    ReceiverStream::new(receiver)
}

struct ChunkWriter(mpsc::Sender<Result<wire::BackupChunk, Status>>);

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let bytes = bytes.get(..bytes.len().min(CHUNK)).unwrap_or_default();
        let chunk = wire::BackupChunk {
            bytes: bytes.to_vec(),
        };
        let sent = self.0.blocking_send(Ok(chunk));
        sent.map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads a whole backup from a chunk stream before any of it is used.
pub async fn read(
    first: Bytes,
    mut chunks: Streaming<wire::RestoreChunk>,
) -> Result<Backup, Status> {
    let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
    let reading = skep_runtime::blocking::spawn(move || {
        Backup::read(&mut ChunkReader {
            receiver,
            rest: first,
        })
    });
    while let Some(chunk) = chunks.message().await? {
        if sender.send(chunk.bytes.into()).await.is_err() {
            // The reader has failed; its error is returned below.
            break;
        }
    }
    drop(sender);
    let read = reading.await;
    let read = read.map_err(|error| Status::internal(error.to_string()))?;
    read.map_err(|error| Status::invalid_argument(error.to_string()))
}

struct ChunkReader {
    receiver: mpsc::Receiver<Bytes>,
    rest: Bytes,
}

impl Read for ChunkReader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.rest.is_empty() {
            match self.receiver.blocking_recv() {
                Some(bytes) => self.rest = bytes,
                None => return Ok(0),
            }
        }
        let taken = self.rest.split_to(out.len().min(self.rest.len()));
        if let Some(out) = out.get_mut(..taken.len()) {
            out.copy_from_slice(&taken);
        }
        Ok(taken.len())
    }
}
