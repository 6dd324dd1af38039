//! Reads the past of a service or a node: its use of resources, and its backups.

use std::time::{Duration, SystemTime};

use anyhow::Result;
use serde_json::{Value, to_value};
use skep_client::{Client, Code, rpc};
use skep_deploy::query;
use skep_proto::service::Revision;
use skep_proto::wire;

use crate::events::RecentEvents;
use crate::views;

pub(crate) async fn of_service(
    client: &Client,
    reference: &str,
    last_hour: bool,
    events: &RecentEvents,
) -> Result<Value> {
    let service = query::service_of(query::service_entry(client, reference).await?)?;
    let query = wire::UsageQuery {
        service: service.id.to_string(),
        last_hour,
        ..Default::default()
    };
    let mut history = usage(client, query, deploys(&service.history)).await?;
    let span = Duration::from_secs(if last_hour { 3600 } else { 24 * 3600 });
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let since = wire::millis(now.saturating_sub(span)).max(service.created.unix_millis());
    for node in events.nodes_removed_since(since) {
        let notice = format!("Node {node} was removed, so its part of these figures is missing.");
        history.notices.push(notice);
    }
    Ok(to_value(history)?)
}

/// Scaling is no deploy. Of the oldest revision that is kept, that is known only if it is the first.
fn deploys(history: &[Revision]) -> Vec<views::Deploy> {
    let first = history.first().filter(|revision| revision.number == 1);
    let pairs = history.array_windows();
    let later = pairs.filter(|[old, new]| old.spec.task != new.spec.task);
    let deploy = |revision: &Revision| views::Deploy {
        at: revision.at.unix_millis(),
        label: format!("revision {}", revision.number),
    };
    first
        .into_iter()
        .chain(later.map(|[_, new]| new))
        .map(deploy)
        .collect()
}

pub(crate) async fn of_node(
    client: &Client,
    reference: &str,
    last_hour: bool,
    events: &RecentEvents,
) -> Result<Value> {
    let query = wire::UsageQuery {
        node: reference.to_owned(),
        last_hour,
        ..Default::default()
    };
    Ok(to_value(
        usage(client, query, events.deploys_on(reference)).await?,
    )?)
}

async fn usage(
    client: &Client,
    query: wire::UsageQuery,
    deploys: Vec<views::Deploy>,
) -> Result<views::History> {
    let history = client.once().call(rpc::GET_USAGE_HISTORY, &query).await?;
    let points = history.points.iter().map(|point| views::Point {
        at: u64::from(point.start_s) * 1000,
        cpus: point.cpus,
        memory: point.memory,
        requests: point.requests,
        errors: point.errors,
    });
    let silent = history.silent.iter().map(|node| {
        format!(
            "The figures of node {} are missing: {}.",
            node.name, node.reason
        )
    });
    Ok(views::History {
        step: u64::from(history.step_s) * 1000,
        points: points.collect(),
        deploys,
        notices: silent.collect(),
        machine: history.machine.map(|machine| views::Machine {
            load: machine.load,
            memory_used: machine.memory_used,
            memory_total: machine.memory_total,
            disk_used: machine.disk_used,
            disk_total: machine.disk_total,
        }),
    })
}

/// The backups of one service, or all.
pub(crate) async fn backups(client: &Client, reference: Option<&str>) -> Result<Value> {
    let mut view = views::Backups::default();
    let mut request = wire::ListBackupsRequest::default();
    if let Some(reference) = reference {
        let spec = query::service_of(query::service_entry(client, reference).await?)?.spec;
        let options = &spec.options().backup;
        view.schedule.clone_from(&options.schedule);
        request.service.clone_from(&spec.name);
        // Listing reads the repository.
        if spec.task.container.mounts.is_empty() && options.dump.is_none() {
            return Ok(to_value(view)?);
        }
    }

    let listed = match client.once().call(rpc::LIST_BACKUPS, &request).await {
        Ok(listed) => listed,
        Err(error) if error.code == Code::FailedPrecondition => {
            view.notice = Some(error.to_string());
            return Ok(to_value(view)?);
        }
        Err(error) => return Err(error.into()),
    };
    for backup in listed.backups.into_iter().rev() {
        let proof = listed.proofs.get(&backup.service);
        view.all.push(views::Backup {
            at: backup.time_ms,
            bytes: backup.sources.values().sum(),
            proven: proof
                .filter(|proof| proof.backup == backup.id)
                .map(|proof| proof.time_ms),
            id: backup.id,
            service: if backup.service.is_empty() {
                "(cluster)".to_owned()
            } else {
                backup.service
            },
            node: backup.node,
        });
    }
    Ok(to_value(view)?)
}
