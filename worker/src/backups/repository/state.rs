//! The cluster's state in the repository, and the key that lets workers read everything else.

use serde::Deserialize;
use skep_proto::wire;

use super::{QUERY_TIMEOUT, Repository, TRANSFER_TIMEOUT, checked, job, parse};
use crate::backups::restic::{self, Job};
use crate::backups::snapshot::{self, SEALED_FILE, STATE_FILE};
use crate::backups::{BackupError, blocking, keys};

/// The file from which `restic key add` reads the password.
const PASSWORD_FILE: &str = "new-password";

/// The output of `restic cat config`.
#[derive(Deserialize)]
struct Config {
    id: String,
}

impl Repository<'_> {
    fn password(&self) -> String {
        restic::password(&self.settings).to_owned()
    }

    async fn config(&self) -> Result<Config, BackupError> {
        parse(
            &self
                .output(job("cat config --no-lock", QUERY_TIMEOUT))
                .await?,
        )
    }

    /// Saves the cluster's state, which is written to no disk. The previous release cannot read one that is sealed.
    pub(in crate::backups) async fn save_state(
        &self,
        mut entry: wire::BackupEntry,
        mut state: Vec<u8>,
        seals: bool,
    ) -> Result<wire::SaveSnapshotResponse, BackupError> {
        let name = if seals { SEALED_FILE } else { STATE_FILE };
        if seals {
            let password = self.password();
            state = blocking(move || keys::seal(&password, &state)).await?;
        }

        entry.sources = [(name.to_owned(), state.len() as u64)].into();
        let job = Job {
            args: vec![name.to_owned()],
            file: Some((name, state)),
            ..Job::default()
        };
        self.back_up(&entry, job).await
    }

    /// Returns the cluster's state from a snapshot of it.
    pub(in crate::backups) async fn read_state(
        &self,
        entry: &wire::BackupEntry,
    ) -> Result<Vec<u8>, BackupError> {
        let is_sealed = snapshot::is_sealed(entry);
        let name = if is_sealed { SEALED_FILE } else { STATE_FILE };
        let line = format!("dump --no-lock {} /{name}", checked(&entry.id)?);
        let bytes = self.output(job(&line, TRANSFER_TIMEOUT)).await?;
        if !is_sealed {
            return Ok(bytes);
        }

        let password = self.password();
        let state = blocking(move || Ok(keys::open(&password, &bytes))).await?;
        state.ok_or_else(|| {
            BackupError::Refused(format!(
                "the password opens the repository, but not the cluster's state in backup {:.8}; give the password that \
                 the cluster had at that time, or choose another backup with --backup",
                entry.id
            ))
        })
    }

    /// Returns the password for workers, after giving the repository its key unless it has that.
    ///
    /// A repository of the previous release may be read-only. A restore from it gets `None`: no password protects more of
    /// it than another.
    pub(crate) async fn add_worker_key(
        &self,
        for_restore: bool,
    ) -> Result<Option<String>, BackupError> {
        let id = self.config().await?.id;
        let own = self.password();
        let password = blocking(move || Ok(keys::worker_password(&own, &id))).await?;

        let settings = wire::BackupRepository {
            password: password.clone(),
            ..self.settings.clone()
        };
        let as_worker = Repository::new(self.backups, Some(settings))?;
        match as_worker.config().await {
            Ok(_) => return Ok(Some(password)),
            Err(BackupError::Refused(_)) => {}
            Err(error) => return Err(error),
        }

        let line = format!("key add --user=skep-workers --new-password-file={PASSWORD_FILE}");
        let mut add = job(&line, QUERY_TIMEOUT);
        add.file = Some((PASSWORD_FILE, password.clone().into_bytes()));
        let added = {
            let _locking = self.backups.0.locking.read().await;
            self.output(add).await
        };
        let Err(error) = added else {
            return as_worker.config().await.map(|_| Some(password));
        };

        if for_restore && !self.list().await?.backups.iter().any(snapshot::is_sealed) {
            return Ok(None);
        }
        Err(BackupError::Failed(format!(
            "cannot add the key for workers to the repository: {error}"
        )))
    }
}
