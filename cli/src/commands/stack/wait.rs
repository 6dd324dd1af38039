//! Waits for services: for one that another depends on, or for all side by side.

use std::time::Instant;

use futures_util::future::join_all;
use skep_deploy::rollout::{End, Until};
use skep_deploy::stack::Condition;
use skep_proto::ids::ServiceId;
use skep_proto::rollout::{Request, RequestKind};

use super::board::{self, Board};
use crate::commands::client::Client;
use crate::commands::follow::{Snapshot, follow};
use crate::commands::watch::end_of;

/// How to wait.
pub struct Waiting<'a> {
    /// The cluster.
    pub client: &'a Client,
    /// Not longer than this.
    pub deadline: Option<Instant>,
    /// Where it is shown.
    pub board: &'a Board,
}

/// A service that is waited for.
#[derive(Clone)]
pub struct Watched {
    /// Its name.
    pub name: String,
    /// Which.
    pub id: ServiceId,
    /// The revision that was asked for.
    pub revision: u64,
    /// Whether this deploy made the revision or found it.
    pub kind: RequestKind,
}

impl Waiting<'_> {
    /// Waits until something that a service depends on is there.
    ///
    /// # Errors
    /// An [`End`] that says why it will not be there.
    pub async fn until(&self, before: &Watched, condition: Condition) -> anyhow::Result<()> {
        let until = match condition {
            Condition::Started => Until::Started,
            Condition::Healthy => Until::There,
            Condition::Completed => Until::Completed,
        };
        match self.watch(before, until).await {
            End::Converged | End::NothingToDo | End::Canary(_) => Ok(()),
            end => Err(end.into()),
        }
    }

    /// Waits for all services side by side and says how each of them ended.
    pub async fn all(&self, services: Vec<Watched>) -> Vec<End> {
        let watches = services.iter();
        join_all(watches.map(|watched| self.watch(watched, Until::Stays))).await
    }

    async fn watch(&self, of: &Watched, until: Until) -> End {
        let mut shown = String::new();
        let mut show = |snapshot: &Snapshot| {
            let (running, desired) = (snapshot.running, snapshot.desired);
            let line = format!("{running} out of {desired} tasks{}", snapshot.waiting());
            if shown != line {
                self.board.service(board::Standing {
                    service: &of.name,
                    running,
                    desired,
                    message: &line,
                });
                shown = line;
            }
            self.board.tasks(&of.name, &snapshot.slots);
            Ok(())
        };
        let request = Request {
            until,
            ..Request::new(of.revision, of.kind)
        };
        let end = follow(
            self.client,
            &of.id.to_string(),
            request,
            self.deadline,
            &mut show,
        )
        .await;
        let end = match end.unwrap_or_else(|error| end_of(&error)) {
            End::Stuck(why) if until == Until::Completed => End::Stuck(format!(
                "it failed, and others wait for its end: {why}; begin it anew with: skep service update --force {}",
                of.name
            )),
            end => end,
        };
        let end = end.of(&of.name);
        match end {
            // The screen is for those that are not there yet.
            End::Converged | End::NothingToDo => self.board.tasks(&of.name, &[]),
            _ => self.board.ended(&end),
        }
        end
    }
}
