//! Probes each target, from here or from a node, and collects the results on the watcher's clock.

use std::pin::pin;
use std::time::Duration;

use anyhow::Context;
use futures_util::StreamExt;
use skep_deploy::drill::RequestSample;
use skep_proto::wire::{WireId, v1};
use skep_worker::probe::{ProbeKind, ProbeTiming};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tonic::{Code, Status, Streaming};

use super::clock::Clock;
use super::targets::{ProbeSource, Target};
use crate::commands::client::{Client, said, text_of};
use crate::output;

/// The time allowed for a manager to open a probe stream to a node.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay before reconnecting to a lost node.
const RECONNECT_DELAY: Duration = Duration::from_secs(1);

/// What a probe reports.
pub enum Progress {
    /// A request has ended, and so have all that were sent to the same place before this time.
    Ended(RequestSample, u64),
    /// The probe with this number makes no more requests.
    Stopped(usize),
}

/// Probes one target.
struct Prober {
    client: Client,
    door: Target,
    /// The index of the target.
    number: usize,
    pace: ProbeTiming,
    clock: Clock,
    told: mpsc::Sender<Progress>,
}

/// Probes all targets until the returned set is dropped. Sends each finished request to `told`.
///
/// # Errors
/// Fails if a node cannot probe a target that is not also probed from here.
pub async fn probe_all(
    client: &Client,
    doors: &[Target],
    pace: ProbeTiming,
    clock: Clock,
    told: &mpsc::Sender<Progress>,
) -> anyhow::Result<JoinSet<()>> {
    let mut all = JoinSet::new();
    for (number, door) in doors.iter().cloned().enumerate() {
        let (client, told) = (client.clone(), told.clone());
        let asking = Prober {
            client,
            door,
            number,
            pace,
            clock,
            told,
        };
        match asking.door.asker {
            ProbeSource::Driver => all.spawn(asking.here()),
            ProbeSource::Node(_) => all.spawn(asking.besides()),
            ProbeSource::Task(..) => {
                let ends = asking.open().await.map_err(|status| said(&status));
                let ends = ends.with_context(|| format!("cannot probe {}", asking.door.name))?;
                all.spawn(asking.inside(ends))
            }
        };
    }
    Ok(all)
}

impl Prober {
    async fn here(self) {
        let mut ends = pin!(self.door.place.ask_again_and_again(self.pace));
        while let Some(end) = ends.next().await {
            self.tell(end).await;
        }
    }

    /// Probes from a node. The same target is also probed from here, so the drill continues if the node cannot probe or
    /// a firewall blocks its first request.
    async fn besides(self) {
        let reaches = async {
            let mut ends = self.open().await?;
            match ends.message().await?.and_then(|first| first.error) {
                Some(why) => Err(Status::failed_precondition(why)),
                None => Ok(ends),
            }
        };
        let why = self.follow(reaches.await).await;
        output::notice(&format!("Warning: {} is not probed: {why}", self.door.name));
        // The receiver is gone once the drill is over.
        drop(self.told.send(Progress::Stopped(self.number)).await);
    }

    /// Probes from a task. No other probe covers this path, so requests count as lost while the node is unreachable.
    async fn inside(self, ends: Streaming<v1::Probed>) {
        let mut ends = Ok(ends);
        loop {
            let why = self.follow(ends).await;
            let error = Some(format!("request results are unknown: {why}"));
            self.tell(v1::Probed {
                error,
                ..v1::Probed::default()
            })
            .await;
            tokio::time::sleep(RECONNECT_DELAY).await;
            ends = self.open().await;
        }
    }

    async fn open(&self) -> Result<Streaming<v1::Probed>, Status> {
        let (node, task) = match self.door.asker {
            ProbeSource::Driver => (Vec::new(), None),
            ProbeSource::Node(node) => (node.to_bytes(), None),
            ProbeSource::Task(node, task) => (node.to_bytes(), Some(task.to_string())),
        };
        let place = self.door.place.clone();
        let message = v1::ProbeRequest {
            node,
            task,
            address: Some(place.address.into()),
            http_path: match place.how {
                ProbeKind::Tcp => None,
                ProbeKind::Http(path) => Some(path),
            },
            http_host: place.host,
            rate: self.pace.rate,
            within_ms: u64::try_from(self.pace.within.as_millis()).unwrap_or(u64::MAX),
        };
        match tokio::time::timeout(OPEN_TIMEOUT, self.client.streams.clone().probe(message)).await {
            Ok(Err(status)) if status.code() == Code::Unimplemented => {
                Err(Status::failed_precondition(
                    "that node or this manager runs an older release; upgrade it",
                ))
            }
            Ok(answer) => Ok(answer?.into_inner()),
            Err(_) => Err(Status::deadline_exceeded("that node does not answer")),
        }
    }

    /// Forwards the results from a node, and returns why the stream ended.
    async fn follow(&self, ends: Result<Streaming<v1::Probed>, Status>) -> String {
        let passed = async {
            let mut ends = ends?;
            while let Some(end) = ends.message().await? {
                self.tell(end).await;
            }
            Ok("that node has stopped probing".to_owned())
        };
        passed.await.unwrap_or_else(|status| text_of(&status))
    }

    /// Reports a result. Results arrive as requests finish, so the local clock suffices to compute the start time.
    async fn tell(&self, end: v1::Probed) {
        let now = self.clock.now();
        // An older node does not say what is in flight, but nothing is for longer than the timeout.
        let pending = end
            .oldest_pending_ms
            .unwrap_or(super::millis(self.pace.within));
        let asked = RequestSample {
            door: self.number,
            at: now.saturating_sub(end.took_ms),
            took: end.took_ms,
            error: end.error,
        };
        // The receiver is gone once the drill is over.
        drop(
            self.told
                .send(Progress::Ended(asked, now.saturating_sub(pending)))
                .await,
        );
    }
}
