//! Reads the past of a service or a node: its use of resources, and its backups.

use anyhow::Result;
use serde_json::{Value, to_value};
use skep_client::{Client, Code, rpc};
use skep_deploy::query;
use skep_proto::wire;

use crate::events::RecentEvents;
use crate::views;

/// The newest backups that are listed.
const MAX_BACKUPS: usize = 10;

pub(crate) async fn of_service(client: &Client, reference: &str, last_hour: bool) -> Result<Value> {
    let service = query::service_of(query::service_entry(client, reference).await?)?;
    let mut deploys = Vec::new();
    let mut previous = None;
    for revision in &service.history {
        // Scaling is no deploy.
        if previous.replace(&revision.spec.task) != Some(&revision.spec.task) {
            deploys.push(views::Deploy {
                at: revision.at.unix_millis(),
                label: format!("revision {}", revision.number),
            });
        }
    }
    usage(
        client,
        wire::UsageQuery {
            service: service.id.to_string(),
            last_hour,
            ..Default::default()
        },
        deploys,
    )
    .await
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
    usage(client, query, events.deploys_on(reference)).await
}

async fn usage(
    client: &Client,
    query: wire::UsageQuery,
    deploys: Vec<views::Deploy>,
) -> Result<Value> {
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
    Ok(to_value(views::History {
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
    })?)
}

pub(crate) async fn backups(client: &Client, reference: &str) -> Result<Value> {
    let spec = query::service_of(query::service_entry(client, reference).await?)?.spec;
    let options = &spec.options().backup;
    let mut view = views::Backups {
        schedule: options.schedule.clone(),
        ..Default::default()
    };
    // Listing reads the repository.
    if spec.task.container.mounts.is_empty() && options.dump.is_none() {
        return Ok(to_value(view)?);
    }

    let request = wire::ListBackupsRequest {
        service: spec.name.clone(),
    };
    match client.once().call(rpc::LIST_BACKUPS, &request).await {
        Ok(listed) => {
            view.newest.extend(
                listed
                    .backups
                    .into_iter()
                    .rev()
                    .take(MAX_BACKUPS)
                    .map(|backup| views::Backup {
                        at: backup.time_ms,
                        bytes: backup.sources.values().sum(),
                        id: backup.id,
                        node: backup.node,
                    }),
            )
        }
        Err(error) if error.code == Code::FailedPrecondition => {
            view.notice = Some(error.to_string())
        }
        Err(error) => return Err(error.into()),
    }
    Ok(to_value(view)?)
}
