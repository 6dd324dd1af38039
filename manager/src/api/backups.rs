//! The `Backups` gRPC service.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use skep_proto::backup::{self, Retention};
use skep_proto::ids::RequestId;
use skep_proto::level::ClusterFeature;
use skep_proto::message;
use skep_proto::option::{BackupOptions, Schedule};
use skep_proto::service::Service;
use skep_proto::wire::v2::backups_server::Backups;
use skep_proto::wire::{self, v2};
use tonic::{Request, Response, Status};

use super::{Control, retry_on_conflict};
use crate::backups::calls::{self, BackupCalls, Session, write_entry};
use crate::backups::catalog::{self, Snapshot, Wanted};
use crate::backups::{restores, runs, sources, switch};
use crate::raft_store::wall_time;
use crate::record::backups::{millis, read_settings, write_phase, write_saved, write_settings};
use crate::rpc::{errors, resolve};
use crate::state::backups::{CLUSTER, Edit, Settings};
use crate::state::{Answer, Operation, State};

/// restic needs about 100 MB to derive the key from the password.
const MIN_MEMORY_BYTES: u64 = 128 << 20;
const MIN_IO_BYTES_PER_SECOND: u64 = 64 << 10;
const MAX_KEEP_BYTES: usize = 256;
/// A restore's record is written several times.
const MAX_COMMAND_BYTES: usize = 16 << 10;
const START_TIMEOUTS: RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(24 * 3600);

type RpcResult<T> = Result<Response<T>, Status>;
type Operations<'a> = dyn Fn(&State) -> Result<Vec<Operation>, Status> + Sync + 'a;

#[tonic::async_trait]
impl Backups for Control {
    async fn configure_backups(
        &self,
        request: Request<v2::ConfigureBackupsRequest>,
    ) -> RpcResult<v2::ConfigureBackupsResponse> {
        let (state, message) = (self.read_backups().await?, request.into_inner());
        let mut response = v2::ConfigureBackupsResponse::default();
        if message.disable {
            self.change_backups(&message.request, &|_| Ok(vec![Edit::Settings(None).into()]))
                .await?;
            return Ok(Response::new(response));
        }

        let (calls, mut settings) = (self.backup_calls(), state.backup_settings().cloned());
        if let Some(changes) = message
            .settings
            .filter(|changes| *changes != v2::BackupSettings::default())
        {
            let new = read_settings(changes, settings.unwrap_or_default());
            check(&new).map_err(Status::invalid_argument)?;
            let opened = async {
                calls
                    .session(&state, &new, None)
                    .await?
                    .open_or_create()
                    .await
            };
            response.created = opened.await.map_err(|status| {
                Status::failed_precondition(format!(
                    "cannot use the repository: {}",
                    status.message()
                ))
            })?;

            // The first backup shows that the repository can be written to.
            let edit = Edit::Settings(Some(Arc::new(new.clone())));
            let store =
                |state: &State| Ok(vec![edit.clone().into(), runs::request(state, CLUSTER)]);
            self.change_backups(&message.request, &store).await?;
            response.run = Some(runs::requested_run(&self.store.stale(), CLUSTER));
            settings = Some(new);
        }

        if let Some(settings) = &settings {
            response.warnings = calls.warnings(&state, &settings.repository).await;
            response.settings = Some(write_settings(settings));
        }
        Ok(Response::new(response))
    }

    async fn start_backup(
        &self,
        request: Request<v2::StartBackupRequest>,
    ) -> RpcResult<v2::StartBackupResponse> {
        let (state, message) = (self.read_backups().await?, request.into_inner());
        calls::settings(&state)?;
        let (mut name, mut warnings) = (CLUSTER.to_owned(), Vec::new());
        if message.service != CLUSTER {
            let service = resolve::service(&state, &message.service)?;
            name.clone_from(&service.spec.name);
            if BackupOptions::of(&service.spec).included().next().is_none() {
                return Err(Status::failed_precondition(format!(
                    "cannot back up {name}: it writes to no named local volume; to back up a bind mount, list it with: \
                     skep service update --backup-bind PATH {name}"
                )));
            }
            warnings = sources::warnings(&state, &service);
        }

        self.change_backups(&message.request, &|state| {
            Ok(vec![runs::request(state, &name)])
        })
        .await?;
        Ok(Response::new(message!(v2::StartBackupResponse {
            run: runs::requested_run(&self.store.stale(), &name),
            service: name,
            warnings,
        })))
    }

