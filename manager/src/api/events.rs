//! Streams past and live events from the state that this manager has applied, and converts them to wire types.
//!
//! Every manager serves this call itself: losing the leader does not break a stream on another manager, and a
//! disconnected client can resume at its last revision on any manager. A slow reader is waited for; events that leave
//! the ring buffer meanwhile are reported as gone.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use skep_proto::event::Event;
use skep_proto::time::WallTime;
use skep_proto::wire;
use skep_proto::wire::events_answer::Answer;
use skep_proto::wire::moment::Moment as WireMoment;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::codegen::BoxStream;

use super::Control;
use super::event_filter::EventFilter;
use super::watch::MIN_INTERVAL;
use crate::rpc::errors;
use crate::state::{EventPosition, State};

/// Number of responses buffered for a slow reader.
const SEND_BUFFER: usize = 4;
/// Maximum number of events scanned for one response.
const BATCH: usize = 512;
/// Interval at which an idle stream checks that this manager still reaches a quorum.
const QUORUM_CHECK_INTERVAL: Duration = Duration::from_secs(15);

/// A stream of events.
pub(super) type EventStream = BoxStream<wire::EventsAnswer>;

/// A point in the cluster's history.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Moment {
    Wall(WallTime),
    Place(EventPosition),
}

/// The filter and cursor of one reader.
struct Reader {
    /// Events up to this position have been scanned.
    place: EventPosition,
    /// The last position reported to the reader; `None` before the first response.
    reported: Option<EventPosition>,
    /// Skips events older than this time, among those that existed when the reader connected.
    not_before: Option<(WallTime, EventPosition)>,
    until: Option<Moment>,
    filter: EventFilter,
}

/// Why the event stream ends.
enum StreamEnd {
    /// All requested events were sent, or the reader disconnected.
    Done,
    /// The stream ends with an error status.
    With(Status),
}

fn moment(message: Option<wire::Moment>) -> Option<Moment> {
    message
        .and_then(|message| message.moment)
        .map(|moment| match moment {
            WireMoment::WallMs(millis) => Moment::Wall(WallTime::from_unix_millis(millis)),
            WireMoment::Revision(it) => {
                Moment::Place((it.revision, it.position.unwrap_or(u32::MAX)))
            }
        })
}

impl Control {
    /// Starts a stream of the events that the request selects.
    pub(super) async fn event_stream(
        &self,
        request: wire::EventsRequest,
    ) -> Result<EventStream, Status> {
        if request.only_changes {
            return Ok(self.change_stream());
        }
        crate::rpc::limits::filters("--filter", request.filters.iter().map(|it| &it.key))?;
        crate::rpc::limits::filters("--filter", request.filters.iter().map(|it| &it.value))?;
        let pairs = request.filters.into_iter().map(|it| (it.key, it.value));
        let filter = EventFilter::read(pairs).map_err(Status::invalid_argument)?;
        // Linearizable read: every write acknowledged earlier is now applied here.
        let state = self.read().await?;
        let now = (state.applied(), u32::MAX);
        let (since, until) = (moment(request.since), moment(request.until));
        let (place, not_before) = match since {
            None if until.is_some() => ((0, 0), None),
            None => (now, None),
            Some(Moment::Place((revision, _))) if revision > state.applied() => {
                return Err(Status::out_of_range(format!(
                    "revision {revision} has not happened yet: this cluster is at revision {}; was it restored \
                     from a backup?",
                    state.applied()
                )));
            }
            Some(Moment::Place((revision, _))) if state.lost_in_restore(revision) => {
                return Err(Status::out_of_range(format!(
                    "revision {revision} is from before this cluster was restored or forced anew, so events around it \
                     may be lost; read the current state again, and follow events without --since or from rev:0"
                )));
            }
            Some(Moment::Place(place)) => (place, None),
            Some(Moment::Wall(at)) => {
                // Turn the time into a position: a disconnected client resumes by position, not by time.
                let older = state
                    .events_after((0, 0))
                    .take_while(|it| it.at < at)
                    .last();
                (
                    older.map_or((0, 0), |it| (it.revision, it.position)),
                    Some((at, now)),
                )
            }
        };
        let gone = missed(&state, since, place);
        let reader = Reader {
            place,
            reported: None,
            not_before,
            until,
            filter,
        };
        let (sender, receiver) = mpsc::channel(SEND_BUFFER);
        let control = self.clone();
        tokio::spawn(async move {
            let ending = tokio::select! {
                ending = control.follow(reader, gone, &sender) => ending,
                () = sender.closed() => StreamEnd::Done,
            };
            if let StreamEnd::With(status) = ending {
                // Sending fails only if the reader has disconnected.
                drop(sender.send(Err(status)).await);
            }
        });
        Ok(Box::pin(ReceiverStream::new(receiver)))
    }

