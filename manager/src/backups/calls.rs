//! The calls that have nodes run restic, for the leader's steps and for users' commands.

pub(crate) mod dumps;
mod progress;
mod proofs;
mod worker_key;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use skep_proto::backup;
use skep_proto::ids::{NodeId, RequestId};
use skep_proto::level::Feature;
use skep_proto::option::BackupOptions;
use skep_proto::time::WallTime;
use skep_proto::wire::node_backups_client::NodeBackupsClient;
use skep_proto::wire::{self, WireId};
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::catalog::{self, Listing, Snapshot};
use super::runs::{self, NO_REPOSITORY};
use super::{sources, unavailable};
use crate::decision::{BackupCall, BackupOutput, Output};
use crate::plan::own_images::cluster_only;
use crate::raft::Published;
use crate::raft_store::RaftStore;
use crate::record::backups::read_saved;
use crate::record::write_standby;
use crate::recovery::Backup;
use crate::rpc::errors;
use crate::state::State;
use crate::state::backups::{DumpStage, Part, Phase, ScriptStage, Settings};
use crate::streams::NodeChannels;

type Client = NodeBackupsClient<Channel>;

/// For the calls that do not use the repository. A node limits the others itself.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// From one attempt to reach a node to the next.
const RECONNECT_PAUSE: Duration = Duration::from_secs(1);
/// A node kills restic within 3 s of losing its call, and within 15 s if its daemon hangs.
const LOCK_OUTLASTS_NODE: Duration = Duration::from_secs(30);
/// A prune rewrites parts of the repository, so it waits until it has more to delete.
const PRUNE_INTERVAL_MS: u64 = 24 * 3_600_000;
/// Nodes that are asked about restic at a time.
const MAX_INSPECTIONS: usize = 32;
/// A list of 100,000 backups.
const MAX_RESPONSE_BYTES: usize = 64 << 20;
/// The nodes that one warning names.
const MAX_NAMED: usize = 20;
/// Hexadecimal digits of a snapshot's ID. restic 0.14 reports only the first eight.
const ID_DIGITS: std::ops::RangeInclusive<usize> = 8..=64;

/// The lock that a command of restic takes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Lock {
    Shared,
    Exclusive,
}

pub(crate) struct BackupCalls {
    store: RaftStore,
    nodes: NodeChannels,
    worker_key: worker_key::WorkerKey,
}

/// The repository, and a node that runs restic on it.
pub(crate) struct Session {
    node: NodeId,
    client: Client,
    repository: Option<wire::BackupRepository>,
}

/// Returns the settings with the content of their secrets.
pub(crate) fn repository(
    state: &State,
    settings: &Settings,
) -> Result<wire::BackupRepository, Status> {
    let content = |name: &str| {
        let found = state.secret_named(name).map(|(_, content)| content.bytes());
        found.ok_or_else(|| {
            Status::failed_precondition(format!(
                "there is no secret {name:?}; create it with: skep secret create"
            ))
        })
    };
    let invalid =
        |name: &str, reason: &str| Status::failed_precondition(format!("secret {name}: {reason}"));

    let (password_secret, env_secret) = (&settings.password_secret, &settings.env_secret);
    let password = backup::password(content(password_secret)?)
        .map_err(|reason| invalid(password_secret, &reason))?;
    let text = |name: &str| {
        if name.is_empty() {
            return Ok(String::new());
        }
        skep_proto::text::decode(content(name)?).ok_or_else(|| invalid(name, "it is not text"))
    };
    let environment = text(env_secret)?;
    backup::Environment::parse(&environment)
        .map_err(|error| invalid(env_secret, &error.to_string()))?;
    Ok(wire::BackupRepository {
        location: settings.repository.clone(),
        password: password.to_owned(),
        environment,
        cacert: text(&settings.cacert_secret)?,
        memory_bytes: settings.memory_bytes,
        io_bytes_per_second: settings.io_bytes_per_second,
    })
}

pub(crate) fn settings(state: &State) -> Result<&Settings, Status> {
    state
        .backup_settings()
        .ok_or_else(|| Status::failed_precondition(NO_REPOSITORY))
}