    async fn get_backup_run(
        &self,
        request: Request<v2::GetBackupRunRequest>,
    ) -> RpcResult<v2::GetBackupRunResponse> {
        let (state, message) = (self.read_backups().await?, request.into_inner());
        let record = state.backup_records().get(&message.service);
        let record =
            record.filter(|_| message.run <= runs::requested_run(&state, &message.service));
        let record = record.ok_or_else(|| {
            Status::not_found("the run is unknown; its service may have been removed")
        })?;
        let Some(run) = record.last.as_ref().filter(|run| run.number >= message.run) else {
            return Ok(Response::new(v2::GetBackupRunResponse::default()));
        };

        let saved = run
            .parts
            .iter()
            .filter_map(|part| part.result.as_ref()?.as_ref().ok());
        Ok(Response::new(message!(v2::GetBackupRunResponse {
            ended: true,
            error: run.error.clone(),
            saved: saved.map(write_saved).collect(),
        })))
    }

    async fn list_backups(
        &self,
        request: Request<v2::ListBackupsRequest>,
    ) -> RpcResult<v2::ListBackupsResponse> {
        let (state, _, mut snapshots) = self.read_repository().await?;
        let service = &request.get_ref().service;
        snapshots.retain(|snapshot| {
            (service.is_empty() || snapshot.service == *service) && !snapshot.is_incomplete(&state)
        });
        let backups = snapshots.iter().map(write_entry).collect();
        Ok(Response::new(message!(v2::ListBackupsResponse { backups })))
    }

    async fn remove_backups(
        &self,
        request: Request<v2::RemoveBackupsRequest>,
    ) -> RpcResult<v2::RemoveBackupsResponse> {
        let (state, mut session, snapshots) = self.read_repository().await?;
        let mut ids = Vec::new();
        for prefix in &request.get_ref().ids {
            let snapshot = catalog::find(&snapshots, prefix).map_err(Status::not_found)?;
            let is_in_use =
                snapshot.service == CLUSTER || state.service_named(&snapshot.service).is_some();
            let is_newest = catalog::newest(&state, &snapshots, &snapshot.service)
                .values()
                .any(|newest| newest.id == snapshot.id);
            if is_in_use && is_newest && !request.get_ref().force {
                return Err(Status::failed_precondition(format!(
                    "{prefix} is the newest backup of its data; to remove it all the same, use --force"
                )));
            }
            ids.push(snapshot.id.clone());
        }

        self.backup_calls().remove(&mut session, ids).await?;
        Ok(Response::new(v2::RemoveBackupsResponse::default()))
    }

    async fn start_restore(
        &self,
        request: Request<v2::StartRestoreRequest>,
    ) -> RpcResult<v2::StartRestoreResponse> {
        let (message, id) = (request.get_ref(), request_id(&request.get_ref().request)?);
        let start_timeout = Duration::from_millis(message.start_timeout_ms);
        if !START_TIMEOUTS.contains(&start_timeout) {
            return Err(Status::invalid_argument(
                "--start-timeout: it must be between 1s and 24h",
            ));
        }
        if message
            .command
            .iter()
            .map(|word| word.len() + 1)
            .sum::<usize>()
            > MAX_COMMAND_BYTES
        {
            return Err(Status::invalid_argument(
                "the command is longer than 16 KiB",
            ));
        }
        // A mistyped name fails before the repository is read.
        service_and_slot(&self.read_backups().await?, &message.service)?;

        let (state, _, snapshots) = self.read_repository().await?;
        let plan = |state: &State| {
            let refused = |reason| {
                Status::failed_precondition(format!("cannot restore {}: {reason}", message.service))
            };
            let (service, slot) = service_and_slot(state, &message.service)?;
            let wanted = Wanted {
                service: &service,
                slot,
                backup: &message.backup,
                any_slot: message.drill,
            };
            let (snapshot, slots) = catalog::select(state, &snapshots, &wanted).map_err(refused)?;
            let node = (!message.node.is_empty()).then(|| resolve::node(state, &message.node));
            let request = switch::Request {
                service: &service,
                snapshot,
                slots,
                node: node.transpose()?.map(|node| node.id),
                is_drill: message.drill,
                command: message.command.clone(),
                start_timeout,
            };
            switch::plan(state, request, self.store.now()).map_err(refused)
        };

        let restore = if message.dry_run {
            Arc::new(plan(&state)?)
        } else {
            let start =
                |state: &State| Ok(vec![Edit::Restore(id, Some(Arc::new(plan(state)?))).into()]);
            self.change_backups(&message.request, &start).await?;
            let started = self.store.stale().restores().get(&id).cloned();
            started.ok_or_else(|| {
                Status::invalid_argument("the request id was used for another command")
            })?
        };
        let snapshot = catalog::find(&snapshots, &restore.backup).map_err(Status::not_found)?;
        let mut entry = write_entry(snapshot);
        entry.sources.clone_from(&restore.sources);
        Ok(Response::new(message!(v2::StartRestoreResponse {
            node: state.host(restore.node),
            age_ms: wall_time().unix_millis().saturating_sub(entry.time_ms),
            backup: Some(entry),
            missing: switch::missing(&state, &restore),
        })))
    }