    /// Responds at once, and after each change of the state. Changes in quick succession count as one.
    fn change_stream(&self) -> EventStream {
        let later = stream::unfold(self.store.watch(), |mut changes| async move {
            tokio::time::sleep(MIN_INTERVAL).await;
            changes.changed().await.ok().map(|()| ((), changes))
        });
        let all = stream::iter([()]).chain(later);
        Box::pin(all.map(|()| Ok(wire::EventsAnswer::default())))
    }

    async fn follow(
        &self,
        mut reader: Reader,
        gone: Option<u64>,
        sender: &mpsc::Sender<Result<wire::EventsAnswer, Status>>,
    ) -> StreamEnd {
        let mut changes = self.store.watch();
        let mut gone = gone;
        loop {
            let state = changes.borrow_and_update().state.clone();
            let mut answers: Vec<Answer> = gone.take().map(Answer::Gone).into_iter().collect();
            let more = reader.look(&state, &mut answers);
            for response in answers {
                let response = wire::EventsAnswer {
                    answer: Some(response),
                };
                if sender.send(Ok(response)).await.is_err() {
                    return StreamEnd::Done;
                }
            }
            if more {
                // The next events may have left the ring buffer while waiting for the reader.
                gone = missed(
                    &changes.borrow().state,
                    Some(Moment::Place(reader.place)),
                    reader.place,
                );
                continue;
            }
            let Some(pause) = reader.pause(&state) else {
                return StreamEnd::Done;
            };
            tokio::select! {
                changed = changes.changed() => if changed.is_err() {
                    return StreamEnd::With(Status::unavailable("this node is no longer a manager"));
                },
                () = tokio::time::sleep(pause) => {
                    if pause == QUORUM_CHECK_INTERVAL && let Err(error) = self.store.read().await {
                        return StreamEnd::With(errors::not_read(&error));
                    }
                }
            }
            gone = missed(
                &changes.borrow().state,
                Some(Moment::Place(reader.place)),
                reader.place,
            );
        }
    }
}

/// Returns the revision of the last discarded event, if any event after `place` was discarded.
fn missed(state: &State, since: Option<Moment>, place: EventPosition) -> Option<u64> {
    let gone = state.events_gone();
    let missed = match since {
        None => false,
        Some(Moment::Place(_)) => place.0 < gone,
        Some(Moment::Wall(at)) => {
            let oldest = state.events_after((0, 0)).next();
            gone > 0 && oldest.is_none_or(|oldest| oldest.at > at)
        }
    };
    missed.then_some(gone)
}

impl Reader {
    /// Scans the next batch of events. Returns `true` if more remain than fit into one response.
    fn look(&mut self, state: &State, answers: &mut Vec<Answer>) -> bool {
        let next: Vec<Arc<Event>> = state
            .events_after(self.place)
            .take(BATCH)
            .cloned()
            .collect();
        let more = next.len() == BATCH;
        if let Some(last) = next.last() {
            self.place = (last.revision, last.position);
        }
        let wanted = next.iter().filter(|event| self.wants(event));
        let mut events = Vec::from_iter(wanted.map(|event| wire::Event::from(&**event)));
        // The stored events keep the values, because they are part of what a log means.
        for event in &mut events {
            skep_proto::conceal::labels(&mut event.labels);
        }
        // Report the position periodically even if no event matches, or the ring buffer would overtake the reader.
        // Report it at the start too: a reader disconnected before the first event would otherwise resume too late.
        let far = |reported: EventPosition| self.place.0.saturating_sub(reported.0) > BATCH as u64;
        let far = self.reported.is_none_or(far);
        if !events.is_empty() || far || more {
            self.reported = Some(self.place);
            let (revision, position) = self.place;
            let looked = wire::moment::Revision {
                revision,
                position: Some(position),
            };
            answers.push(Answer::Batch(wire::EventBatch {
                events,
                looked: Some(looked),
            }));
        }
        more
    }

    fn wants(&self, event: &Event) -> bool {
        let place = (event.revision, event.position);
        let late = match self.until {
            None => false,
            Some(Moment::Place(until)) => place > until,
            Some(Moment::Wall(until)) => event.at > until,
        };
        let early = self
            .not_before
            .is_some_and(|(at, known)| place <= known && event.at < at);
        !late && !early && self.filter.passes(event)
    }

    /// Returns how long to wait for a state change, or `None` when the stream is complete.
    fn pause(&self, state: &State) -> Option<Duration> {
        match self.until {
            None => Some(QUORUM_CHECK_INTERVAL),
            Some(Moment::Place((revision, _))) => {
                (state.applied() < revision).then_some(QUORUM_CHECK_INTERVAL)
            }
            Some(Moment::Wall(until)) => {
                let left = until
                    .unix_millis()
                    .saturating_sub(WallTime::now().unix_millis());
                (left > 0).then(|| Duration::from_millis(left).min(QUORUM_CHECK_INTERVAL))
            }
        }
    }
}
