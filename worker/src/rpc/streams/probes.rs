//! Probe requests that this node sends for a drill, from its own network namespace or a container's.
//!
//! Each target is probed by a dedicated thread, which exits in the namespace that it entered.

use std::fs::File;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use nix::sched::{CloneFlags, setns};
use skep_proto::limits::TEXT;
use skep_proto::validate;
use skep_proto::wire;
use tokio::sync::{Semaphore, mpsc};
use tonic::Status;

use super::response::ResponseStream;
use crate::node::probe::{MAX_RATE, ProbeEndpoint, ProbeKind, ProbeTiming};
use skep_runtime::runtime::Container;

/// Maximum number of targets probed at once.
const MAX_TARGETS: usize = 16;
/// Results buffered for a slow reader.
const QUEUE_LEN: usize = 256;

type ResultSender = mpsc::Sender<Result<wire::Probed, Status>>;

/// Limits the number of running probes.
#[derive(Clone, Debug)]
pub(super) struct Probes(Arc<Semaphore>);

impl Default for Probes {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(MAX_TARGETS)))
    }
}

impl Probes {
    /// Probes until the client disconnects or the container exits.
    pub(super) fn begin(
        &self,
        message: wire::ProbeRequest,
        inside: Option<Container>,
    ) -> Result<ResponseStream<wire::Probed>, Status> {
        let (place, pace) = read(message)?;
        let turn = Arc::clone(&self.0).try_acquire_owned();
        let turn = turn.map_err(|_| {
            Status::resource_exhausted(format!(
                "a node probes at most {MAX_TARGETS} targets at once"
            ))
        })?;
        let (sender, answers) = mpsc::channel(QUEUE_LEN);
        std::thread::Builder::new()
            .name("probe".to_owned())
            .spawn(move || {
                if let Err(error) = ask(place, pace, inside.as_ref(), &sender) {
                    // If the queue is full, the client just sees the stream end.
                    drop(sender.try_send(Err(Status::aborted(error.to_string()))));
                }
                drop(turn);
            })?;
        Ok(ResponseStream::new(answers))
    }
}

fn ask(
    endpoint: ProbeEndpoint,
    pace: ProbeTiming,
    inside: Option<&Container>,
    sender: &ResultSender,
) -> io::Result<()> {
    let gone = || io::Error::other("the probing task has ended");
    if let Some(container) = inside {
        let path = container
            .network_namespace()
            .filter(|_| container.ended().is_none());
        setns(
            File::open(path.ok_or_else(gone)?)?,
            CloneFlags::CLONE_NEWNET,
        )?;
    }
    let ended = async { Some(inside?.wait().await) };
    let tell = async {
        let mut ends = pin!(endpoint.ask_again_and_again(pace));
        while let Some(end) = ends.next().await
            && sender.send(Ok(end)).await.is_ok()
        {}
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        tokio::select! {
            () = tell => Ok(()),
            () = sender.closed() => Ok(()),
            Some(_) = ended => Err(gone()),
        }
    })
}

fn read(message: wire::ProbeRequest) -> Result<(ProbeEndpoint, ProbeTiming), Status> {
    if !(1..=MAX_RATE).contains(&message.rate) {
        return Err(Status::invalid_argument(format!(
            "rate: it must be from 1 to {MAX_RATE}"
        )));
    }
    let within = Duration::from_millis(message.within_ms);
    TEXT.check(
        "http_path",
        message.http_path.as_ref().map_or(0, String::len),
    )
    .and_then(|()| TEXT.check("http_host", message.http_host.len()))
    .and_then(|()| validate::duration("within_ms", within))
    .map_err(|error| Status::invalid_argument(error.to_string()))?;
    let address = wire::message(message.address, "address");
    let place = ProbeEndpoint {
        address: address.map_err(|error| Status::invalid_argument(error.to_string()))?,
        how: message.http_path.map_or(ProbeKind::Tcp, ProbeKind::Http),
        host: message.http_host,
    };
    let pace = ProbeTiming {
        rate: message.rate,
        within,
    };
    Ok((place, pace))
}
