//! The `LocalBackups` gRPC service, for users on the daemon's socket.

use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use skep_proto::wire;
use skep_proto::wire::local_backups_server::LocalBackups;
use skep_proto::{backup, validate};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status};

use super::activity::Activity;
use super::capture::{Capture, Staging};
use super::staging::{Links, used_bytes};
use super::{BackupError, Backups, Repository, blocking, images, snapshot};
use crate::volumes::transfer::write_archive;

/// The size of a chunk of an archive, in bytes.
const CHUNK: usize = 256 << 10;
/// The chunks that wait for a slow client.
const QUEUE_CAPACITY: usize = 4;

type Sender = mpsc::Sender<Result<wire::CaptureVolumeResponse, Status>>;

struct ChunkWriter<'a>(&'a Sender);

impl Write for ChunkWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = bytes.len().min(CHUNK);
        let bytes = bytes[..length].to_vec();
        let sent = self.0.blocking_send(Ok(wire::CaptureVolumeResponse {
            bytes,
            ..Default::default()
        }));
        sent.map(|()| length)
            .map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Backups {
    /// Fails if a task may write to a volume without being frozen by a capture. Blocks.
    pub(super) fn check_freezable(&self, name: &str) -> Result<(), BackupError> {
        // A node that has lost its membership knows nothing of the tasks that still run.
        let containers = self.0.standalone.containers().runs();
        let mut users = self.0.volumes.active_users(name)?;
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
        Ok(())
    }

    /// Captures a volume in `directory`, and sends that copy as an archive. Returns the pause.
    fn archive(
        &self,
        request: &wire::CaptureVolumeRequest,
        directory: &Path,
        sender: &Sender,
        cancelled: &CancellationToken,
    ) -> Result<Duration, BackupError> {
        self.check_freezable(&request.name)?;
        let capture = Capture {
            directories: &[(request.name.clone(), directory.to_owned())].into(),
            max_pause: Duration::from_millis(request.max_pause_ms),
            cancelled,
            activity: &Activity::default(),
        };
        let pause = Staging::default().capture(self, &capture)?;

        let copy = directory.join(snapshot::path_of(&request.name));
        let mut out = io::BufWriter::with_capacity(CHUNK, ChunkWriter(sender));
        let written = write_archive(&copy, &mut out).and_then(|()| out.flush());
        written.map_err(|error| BackupError::files("archive", &copy, &error))?;
        Ok(pause)
    }
}

#[tonic::async_trait]
impl LocalBackups for Backups {
    async fn capture_volume(
        &self,
        request: Request<wire::CaptureVolumeRequest>,
    ) -> Result<Response<BoxStream<wire::CaptureVolumeResponse>>, Status> {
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

            let last = pause.map(|pause| wire::CaptureVolumeResponse {
                pause_ms: Some(wire::millis(pause)),
                ..Default::default()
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
        request: Request<wire::ReadClusterStateRequest>,
    ) -> Result<Response<wire::ReadClusterStateResponse>, Status> {
        let request = request.into_inner();
        let location = request
            .repository
            .as_ref()
            .map_or("", |settings| &settings.location);
        backup::check_location(location)
            .map_err(|reason| Status::invalid_argument(format!("--repository: {reason}")))?;
        let repository = Repository::new(self, request.repository)?;

        let mut listed = repository.list().await?;
        drop_forgeable(&mut listed.backups, &request.backup);
        let state = select_state(&listed.backups, &request.backup)?;
        let cluster_state = repository.read_state(state).await?;

        let mut warnings = Vec::new();
        if request.backup.is_empty() {
            warnings = passed_over(&listed, state);
        }
        // The user may name an older state because the newest is damaged.
        let later = listed.backups.iter().rev();
        let later = later
            .take_while(|entry| entry.id != state.id)
            .filter(|entry| entry.service.is_empty() && entry.cluster == state.cluster);
        let mut newest_state = Vec::new();
        for entry in later {
            match repository.read_state(entry).await {
                Ok(bytes) => {
                    newest_state = bytes;
                    break;
                }
                Err(error) => warnings.push(format!(
                    "cannot read the later state {:.8}, so nodes that were removed by then may return: {error}",
                    entry.id
                )),
            }
        }
        if request.load_images {
            for image in &state.images {
                if let Err(error) = images::load(self, &repository, &listed.images, image).await {
                    warnings.push(format!(
                        "cannot restore image {image:.19}: {error}; build or load it again"
                    ));
                }
            }
        }
        Ok(Response::new(wire::ReadClusterStateResponse {
            cluster_state,
            backup: Some(state.clone()),
            warnings,
            newest_state,
        }))
    }

    async fn get_staging_usage(
        &self,
        _: Request<wire::GetStagingUsageRequest>,
    ) -> Result<Response<wire::GetStagingUsageResponse>, Status> {
        let links = Links::of(self);
        let usage = blocking(move || {
            let copies = links.copies();
            Ok(wire::GetStagingUsageResponse {
                copies: u32::try_from(copies.len()).unwrap_or(u32::MAX),
                bytes: copies.iter().map(|copy| used_bytes(copy)).sum(),
            })
        });
        Ok(Response::new(usage.await?))
    }

    async fn inspect_backup_source(
        &self,
        request: Request<wire::InspectBackupSourceRequest>,
    ) -> Result<Response<wire::InspectBackupSourceResponse>, Status> {
        let name = request.into_inner().volume;
        validate::volume_name("VOLUME", &name)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let volumes = self.0.volumes.clone();
        let leaving = blocking(move || Ok(volumes.is_leaving(&name)?)).await?;
        Ok(Response::new(wire::InspectBackupSourceResponse { leaving }))
    }
}

/// Leaves out the states that are not sealed although an earlier one of their cluster is, unless `prefix` names them. Any
/// worker could have written those. `backups` has the oldest first.
fn drop_forgeable(backups: &mut Vec<wire::BackupEntry>, prefix: &str) {
    let mut sealing = std::collections::BTreeSet::new();
    backups.retain(|entry| {
        if snapshot::is_sealed(entry) {
            sealing.insert(entry.cluster.clone());
            return true;
        }
        let is_named = !prefix.is_empty() && entry.id.starts_with(prefix);
        !entry.service.is_empty() || is_named || !sealing.contains(&entry.cluster)
    });
}

/// Returns the newest state whose ID starts with `prefix`, or else the state that belongs to such a backup of a service.
fn select_state<'a>(
    backups: &'a [wire::BackupEntry],
    prefix: &str,
) -> Result<&'a wire::BackupEntry, Status> {
    let states = || backups.iter().filter(|entry| entry.service.is_empty());
    let mut named = states().filter(|entry| entry.id.starts_with(prefix));
    let Some(newest) = named.next_back() else {
        let backup = backups
            .iter()
            .rfind(|entry| entry.id.starts_with(prefix) && entry.revision > 0);
        let found = backup.and_then(|backup| {
            let fitting = || {
                states().filter(|state| {
                    state.cluster == backup.cluster && state.revision >= backup.revision
                })
            };
            fitting()
                .rfind(|state| state.time_ms <= backup.time_ms)
                .or_else(|| fitting().next())
        });
        return found.ok_or_else(|| {
            Status::not_found("the repository has no such backup of a cluster's state")
        });
    };

