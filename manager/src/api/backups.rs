//! The `Backups` gRPC service.

mod settings;

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use skep_proto::ids::RequestId;
use skep_proto::level::Feature;
use skep_proto::service::Service;
use skep_proto::spec::STACK_LABEL;
use skep_proto::time::{ClusterTime, WallTime};
use skep_proto::wire;
use skep_proto::wire::backups_server::Backups;
use tonic::{Request, Response, Status};

use super::{Control, require, retry_on_conflict};
use crate::access::Access;
use crate::actor;
use crate::backups::calls::{self, BackupCalls, Session, write_entry};
use crate::backups::catalog::{self, Listing, Wanted};
use crate::backups::{check, passwords, restores, runs, sources, switch};
use crate::record::backups::{write_phase, write_saved};
use crate::rpc::{errors, resolve};
use crate::stacks::refresh;
use crate::state::backups::{CLUSTER, DumpStage, Edit, Restore, Script, ScriptStage};
use crate::state::{Answer, Change, State};

/// A restore's record is written several times.
const MAX_COMMAND_BYTES: usize = 16 << 10;
const START_TIMEOUTS: RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(24 * 3600);

type RpcResult<T> = Result<Response<T>, Status>;
type Changes<'a> = dyn Fn(&State) -> Result<Vec<Change>, Status> + Sync + 'a;

#[tonic::async_trait]
impl Backups for Control {
    async fn configure_backups(
        &self,
        request: Request<wire::ConfigureBackupsRequest>,
    ) -> RpcResult<wire::ConfigureBackupsResponse> {
        self.configure_repository(request.into_inner())
            .await
            .map(Response::new)
    }

    async fn cancel_backup(
        &self,
        request: Request<wire::CancelBackupRequest>,
    ) -> RpcResult<wire::CancelBackupResponse> {
        let message = request.into_inner();
        let cancel = |state: &State| {
            let mut name = message.service.clone();
            if name != CLUSTER && !state.backup_records().contains_key(&name) {
                name = resolve::service(state, &name)?.spec.name.clone();
            }
            let change = runs::cancel(state, &name, WallTime::now());
            Ok(vec![change.ok_or_else(|| {
                Status::failed_precondition("no such backup is running")
            })?])
        };
        self.change_backups(&message.request, &cancel).await?;
        Ok(Response::new(wire::CancelBackupResponse::default()))
    }

    async fn start_repository_check(
        &self,
        request: Request<wire::StartRepositoryCheckRequest>,
    ) -> RpcResult<wire::RepositoryCheck> {
        let message = request.into_inner();
        let start = |state: &State| {
            check_writable(state)?;
            if !message.cancel {
                return Ok(vec![check::request(state, message.all)]);
            }
            Ok(vec![check::cancel(state).ok_or_else(|| {
                Status::failed_precondition("no check is running")
            })?])
        };
        self.change_backups(&message.request, &start).await?;
        describe_check(&self.store.stale()).map(Response::new)
    }

    async fn get_repository_check(
        &self,
        request: Request<wire::GetRepositoryCheckRequest>,
    ) -> RpcResult<wire::RepositoryCheck> {
        let state = self.read().await?;
        let mut response = describe_check(&state)?;
        if response.running && request.get_ref().with_progress {
            response.progress = self.backup_calls().progress(&state, None).await;
        }
        Ok(Response::new(response))
    }

    async fn start_backup(
        &self,
        request: Request<wire::StartBackupRequest>,
    ) -> RpcResult<wire::StartBackupResponse> {
        let (state, message) = (self.read().await?, request.into_inner());
        let access = Access::current(&state)?;
        let (mut name, mut warnings) = (CLUSTER.to_owned(), Vec::new());
        if message.service != CLUSTER || access.is_limited() {
            let service = access.service(&message.service)?;
            name.clone_from(&service.spec.name);
            if !sources::may_have_data(&state, &service) {
                return Err(Status::failed_precondition(format!(
                    "cannot back up {name}: {}",
                    sources::NO_DATA
                )));
            }
            warnings = sources::warnings(&state, &service);
        }
        check_writable(&state)?;

        self.change_backups(&message.request, &|state| {
            Ok(vec![runs::request(state, &name)])
        })
        .await?;
        Ok(Response::new(wire::StartBackupResponse {
            run: runs::requested_run(&self.store.stale(), &name),
            service: name,
            warnings,
        }))
    }

