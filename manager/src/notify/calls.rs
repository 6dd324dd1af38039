//! Sends the requests to webhooks. No error or log line has the URL, which is a secret.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use reqwest::{StatusCode, Url};
use skep_proto::file::Content;
use skep_proto::time::WallTime;
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::payload::{self, Detail, Event, Payload};
use super::response;
use crate::decision::Output;
use crate::problems::Failure;
use crate::raft_store::RaftStore;
use crate::state::State;
use crate::state::webhooks::{Message, Webhook, WebhookFormat};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_URL_BYTES: usize = 2048;
/// No more of a response is read, and for no longer.
const MAX_BODY_BYTES: usize = 8192;
const BODY_TIMEOUT: Duration = Duration::from_secs(2);
/// A test or a ping waits no longer for a rate limit. A late ping would vouch for a quorum that may be gone.
const MAX_SHORT_WAIT: Duration = Duration::from_secs(2);
/// After so many refusals with another 4xx, or with 500, the receiver may object to the message and not to all requests.
const CLIENT_ERRORS: u32 = 3;
const SERVER_ERRORS: u32 = 6;

/// How the requests to a webhook have gone on this leader.
#[derive(Clone, Default)]
pub(crate) struct Attempts {
    pub(crate) last_success: Option<WallTime>,
    pub(crate) failure: Option<Failure>,
    /// The last message that was shortened or skipped, and why.
    pub(crate) refusal: String,
    /// The end of the receiver's rate limit.
    paused_until: Option<Instant>,
    /// The responses with an error since the last success.
    refusals: u32,
    /// The shorter form that a rate limit has interrupted, by the number of its message.
    interrupted: Option<(u64, Detail)>,
}

/// The attempts of each webhook, by name. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Deliveries(Arc<Mutex<BTreeMap<String, Attempts>>>);

impl Deliveries {
    pub(crate) fn all(&self) -> BTreeMap<String, Attempts> {
        self.0.lock().clone()
    }

    pub(crate) fn retain(&self, keep: impl Fn(&str) -> bool) {
        self.0.lock().retain(|name, _| keep(name));
    }

    fn with<T>(&self, name: &str, access: impl FnOnce(&mut Attempts) -> T) -> T {
        access(self.0.lock().entry(name.to_owned()).or_default())
    }

    /// Sends an event. A message succeeds once the receiver has accepted some form of it, or has refused all for good.
    async fn deliver(
        &self,
        name: &str,
        webhook: &Webhook,
        event: Event<'_>,
        cluster: &str,
    ) -> Result<(), DeliveryError> {
        let render = |detail| {
            payload::render(webhook.format, event, cluster, WallTime::now(), detail)
                .map_err(|error| DeliveryError::of(&error))
        };
        let Event::Problems(message) = event else {
            return self
                .post(name, webhook, render(Detail::Full)?, MAX_SHORT_WAIT)
                .await;
        };

        let interrupted = self.with(name, |attempts| attempts.interrupted.take());
        let interrupted = interrupted.filter(|(number, _)| *number == message.number);
        let first = interrupted.map_or(Detail::Full, |(_, detail)| detail);
        let mut forms = Vec::new();
        for detail in [Detail::Full, Detail::Short, Detail::Names, Detail::Counts] {
            if detail >= first {
                forms.push((detail, render(detail)?));
            }
        }
        forms.dedup_by(|one, other| one.1 == other.1);

        let mut refusal = None;
        for (detail, payload) in forms {
            let Err(error) = self.post(name, webhook, payload, Duration::MAX).await else {
                if let Some(error) = refusal {
                    self.note_refusal(name, "shortened", &error);
                }
                return Ok(());
            };
            let refusals = self.with(name, |attempts| attempts.refusals);
            match error.status() {
                Some(429) => {
                    self.with(name, |attempts| {
                        attempts.interrupted = Some((message.number, detail))
                    });
                    return Err(error);
                }
                _ if error.is_about_message() => {}
                Some(400..500) if refusals >= CLIENT_ERRORS => {}
                Some(500) if refusals >= SERVER_ERRORS => {}
                _ => return Err(error),
            }
            refusal = Some(error);
        }

        match refusal {
            Some(error) if error.is_about_message() => self.note_refusal(name, "skipped", &error),
            // It refuses even the counts, so it would refuse the next message too. Both wait for its repair.
            Some(error) => return Err(error),
            None => {}
        }
        Ok(())
    }

