//! Sends the requests to webhooks. No error or log line has the URL, which is a secret.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use reqwest::Url;
use reqwest::redirect::Policy;
use rustls::{ClientConfig, RootCertStore};
use skep_proto::file::Content;
use skep_proto::time::WallTime;
use tonic::Status;

use super::payload::{self, Event, Payload};
use crate::decision::Output;
use crate::problems::Failure;
use crate::raft_store::{RaftStore, wall_time};
use crate::state::State;
use crate::state::webhooks::{Message, Webhook};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_URL_BYTES: usize = 2048;

/// How the requests to a webhook have gone on this leader.
#[derive(Clone, Default)]
pub(crate) struct Attempts {
    pub(crate) last_success: Option<WallTime>,
    pub(crate) failure: Option<Failure>,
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

    fn record(&self, name: &str, result: &Result<(), DeliveryError>) {
        let (now, mut all) = (wall_time(), self.0.lock());
        let attempts = all.entry(name.to_owned()).or_default();
        let since = attempts.failure.take().map_or(now, |failure| failure.since);
        match result {
            Ok(()) => attempts.last_success = Some(now),
            Err(error) => {
                let error = error.to_string();
                attempts.failure = Some(Failure { since, error });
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
    #[error("the receiver responded with {0}")]
    Refused(reqwest::StatusCode),
}

impl DeliveryError {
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
        let payload = payload::render(webhook.format, event, cluster, wall_time());
        let payload = payload.map_err(|error| Status::internal(error.to_string()))?;
        let result = post(&webhook.url, payload).await;
        self.deliveries.record(name, &result);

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

async fn post(url: &Content, payload: Payload) -> Result<(), DeliveryError> {
    let url = parse_url(url)?;
    let is_tls = url.scheme() == "https";
    let client = tokio::task::spawn_blocking(move || client(is_tls)).await;
    let client = client.map_err(|error| DeliveryError::of(&error))??;

    let mut request = client.post(url).body(payload.body);
    for (name, value) in payload.headers {
        request = request.header(name, value);
    }
    let response = request.send().await;
    let status = response
        .map_err(|error| DeliveryError::of(&error.without_url()))?
        .status();
    if status.is_success() {
        Ok(())
    } else {
        Err(DeliveryError::Refused(status))
    }
}

/// Reads the machine's CA certificates, which blocks.
fn client(is_tls: bool) -> Result<reqwest::Client, DeliveryError> {
    let mut roots = RootCertStore::empty();
    if is_tls {
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    }
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let tls = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| DeliveryError::of(&error))?
        .with_root_certificates(roots)
        .with_no_client_auth();

    // A redirect would take the message to a host that no administrator has named.
    reqwest::Client::builder()
        .tls_backend_preconfigured(tls)
        .redirect(Policy::none())
        .user_agent("skep")
        .timeout(REQUEST_TIMEOUT)
        .build()
        .map_err(|error| DeliveryError::of(&error))
}
