//! Has each door asked, from here or by a node, and gathers the ends of all requests on the watcher's clock.

use std::pin::pin;
use std::time::Duration;

use anyhow::Context;
use futures_util::StreamExt;
use skep_deploy::drill::Asked;
use skep_proto::wire::{WireId, v1};
use skep_worker::probe::{How, Pace};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tonic::{Code, Status, Streaming};

use super::clock::Clock;
use super::doors::{Asker, Door};
use crate::commands::client::{Client, said, text_of};
use crate::output;

/// For a manager to reach a node.
const OPENS: Duration = Duration::from_secs(10);
/// A node that was lost is tried again after this time.
const AGAIN: Duration = Duration::from_secs(1);

/// What a probe reports.
pub enum Progress {
    /// A request has ended, and so have all that were sent to the same place before this time.
    Ended(Asked, u64),
    /// The probe with this number makes no more requests.
    Stopped(usize),
}

/// One door that is asked.
struct Asking {
    client: Client,
    door: Door,
    /// Its place among all.
    number: usize,
    pace: Pace,
    clock: Clock,
    told: mpsc::Sender<Progress>,
}

/// Asks all doors until it is dropped. Each request goes to `told` once it has ended.
///
/// # Errors
/// When a node cannot ask what nobody asks from here.
pub async fn ask_all(
    client: &Client,
    doors: &[Door],
    pace: Pace,
    clock: Clock,
    told: &mpsc::Sender<Progress>,
) -> anyhow::Result<JoinSet<()>> {
    let mut all = JoinSet::new();
    for (number, door) in doors.iter().cloned().enumerate() {
        let (client, told) = (client.clone(), told.clone());
        let asking = Asking {
            client,
            door,
            number,
            pace,
            clock,
            told,
        };
        match asking.door.asker {
            Asker::Driver => all.spawn(asking.here()),
            Asker::Node(_) => all.spawn(asking.besides()),
            Asker::Task(..) => {
                let ends = asking.open().await.map_err(|status| said(&status));
                let ends = ends.with_context(|| format!("cannot ask {}", asking.door.name))?;
                all.spawn(asking.inside(ends))
            }
        };
    }
    Ok(all)
}

impl Asking {
    async fn here(self) {
        let mut ends = pin!(self.door.place.ask_again_and_again(self.pace));
        while let Some(end) = ends.next().await {
            self.tell(end).await;
        }
    }

    /// The same door is asked from here, so the drill goes on without a node that cannot ask, or that a firewall
    /// keeps out from the first request on.
    async fn besides(self) {
        let reaches = async {
            let mut ends = self.open().await?;
            match ends.message().await?.and_then(|first| first.error) {
                Some(why) => Err(Status::failed_precondition(why)),
                None => Ok(ends),
            }
        };
        let why = self.follow(reaches.await).await;
        output::notice(&format!("Warning: {} is not asked: {why}", self.door.name));
        // Nobody counts any more when the drill is over.
        drop(self.told.send(Progress::Stopped(self.number)).await);
    }

    /// Nobody else sees this way: while its node is not heard, requests count as lost.
    async fn inside(self, ends: Streaming<v1::Probed>) {
        let mut ends = Ok(ends);
        loop {
            let why = self.follow(ends).await;
            let error = Some(format!("nobody knows what became of requests: {why}"));
            self.tell(v1::Probed {
                error,
                ..v1::Probed::default()
            })
            .await;
            tokio::time::sleep(AGAIN).await;
            ends = self.open().await;
        }
    }

    async fn open(&self) -> Result<Streaming<v1::Probed>, Status> {
        let (node, task) = match self.door.asker {
            Asker::Driver => (Vec::new(), None),
            Asker::Node(node) => (node.to_bytes(), None),
            Asker::Task(node, task) => (node.to_bytes(), Some(task.to_string())),
        };
        let place = self.door.place.clone();
        let message = v1::ProbeRequest {
            node,
            task,
            address: Some(place.address.into()),
            http_path: match place.how {
                How::Tcp => None,
                How::Http(path) => Some(path),
            },
            http_host: place.host,
            rate: self.pace.rate,
            within_ms: u64::try_from(self.pace.within.as_millis()).unwrap_or(u64::MAX),
        };
        match tokio::time::timeout(OPENS, self.client.streams.clone().probe(message)).await {
            Ok(Err(status)) if status.code() == Code::Unimplemented => {
                Err(Status::failed_precondition(
                    "that node or this manager is of an older release; upgrade it",
                ))
            }
            Ok(answer) => Ok(answer?.into_inner()),
            Err(_) => Err(Status::deadline_exceeded("that node does not answer")),
        }
    }

    /// Passes on what a node says; gives why it says no more.
    async fn follow(&self, ends: Result<Streaming<v1::Probed>, Status>) -> String {
        let passed = async {
            let mut ends = ends?;
            while let Some(end) = ends.message().await? {
                self.tell(end).await;
            }
            Ok("that node has stopped asking".to_owned())
        };
        passed.await.unwrap_or_else(|status| text_of(&status))
    }

    /// A request is told of as it ends, so no other clock is needed to know when it began.
    async fn tell(&self, end: v1::Probed) {
        let now = self.clock.now();
        // An older node does not say what is in flight, but nothing is for longer than the timeout.
        let pending = end
            .oldest_pending_ms
            .unwrap_or(super::millis(self.pace.within));
        let asked = Asked {
            door: self.number,
            at: now.saturating_sub(end.took_ms),
            took: end.took_ms,
            error: end.error,
        };
        // Nobody counts any more when the drill is over.
        drop(
            self.told
                .send(Progress::Ended(asked, now.saturating_sub(pending)))
                .await,
        );
    }
}