    if let Some(other) = named.rfind(|entry| entry.cluster != newest.cluster) {
        return Err(Status::failed_precondition(format!(
            "the repository has the backups of several clusters; choose one with --backup: {:.8} is the newest of cluster \
             {}, and {:.8} that of cluster {}",
            newest.id, newest.cluster, other.id, other.cluster
        )));
    }
    Ok(newest)
}

/// Returns warnings about what may be newer than a state.
fn passed_over(listed: &wire::ListBackupsResponse, state: &wire::BackupEntry) -> Vec<String> {
    let mut warnings = std::collections::BTreeSet::new();
    for id in &listed.unreadable {
        warnings.insert(format!(
            "snapshot {id:.8} cannot be read, and may be a newer state"
        ));
    }
    for entry in &listed.backups {
        if entry.cluster == state.cluster
            && entry.revision > state.revision
            && !entry.service.is_empty()
        {
            warnings.insert(format!("{} or its secrets changed after this state was saved, so its newest backup may not fit them", entry.service));
        }
    }
    warnings.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_of_a_service_selects_the_state_with_its_secrets() {
        let history = [
            ("s1", "", 5),
            ("b1", "db", 7),
            ("s2", "", 9),
            ("s3", "", 11),
            ("b2", "db", 7),
            ("s4", "", 20),
            ("b3", "db", 30),
        ];
        let backups = Vec::from_iter(history.into_iter().zip(0..).map(
            |((id, service, revision), time_ms)| wire::BackupEntry {
                id: id.to_owned(),
                service: service.to_owned(),
                revision,
                time_ms,
                ..Default::default()
            },
        ));
        for (prefix, expected) in [
            ("", Some("s4")),
            ("s1", Some("s1")),
            ("b1", Some("s2")),
            ("b2", Some("s3")),
            ("b3", None),
        ] {
            assert_eq!(
                select_state(&backups, prefix).ok().map(|state| &*state.id),
                expected
            );
        }

        let listed = wire::ListBackupsResponse {
            backups,
            ..Default::default()
        };
        assert!(passed_over(&listed, &listed.backups[5])[0].starts_with("db or its secrets"));
    }

    #[test]
    fn a_state_that_a_worker_may_have_written_is_restored_only_by_its_id() {
        let [plain, sealed] = [snapshot::STATE_FILE, snapshot::SEALED_FILE];
        for (prefix, expected) in [("", "s2"), ("s1", "s1"), ("s3", "s3")] {
            let states = [("s1", plain), ("s2", sealed), ("s3", plain)];
            let mut backups = Vec::from(states.map(|(id, file)| wire::BackupEntry {
                id: id.to_owned(),
                sources: [(file.to_owned(), 1)].into(),
                ..Default::default()
            }));
            drop_forgeable(&mut backups, prefix);
            assert_eq!(select_state(&backups, prefix).unwrap().id, expected);
        }
    }
}
