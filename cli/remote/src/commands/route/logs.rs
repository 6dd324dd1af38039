//! `skep route logs`: merges the access logs of all proxies.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use skep_client::rpc;
use skep_proto::access_log::AccessRecord;
use skep_proto::wire;

use super::args::LogsArgs;
use crate::commands::client::Client;
use crate::output;
use crate::output::hangup::stdout_closed;

const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// An entry with the name of its node.
type Line = (String, wire::AccessLogEntry);

pub(super) async fn print(client: &Client, args: LogsArgs) -> anyhow::Result<()> {
    let host = args
        .host
        .as_deref()
        .unwrap_or_default()
        .trim_end_matches('.');
    anyhow::ensure!(
        !host.contains(['/', ':']),
        "expected a host such as shop.example.com, not {host:?}"
    );
    let mut request = wire::ReadAccessLogsRequest {
        query: Some(wire::AccessLogQuery {
            host: host.to_owned(),
            tail: args.tail,
            ..Default::default()
        }),
        ..Default::default()
    };
    let mut warned = BTreeSet::new();
    let mut limit = args.tail.map_or(usize::MAX, |tail| tail as usize);
    loop {
        let mut lines = read(client, &mut request, &mut warned).await?;
        lines.sort_by_key(|(_, entry)| entry.time_ms);
        let skipped = lines.len().saturating_sub(limit);
        for (node, entry) in lines.into_iter().skip(skipped) {
            let record = AccessRecord::new(&node, entry);
            if args.format == "json" {
                output::line(&serde_json::to_string(&record)?)?;
            } else {
                output::line(&record.to_string())?;
            }
        }
        if !args.follow {
            return Ok(());
        }

        // All requests of a proxy that appears later are new.
        limit = usize::MAX;
        request.query.iter_mut().for_each(|query| query.tail = None);
        tokio::select! {
            () = tokio::time::sleep(POLL_INTERVAL) => {}
            _ = stdout_closed() => return Ok(()),
        }
    }
}

/// Reads each log up to where it ends now, and advances `request`.
async fn read(
    client: &Client,
    request: &mut wire::ReadAccessLogsRequest,
    warned: &mut BTreeSet<String>,
) -> anyhow::Result<Vec<Line>> {
    let (mut lines, mut ends) = (Vec::new(), BTreeMap::new());
    loop {
        let response = client.call(rpc::READ_ACCESS_LOGS, &*request).await?;
        for warning in response.warnings {
            if warned.insert(warning.clone()) {
                super::warn(&[warning]);
            }
        }

        let mut has_more = false;
        for (id, page) in response.pages {
            if page.lost > 0 {
                super::warn(&[format!(
                    "node {} dropped {} requests before they were read",
                    page.node, page.lost
                )]);
            }
            has_more |= page.next < page.end.min(*ends.entry(id.clone()).or_insert(page.end));
            request.from.insert(id, page.next);
            lines.extend(
                page.entries
                    .into_iter()
                    .map(|entry| (page.node.clone(), entry)),
            );
        }
        if !has_more {
            return Ok(lines);
        }
    }
}
