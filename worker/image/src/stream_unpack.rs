//! Streaming unpack of a layer download: a dedicated thread saves the data in `partial`, hashes it and unpacks it as it
//! arrives.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{OwnedMutexGuard, OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::JoinHandle;

use super::blob;
use super::budget::{BUFFER_BYTES, BUFFER_CHUNKS};
use super::error::{ImageError, IoContext};
use super::files;
use super::hasher::Hasher;
use super::layer::LayerWriter;
use super::manifest::LayerPart;
use super::store::Store;
use super::unpack::Window;

/// The network side of a streaming unpack. If dropped before `finish`, the received data is kept for the next attempt.
#[derive(Debug)]
pub(super) struct StreamingUnpack {
    ahead: ChunkBuffer,
    thread: JoinHandle<Result<(), ImageError>>,
    offset: u64,
}

#[derive(Debug)]
enum Chunk {
    /// Data, with the permit for the buffer space that it occupies until dropped.
    Bytes(Bytes, OwnedSemaphorePermit),
    End,
}

/// The buffer between network and disk: at most [`BUFFER_BYTES`] bytes, or a single larger chunk.
#[derive(Debug)]
struct ChunkBuffer {
    chunks: mpsc::Sender<Chunk>,
    permits: Arc<Semaphore>,
}

impl ChunkBuffer {
    fn new() -> (Self, mpsc::Receiver<Chunk>) {
        let (chunks, receiver) = mpsc::channel(BUFFER_CHUNKS);
        let permits = Arc::new(Semaphore::new(BUFFER_BYTES));
        (Self { chunks, permits }, receiver)
    }

    /// Waits for buffer space and queues the bytes. Fails if the receiver is gone.
    async fn add(&self, bytes: Bytes) -> Result<(), ()> {
        let takes = u32::try_from(bytes.len().min(BUFFER_BYTES)).map_err(|_| ())?;
        let permit = Arc::clone(&self.permits).acquire_many_owned(takes).await;
        let chunk = Chunk::Bytes(bytes, permit.map_err(|_| ())?);
        self.chunks.send(chunk).await.map_err(|_| ())
    }
}

impl StreamingUnpack {
    /// Starts a download, or resumes an interrupted one.
    ///
    /// The thread owns the lock, because it may still be writing briefly after a cancellation.
    pub(super) async fn start(
        store: Store,
        layer: LayerPart,
        guard: OwnedMutexGuard<()>,
    ) -> Result<Self, ImageError> {
        let (ahead, receiver) = ChunkBuffer::new();
        let (sender, rx) = oneshot::channel();
        let thread = tokio::task::spawn_blocking(move || {
            let _guard = guard;
            let sink = Sink::open(&store, layer);
            let sink = sink.and_then(|mut sink| sink.resume().map(|()| sink));
            match sink {
                Ok(sink) => {
                    // The receiver is gone if the fetch was dropped; then no chunk arrives either.
                    let _ = sender.send(sink.size);
                    sink.drain(&store, receiver)
                }
                Err(error) => Err(error),
            }
        });
        match rx.await {
            Ok(offset) => Ok(Self {
                ahead,
                thread,
                offset,
            }),
            Err(_) => Err(ended(thread).await),
        }
    }

    /// Returns the number of bytes received.
    pub(super) fn offset(&self) -> u64 {
        self.offset
    }

    /// Adds bytes. Fails if the thread has exited; `finish` then returns the error.
    pub(super) async fn add(&mut self, bytes: Bytes) -> Result<(), ()> {
        let length = u64::try_from(bytes.len()).map_err(|_| ())?;
        self.ahead.add(bytes).await?;
        self.offset = self.offset.saturating_add(length);
        Ok(())
    }

    /// Verifies the complete download and commits the blob and the layer.
    pub(super) async fn finish(self) -> Result<(), ImageError> {
        // The send fails only if the thread has already exited.
        let _ = self.ahead.chunks.send(Chunk::End).await;
        self.thread
            .await
            .unwrap_or(Err(ImageError::Ending { act: "fetch" }))
    }
}

async fn ended(thread: JoinHandle<Result<(), ImageError>>) -> ImageError {
    match thread.await {
        Ok(Err(error)) => error,
        _ => ImageError::Ending { act: "fetch" },
    }
}

/// The disk side of a streaming unpack.
struct Sink {
    path: PathBuf,
    file: File,
    hasher: Hasher,
    size: u64,
    layer: LayerPart,
    /// `None` if the layer is already unpacked.
    unpack: Option<LayerWriter>,
}