    async fn get_backup_run(
        &self,
        request: Request<wire::GetBackupRunRequest>,
    ) -> RpcResult<wire::GetBackupRunResponse> {
        let (state, message) = (self.read().await?, request.into_inner());
        let access = Access::current(&state)?;
        // The records go by name, and the reference must not be taken for the ID of another service.
        if access.is_limited() && access.service(&message.service)?.spec.name != message.service {
            return Err(Status::invalid_argument("service: expected its name"));
        }
        let record = state.backup_records().get(&message.service);
        let record =
            record.filter(|_| message.run <= runs::requested_run(&state, &message.service));
        let record = record.ok_or_else(|| {
            Status::not_found("the run is unknown; its service may have been removed")
        })?;
        let ended = record.last.as_ref().filter(|run| run.number >= message.run);

        // A rebuild also needs the state that belongs to the backup, so the user waits for that.
        let success = ended.filter(|run| run.error.is_empty() && message.service != CLUSTER);
        let cluster = success.and(state.backup_records().get(CLUSTER));
        let last_state = cluster.and_then(|record| record.last.as_ref());
        let awaits_state = cluster.zip(success).is_some_and(|(record, run)| {
            last_state.is_none_or(|last| last.index < run.index)
                && (record.active.is_some() || runs::is_state_due(&state, true))
        });
        let Some(run) = ended.filter(|_| !awaits_state) else {
            let mut response = wire::GetBackupRunResponse::default();
            if message.with_progress {
                let service = if awaits_state {
                    CLUSTER
                } else {
                    &message.service
                };
                response.progress = self.backup_calls().progress(&state, Some(service)).await;
            }
            return Ok(Response::new(response));
        };

        let failed = last_state.filter(|last| !last.error.is_empty());
        let failed = failed.map(|last| {
            format!(
                "the backup of the cluster's state has failed: {}",
                last.error
            )
        });
        let saved = run
            .parts
            .iter()
            .filter_map(|part| part.result.as_ref()?.as_ref().ok());
        Ok(Response::new(wire::GetBackupRunResponse {
            ended: true,
            warnings: failed.into_iter().chain(damage_warning(&state)).collect(),
            error: run.error.clone(),
            saved: saved.map(write_saved).collect(),
            ..Default::default()
        }))
    }

    async fn list_backups(
        &self,
        request: Request<wire::ListBackupsRequest>,
    ) -> RpcResult<wire::ListBackupsResponse> {
        let (state, _, listing) = self.read_repository().await?;
        let mut snapshots = listing.backups;
        let service = &request.get_ref().service;
        snapshots.retain(|snapshot| {
            (service.is_empty() || snapshot.service == *service) && !snapshot.is_incomplete(&state)
        });
        let backups = snapshots.iter().map(write_entry).collect();

        let records = state
            .backup_records()
            .iter()
            .filter(|(name, _)| service.is_empty() || *name == service);
        let proofs = records.filter_map(|(name, record)| {
            let passed = record
                .drills
                .passed
                .as_ref()
                .filter(|passed| state.is_backup_repository(&passed.repository))?;
            Some((
                name.clone(),
                wire::BackupProof {
                    backup: passed.backup.clone(),
                    time_ms: passed.ended.unix_millis(),
                },
            ))
        });
        Ok(Response::new(wire::ListBackupsResponse {
            backups,
            unreadable: listing.unreadable,
            proofs: proofs.collect(),
            warnings: damage_warning(&state).into_iter().collect(),
            ..Default::default()
        }))
    }