pub(crate) fn write_entry(snapshot: &Snapshot) -> wire::BackupEntry {
    wire::BackupEntry {
        id: snapshot.id.clone(),
        cluster: snapshot.cluster.clone(),
        service: snapshot.service.clone(),
        node: snapshot.node.clone(),
        slots: snapshot.slots.clone(),
        time_ms: snapshot.time.unix_millis(),
        sources: snapshot.sources.clone(),
        origins: snapshot.origins.clone(),
        dump: snapshot.is_dump,
        files: snapshot.files.clone(),
        revision: snapshot.revision,
        images: snapshot.images.clone(),
    }
}

fn read_entry(entry: wire::BackupEntry) -> Snapshot {
    Snapshot {
        id: entry.id,
        cluster: entry.cluster,
        service: entry.service,
        node: entry.node,
        slots: entry.slots,
        time: WallTime::from_unix_millis(entry.time_ms),
        sources: entry.sources,
        origins: entry.origins,
        is_dump: entry.dump,
        files: entry.files,
        revision: entry.revision,
        images: entry.images,
    }
}

async fn in_time<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let result = timeout(CALL_TIMEOUT, call).await;
    result.unwrap_or_else(|_| {
        Err(Status::deadline_exceeded(
            "the node did not respond in time",
        ))
    })
}

/// Turns the failure to reach a node or the repository into a wait, which may be repeated more often than a transfer.
fn as_wait(status: Status) -> Status {
    // A timeout has been a long wait already.
    if matches!(
        status.code(),
        Code::FailedPrecondition | Code::DeadlineExceeded
    ) {
        return status;
    }
    Status::aborted(status.message())
}

fn outdated() -> Status {
    Status::aborted("the step is no longer due")
}

impl Session {
    fn request(&self) -> wire::RepositoryRequest {
        wire::RepositoryRequest {
            repository: self.repository.clone(),
        }
    }

    /// Returns whether the repository had to be created.
    pub(crate) async fn open_or_create(&mut self) -> Result<bool, Status> {
        let request = self.request();
        Ok(self
            .client
            .open_repository(request)
            .await?
            .get_ref()
            .created)
    }

    /// Fails unless the repository also opens with this password.
    pub(crate) async fn try_password(mut self, password: &str) -> Result<(), Status> {
        password.clone_into(&mut self.repository.get_or_insert_default().password);
        self.locks_against(Lock::Shared).await.map(drop)
    }

    pub(crate) async fn list(&mut self) -> Result<Listing, Status> {
        let request = self.request();
        let listed = self.client.list_snapshots(request).await?.into_inner();
        Ok(Listing {
            backups: listed.backups.into_iter().map(read_entry).collect(),
            images: listed.images.into_iter().map(read_entry).collect(),
            unreadable: listed.unreadable,
        })
    }

    pub(crate) async fn forget(&mut self, ids: Vec<String>, prune: bool) -> Result<(), Status> {
        let repository = self.repository.clone();
        let request = wire::ForgetSnapshotsRequest {
            repository,
            ids,
            prune,
        };
        self.client.forget_snapshots(request).await.map(drop)
    }

    async fn locks_against(&mut self, wanted: Lock) -> Result<Vec<wire::RepositoryLock>, Status> {
        let request = self.request();
        let mut locks = self.client.list_locks(request).await?.into_inner().locks;
        locks.retain(|lock| lock.exclusive || wanted == Lock::Exclusive);
        Ok(locks)
    }
}

impl BackupCalls {
    pub(crate) fn new(store: RaftStore, nodes: NodeChannels) -> Self {
        Self {
            store,
            nodes,
            worker_key: Default::default(),
        }
    }

    pub(crate) async fn perform(
        &self,
        call: &BackupCall,
        is_retry: bool,
    ) -> Result<Output, Status> {
        let is_transfer = matches!(
            call,
            BackupCall::Save { .. }
                | BackupCall::Maintain
                | BackupCall::Fetch(_)
                | BackupCall::Check(_)
        );
        let result = tokio::select! {
            biased;
            () = self.access_changes(), if is_transfer => Err(Status::aborted("the repository or its credentials were changed")),
            result = self.call(call, is_retry) => result,
        };
        result.map_err(|status| {
            if status.code() == Code::FailedPrecondition {
                self.doubt_worker_key();
            }
            // Only an error of the transport has a source, and its own text names neither side.
            if std::error::Error::source(&status).is_none() {
                return status;
            }
            Status::internal(format!(
                "the connection to the node was lost: {}",
                status.message()
            ))
        })
    }