impl Sink {
    fn open(store: &Store, layer: LayerPart) -> Result<Self, ImageError> {
        let path = store.partial_path(&layer.blob.digest);
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(&path)
            .doing("open", &path)?;
        let unpack = match store.has_layer(&layer.diff_id) {
            true => None,
            false => Some(LayerWriter::new(store, Window::Usual)?),
        };
        Ok(Self {
            path,
            file,
            hasher: Hasher::new(),
            size: 0,
            layer,
            unpack,
        })
    }

    /// Replays the data that an earlier fetch left.
    fn resume(&mut self) -> Result<(), ImageError> {
        let length = self.file.metadata().doing("stat", &self.path)?.len();
        if length > self.layer.blob.size {
            self.file.set_len(0).doing("empty", &self.path)?;
            return Ok(());
        }
        if length == 0 {
            return Ok(());
        }
        let mut buffer = vec![0; 256 << 10];
        loop {
            let read = self.file.read(&mut buffer).doing("read", &self.path)?;
            let Some(part) = buffer.get(..read).filter(|part| !part.is_empty()) else {
                return Ok(());
            };
            self.take_in(part)?;
        }
    }

    fn take_in(&mut self, bytes: &[u8]) -> Result<(), ImageError> {
        self.hasher.update(bytes);
        self.size = self
            .size
            .saturating_add(u64::try_from(bytes.len()).unwrap_or(u64::MAX));
        match &mut self.unpack {
            Some(layer) => layer.input().write_all(bytes).doing("unpack", &self.path),
            None => Ok(()),
        }
    }

    fn drain(mut self, store: &Store, mut chunks: mpsc::Receiver<Chunk>) -> Result<(), ImageError> {
        while let Some(chunk) = chunks.blocking_recv() {
            match chunk {
                Chunk::End => return self.commit(store),
                Chunk::Bytes(bytes, _permit) => self.add(&bytes)?,
            }
        }
        Ok(())
    }

    fn add(&mut self, bytes: &[u8]) -> Result<(), ImageError> {
        self.file.write_all(bytes).doing("write", &self.path)?;
        self.take_in(bytes)?;
        if self.size > self.layer.blob.size {
            self.forget()?;
            return Err(self.wrong_size());
        }
        Ok(())
    }

    fn wrong_size(&self) -> ImageError {
        ImageError::WrongSize {
            what: format!("the fetched layer {}", self.layer.blob.digest),
            expected: self.layer.blob.size,
            found: self.size,
        }
    }

    /// Discards the partial download.
    fn forget(&self) -> Result<(), ImageError> {
        match files::change_name(&self.path, fs::remove_file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            other => other.doing("remove", &self.path),
        }
    }

    fn commit(mut self, store: &Store) -> Result<(), ImageError> {
        if self.size != self.layer.blob.size {
            return Err(self.wrong_size());
        }
        let expected = self.layer.blob.digest;
        let what = format!("layer {expected}");
        let found = self.hasher.digest();
        if let Err(error) = blob::expect(&what, expected, found) {
            self.forget()?;
            return Err(error);
        }
        files::sync_file(&self.file, &self.path)?;
        blob::commit_blob(store, &self.path, &expected)?;
        let Some(layer) = self.unpack.take() else {
            return Ok(());
        };
        match layer.commit(store, &what, Some(self.layer.diff_id)) {
            Err(error) if error.is_wide() => store.unpack_wide(&expected, &self.layer.diff_id),
            other => other.map(|_| ()),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    /// Adds chunks of `length` bytes until the buffer is full, and returns their count.
    fn filled(ahead: &ChunkBuffer, length: usize) -> usize {
        let chunk = Bytes::from(vec![0; length]);
        let add = || ahead.add(chunk.clone()).now_or_never();
        std::iter::from_fn(add).count()
    }

    #[test]
    fn buffered_data_is_bounded_in_bytes() {
        for (length, expected) in [
            (100 << 10, 10),
            (256 << 10, 4),
            (BUFFER_BYTES + 1, 1),
            (5 * BUFFER_BYTES, 1),
            (1, BUFFER_CHUNKS),
        ] {
            let (ahead, _receiver) = ChunkBuffer::new();
            assert_eq!(filled(&ahead, length), expected, "{length}");
        }
    }

    #[test]
    fn written_data_frees_buffer_space() {
        let (ahead, mut receiver) = ChunkBuffer::new();
        assert_eq!(filled(&ahead, BUFFER_BYTES / 4), 4);
        drop(receiver.try_recv().unwrap());
        assert_eq!(filled(&ahead, BUFFER_BYTES / 4), 1);
    }

    #[test]
    fn a_write_after_a_disk_failure_returns_the_error() {
        let (ahead, receiver) = ChunkBuffer::new();
        assert_eq!(filled(&ahead, BUFFER_BYTES), 1);
        drop(receiver);
        assert_eq!(
            ahead.add(Bytes::from_static(b"x")).now_or_never(),
            Some(Err(()))
        );
    }
}
