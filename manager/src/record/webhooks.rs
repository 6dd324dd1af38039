//! The stored form of webhooks.

use std::sync::Arc;
use std::time::Duration;

use skep_proto::file::Content;
use skep_proto::time::WallTime;
use skep_proto::wire::{self, WireError};

use super::{stored, unknown_kind};
use crate::state::webhooks::{Announcement, Message, Webhook, WebhookFormat};
use crate::state::{Problem, ProblemKey, Severity, WebhookChange};

impl From<WebhookFormat> for wire::WebhookFormat {
    fn from(format: WebhookFormat) -> Self {
        match format {
            WebhookFormat::Json => Self::Json,
            WebhookFormat::Slack => Self::Slack,
            WebhookFormat::Ntfy => Self::Ntfy,
            WebhookFormat::Discord => Self::Discord,
            WebhookFormat::Ping => Self::Ping,
        }
    }
}

impl TryFrom<wire::WebhookFormat> for WebhookFormat {
    type Error = WireError;

    fn try_from(format: wire::WebhookFormat) -> Result<Self, WireError> {
        match format {
            wire::WebhookFormat::Json => Ok(Self::Json),
            wire::WebhookFormat::Slack => Ok(Self::Slack),
            wire::WebhookFormat::Ntfy => Ok(Self::Ntfy),
            wire::WebhookFormat::Discord => Ok(Self::Discord),
            wire::WebhookFormat::Ping => Ok(Self::Ping),
            _ => Err(unknown_kind("format")),
        }
    }
}

pub(super) fn write(change: &WebhookChange) -> stored::WebhookRecord {
    stored::WebhookRecord {
        name: change.name.clone(),
        webhook: change.webhook.as_deref().map(write_webhook),
    }
}

fn write_webhook(webhook: &Webhook) -> stored::Webhook {
    let announced = webhook.announced.iter();
    let announced = announced.map(|(key, told)| write_problem(&told.problem(key.clone())));
    let queue = webhook.queue.iter().map(|message| stored::Notification {
        number: message.number,
        created: message.created.unix_millis(),
        started: message.started.iter().map(write_problem).collect(),
        ended: message.ended.iter().map(write_problem).collect(),
        more_started: message.more_started as u64,
        more_ended: message.more_ended as u64,
    });
    stored::Webhook {
        version: webhook.version,
        url: webhook.url.bytes().to_vec(),
        format: wire::WebhookFormat::from(webhook.format).into(),
        period_ms: u64::try_from(webhook.period.as_millis()).unwrap_or(u64::MAX),
        announced: announced.collect(),
        queue: queue.collect(),
    }
}

fn write_problem(problem: &Problem) -> stored::Problem {
    stored::Problem {
        name: problem.key.name.clone(),
        object_type: problem.key.object_type.clone(),
        object: problem.key.object.clone(),
        object_id: problem.key.object_id.clone(),
        is_critical: problem.severity == Severity::Critical,
        since: problem.since.unix_millis(),
        cause: problem.cause.clone(),
        advice: problem.advice.clone(),
        command: problem.command.clone(),
    }
}

pub(super) fn read(from: stored::WebhookRecord) -> Result<WebhookChange, WireError> {
    Ok(WebhookChange {
        name: from.name,
        webhook: from.webhook.map(read_webhook).transpose()?.map(Arc::new),
    })
}

fn read_webhook(from: stored::Webhook) -> Result<Webhook, WireError> {
    let format = from.format().try_into()?;
    let announced = from.announced.into_iter().map(read_problem).map(|problem| {
        let (severity, since) = (problem.severity, problem.since);
        (problem.key, Announcement { severity, since })
    });
    let queue = from.queue.into_iter().map(|message| Message {
        number: message.number,
        created: WallTime::from_unix_millis(message.created),
        started: message.started.into_iter().map(read_problem).collect(),
        ended: message.ended.into_iter().map(read_problem).collect(),
        more_started: usize::try_from(message.more_started).unwrap_or(usize::MAX),
        more_ended: usize::try_from(message.more_ended).unwrap_or(usize::MAX),
    });
    Ok(Webhook {
        version: from.version,
        url: Content::new(from.url),
        format,
        period: Duration::from_millis(from.period_ms),
        announced: announced.collect(),
        queue: queue.collect(),
    })
}

fn read_problem(from: stored::Problem) -> Problem {
    Problem {
        key: ProblemKey {
            name: from.name,
            object_type: from.object_type,
            object: from.object,
            object_id: from.object_id,
        },
        severity: if from.is_critical {
            Severity::Critical
        } else {
            Severity::Warning
        },
        since: WallTime::from_unix_millis(from.since),
        cause: from.cause,
        advice: from.advice,
        command: from.command,
    }
}