    /// Returns once the repository is to be reached in another way. A transfer may hang on the former one.
    async fn access_changes(&self) {
        let access = |state: &State| {
            let settings = state.backup_settings()?;
            let versions = settings
                .secrets()
                .map(|name| state.secret_named(name).map(|(version, _)| version));
            Some((settings.repository.clone(), versions))
        };
        let before = access(&self.store.stale());
        // It fails only when the manager stops.
        drop(
            self.store
                .watch()
                .wait_for(|now| access(&now.state) != before)
                .await,
        );
    }

    async fn call(&self, call: &BackupCall, is_retry: bool) -> Result<Output, Status> {
        // A deposed leader must not replace a copy, or remove a backup, by what it knew.
        let state = self
            .store
            .read()
            .await
            .map_err(|error| errors::not_read(&error))?;
        let output = match call {
            BackupCall::Save { service, run, part } => {
                self.save(state, service, (*run, *part), is_retry).await?
            }
            BackupCall::Maintain => self.maintain(state, is_retry).await?,
            BackupCall::Fetch(id) => self.fetch(state, *id, is_retry).await?,
            BackupCall::Load(id, task) => self.load(state, *id, *task, is_retry).await?,
            BackupCall::Check(_) => self.check(state, is_retry).await?,
            BackupCall::PlanDrill(service) => self.plan_drill(state, service).await?,
            BackupCall::DiscardStaging(service, node) => {
                drop(state);
                let request = wire::DiscardStagingRequest {
                    service: service.clone(),
                };
                self.client(*node).await?.discard_staging(request).await?;
                BackupOutput::Done
            }
            BackupCall::Install(id) => {
                let (node, request) = node_restore(&state, *id, Phase::Switching)?;
                let installed = self.client(node).await?.install_restore(request).await?;
                BackupOutput::Installed(installed.into_inner().renamed)
            }
            BackupCall::InspectCheck(id, task) => {
                let (node, _) = node_restore(&state, *id, Phase::Starting)?;
                let request = wire::InspectHealthCheckRequest {
                    task: task.to_bytes(),
                };
                let inspected =
                    in_time(async { self.client(node).await?.inspect_health_check(request).await });
                BackupOutput::HasCheck(inspected.await?.get_ref().has_check)
            }
            BackupCall::DiscardRestore(id) => {
                let (node, request) = node_restore(&state, *id, Phase::CleaningUp)?;
                self.client(node).await?.discard_restore(request).await?;
                BackupOutput::Done
            }
        };
        Ok(Output::Backup(output))
    }

    async fn client(&self, node: NodeId) -> Result<Client, Status> {
        let client = Client::new(self.nodes.open(node).await?);
        Ok(client.max_decoding_message_size(MAX_RESPONSE_BYTES))
    }

    async fn inspect(
        &self,
        node: NodeId,
        directory: &str,
        repository: Option<wire::BackupRepository>,
    ) -> Result<wire::InspectResticResponse, Status> {
        if let Some(reason) = unavailable(&self.store.stale(), node) {
            return Err(Status::failed_precondition(reason));
        }
        let request = wire::InspectResticRequest {
            directory: directory.to_owned(),
            repository,
        };
        let inspected = in_time(async { self.client(node).await?.inspect_restic(request).await });
        Ok(inspected.await?.into_inner())
    }

    /// Without a node, it takes a manager that can run restic. No worker gets the credentials for the cluster's own work.
    pub(crate) async fn session(
        &self,
        state: &State,
        settings: &Settings,
        node: Option<NodeId>,
    ) -> Result<Session, Status> {
        // A missing secret is named before any node is asked.
        repository(state, settings)?;
        let node = match node {
            Some(node) => node,
            None => {
                self.manager_with_restic(state, &settings.repository)
                    .await?
            }
        };
        let repository = Some(self.repository_for(state, settings, node).await?);
        let client = self.client(node).await?;
        Ok(Session {
            node,
            client,
            repository,
        })
    }

    /// Returns the session for a transfer. Before a repeated one, it checks that the node can read the repository. So an
    /// outage is waited out, and costs the service no further pause.
    async fn transfer_session(
        &self,
        state: &State,
        node: Option<NodeId>,
        is_retry: bool,
    ) -> Result<Session, Status> {
        if let Some(node) = node.filter(|_| is_retry) {
            self.await_node(node).await?;
        }
        let session = self.session(state, settings(state)?, node).await;
        let mut session = session.map_err(as_wait)?;
        if is_retry {
            session.locks_against(Lock::Shared).await.map_err(as_wait)?;
        }
        Ok(session)
    }