    fn note_refusal(&self, name: &str, action: &str, error: &DeliveryError) {
        let text = format!(
            "a message was {action} at {}: {error}",
            payload::timestamp(WallTime::now())
        );
        tracing::warn!(webhook = name, "{text}");
        self.with(name, |attempts| attempts.refusal = text);
    }

    /// Sends one request as soon as the receiver's rate limit allows, and records the result.
    async fn post(
        &self,
        name: &str,
        webhook: &Webhook,
        payload: Payload,
        max_wait: Duration,
    ) -> Result<(), DeliveryError> {
        if let Some(until) = self.with(name, |attempts| attempts.paused_until) {
            let wait = until.saturating_duration_since(Instant::now());
            if wait > max_wait {
                return Err(DeliveryError::RateLimited(wait.as_secs() + 1));
            }
            sleep(wait).await;
        }

        let (result, pause) = match post(webhook, payload).await {
            Ok(reply) => (reply.refusal.map_or(Ok(()), Err), reply.pause),
            Err(error) => (Err(error), None),
        };
        self.with(name, |attempts| attempts.record(&result, pause));
        result
    }
}

impl Attempts {
    fn record(&mut self, result: &Result<(), DeliveryError>, pause: Option<Duration>) {
        let now = WallTime::now();
        let since = self.failure.take().map_or(now, |failure| failure.since);
        self.paused_until = self
            .paused_until
            .max(pause.map(|pause| Instant::now() + pause));
        match result {
            Ok(()) => {
                self.last_success = Some(now);
                self.refusals = 0;
            }
            Err(error) => {
                self.refusals = self
                    .refusals
                    .saturating_add(error.status().is_some().into());
                self.failure = Some(Failure {
                    since,
                    error: error.to_string(),
                });
            }
        }
    }
}

/// Why a request was not accepted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DeliveryError {
    #[error(
        "the URL must start with http:// or https://, name a host, and have at most {MAX_URL_BYTES} bytes"
    )]
    Url,
    #[error("cannot send the request: {0}")]
    Send(String),
    #[error("the receiver responded with {status}{}{reason}", if reason.is_empty() { "" } else { ": " })]
    Refused { status: StatusCode, reason: String },
    #[error("the receiver's rate limit allows the next request in {0}s")]
    RateLimited(u64),
}

impl DeliveryError {
    fn status(&self) -> Option<u16> {
        match self {
            Self::Refused { status, .. } => Some(status.as_u16()),
            _ => None,
        }
    }

    /// Whether the receiver says that the same body will never do.
    fn is_about_message(&self) -> bool {
        matches!(self.status(), Some(400 | 409 | 413 | 415 | 422))
    }

    fn of(error: &dyn Error) -> Self {
        let causes = std::iter::successors(Some(error), |cause| (*cause).source());
        Self::Send(causes.last().map(ToString::to_string).unwrap_or_default())
    }
}

pub(crate) fn parse_url(url: &Content) -> Result<Url, DeliveryError> {
    let text = str::from_utf8(url.bytes())
        .ok()
        .filter(|text| text.len() <= MAX_URL_BYTES);
    let url = text.and_then(|text| Url::parse(text).ok());
    url.filter(|url| matches!(url.scheme(), "http" | "https") && url.has_host())
        .ok_or(DeliveryError::Url)
}

/// Makes the calls to webhooks.
pub(crate) struct WebhookCalls {
    store: RaftStore,
    deliveries: Deliveries,
}

impl WebhookCalls {
    pub(crate) fn new(store: RaftStore, deliveries: Deliveries) -> Self {
        Self { store, deliveries }
    }

