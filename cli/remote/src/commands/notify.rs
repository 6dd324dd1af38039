//! `skep notify`: the webhooks that are told of problems.

pub(crate) mod args;

use std::io::{self, Read};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use serde::Serialize;
use skep_client::rpc;
use skep_proto::time::WallTime;
use skep_proto::unit::duration_text;
use skep_proto::wire;

use super::client::Client;
use super::objects::for_each;
use super::rows::{self, ago};
use crate::args::objects::ListArgs;
use crate::output::{self, Column};
use args::{AddArgs, FormatArg, NotifyCommand};

/// More than a manager accepts, so that it refuses a longer URL instead of storing a part.
const MAX_INPUT_BYTES: u64 = 8192;

/// A webhook in a list.
#[derive(Serialize, Debug)]
struct WebhookRow {
    name: String,
    /// `json`, `slack`, `ntfy`, `discord` or `ping`.
    format: String,
    /// The scheme, host and port of its URL.
    receiver: String,
    /// The delay of a problem, or the interval of pings.
    period: String,
    queued: u64,
    /// In RFC 3339; empty if the present leader has delivered nothing.
    delivered: String,
    error: String,
    /// The last message that was shortened or skipped, and why.
    refusal: String,
}

const COLUMNS: &[Column<WebhookRow>] = &[
    ("NAME", |row, _| row.name.clone()),
    ("FORMAT", |row, _| row.format.clone()),
    ("RECEIVER", |row, _| row.receiver.clone()),
    ("PERIOD", |row, _| row.period.clone()),
    ("QUEUED", |row, _| row.queued.to_string()),
    ("DELIVERED", |row, _| ago(&row.delivered)),
    ("ERROR", |row, width| width.reason(&row.error)),
];

pub(super) async fn run(client: &Client, command: NotifyCommand) -> anyhow::Result<ExitCode> {
    match command {
        NotifyCommand::Add(args) => add(client, args).await,
        NotifyCommand::Ls(args) => list(client, &args).await,
        NotifyCommand::Test(args) => for_each(&args.names, |name| test(client, name)).await,
        NotifyCommand::Rm(args) => for_each(&args.names, |name| remove(client, name)).await,
    }
}

async fn add(client: &Client, args: AddArgs) -> anyhow::Result<ExitCode> {
    let mut url = args.url;
    if url == "-" {
        url.clear();
        let read = io::stdin().take(MAX_INPUT_BYTES).read_to_string(&mut url);
        read.context("cannot read the URL from standard input")?;
    }
    let format = match args.format {
        _ if args.ping.is_some() => wire::WebhookFormat::Ping,
        FormatArg::Json => wire::WebhookFormat::Json,
        FormatArg::Slack => wire::WebhookFormat::Slack,
        FormatArg::Ntfy => wire::WebhookFormat::Ntfy,
        FormatArg::Discord => wire::WebhookFormat::Discord,
    };
    let period = args.ping.unwrap_or(args.after);

    let message = wire::AddWebhookRequest {
        name: args.name,
        url: url.trim().to_owned(),
        format: format.into(),
        period_ms: u64::try_from(period.as_millis()).unwrap_or(u64::MAX),
        ..Default::default()
    };
    client.call(rpc::ADD_WEBHOOK, &message).await?;
    output::line(&message.name)?;
    Ok(ExitCode::SUCCESS)
}

async fn list(client: &Client, args: &ListArgs) -> anyhow::Result<ExitCode> {
    let message = wire::ListWebhooksRequest::default();
    let listed = client.call(rpc::LIST_WEBHOOKS, &message).await?;
    let rows = listed.webhooks.into_iter().map(|webhook| {
        let format = webhook
            .format()
            .as_str_name()
            .trim_start_matches("WEBHOOK_FORMAT_");
        let delivered = webhook.delivered_ms.map(WallTime::from_unix_millis);
        WebhookRow {
            name: webhook.name,
            format: format.to_lowercase(),
            receiver: webhook.origin,
            period: duration_text(Duration::from_millis(webhook.period_ms)),
            queued: webhook.queued,
            delivered: delivered.map(rows::time).unwrap_or_default(),
            error: webhook.error,
            refusal: webhook.refusal,
        }
    });
    let rows = Vec::from_iter(rows);
    output::named(&rows, COLUMNS, |row| &row.name, args)?;
    for row in rows.iter().filter(|row| !row.refusal.is_empty()) {
        output::notice(&format!("Warning: webhook {}: {}", row.name, row.refusal));
    }
    Ok(ExitCode::SUCCESS)
}

async fn test(client: &Client, name: String) -> anyhow::Result<()> {
    let message = wire::TestWebhookRequest { name };
    let sent = client.call(rpc::TEST_WEBHOOK, &message).await;
    sent.with_context(|| format!("cannot test webhook {}", message.name))?;
    Ok(output::line(&format!(
        "{}: the receiver accepted the message",
        message.name
    ))?)
}

async fn remove(client: &Client, name: String) -> anyhow::Result<()> {
    let message = wire::RemoveWebhookRequest {
        name,
        ..Default::default()
    };
    client.call(rpc::REMOVE_WEBHOOK, &message).await?;
    Ok(output::line(&message.name)?)
}
