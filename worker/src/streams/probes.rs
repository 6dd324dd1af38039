//! Requests that this node makes for a drill, from its own network or from that of a container.
//!
//! Each place is asked by a thread of its own, which ends in the namespace that it entered.

use std::fs::File;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use nix::sched::{CloneFlags, setns};
use skep_proto::limits::TEXT;
use skep_proto::validate;
use skep_proto::wire::{self, v1};
use tokio::sync::{Semaphore, mpsc};
use tonic::Status;

use super::Answers;
use crate::exec::runtime::Container;
use crate::probe::{FASTEST, How, Pace, Place};

/// Places that are asked at a time.
const PLACES: usize = 16;
/// Ends of requests that wait for a slow reader.
const AHEAD: usize = 256;

type Told = mpsc::Sender<Result<v1::Probed, Status>>;

/// Those that go on.
#[derive(Clone, Debug)]
pub(super) struct Probes(Arc<Semaphore>);

impl Default for Probes {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(PLACES)))
    }
}

impl Probes {
    /// Asks until nobody listens, or the container ends.
    pub(super) fn begin(
        &self,
        message: v1::ProbeRequest,
        inside: Option<Container>,
    ) -> Result<Answers<v1::Probed>, Status> {
        let (place, pace) = read(message)?;
        let turn = Arc::clone(&self.0).try_acquire_owned();
        let turn = turn.map_err(|_| {
            Status::resource_exhausted(format!("a node asks {PLACES} places at most"))
        })?;
        let (told, answers) = mpsc::channel(AHEAD);
        std::thread::Builder::new()
            .name("probe".to_owned())
            .spawn(move || {
                if let Err(error) = ask(place, pace, inside.as_ref(), &told) {
                    // Who does not read sees that the stream ends.
                    drop(told.try_send(Err(Status::aborted(error.to_string()))));
                }
                drop(turn);
            })?;
        Ok(Answers::new(answers))
    }
}

fn ask(place: Place, pace: Pace, inside: Option<&Container>, told: &Told) -> io::Result<()> {
    let gone = || io::Error::other("the task that asks has ended");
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
        let mut ends = pin!(place.ask_again_and_again(pace));
        while let Some(end) = ends.next().await
            && told.send(Ok(end)).await.is_ok()
        {}
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        tokio::select! {
            () = tell => Ok(()),
            () = told.closed() => Ok(()),
            Some(_) = ended => Err(gone()),
        }
    })
}

fn read(message: v1::ProbeRequest) -> Result<(Place, Pace), Status> {
    if !(1..=FASTEST).contains(&message.rate) {
        return Err(Status::invalid_argument(format!(
            "rate: it must be from 1 to {FASTEST}"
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
    let place = Place {
        address: address.map_err(|error| Status::invalid_argument(error.to_string()))?,
        how: message.http_path.map_or(How::Tcp, How::Http),
        host: message.http_host,
    };
    let pace = Pace {
        rate: message.rate,
        within,
    };
    Ok((place, pace))
}