    /// A node that is frozen or cut off may never count as down, so the wait for it has its own limit.
    async fn await_node(&self, node: NodeId) -> Result<(), Status> {
        let responds = async {
            while self.activity(node, None).await.is_none() {
                tokio::time::sleep(RECONNECT_PAUSE).await;
            }
        };
        timeout(CALL_TIMEOUT, responds).await.map_err(|_| {
            Status::deadline_exceeded(format!(
                "node {} does not respond",
                self.store.stale().host(node)
            ))
        })
    }

    async fn manager_with_restic(&self, state: &State, location: &str) -> Result<NodeId, Status> {
        let directory = Some(location).filter(|location| location.starts_with('/'));
        let (mut reasons, mut fallback, mut code) = (Vec::new(), None, Code::FailedPrecondition);
        for node in Vec::from_iter(state.managers().map(|node| node.id)) {
            match self
                .inspect(node, directory.unwrap_or_default(), None)
                .await
            {
                Ok(found) if !found.problem.is_empty() => {
                    reasons.push(format!("{}: {}", state.host(node), found.problem))
                }
                // The repository may be about to be created.
                Ok(found) if found.lacks_directory => fallback = fallback.or(Some(node)),
                Ok(_) => return Ok(node),
                Err(status) => {
                    reasons.push(status.message().to_owned());
                    code = Code::Internal;
                }
            }
        }
        fallback.ok_or_else(|| {
            Status::new(
                code,
                format!("no manager can run restic: {}", reasons.join("; ")),
            )
        })
    }

    /// Returns one warning for each reason why nodes cannot use the repository. Only those that will need the
    /// credentials get them, and open it.
    pub(crate) async fn warnings(&self, state: &State, settings: &Settings) -> Vec<String> {
        let services = state.services().filter(|service| {
            service.spec.options().backup.schedule.is_some()
                || state.backup_records().contains_key(&service.spec.name)
        });
        let parts = services.flat_map(|service| sources::parts(state, service));
        let mut users = BTreeSet::from_iter(parts.filter_map(|part| part.node));
        users.extend(state.managers().map(|node| node.id));

        let location = settings.repository.as_str();
        let directory = Some(location).filter(|location| location.starts_with('/'));
        let nodes = Vec::from_iter(state.nodes().map(|node| node.id));
        let users = &users;
        let inspections = Vec::from_iter(nodes.iter().copied().map(|node| async move {
            let mut access = None;
            if users.contains(&node) && repository(state, settings).is_ok() {
                access = Some(self.repository_for(state, settings, node).await?);
            }
            self.inspect(node, directory.unwrap_or_default(), access)
                .await
        }));
        let results: Vec<_> = stream::iter(inspections)
            .buffered(MAX_INSPECTIONS)
            .collect()
            .await;

        let mut hosts: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for (node, result) in nodes.into_iter().zip(results) {
            let reason = match result {
                Ok(found) if !found.problem.is_empty() => found.problem,
                Ok(found) if found.lacks_directory => {
                    format!("{location} does not hold the repository; mount it there")
                }
                Ok(_) => continue,
                Err(status) => format!("not checked: {}", status.message()),
            };
            hosts.entry(reason).or_default().insert(state.host(node));
        }
        let warnings = hosts.into_iter().map(|(reason, hosts)| {
            let more = hosts
                .len()
                .checked_sub(MAX_NAMED + 1)
                .map(|rest| format!(" and {} more", rest + 1));
            let named = Vec::from_iter(hosts.into_iter().take(MAX_NAMED)).join(", ");
            format!("{named}{}: {reason}", more.unwrap_or_default())
        });
        warnings.collect()
    }

