//! Changes the resources and the restart policy of a container.

use skep_proto::ids::TaskId;
use skep_proto::spec::ResourceChange;
use skep_proto::standalone::{Restart, StandaloneSpec};
use skep_proto::validate::{self, Invalid};

use super::create::request;
use super::{Entry, Error, Phase, StandaloneRunner, warn};
use crate::containers::ExecError;
use crate::containers::record::Record;

fn refused(error: ExecError) -> Error {
    Error::Invalid(Invalid {
        field: "resources",
        reason: error.to_string(),
    })
}

impl StandaloneRunner {
    /// Fails if this node cannot apply the resources of a container.
    pub(super) async fn check_resources(
        &self,
        id: TaskId,
        spec: &StandaloneSpec,
    ) -> Result<(), Error> {
        if spec.task.container.cgroup == Default::default() {
            return Ok(());
        }
        let checked = self.exec.check_resources(request(id, "", spec)).await;
        checked.map_err(refused)
    }

    /// Changes resources at once, and the restart policy from the next exit. A failure changes nothing.
    pub(crate) async fn update(
        &self,
        entry: &Entry,
        restart: Option<Restart>,
        resources: ResourceChange,
    ) -> Result<(), Error> {
        let _turn = entry.live_turn().await?;
        let (id, before) = (entry.id, entry.record());
        let mut record = Record::clone(&before);
        let restart = restart.unwrap_or(record.spec.options.restart);
        if !id.is_standalone() && restart != Restart::No {
            let reason =
                "the service restarts a task; use: docker service update --restart-condition";
            return Err(Error::Conflict(reason.to_owned()));
        }
        let changes_resources = resources != ResourceChange::default();
        record.spec.options.restart = restart;
        resources.apply(&mut record.spec.task)?;
        validate::standalone(&record.spec)?;
        let (old, new) = (request(id, "", &before.spec), request(id, "", &record.spec));
        let live = entry.run().filter(|_| changes_resources);
        if let Some(run) = &live {
            let changed = self
                .exec
                .change_resources(run.clone(), old.clone(), new.clone())
                .await;
            changed.map_err(refused)?;
        } else if changes_resources {
            self.check_resources(id, &record.spec).await?;
        }
        let applies = restart.applies(record.history.exit_code, record.history.restarts);
        let saved = self.replace(entry, record).await;
        if saved.is_err()
            && let Some(run) = live
        {
            let restored = self.exec.change_resources(run, new, old).await;
            warn(id, "cannot restore the resources of a container", restored);
        }
        saved?;
        self.shared.publish(entry, "update");
        if !applies && matches!(entry.status().phase, Phase::Restarting) {
            entry.change(|it| it.phase = Phase::Stopped);
        }
        Ok(())
    }
}
