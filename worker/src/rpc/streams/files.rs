//! The RPC service that copies files from and to containers.

use std::io::{self, BufWriter, Read, Write};
use std::path::{Path, PathBuf};

use futures_util::{StreamExt, stream};
use skep_fs::archive::{Mounts, Owners, Root};
use skep_image::Decompressor;
use skep_proto::wire;
use skep_runtime::bundle::{IdMap, IdRange};
use skep_runtime::runtime::Container;
use tokio::sync::mpsc;
use tokio_util::io::{StreamReader, SyncIoBridge};
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status, Streaming};

use super::StandaloneService;
use super::response::ResponseStream;
use crate::standalone::Access;

/// Bytes in one message.
const CHUNK: usize = 64 << 10;
/// Changes in one message, whose paths have up to 4 KiB.
const CHANGES: usize = 512;
/// Messages buffered for a slow reader.
const QUEUE_LEN: usize = 4;
/// Bytes that tell how an archive is compressed.
const MAGIC_LEN: u64 = 6;

type Work<T> = Box<dyn FnOnce(&Root, &Container) -> io::Result<T> + Send>;

struct Chunks(mpsc::Sender<Result<wire::ArchiveChunk, Status>>);

impl Write for Chunks {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let part = &bytes[..bytes.len().min(CHUNK)];
        let bytes = part.to_vec().into();
        let sent = self.0.blocking_send(Ok(wire::ArchiveChunk { bytes }));
        sent.map(|()| part.len())
            .map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn range(ids: IdRange) -> std::ops::Range<u32> {
    ids.first..ids.first.saturating_add(ids.count)
}

/// Does work on a thread whose new files belong to a container's root. The node's root has no id in id-mapped mounts.
fn as_root_of<T: Send>(ids: IdMap, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    let switch_and_work = || {
        let capabilities = rustix::thread::capabilities(None)?;
        nix::unistd::setfsgid(ids.groups.first.into());
        nix::unistd::setfsuid(ids.users.first.into());
        // The kernel has just lowered those over files.
        rustix::thread::set_capabilities(None, capabilities)?;
        work()
    };
    std::thread::scope(|scope| {
        let done = std::thread::Builder::new()
            .spawn_scoped(scope, switch_and_work)?
            .join();
        done.unwrap_or_else(|_| Err(io::Error::other("the copying thread panicked")))
    })
}

/// Does blocking work in the root of a container.
fn in_root<T: Send>(run: &Container, tmpfs: &[PathBuf], work: Work<T>) -> Result<T, Status> {
    let path = format!("/proc/{}/root", run.pid().unwrap_or_default());
    let root = Root::open(Path::new(&path)).map(|it| it.without_tmpfs(tmpfs));
    // Checked after each step: the PID of a container that has exited may be another process's, and its mounts are gone.
    let check = || match run.ended() {
        Some(_) => Err(Status::failed_precondition(
            "the container has exited; try again",
        )),
        None => Ok(()),
    };
    check()?;
    let done = root.and_then(|root| match run.ids() {
        Some(ids) => as_root_of(ids, || {
            work(&root.remapped(range(ids.users), range(ids.groups)), run)
        }),
        None => work(&root, run),
    });
    check()?;
    done.map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => Status::not_found(error.to_string()),
        io::ErrorKind::InvalidData | io::ErrorKind::NotADirectory => {
            Status::invalid_argument(error.to_string())
        }
        _ => Status::internal(error.to_string()),
    })
}

impl StandaloneService {
    async fn on_files<T: Send + 'static>(
        &self,
        reference: &str,
        work: Work<T>,
    ) -> Result<T, Status> {
        let container = self.0.handle(reference, Access::UsersAndTasks)?;
        container
            .with_files(move |run, tmpfs| in_root(&run, &tmpfs, work))
            .await?
    }
}

#[tonic::async_trait]
impl wire::container_files_server::ContainerFiles for StandaloneService {
    async fn stat_path(
        &self,
        request: Request<wire::ContainerPath>,
    ) -> Result<Response<wire::PathInfo>, Status> {
        let wire::ContainerPath { reference, path } = request.into_inner();
        let work: Work<wire::PathInfo> = Box::new(move |root, _| {
            let stat = root.stat(Path::new(&path))?;
            let target = root.link_target(Path::new(&path)).unwrap_or_default();
            Ok(wire::PathInfo {
                mode: stat.st_mode,
                size: u64::try_from(stat.st_size).unwrap_or(0),
                modified_s: stat.st_mtime,
                link_target: target.to_string_lossy().into_owned(),
            })
        });
        Ok(Response::new(self.on_files(&reference, work).await?))
    }

