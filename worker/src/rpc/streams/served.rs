//! A container that a request names. It knows the owner, so that the handlers need not.
//!
//! The cluster port has no [`crate::standalone::Standalone`], and so none of its handles.

use std::sync::Arc;

use skep_proto::error::with_causes;
use skep_proto::wire;
use skep_proto::wire::container_act_request::What;
use skep_runtime::runtime::Container;
use tonic::Status;

use super::logs::LogFile;
use super::lookup::not_running;
use super::{StreamServer, describe, list};
use crate::containers::entry::{Entry, Owner};

pub(super) struct Served<'a> {
    server: &'a StreamServer,
    entry: Arc<Entry>,
    /// The run of a task. A user's container is described by its record.
    task: Option<Container>,
}

impl StreamServer {
    pub(super) fn served(&self, reference: &str) -> Result<Served<'_>, Status> {
        let entry = self.containers.find(reference)?;
        let removed = || Status::not_found(format!("container {reference} was removed"));
        let task = match entry.owner() {
            Owner::Task => Some(entry.held().ok_or_else(removed)?),
            Owner::User => None,
        };
        Ok(Served {
            server: self,
            entry,
            task,
        })
    }
}

impl Served<'_> {
    pub(super) async fn inspect(
        &self,
        with_image_settings: bool,
    ) -> Result<wire::InspectContainerAnswer, Status> {
        let server = self.server;
        let mut details = match &self.task {
            Some(run) => list::inspect(run, server.sources()?).await,
            None => describe::inspect(server.standalone()?, &self.entry),
        };
        if let (Some(standalone), Some(shown), Some(_)) = (
            &server.containers.standalone,
            &mut details.container,
            &self.task,
        ) {
            describe::add_overrides(standalone, shown);
        }
        if with_image_settings {
            describe::add_image_settings(server.standalone()?, &self.entry, &mut details);
        }
        Ok(details)
    }

    pub(super) fn log(self) -> Result<LogFile, Status> {
        match self.task {
            Some(run) => LogFile::of_task(run),
            None => {
                let path = self.server.standalone()?.config().log_path(self.entry.id);
                LogFile::of_standalone(&self.entry, path)
            }
        }
    }

    pub(super) async fn act(self, what: &What) -> Result<(), Status> {
        match what {
            What::Signal(signal) => self.signal(*signal).await,
            What::Pause(_) => self.set_paused(true).await,
            What::Unpause(_) => self.set_paused(false).await,
        }
    }

    async fn signal(self, signal: i32) -> Result<(), Status> {
        if self.task.is_none() {
            return Ok(self.server.standalone()?.signal(self.entry, signal).await?);
        }
        let run = self.entry.run().ok_or_else(not_running)?;
        let sent = self.server.containers().signal(&run, signal, false).await;
        sent.map_err(|error| Status::failed_precondition(with_causes(&error)))
    }

    async fn set_paused(self, is_paused: bool) -> Result<(), Status> {
        // A commit has paused it for its turn.
        let _turn = self.entry.turn().await;
        let run = self.entry.run().filter(|run| run.ended().is_none());
        let group = run.ok_or_else(not_running)?.group().clone();
        if group.is_frozen() == is_paused {
            let state = if is_paused {
                "paused already"
            } else {
                "not paused"
            };
            return Err(Status::failed_precondition(format!(
                "the container is {state}"
            )));
        }
        let set = skep_runtime::blocking::spawn(move || group.set_frozen(is_paused)).await;
        let set = set.map_err(|_| Status::unavailable("the daemon is shutting down"))?;
        set.map_err(|error| Status::failed_precondition(with_causes(&error)))?;

        let table = self.server.containers();
        if let Some(run) = self.task.filter(|_| is_paused) {
            table.note_pause(&run);
        }
        table.publish(
            &self.entry,
            if is_paused { "pause" } else { "unpause" },
            &[],
        );
        Ok(())
    }
}