    async fn save(
        &self,
        state: State,
        service: &str,
        (run, part): (u64, usize),
        is_retry: bool,
    ) -> Result<BackupOutput, Status> {
        let active = state
            .backup_records()
            .get(service)
            .and_then(|record| record.active.as_ref());
        let part = active
            .filter(|active| active.number == run)
            .and_then(|active| active.parts.get(part));
        let part = part.ok_or_else(outdated)?;
        let mut session = self.transfer_session(&state, part.node, is_retry).await?;
        if is_retry {
            self.clear_locks(&mut session, Lock::Shared).await?;
        }

        let host = state.host(session.node);
        let entry = write_entry(&describe(&state, service, part, &host));
        let max_pause = state
            .service_named(service)
            .map(|service| service.spec.options().backup.max_pause);
        let cluster_state = if part.node.is_none() {
            Self::encode(state.clone()).await?
        } else {
            Vec::new()
        };
        let request = wire::SaveSnapshotRequest {
            repository: session.repository,
            backup: Some(entry),
            dump: dumps::command(&state, service, part)?,
            max_pause_ms: wire::millis(max_pause.unwrap_or(BackupOptions::DEFAULT_MAX_PAUSE)),
            cluster_state,
            seal_state: state.has(Feature::StateKey),
        };
        // Holding the state would keep alive everything that later entries replace.
        drop(state);

        let response = session.client.save_snapshot(request).await?.into_inner();
        let saved = response
            .saved
            .filter(|saved| ID_DIGITS.contains(&saved.id.len()));
        let mut saved =
            read_saved(saved.ok_or_else(|| Status::internal("the node named no snapshot"))?);
        let incomplete = Some(response.incomplete).filter(|reason| !reason.is_empty());
        let incomplete = incomplete.map(|reason| format!("node {host}: {reason}"));
        if !response.image_errors.is_empty() {
            return Err(Status::failed_precondition(format!(
                "it is saved as {:.8}, but a rebuild would lack {}",
                saved.id,
                response.image_errors.join("; ")
            )));
        }
        saved.node = host;
        Ok(BackupOutput::Saved(saved, incomplete))
    }

    async fn encode(state: State) -> Result<Vec<u8>, Status> {
        let backup = Backup::new(Published {
            applied: state.applied(),
            state,
        });
        let written = tokio::task::spawn_blocking(move || {
            let mut bytes = Vec::new();
            backup.write(&mut bytes).map(|()| bytes)
        });
        let written = written.await.unwrap_or_else(|error| Err(error.into()));
        written.map_err(|error| {
            Status::internal(format!("cannot encode the cluster's state: {error}"))
        })
    }

    async fn maintain(&self, state: State, is_retry: bool) -> Result<BackupOutput, Status> {
        let mut session = self.transfer_session(&state, None, is_retry).await?;
        let listing = session.list().await?;
        if let Some(id) = listing.unreadable.first() {
            return Err(Status::failed_precondition(format!(
                "snapshot {id:.8} cannot be read; remove it with: skep backup rm {id:.8}"
            )));
        }
        let mut expired = catalog::expired(&state, &listing.backups);
        expired.extend(catalog::unused_images(&state, &listing));
        let pruned = state.backup_maintenance().pruned.unix_millis();
        drop(state);

        let prune = WallTime::now().unix_millis().abs_diff(pruned) >= PRUNE_INTERVAL_MS;
        if prune || !expired.is_empty() {
            // Also in a first attempt: each backup or restore that comes before the retry makes that a first one again.
            self.clear_locks(&mut session, Lock::Exclusive).await?;
            session.forget(expired, prune).await?;
        }
        Ok(BackupOutput::Maintained(prune))
    }

    async fn fetch(
        &self,
        state: State,
        id: RequestId,
        is_retry: bool,
    ) -> Result<BackupOutput, Status> {
        let (node, restore) = node_restore(&state, id, Phase::Fetching)?;
        if let Some(standby) = state.restores().get(&id).and_then(|drill| drill.standby) {
            let gone = || Status::failed_precondition("the standby copy has been removed");
            let request = wire::FetchSnapshotRequest {
                restore: Some(restore),
                standby: Some(write_standby(
                    state.standby(standby).ok_or_else(gone)?,
                    node,
                )),
                ..Default::default()
            };
            drop(state);
            let cloned = self.client(node).await?.fetch_snapshot(request).await?;
            return Ok(BackupOutput::Fetched(cloned.into_inner().copies));
        }

        let mut session = self.transfer_session(&state, Some(node), is_retry).await?;
        let request = wire::FetchSnapshotRequest {
            standby: None,
            repository: session.repository,
            restore: Some(restore),
            snapshot: state
                .restores()
                .get(&id)
                .ok_or_else(outdated)?
                .backup
                .clone(),
        };
        drop(state);

        let fetched = session.client.fetch_snapshot(request).await?;
        Ok(BackupOutput::Fetched(fetched.into_inner().copies))
    }