    async fn read_path(
        &self,
        request: Request<wire::ReadPathRequest>,
    ) -> Result<Response<BoxStream<wire::ArchiveChunk>>, Status> {
        let request = request.into_inner();
        let wire::ContainerPath { reference, path } = request.source.unwrap_or_default();
        let mounts = if request.without_mounts {
            Mounts::Without
        } else {
            Mounts::With
        };
        let (sender, receiver) = mpsc::channel(QUEUE_LEN);
        let (name, chunks, service) = (request.name, Chunks(sender.clone()), self.clone());
        let work: Work<()> = Box::new(move |root, _| {
            let mut output = BufWriter::with_capacity(CHUNK, chunks);
            root.pack(Path::new(&path), Path::new(&name), mounts, &mut output)
        });
        tokio::spawn(async move {
            if let Err(status) = service.on_files(&reference, work).await {
                drop(sender.send(Err(status)).await);
            }
        });
        Ok(Response::new(Box::pin(ResponseStream::new(receiver))))
    }

    async fn write_path(
        &self,
        request: Request<Streaming<wire::WritePathRequest>>,
    ) -> Result<Response<wire::ExecNothing>, Status> {
        let mut input = request.into_inner();
        let mut first = input.message().await?.unwrap_or_default();
        let owners = first.owners();
        let wire::ContainerPath { reference, path } = first.directory.take().unwrap_or_default();
        let chunks = stream::iter([Ok(first)]).chain(input).map(chunk_of).boxed();
        let mut upload = SyncIoBridge::new(StreamReader::new(chunks));
        let work: Work<()> = Box::new(move |root, run| {
            let owners = match (owners, run.began_as()) {
                // As in Docker, a container without a user keeps the owners of the archive.
                (wire::FileOwners::Unspecified, _)
                | (wire::FileOwners::ContainerUser, Some((_, 0, 0))) => Owners::Archive,
                (wire::FileOwners::ContainerUser, Some((_, user, group))) => {
                    Owners::Fixed(user, group)
                }
                _ => Owners::Fixed(0, 0),
            };
            decompressed(&mut upload, &|archive| {
                root.unpack(Path::new(&path), owners, archive)?;
                // The padding after the last entry, which the client is still sending.
                io::copy(archive, &mut io::sink()).map(drop)
            })
        });
        self.on_files(&reference, work).await?;
        Ok(Response::new(wire::ExecNothing {}))
    }

    async fn list_changes(
        &self,
        request: Request<wire::InspectContainerRequest>,
    ) -> Result<Response<BoxStream<wire::FileChanges>>, Status> {
        let container = self.container(&request, &request.get_ref().reference)?;
        let found = container.changes().await?;
        let changes = found.into_iter().map(|(path, kind)| wire::FileChange {
            path: path.to_string_lossy().into_owned(),
            kind: kind as u32,
        });
        let messages = stream::iter(changes).chunks(CHANGES);
        Ok(Response::new(
            messages
                .map(|changes| Ok(wire::FileChanges { changes }))
                .boxed(),
        ))
    }
}

/// Lets `unpack` read an upload that is plain, or compressed with gzip, bzip2 or xz.
fn decompressed(
    upload: &mut (dyn Read + Send),
    unpack: &dyn Fn(&mut dyn Read) -> io::Result<()>,
) -> io::Result<()> {
    let mut head = Vec::new();
    (&mut *upload).take(MAGIC_LEN).read_to_end(&mut head)?;
    let mut whole = Read::chain(head.as_slice(), upload);
    if head.starts_with(&[0x1f, 0x8b]) {
        return unpack(&mut flate2::read::MultiGzDecoder::new(whole));
    }
    let Some(program) = Decompressor::program_for(&head) else {
        return unpack(&mut whole);
    };

    let (pipe, mut input) = io::pipe()?;
    let mut output = Decompressor::start(program, pipe.into())?;
    std::thread::scope(|scope| {
        // If the upload breaks, the program fails on its truncated input.
        let feed = move || io::copy(&mut whole, &mut input);
        std::thread::Builder::new().spawn_scoped(scope, feed)?;
        let unpacked = unpack(&mut output);

        // This ends the program, and with it a write of the other thread.
        drop(output);
        unpacked
    })
}

fn chunk_of(message: Result<wire::WritePathRequest, Status>) -> io::Result<bytes::Bytes> {
    message.map(|it| it.bytes.into()).map_err(io::Error::other)
}
