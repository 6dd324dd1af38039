//! The webhooks, with what each has been told and the messages that wait for delivery. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use imbl::OrdMap;
use skep_proto::file::Content;
use skep_proto::time::WallTime;

use super::{ApplyError, Problem, ProblemKey, Severity, State};

/// All webhooks, by name.
pub(crate) type Webhooks = OrdMap<String, Arc<Webhook>>;

/// A receiver of notifications.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Webhook {
    /// The log index of its last change; 0 for a new one.
    pub(crate) version: u64,
    /// A secret: whoever has it can post to the receiver.
    pub(crate) url: Content,
    pub(crate) format: WebhookFormat,
    /// How long a problem must last before it is sent, or the interval of pings.
    pub(crate) period: Duration,
    /// The problems whose start has been queued, and whose end has not.
    pub(crate) announced: BTreeMap<ProblemKey, Announcement>,
    /// Oldest first.
    pub(crate) queue: Vec<Message>,
}

/// What a webhook gets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum WebhookFormat {
    Json,
    Slack,
    Ntfy,
    Discord,
    /// A regular request, and no problems.
    Ping,
}

/// What a webhook was told of a problem.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Announcement {
    pub(crate) severity: Severity,
    pub(crate) since: WallTime,
}

impl Announcement {
    /// Returns the problem, without the texts that are not kept.
    pub(crate) fn problem(self, key: ProblemKey) -> Problem {
        Problem {
            key,
            severity: self.severity,
            since: self.since,
            cause: String::new(),
            advice: String::new(),
            command: String::new(),
        }
    }
}

/// The problems that have started and ended at about the same time.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Message {
    /// Ascending for each webhook, and the same in each attempt.
    pub(crate) number: u64,
    pub(crate) created: WallTime,
    /// The worst first.
    pub(crate) started: Vec<Problem>,
    pub(crate) ended: Vec<Problem>,
    /// How many more did not fit.
    pub(crate) more_started: usize,
    pub(crate) more_ended: usize,
}

/// The new record of a webhook, or its removal.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WebhookChange {
    pub(crate) name: String,
    /// `None` removes it.
    pub(crate) webhook: Option<Arc<Webhook>>,
}

impl State {
    pub(crate) fn webhooks(&self) -> &Webhooks {
        &self.webhooks
    }

    /// The check of the version keeps two leaders from queuing a message twice, and from bringing a removed webhook back.
    pub(super) fn change_webhook(&mut self, change: &WebhookChange) -> Result<(), ApplyError> {
        let object = format!("webhook {:?}", change.name);
        let Some(webhook) = &change.webhook else {
            let removed = self.webhooks.remove(&change.name);
            return removed.map(drop).ok_or(ApplyError::Missing { object });
        };

        let current = self.webhooks.get(&change.name).map_or(0, |old| old.version);
        if webhook.version != current {
            return Err(ApplyError::Stale {
                object,
                made_from: webhook.version,
                current,
            });
        }

        let stored = Webhook {
            version: self.meta.index,
            ..Webhook::clone(webhook)
        };
        self.webhooks.insert(change.name.clone(), Arc::new(stored));
        Ok(())
    }

    pub(super) fn webhook_records(&self) -> impl Iterator<Item = WebhookChange> + '_ {
        self.webhooks.iter().map(|(name, webhook)| WebhookChange {
            name: name.clone(),
            webhook: Some(webhook.clone()),
        })
    }

    pub(super) fn load_webhook(&mut self, record: WebhookChange) {
        if let Some(webhook) = record.webhook {
            self.webhooks.insert(record.name, webhook);
        }
    }
}