    /// Removes backups for a user. Fails with `Aborted` while a backup is running.
    pub(crate) async fn remove(
        &self,
        session: &mut Session,
        ids: Vec<String>,
    ) -> Result<(), Status> {
        if session.forget(ids.clone(), false).await.is_ok() {
            return Ok(());
        }
        self.clear_locks(session, Lock::Exclusive).await?;
        session.forget(ids, false).await
    }

    /// Removes the locks that killed runs have left. Fails with `Aborted` if another lock is in the way.
    async fn clear_locks(&self, session: &mut Session, wanted: Lock) -> Result<(), Status> {
        let locks = session.locks_against(wanted).await?;
        if locks.is_empty() {
            return Ok(());
        }

        let holders = locks
            .iter()
            .map(|lock| wire::id::<NodeId>(lock.node.as_ref()?, "node").ok());
        for holder in BTreeSet::from_iter(holders) {
            // Only a node that is up can tell whether its restic still runs.
            let (state, mut client) = (self.store.stale(), session.client.clone());
            let is_up = |node: &NodeId| unavailable(&state, *node).is_none();
            let mut repository = session.repository.clone();
            if let Some(node) = holder.filter(is_up) {
                repository = Some(self.repository_for(&state, settings(&state)?, node).await?);
                client = self
                    .client(node)
                    .await
                    .map_err(|status| Status::aborted(status.message()))?;
            }
            let node = holder.filter(|node| is_up(node) || self.has_stopped(&state, *node, wanted));
            let request = wire::RemoveLocksRequest {
                repository,
                node: node.map(WireId::to_bytes),
            };
            client.remove_locks(request).await?;
        }

        match session.locks_against(wanted).await?.first() {
            Some(lock) => Err(Status::aborted(format!(
                "the repository is locked by {}; a lock that is not renewed ends after 30 minutes",
                lock.host
            ))),
            None => Ok(()),
        }
    }

    /// Whether a node that cannot be asked runs no restic any more.
    fn has_stopped(&self, state: &State, id: NodeId, wanted: Lock) -> bool {
        // After a restore of the managers, it may be at work for the original cluster. A prune would damage its backup.
        let is_unheard_of = state
            .volume_restore()
            .is_some_and(|restore| restore.pending.contains(&id));
        let is_lost = state.node(id).is_some_and(|node| {
            state.is_down(id) && self.store.now().since(node.status.since) >= LOCK_OUTLASTS_NODE
        });
        state.was_removed(id) || is_lost && !(is_unheard_of && wanted == Lock::Exclusive)
    }
}

/// Returns what the leader knows of a backup that is about to be made.
fn describe(state: &State, service: &str, part: &Part, host: &str) -> Snapshot {
    let images = part.node.is_none().then(|| cluster_only(state).into_keys());
    Snapshot {
        cluster: state
            .cluster()
            .map(|cluster| cluster.id.to_string())
            .unwrap_or_default(),
        service: service.to_owned(),
        node: host.to_owned(),
        slots: part.slots.clone(),
        files: (state.service_named(service)).map_or_else(Vec::new, |service| {
            sources::beside_dump(state, service, part)
        }),
        time: WallTime::now(),
        sources: part
            .sources
            .iter()
            .map(|source| (source.clone(), 0))
            .collect(),
        revision: state
            .service_named(service)
            .map_or(state.applied(), |service| runs::revision(state, service)),
        images: images
            .into_iter()
            .flatten()
            .map(|digest| digest.to_string())
            .collect(),
        ..Snapshot::default()
    }
}

/// Returns the node of a restore that is in `phase`, and the restore as that node knows it.
fn node_restore(
    state: &State,
    id: RequestId,
    phase: Phase,
) -> Result<(NodeId, wire::NodeRestore), Status> {
    let restore = state
        .restores()
        .get(&id)
        .filter(|restore| restore.phase == phase);
    let restore = restore.ok_or_else(outdated)?;
    let message = wire::NodeRestore {
        id: id.to_bytes(),
        number: restore.number,
        sources: restore.sources.clone(),
        drill: restore.is_drill,
        stored_as: restore.stored_as.clone(),
        dump: restore.dump.is_some(),
        loaded: restore.dump == Some(DumpStage::Loaded),
        awaits_script: restore.script_stage() == Some(ScriptStage::Due),
        directories: super::mapping::bound_directories(state, restore),
    };
    Ok((restore.node, message))
}
