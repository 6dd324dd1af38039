//! Probes each target, from here or from a node, and collects the results on the watcher's clock.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use futures_util::StreamExt;
use skep_client::{Client, Code, Responses, RpcError, rpc};
use skep_machine::probe::{ProbeKind, ProbeTiming};
use skep_proto::wire::{self, WireId};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::host::DrillHost;
use super::targets::{ProbeSource, Target};
use crate::clock::{Clock, millis};
use crate::drill::requests::RequestSample;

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
    host: Arc<dyn DrillHost>,
    target: Target,
    /// The index of the target.
    number: usize,
    timing: ProbeTiming,
    clock: Clock,
    results: mpsc::Sender<Progress>,
}

/// Probes all targets until the returned set is dropped. Sends each finished request to `results`.
///
/// # Errors
/// Fails if a node cannot probe a target that is not also probed from here.
pub async fn probe_all(
    client: &Client,
    host: &Arc<dyn DrillHost>,
    targets: &[Target],
    timing: ProbeTiming,
    clock: Clock,
    results: &mpsc::Sender<Progress>,
) -> anyhow::Result<JoinSet<()>> {
    let mut all = JoinSet::new();
    for (number, target) in targets.iter().cloned().enumerate() {
        let (client, results) = (client.clone(), results.clone());
        let prober = Prober {
            client,
            host: Arc::clone(host),
            target,
            number,
            timing,
            clock,
            results,
        };
        match prober.target.source {
            ProbeSource::Driver => all.spawn(prober.here()),
            ProbeSource::Node(_) => all.spawn(prober.besides()),
            ProbeSource::Task(..) => {
                let ends = prober.open().await;
                let ends = ends.with_context(|| format!("cannot probe {}", prober.target.name))?;
                all.spawn(prober.inside(ends))
            }
        };
    }
    Ok(all)
}

impl Prober {
    async fn here(self) {
        let endpoint = &self.target.endpoint;
        let mut results = pin!(match &self.target.visitor {
            Some(visitor) => visitor
                .visit_again_and_again(endpoint, self.timing)
                .left_stream(),
            None => endpoint.ask_again_and_again(self.timing).right_stream(),
        });
        while let Some(result) = results.next().await {
            self.report(result).await;
        }
    }

    /// Probes from a node. The same target is also probed from here, so the drill continues if the node cannot probe or
    /// a firewall blocks its first request.
    async fn besides(self) {
        let reaches = async {
            let mut ends = self.open().await?;
            match ends.message().await?.and_then(|first| first.error) {
                Some(why) => Err(RpcError::new(Code::FailedPrecondition, why)),
                None => Ok(ends),
            }
        };
        let why = self.follow(reaches.await).await;
        self.host.notice(&format!(
            "Warning: {} is not probed: {why}",
            self.target.name
        ));
        // The receiver is gone once the drill is over.
        drop(self.results.send(Progress::Stopped(self.number)).await);
    }

    /// Probes from a task. No other probe covers this path, so requests count as lost while the node is unreachable.
    async fn inside(self, ends: Responses<wire::Probed>) {
        let mut ends = Ok(ends);
        loop {
            let why = self.follow(ends).await;
            let error = Some(format!("request results are unknown: {why}"));
            self.report(wire::Probed {
                error,
                ..wire::Probed::default()
            })
            .await;
            tokio::time::sleep(RECONNECT_DELAY).await;
            ends = self.open().await;
        }
    }

    async fn open(&self) -> Result<Responses<wire::Probed>, RpcError> {
        let (node, task) = match self.target.source {
            ProbeSource::Driver => (Vec::new(), None),
            ProbeSource::Node(node) => (node.to_bytes(), None),
            ProbeSource::Task(node, task) => (node.to_bytes(), Some(task.to_string())),
        };
        let endpoint = self.target.endpoint.clone();
        let message = wire::ProbeRequest {
            node,
            task,
            address: Some(endpoint.address.into()),
            http_path: match endpoint.how {
                ProbeKind::Tcp => None,
                ProbeKind::Http(path) => Some(path),
            },
            http_host: endpoint.host,
            rate: self.timing.rate,
            within_ms: millis(self.timing.within),
        };
        match tokio::time::timeout(
            OPEN_TIMEOUT,
            self.client.once().stream(rpc::PROBE, &message),
        )
        .await
        {
            Ok(response) => response,
            Err(_) => Err(RpcError::new(
                Code::DeadlineExceeded,
                "that node does not answer",
            )),
        }
    }

    /// Forwards the results from a node, and returns why the stream ended.
    async fn follow(&self, ends: Result<Responses<wire::Probed>, RpcError>) -> String {
        let passed = async {
            let mut ends = ends?;
            while let Some(end) = ends.message().await? {
                self.report(end).await;
            }
            Ok("that node has stopped probing".to_owned())
        };
        passed
            .await
            .unwrap_or_else(|error: RpcError| error.to_string())
    }

    /// Reports a result. Results arrive as requests finish, so the local clock suffices to compute the start time.
    async fn report(&self, end: wire::Probed) {
        let now = self.clock.now();
        let pending = end.oldest_pending_ms();
        let sample = RequestSample {
            endpoint: self.number,
            at: now.saturating_sub(end.took_ms),
            took: end.took_ms,
            error: end.error,
        };
        // The receiver is gone once the drill is over.
        drop(
            self.results
                .send(Progress::Ended(sample, now.saturating_sub(pending)))
                .await,
        );
    }
}