    async fn get_restore(
        &self,
        request: Request<v2::GetRestoreRequest>,
    ) -> RpcResult<v2::GetRestoreResponse> {
        let (state, id) = (
            self.read_backups().await?,
            request_id(&request.get_ref().id)?,
        );
        let restore = state
            .restores()
            .get(&id)
            .ok_or_else(|| Status::not_found("the restore is unknown"))?;
        Ok(Response::new(message!(v2::GetRestoreResponse {
            phase: write_phase(restore.phase),
            error: restore.error.clone(),
            node_down: state.is_down(restore.node),
            fetch_ms: millis(restore.fetch_time),
            start_ms: millis(restore.start_time),
            renamed: restore.renamed.clone(),
            obstacle: restore.obstacle.clone(),
        })))
    }

    async fn cancel_restore(
        &self,
        request: Request<v2::CancelRestoreRequest>,
    ) -> RpcResult<v2::CancelRestoreResponse> {
        let (state, reference) = (self.read_backups().await?, &request.get_ref().service);
        let service = service_and_slot(&state, reference)
            .map_or(reference.clone(), |(service, _)| service.spec.name.clone());
        let cancel = |state: &State| {
            let operations =
                Some(restores::cancel(state, &service)).filter(|operations| !operations.is_empty());
            operations.ok_or_else(|| {
                Status::failed_precondition(format!(
                    "{service} has no restore that is still downloading, and no drill"
                ))
            })
        };
        self.change_backups(&rand::random::<[u8; 16]>(), &cancel)
            .await?;
        Ok(Response::new(v2::CancelRestoreResponse::default()))
    }
}

fn request_id(bytes: &[u8]) -> Result<RequestId, Status> {
    wire::request_id(bytes).map_err(|error| errors::malformed(&error))
}

/// Resolves `SERVICE` or `SERVICE.SLOT`. Both parts may contain dots.
fn service_and_slot<'a>(
    state: &State,
    reference: &'a str,
) -> Result<(Arc<Service>, Option<&'a str>), Status> {
    resolve::service(state, reference)
        .map(|service| (service, None))
        .or_else(|status| {
            let found = reference.rmatch_indices('.').find_map(|(at, _)| {
                let service = state.service_named(reference.get(..at)?)?;
                Some((service.clone(), reference.get(at + 1..)))
            });
            found.ok_or(status)
        })
}

fn check(settings: &Settings) -> Result<(), String> {
    if settings.repository.is_empty() || settings.password_secret.is_empty() {
        return Err("backups need both --repository and --password-secret".to_owned());
    }
    backup::check_location(&settings.repository)
        .map_err(|reason| format!("--repository: {reason}"))?;
    Schedule::new(&settings.cluster_schedule, None)
        .map_err(|reason| format!("--cluster-schedule: {reason}"))?;
    if settings.cluster_keep.len() > MAX_KEEP_BYTES {
        return Err("--cluster-keep: it is too long".to_owned());
    }
    settings
        .cluster_keep
        .parse::<Retention>()
        .map_err(|reason| format!("--cluster-keep: {reason}"))?;

    if settings.memory_bytes < MIN_MEMORY_BYTES {
        return Err("--limit-memory: restic needs at least 128m".to_owned());
    }
    if settings.io_bytes_per_second < MIN_IO_BYTES_PER_SECOND {
        return Err("--limit-io: the minimum is 64k".to_owned());
    }
    Ok(())
}

impl Control {
    fn backup_calls(&self) -> BackupCalls {
        BackupCalls::new(self.store.clone(), self.nodes.clone())
    }

    async fn read_backups(&self) -> Result<State, Status> {
        let state = self.read().await?;
        let level = self.cluster(&state)?.feature_level;
        ClusterFeature::Backups
            .require(level)
            .map_err(Status::failed_precondition)?;
        Ok(state)
    }

    /// Returns the backups in the repository, and a state that is at least as new.
    async fn read_repository(&self) -> Result<(State, Session, Vec<Snapshot>), Status> {
        let state = self.read_backups().await?;
        let mut session = self
            .backup_calls()
            .session(&state, calls::settings(&state)?, None)
            .await?;
        let snapshots = session.list().await?;
        Ok((self.read().await?, session, snapshots))
    }

    async fn change_backups(
        &self,
        request: &[u8],
        operations: &Operations<'_>,
    ) -> Result<(), Status> {
        let request = request_id(request)?;
        retry_on_conflict(|| async move {
            let state = self.read_backups().await?;
            if state.answered(request).is_none() {
                self.commit_with(request, Answer::Done, Vec::new(), operations(&state)?)
                    .await?;
            }
            Ok(())
        })
        .await
    }
}
