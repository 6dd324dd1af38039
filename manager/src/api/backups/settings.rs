//! Changes the repository of backups and its credentials.

use std::sync::Arc;

use skep_proto::backup::{self, Retention};
use skep_proto::file::{Content, File, FileId, FileKind, FileSpec};
use skep_proto::option::Schedule;
use skep_proto::wire;
use tonic::Status;

use crate::api::Control;
use crate::backups::{calls, runs};
use crate::record::backups::{read_settings, write_settings};
use crate::state::backups::{CLUSTER, Edit, Settings};
use crate::state::{Answer, State};

/// restic needs about 100 MB to derive the key from the password.
const MIN_MEMORY_BYTES: u64 = 128 << 20;
const MIN_IO_BYTES_PER_SECOND: u64 = 64 << 10;
const MAX_KEEP_BYTES: usize = 256;

fn check(settings: &Settings) -> Result<(), String> {
    if settings.repository.is_empty() || settings.password_secret.is_empty() {
        return Err("backups need both --repository and --password-secret".to_owned());
    }
    backup::check_location(&settings.repository)
        .map_err(|reason| format!("--repository: {reason}"))?;
    Schedule::new(&settings.cluster_schedule, None)
        .map_err(|reason| format!("--cluster-schedule: {reason}"))?;
    Schedule::new(&settings.check_schedule, None)
        .map_err(|reason| format!("--check-schedule: {reason}"))?;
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
    pub(super) async fn configure_repository(
        &self,
        message: wire::ConfigureBackupsRequest,
    ) -> Result<wire::ConfigureBackupsResponse, Status> {
        let state = self.read().await?;
        let mut response = wire::ConfigureBackupsResponse::default();
        if message.disable {
            self.change_backups(&message.request, &|_| Ok(vec![Edit::Settings(None).into()]))
                .await?;
            return Ok(response);
        }
        if let Some(given) = message.adopt {
            self.adopt_repository(&state, &message.request, given)
                .await?;
            response.settings = self.store.stale().backup_settings().map(write_settings);
            return Ok(response);
        }

        let calls = self.backup_calls();
        let mut settings = state.backup_settings().cloned();
        if let Some(changes) = message
            .settings
            .filter(|changes| *changes != wire::BackupSettings::default())
        {
            let mut new = read_settings(changes, settings.unwrap_or_default());
            // Only a recovery sets this, and a repository that the user names anew is the cluster's own.
            new.is_read_only &=
                state.backups_are_read_only() && state.is_backup_repository(&new.repository);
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
            let store = |state: &State| {
                let mut changes = vec![Edit::Settings(Some(Arc::new(new.clone()))).into()];
                changes.extend((!new.is_read_only).then(|| runs::request(state, CLUSTER)));
                if !state.is_backup_repository(&new.repository) {
                    changes.extend(runs::restart_all(state));
                }
                Ok(changes)
            };
            self.change_backups(&message.request, &store).await?;
            response.run =
                (!new.is_read_only).then(|| runs::requested_run(&self.store.stale(), CLUSTER));
            settings = Some(new);
        }

        if let Some(settings) = settings {
            response.warnings = calls.warnings(&state, &settings).await;
            let shown = response.settings.insert(write_settings(&settings));
            shown.check_schedule = Some(settings.check_schedule);
        }
        Ok(response)
    }

    /// Stores what a rebuild has used to read the state. The repository that the state names may be lost, or still in use.
    async fn adopt_repository(
        &self,
        state: &State,
        request: &[u8],
        given: wire::BackupRepository,
    ) -> Result<(), Status> {
        let request = super::request_id(request)?;
        if state.answered(request).is_some() {
            return Ok(());
        }
        let mut settings = state.backup_settings().cloned().unwrap_or_default();
        let stored = calls::repository(state, &settings).unwrap_or_default();
        settings.repository = given.location;
        settings.is_read_only = state.has(skep_proto::level::Feature::BackupTakeover);

        let mut changes = Vec::new();
        for (purpose, name, old, new) in [
            (
                "password",
                &mut settings.password_secret,
                stored.password,
                given.password,
            ),
            (
                "env",
                &mut settings.env_secret,
                stored.environment,
                given.environment,
            ),
            (
                "cacert",
                &mut settings.cacert_secret,
                stored.cacert,
                given.cacert,
            ),
        ] {
            if new.is_empty() {
                name.clear();
            } else if new != old {
                *name = format!("backup-{purpose}-{:08x}", rand::random::<u32>());
                let spec = FileSpec {
                    name: name.clone(),
                    labels: Default::default(),
                    template: false,
                };
                let id = FileId::new(FileKind::Secret, rand::random());
                changes.push(self.file_creation(
                    state,
                    id,
                    spec,
                    Content::new(new.into_bytes()),
                )?);
            }
        }

        check(&settings).map_err(Status::invalid_argument)?;
        changes.push(Edit::Settings(Some(Arc::new(settings))).into());
        self.commit(request, Answer::Done, changes).await.map(drop)
    }

    /// Refuses a new content for the secret with the repository's password, unless the repository has that key.
    pub(in crate::api) async fn check_backup_password(
        &self,
        state: &State,
        file: &File,
        content: &Content,
    ) -> Result<(), Status> {
        let name = &file.spec.name;
        let settings = state.backup_settings().filter(|settings| {
            file.id.kind() == FileKind::Secret && settings.password_secret == *name
        });
        let Some(settings) = settings else {
            return Ok(());
        };

        let opened = async {
            let password = backup::password(content.bytes()).map_err(Status::invalid_argument)?;
            self.backup_calls()
                .session(state, settings, None)
                .await?
                .try_password(password)
                .await
        };
        opened.await.map_err(|status| Status::failed_precondition(format!(
        "secret {name} is the password for backups, and the new content does not open their repository ({}); add \
         it first with: restic key add", status.message())))
    }
}
