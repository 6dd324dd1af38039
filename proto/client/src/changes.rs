//! Lets a command that waits for the cluster read its state as soon as something has happened.

use std::time::Duration;

use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use skep_proto::wire;
use tokio::time::{Instant, sleep, timeout};

use crate::{Client, rpc};

/// A busy cluster changes all the time. A command must not send its requests as fast as it can then.
const MIN_PAUSE: Duration = Duration::from_millis(20);
/// A pause is also this many times as long as the read before it, which is slow in a large cluster.
const PAUSE_PER_READ: u32 = 4;
/// The responses that have piled up during one read count as one change, up to this many.
const MAX_BACKLOG: usize = 1024;

/// The pauses of a loop that reads the cluster's state until a goal is reached.
pub struct Changes {
    events: BoxStream<'static, ()>,
    max_pause: Duration,
    read_started: Instant,
}

impl Client {
    /// Returns pauses that end with the next change of the cluster's state, and at the latest after `max_pause`.
    ///
    /// The limit is for facts that the state does not hold, and for tokens that may not read events.
    pub fn changes(&self, max_pause: Duration) -> Changes {
        let client = self.once();
        // Only the first pause subscribes. The first response comes at once, and covers what has happened until then.
        let request = wire::EventsRequest {
            only_changes: true,
            ..Default::default()
        };
        let subscribe = async move { client.stream(rpc::EVENTS, &request).await };
        let responses = stream::once(subscribe).try_flatten();
        let events = responses
            .take_while(|response| std::future::ready(response.is_ok()))
            .map(drop)
            .ready_chunks(MAX_BACKLOG)
            .map(drop)
            .chain(stream::pending());
        Changes {
            events: events.boxed(),
            max_pause,
            read_started: Instant::now(),
        }
    }
}

impl Changes {
    /// Waits until the state may have changed since the last pause.
    pub async fn wait(&mut self) {
        let read = self.read_started.elapsed();
        let event = async {
            sleep(MIN_PAUSE.max(read * PAUSE_PER_READ)).await;
            self.events.next().await
        };
        timeout(self.max_pause, event).await.ok();
        self.read_started = Instant::now();
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;
    use crate::tests::{failed, ok, scripted};

    #[tokio::test(start_paused = true)]
    async fn a_pause_ends_with_an_event_or_at_its_limit() {
        const LIMIT: Duration = Duration::from_secs(1);
        for (reply, expected) in [
            (ok(&wire::EventsAnswer::default()), [MIN_PAUSE, LIMIT]),
            (failed(Code::PermissionDenied), [LIMIT, LIMIT]),
            (failed(Code::Unavailable), [LIMIT, LIMIT]),
        ] {
            // A second subscription would find no reply, and panic.
            let (client, _) = scripted([reply]);
            let mut changes = client.changes(LIMIT);
            for pause in expected {
                let started = Instant::now();
                changes.wait().await;
                assert_eq!(started.elapsed(), pause);
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_read_is_followed_by_a_long_pause() {
        let (client, _) = scripted([ok(&wire::EventsAnswer::default())]);
        let mut changes = client.changes(Duration::from_secs(1));
        sleep(Duration::from_millis(100)).await;

        let started = Instant::now();
        changes.wait().await;
        assert_eq!(started.elapsed(), Duration::from_millis(400));
    }
}
