//! The `LocalBackups` gRPC service, for users on the daemon's socket.

use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use skep_proto::wire::v2;
use skep_proto::wire::v2::local_backups_server::LocalBackups;
use skep_proto::{backup, message, validate};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status};

use super::capture::Staging;
use super::{BackupError, Backups, Repository, millis, snapshot};
use crate::volumes::transfer::write_archive;

/// The size of a chunk of an archive, in bytes.
const CHUNK: usize = 256 << 10;
/// The chunks that wait for a slow client.
const QUEUE_CAPACITY: usize = 4;

type Sender = mpsc::Sender<Result<v2::CaptureVolumeResponse, Status>>;

struct ChunkWriter<'a>(&'a Sender);

impl Write for ChunkWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = bytes.len().min(CHUNK);
        let bytes = bytes[..length].to_vec();
        let sent = self
            .0
            .blocking_send(Ok(message!(v2::CaptureVolumeResponse { bytes })));
        sent.map(|()| length)
            .map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Backups {
    /// Captures a volume in `directory`, and sends that copy as an archive. Returns the pause.
    fn archive(
        &self,
        request: &v2::CaptureVolumeRequest,
        directory: &Path,
        sender: &Sender,
        cancelled: &CancellationToken,
    ) -> Result<Duration, BackupError> {
        // A node that has lost its membership knows nothing of the tasks that still run.
        let containers = self.0.standalone.with_tasks();
        let mut users = self.0.volumes.active_users(&request.name)?;
        users.retain(|id, _| {
            let is_task = id
                .parse()
                .is_ok_and(|id: skep_proto::ids::TaskId| !id.is_standalone());
            is_task && !containers.iter().any(|container| container.id() == id)
        });
        if let Some(user) = users.values().next() {
            return Err(BackupError::Refused(format!(
                "cannot freeze {user}: it is just starting, or this node has lost track of it"
            )));
        }

        let max_pause = Duration::from_millis(request.max_pause_ms);
        let names = std::slice::from_ref(&request.name);
        let captured =
            Staging::at(directory.to_owned()).capture(self, names, max_pause, cancelled)?;

        let copy = directory.join(snapshot::path_of(&request.name));
        let mut out = io::BufWriter::with_capacity(CHUNK, ChunkWriter(sender));
        let written = write_archive(&copy, &mut out).and_then(|()| out.flush());
        written.map_err(|error| BackupError::files("archive", &copy, &error))?;
        Ok(captured.pause)
    }
}

#[tonic::async_trait]
impl LocalBackups for Backups {
    async fn capture_volume(
        &self,
        request: Request<v2::CaptureVolumeRequest>,
    ) -> Result<Response<BoxStream<v2::CaptureVolumeResponse>>, Status> {
        let (backups, request) = (self.clone(), request.into_inner());
        validate::volume_name("VOLUME", &request.name)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;

        let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
        let cancelled = CancellationToken::new();
        let ends_the_capture = cancelled.clone().drop_guard();
        tokio::task::spawn_blocking(move || {
            let directory = backups.0.volumes.temporary_path();
            let pause = backups.archive(&request, &directory, &sender, &cancelled);
            skep_fs::cleanup::start(vec![directory], skep_fs::tree::remove);

            let last = pause.map(|pause| {
                message!(v2::CaptureVolumeResponse {
                    pause_ms: Some(millis(pause))
                })
            });
            // This fails if the client has disconnected.
            drop(sender.blocking_send(last.map_err(Status::from)));
        });
        let chunks = futures_util::StreamExt::inspect(ReceiverStream::new(receiver), move |_| {
            let _owned_by_the_stream = &ends_the_capture;
        });
        Ok(Response::new(Box::pin(chunks)))
    }

    async fn read_cluster_state(
        &self,
        request: Request<v2::ReadClusterStateRequest>,
    ) -> Result<Response<v2::ReadClusterStateResponse>, Status> {
        let request = request.into_inner();
        let location = request
            .repository
            .as_ref()
            .map_or("", |settings| &settings.location);
        backup::check_location(location)
            .map_err(|reason| Status::invalid_argument(format!("--repository: {reason}")))?;
        let repository = Repository::new(self, request.repository)?;

        let mut entries = repository.list().await?;
        entries.retain(|entry| entry.service.is_empty() && entry.id.starts_with(&request.backup));
        let Some(newest) = entries.pop() else {
            return Err(Status::not_found(
                "the repository has no such backup of a cluster's state",
            ));
        };
        if let Some(other) = entries
            .iter()
            .rfind(|entry| entry.cluster != newest.cluster)
        {
            return Err(Status::failed_precondition(format!(
                "the repository has the backups of several clusters; choose one with --backup: {:.8} is the newest of cluster \
                 {}, and {:.8} that of cluster {}",
                newest.id, newest.cluster, other.id, other.cluster
            )));
        }

        Ok(Response::new(message!(v2::ReadClusterStateResponse {
            cluster_state: repository.read_state(&newest.id).await?,
            backup: Some(newest),
        })))
    }
}
