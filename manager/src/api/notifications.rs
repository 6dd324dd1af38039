//! The `Notifications` gRPC service.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use skep_proto::file::Content;
use skep_proto::time::WallTime;
use skep_proto::validate;
use skep_proto::wire;
use skep_proto::wire::notifications_server::Notifications;
use tonic::{Request, Response, Status};

use super::{Control, retry_on_conflict};
use crate::notify::calls::{WebhookCalls, no_such_webhook, parse_url};
use crate::rpc::errors;
use crate::state::webhooks::{Webhook, WebhookFormat};
use crate::state::{Answer, State, WebhookChange};

/// Each gets its own copy of every message in the log.
const MAX_WEBHOOKS: usize = 16;
const PERIODS: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(24 * 3600);

type RpcResult<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl Notifications for Control {
    async fn add_webhook(
        &self,
        request: Request<wire::AddWebhookRequest>,
    ) -> RpcResult<wire::AddWebhookResponse> {
        let (message, name) = (request.get_ref(), &request.get_ref().name);
        let webhook = new_webhook(message)?;
        let add = |state: &State| {
            if state.webhooks().contains_key(name) {
                return Err(Status::already_exists(format!(
                    "webhook {name:?} exists already; to change it, first run: skep notify rm {name}"
                )));
            }
            if state.webhooks().len() >= MAX_WEBHOOKS {
                return Err(Status::failed_precondition(format!(
                    "cannot add a webhook: a cluster has at most {MAX_WEBHOOKS}"
                )));
            }
            Ok(Some(webhook.clone()))
        };
        retry_on_conflict(|| self.change_webhook(&message.request, name, &add)).await?;
        Ok(Response::new(wire::AddWebhookResponse::default()))
    }

    async fn list_webhooks(
        &self,
        _: Request<wire::ListWebhooksRequest>,
    ) -> RpcResult<wire::ListWebhooksResponse> {
        let state = self.read().await?;
        let mut deliveries = self.monitor.deliveries.all();
        let webhooks = state.webhooks().iter().map(|(name, webhook)| {
            let attempts = deliveries.remove(name).unwrap_or_default();
            let origin = parse_url(&webhook.url).map(|url| url.origin().ascii_serialization());
            wire::WebhookEntry {
                name: name.clone(),
                origin: origin.unwrap_or_default(),
                format: wire::WebhookFormat::from(webhook.format).into(),
                period_ms: u64::try_from(webhook.period.as_millis()).unwrap_or(u64::MAX),
                queued: webhook.queue.len() as u64,
                delivered_ms: attempts.last_success.map(WallTime::unix_millis),
                refusal: attempts.refusal,
                error: attempts
                    .failure
                    .map(|failure| failure.error)
                    .unwrap_or_default(),
            }
        });
        let webhooks = webhooks.collect();
        Ok(Response::new(wire::ListWebhooksResponse { webhooks }))
    }

    async fn test_webhook(
        &self,
        request: Request<wire::TestWebhookRequest>,
    ) -> RpcResult<wire::TestWebhookResponse> {
        self.read().await?;
        let calls = WebhookCalls::new(self.store.clone(), self.monitor.deliveries.clone());
        calls.test(&request.get_ref().name).await?;
        Ok(Response::new(wire::TestWebhookResponse::default()))
    }

    async fn remove_webhook(
        &self,
        request: Request<wire::RemoveWebhookRequest>,
    ) -> RpcResult<wire::RemoveWebhookResponse> {
        let (message, name) = (request.get_ref(), &request.get_ref().name);
        let remove = |state: &State| {
            let found = state.webhooks().get(name);
            found.map(|_| None).ok_or_else(|| no_such_webhook(name))
        };
        self.change_webhook(&message.request, name, &remove).await?;
        Ok(Response::new(wire::RemoveWebhookResponse::default()))
    }
}

fn new_webhook(message: &wire::AddWebhookRequest) -> Result<Webhook, Status> {
    validate::name("NAME", &message.name).map_err(|error| errors::invalid(&error))?;
    let url = Content::new(message.url.clone().into_bytes());
    parse_url(&url).map_err(|error| Status::invalid_argument(error.to_string()))?;
    let format =
        WebhookFormat::try_from(message.format()).map_err(|error| errors::malformed(&error))?;

    let period = Duration::from_millis(message.period_ms);
    if !PERIODS.contains(&period) {
        let flag = if format == WebhookFormat::Ping {
            "--ping"
        } else {
            "--after"
        };
        return Err(Status::invalid_argument(format!(
            "{flag}: it must be between 1s and 24h"
        )));
    }
    Ok(Webhook {
        version: 0,
        url,
        format,
        period,
        announced: BTreeMap::new(),
        queue: Vec::new(),
    })
}

/// Returns the new record of a webhook, or `None` to remove it.
type Change<'a> = dyn Fn(&State) -> Result<Option<Webhook>, Status> + Sync + 'a;

impl Control {
    async fn change_webhook(
        &self,
        request: &[u8],
        name: &str,
        change: &Change<'_>,
    ) -> Result<(), Status> {
        let request = wire::request_id(request).map_err(|error| errors::malformed(&error))?;
        let state = self.read().await?;

        if state.answered(request).is_none() {
            let change = WebhookChange::change(name, change(&state)?);
            self.commit(request, Answer::Done, vec![change]).await?;
            self.monitor.deliveries.retain(|other| other != name);
        }
        Ok(())
    }
}