    async fn remove_backups(
        &self,
        request: Request<wire::RemoveBackupsRequest>,
    ) -> RpcResult<wire::RemoveBackupsResponse> {
        let (state, mut session, listing) = self.read_repository().await?;
        check_writable(&state)?;
        if calls::settings(&state)?.is_append_only {
            return Err(Status::failed_precondition(
                "the repository is append-only; remove backups with restic, from a machine that may",
            ));
        }

        let snapshots = listing.backups;
        let mut ids = Vec::new();
        for prefix in &request.get_ref().ids {
            let unreadable = listing
                .unreadable
                .iter()
                .filter(|id| !prefix.is_empty() && id.starts_with(prefix));
            if let [id] = Vec::from_iter(unreadable)[..]
                && !snapshots.iter().any(|other| other.id.starts_with(prefix))
            {
                ids.push(id.clone());
                continue;
            }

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
        Ok(Response::new(wire::RemoveBackupsResponse::default()))
    }

    async fn start_restore(
        &self,
        request: Request<wire::StartRestoreRequest>,
    ) -> RpcResult<wire::StartRestoreResponse> {
        let (message, id) = (request.get_ref(), request_id(&request.get_ref().request)?);
        let start_timeout = Duration::from_millis(message.start_timeout_ms);
        if !START_TIMEOUTS.contains(&start_timeout) {
            return Err(Status::invalid_argument(
                "--start-timeout: it must be between 1s and 24h",
            ));
        }
        let words = message.command.iter().chain(&message.script);
        if words.map(|word| word.len() + 1).sum::<usize>() > MAX_COMMAND_BYTES {
            return Err(Status::invalid_argument(
                "the command is longer than 16 KiB",
            ));
        }
        check_restore(&self.read().await?, message)?;
        if message.standby {
            let started = self.start_standby_drill(id, message).await;
            return started.map(Response::new);
        }

        let (state, _, listing) = self.read_repository().await?;
        let plan = |state: &State| plan_restore(state, &listing, message, self.store.now());
        let warnings = plan(&state).map(|(_, warnings)| warnings);

        let restore = if message.dry_run {
            Arc::new(plan(&state)?.0)
        } else {
            let start = |state: &State| {
                Ok(vec![
                    Edit::Restore(id, Some(Arc::new(plan(state)?.0))).into(),
                ])
            };
            self.change_backups(&message.request, &start).await?;
            let started = self.store.stale().restores().get(&id).cloned();
            started.ok_or_else(|| {
                Status::invalid_argument("the request id was used for another command")
            })?
        };
        let snapshot =
            catalog::find(&listing.backups, &restore.backup).map_err(Status::not_found)?;
        let mut entry = write_entry(snapshot);
        entry.sources.clone_from(&restore.sources);
        Ok(Response::new(wire::StartRestoreResponse {
            node: state.host(restore.node),
            age_ms: WallTime::now().unix_millis().saturating_sub(entry.time_ms),
            backup: Some(entry),
            missing: switch::missing(&state, &restore),
            warnings: warnings.unwrap_or_default(),
            node_reference: state.node_reference(restore.node),
            stored_as: restore.stored_as.clone(),
            runs_script: restore.script.is_some(),
            refreshed_stack: (restore.refreshed_by.as_ref())
                .and_then(|_| stack_to_refresh(&state, &restore.service))
                .unwrap_or_default(),
        }))
    }

    async fn get_restore(
        &self,
        request: Request<wire::GetRestoreRequest>,
    ) -> RpcResult<wire::GetRestoreResponse> {
        let (state, id) = (self.read().await?, request_id(&request.get_ref().id)?);
        let restore = state
            .restores()
            .get(&id)
            .ok_or_else(|| Status::not_found("the restore is unknown"))?;
        let access = Access::current(&state)?;
        if access.is_limited() {
            access.service(&restore.service)?;
        }
        Ok(Response::new(wire::GetRestoreResponse {
            phase: write_phase(restore.phase),
            error: restore.error.clone(),
            node_down: state.is_down(restore.node),
            fetch_ms: wire::millis(restore.fetch_time),
            start_ms: wire::millis(restore.start_time),
            renamed: restore.renamed.clone(),
            obstacle: restore.obstacle.clone(),
            missing_bytes: restore.missing_bytes,
            running_script: restore
                .script_stage()
                .is_some_and(|stage| stage != ScriptStage::Due),
            loading: restore
                .dump
                .is_some_and(|stage| stage != DumpStage::Preparing),
        }))
    }

    async fn cancel_restore(
        &self,
        request: Request<wire::CancelRestoreRequest>,
    ) -> RpcResult<wire::CancelRestoreResponse> {
        let (state, reference) = (self.read().await?, &request.get_ref().service);
        let service = service_and_slot(&state, reference)
            .map_or(reference.clone(), |(service, _)| service.spec.name.clone());
        let cancel = |state: &State| {
            let changes =
                Some(restores::cancel(state, &service)).filter(|changes| !changes.is_empty());
            changes.ok_or_else(|| {
                Status::failed_precondition(format!(
                    "{service} has no restore that is still downloading, and no drill"
                ))
            })
        };
        self.change_backups(&rand::random::<[u8; 16]>(), &cancel)
            .await?;
        Ok(Response::new(wire::CancelRestoreResponse::default()))
    }
}

/// Fails unless the cluster has a repository, and may change it.
fn check_writable(state: &State) -> Result<(), Status> {
    if calls::settings(state)?.is_read_only {
        return Err(Status::failed_precondition(
            "this cluster was rebuilt from a backup, and only reads the repository; if the original cluster is gone for good, \
             run: skep backup config --take-over",
        ));
    }
    Ok(())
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

/// Returns a warning while the last check of the repository has failed.
fn damage_warning(state: &State) -> Option<String> {
    let check = state.failed_backup_check()?;
    Some(format!(
        "the repository has failed its check, so its backups may not be restorable; see: skep status ({})",
        check.error
    ))
}

fn describe_check(state: &State) -> Result<wire::RepositoryCheck, Status> {
    let found = state
        .backup_check()
        .filter(|check| check.is_running || check.is_cancelled || check.ended.unix_millis() > 0);
    let found =
        found.ok_or_else(|| Status::not_found("the present repository has not been checked"))?;
    Ok(wire::RepositoryCheck {
        running: found.is_running,
        cancelled: found.is_cancelled,
        error: found.error.clone(),
        parts: check::parts(found),
        ..Default::default()
    })
}

/// Checks the names and the caller's rights, before the repository is read.
fn check_restore(state: &State, message: &wire::StartRestoreRequest) -> Result<(), Status> {
    if !message.script.is_empty() {
        require(state, Feature::Refreshes)?;
        if message.drill {
            return Err(Status::invalid_argument("script: a drill has none"));
        }
    }
    let access = Access::current(state)?;
    let found = service_and_slot(state, &message.service);
    if !access.is_limited() {
        return found.map(drop);
    }

    if message.drill || message.standby {
        return Err(Status::permission_denied(
            "a restore drill needs the role admin",
        ));
    }
    // The usual error would tell which services exist.
    let service = match found.ok().filter(|(service, _)| access.sees(service)) {
        Some((service, _)) => service,
        None => access.service(&message.service)?,
    };
    let from = Some(&message.from).filter(|name| !name.is_empty());
    access.check_backups(from.unwrap_or(&service.spec.name))
}

/// Returns the stack of a service, if a release has said which migrations that has.
fn stack_to_refresh(state: &State, service: &str) -> Option<String> {
    let stack = state.service_named(service)?.spec.labels.get(STACK_LABEL)?;
    let is_known = state.has(Feature::Refreshes) && refresh::in_force(state, stack).is_some();
    is_known.then(|| stack.clone())
}

/// Returns the restore that a request asks for, and the warnings about it.
fn plan_restore(
    state: &State,
    listing: &Listing,
    message: &wire::StartRestoreRequest,
    now: ClusterTime,
) -> Result<(Restore, Vec<String>), Status> {
    let refused = |reason| {
        Status::failed_precondition(format!("cannot restore {}: {reason}", message.service))
    };
    let (service, slot) = service_and_slot(state, &message.service)?;
    let from = Some(&*message.from).filter(|name| !name.is_empty());
    let mut warnings = Vec::new();
    if message.backup.is_empty() {
        warnings = catalog::passed_over(state, listing, from.unwrap_or(&service.spec.name))
            .map_err(refused)?;
    }

    let wanted = Wanted {
        service: &service,
        from,
        slot,
        backup: &message.backup,
        any_slot: message.drill,
    };
    let (snapshot, slots) = catalog::select(state, &listing.backups, &wanted).map_err(refused)?;
    let node = (!message.node.is_empty()).then(|| {
        let resolved = resolve::node(state, &message.node).map(|node| node.id);
        resolved.or_else(|status| switch::node_named(state, &message.node).ok_or(status))
    });
    let request = switch::Request {
        service: &service,
        snapshot,
        slots,
        node: node.transpose()?,
        is_drill: message.drill,
        command: message.command.clone(),
        start_timeout: Duration::from_millis(message.start_timeout_ms),
    };
    let mut restore = switch::plan(state, request, now).map_err(refused)?;

    // It would replace the data of whoever else uses a source, and stop their tasks.
    let access = Access::current(state)?;
    for source in restore.sources.keys() {
        access.check_volume(source)?;
    }
    restore.script = (!message.script.is_empty()).then(|| Script {
        command: message.script.clone(),
        stage: ScriptStage::Due,
    });
    if snapshot.service == service.spec.name {
        warnings.extend(catalog::changed_files(state, snapshot));
    } else if !message.drill {
        if restore.script.is_none() && !message.as_is {
            // Otherwise a token could test its guesses of another stack's secrets.
            let source = state.service_named(&snapshot.service);
            let source = source.filter(|source| access.sees(source));
            passwords::check_same(state, snapshot, source.map(Arc::as_ref), &service)
                .map_err(refused)?;
        }
        let stack = stack_to_refresh(state, &service.spec.name);
        restore.refreshed_by = stack.map(|_| actor::current_actor());
    }
    warnings.extend(switch::warnings(state, &restore));
    Ok((restore, warnings))
}

impl Control {
    async fn start_standby_drill(
        &self,
        id: RequestId,
        message: &wire::StartRestoreRequest,
    ) -> Result<wire::StartRestoreResponse, Status> {
        let has_target = [&message.node, &message.backup, &message.from];
        if !message.drill || has_target.iter().any(|text| !text.is_empty()) {
            return Err(Status::invalid_argument(
                "standby: it applies only to a drill without a node, a backup or another service",
            ));
        }
        let now = self.store.now();
        let plan = |state: &State| {
            let (service, slot) = service_and_slot(state, &message.service)?;
            let slot = slot.map_or(Ok(1), str::parse);
            let slot =
                slot.map_err(|_| Status::invalid_argument("expected SERVICE or SERVICE.SLOT"))?;
            let timeout = Duration::from_millis(message.start_timeout_ms);
            let planned = switch::plan_standby_drill(
                state,
                &service,
                slot,
                message.command.clone(),
                timeout,
                now,
            );
            planned.map_err(|reason| {
                Status::failed_precondition(format!(
                    "cannot drill the standby copy of {}: {reason}",
                    message.service
                ))
            })
        };

        let state = self.read().await?;
        // A client takes the node and the age from its dry run.
        if state.answered(id).is_some() {
            return Ok(wire::StartRestoreResponse::default());
        }
        let (restore, capture) = plan(&state)?;
        if !message.dry_run {
            let start = |state: &State| {
                Ok(vec![
                    Edit::Restore(id, Some(Arc::new(plan(state)?.0))).into(),
                ])
            };
            self.change_backups(&message.request, &start).await?;
        }
        Ok(wire::StartRestoreResponse {
            node: state.host(restore.node),
            age_ms: wire::millis(capture.age(now, WallTime::now())),
            ..Default::default()
        })
    }

    fn backup_calls(&self) -> BackupCalls {
        BackupCalls::new(self.store.clone(), self.nodes.clone())
    }

    /// Returns the backups in the repository, and a state that is at least as new.
    async fn read_repository(&self) -> Result<(State, Session, Listing), Status> {
        let state = self.read().await?;
        let mut session = self
            .backup_calls()
            .session(&state, calls::settings(&state)?, None)
            .await?;
        let snapshots = session.list().await?;
        Ok((self.read().await?, session, snapshots))
    }

    async fn change_backups(&self, request: &[u8], changes: &Changes<'_>) -> Result<(), Status> {
        let request = request_id(request)?;
        retry_on_conflict(|| async move {
            let state = self.read().await?;
            if state.answered(request).is_none() {
                self.commit(request, Answer::Done, changes(&state)?).await?;
            }
            Ok(())
        })
        .await
    }
}
