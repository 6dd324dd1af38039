//! A container that a request names. It knows the owner, so that the handlers need not.
//!
//! The cluster port has no [`crate::standalone::Standalone`], and so none of its handles.

use skep_proto::wire;
use skep_proto::wire::container_act_request::What;
use tonic::Status;

use super::logs::LogFile;
use super::{StreamServer, describe, list};
use crate::standalone::Found;

pub(super) struct Served<'a> {
    server: &'a StreamServer,
    reference: &'a str,
    found: Found,
}

impl StreamServer {
    pub(super) fn served<'a>(&'a self, reference: &'a str) -> Result<Served<'a>, Status> {
        Ok(Served {
            server: self,
            reference,
            found: self.containers.find(reference)?,
        })
    }
}

impl Served<'_> {
    pub(super) async fn inspect(
        &self,
        with_image_settings: bool,
    ) -> Result<wire::InspectContainerAnswer, Status> {
        let server = self.server;
        let mut details = match &self.found {
            Found::Task(container) => list::inspect(container, server.sources()?).await,
            Found::Standalone(entry) => describe::inspect(server.standalone()?, entry),
        };
        if let (Some(standalone), Some(shown)) =
            (&server.containers.standalone, &mut details.container)
        {
            describe::add_overrides(standalone, shown);
        }
        if with_image_settings {
            describe::add_image_settings(server.standalone()?, &self.found, &mut details);
        }
        Ok(details)
    }

    pub(super) fn log(self) -> Result<LogFile, Status> {
        match self.found {
            Found::Task(container) => LogFile::of_task(container),
            Found::Standalone(entry) => LogFile::of_standalone(
                &entry,
                self.server.standalone()?.config().log_path(entry.id),
            ),
        }
    }

    pub(super) async fn act(self, what: &What) -> Result<(), Status> {
        let server = self.server;
        let entry = match self.found {
            Found::Task(container) => {
                let done = list::act_on_task(&server.containers.tasks, &container, what).await;
                return done.map_err(Status::failed_precondition);
            }
            Found::Standalone(entry) => entry,
        };
        let standalone = server.standalone()?;
        if let &What::Signal(signal) = what {
            let sent = standalone
                .perform(move |engine| async move { engine.signal(&entry, signal).await });
            return Ok(sent.await?);
        }

        // A commit has paused it for its turn.
        let _turn = entry.turn().await;
        let done = list::act(&server.find(self.reference)?, what).await;
        done.map_err(Status::failed_precondition)?;
        let is_pause = matches!(what, What::Pause(_));
        standalone.publish(&entry, if is_pause { "pause" } else { "unpause" });
        Ok(())
    }
}