    /// Delivers a message of a webhook's queue.
    pub(crate) async fn notify(&self, name: &str, number: u64) -> Result<Output, Status> {
        let (cluster, webhook) = find(&self.store.stale(), name)?;
        if let Some(message) = webhook
            .queue
            .iter()
            .find(|message| message.number == number)
        {
            self.send(name, &webhook, Event::Problems(message), &cluster)
                .await?;
        }
        Ok(Output::Nothing)
    }

    /// Delivers a message that is in no queue.
    pub(crate) async fn send_message(&self, name: &str, message: &Message) -> Result<(), Status> {
        let (cluster, webhook) = find(&self.store.stale(), name)?;
        self.send(name, &webhook, Event::Problems(message), &cluster)
            .await
    }

    /// A ping says that the cluster works, so a leader that has lost its quorum sends none.
    pub(crate) async fn ping(&self, name: &str) -> Result<Output, Status> {
        let state = self.store.read().await;
        let (cluster, webhook) = find(
            &state.map_err(|error| Status::unavailable(error.to_string()))?,
            name,
        )?;
        self.send(name, &webhook, Event::Ping, &cluster).await?;
        Ok(Output::Nothing)
    }

    pub(crate) async fn test(&self, name: &str) -> Result<(), Status> {
        let (cluster, webhook) = find(&self.store.stale(), name)?;
        self.send(name, &webhook, Event::Test, &cluster).await
    }

    async fn send(
        &self,
        name: &str,
        webhook: &Webhook,
        event: Event<'_>,
        cluster: &str,
    ) -> Result<(), Status> {
        let result = self.deliveries.deliver(name, webhook, event, cluster).await;

        // Not `Unavailable`, which would make a client repeat its test.
        result.map_err(|error| Status::failed_precondition(error.to_string()))
    }
}

/// Returns the ID of the cluster, and a webhook.
fn find(state: &State, name: &str) -> Result<(String, Arc<Webhook>), Status> {
    let webhook = state
        .webhooks()
        .get(name)
        .ok_or_else(|| no_such_webhook(name))?;
    let cluster = state.cluster().map(|cluster| cluster.id.to_string());
    Ok((cluster.unwrap_or_default(), webhook.clone()))
}

pub(crate) fn no_such_webhook(name: &str) -> Status {
    Status::not_found(format!(
        "there is no webhook {name:?}; list them with: skep notify ls"
    ))
}

/// The response of a receiver.
struct Reply {
    refusal: Option<DeliveryError>,
    pause: Option<Duration>,
}

async fn post(webhook: &Webhook, payload: Payload) -> Result<Reply, DeliveryError> {
    let url = parse_url(&webhook.url)?;
    let mut target = url.clone();
    // Otherwise Discord reports no error for a message that it fails to save.
    if webhook.format == WebhookFormat::Discord && url.query_pairs().all(|(key, _)| key != "wait") {
        target.query_pairs_mut().append_pair("wait", "true");
    }
    let client = crate::web::client(&url, REQUEST_TIMEOUT).await;
    let client = client.map_err(|error| DeliveryError::of(&*error))?;

    let mut request = client.post(target).body(payload.body);
    for (name, value) in payload.headers {
        request = request.header(name, value);
    }
    let response = request.send().await;
    let mut response = response.map_err(|error| DeliveryError::of(&error.without_url()))?;
    let status = response.status();

    let mut body = Vec::new();
    if !status.is_success() {
        let read = async {
            while body.len() < MAX_BODY_BYTES
                && let Ok(Some(chunk)) = response.chunk().await
            {
                body.extend(chunk);
            }
        };
        let _ = tokio::time::timeout(BODY_TIMEOUT, read).await;
        body.truncate(MAX_BODY_BYTES);
    }
    let body = String::from_utf8_lossy(&body);
    Ok(Reply {
        refusal: (!status.is_success()).then(|| DeliveryError::Refused {
            status,
            reason: response::reason(&body, &url),
        }),
        pause: response::pause(&url, status, response.headers(), &body, SystemTime::now()),
    })
}
