//! `skep service rebalance`.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::bail;
use skep_client::rpc;
use skep_deploy::query;
use skep_proto::ids::ServiceId;
use skep_proto::wire;

use super::args::RebalanceArgs;
use super::update::WOULD_CHANGE;
use crate::commands::client::Client;
use crate::output;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) async fn run(client: &Client, args: RebalanceArgs) -> anyhow::Result<ExitCode> {
    let response = start(client, args.services, args.plan).await?;
    for skipped in &response.skipped {
        output::notice(&format!(
            "{} is not rebalanced: {}",
            skipped.name, skipped.reason
        ));
    }
    for planned in &response.moves {
        output::line(&format!(
            "{}: {} -> {}",
            planned.name, planned.from, planned.to
        ))?;
    }
    let refused = !args.all && !response.skipped.is_empty();
    if response.moves.is_empty() {
        if !refused {
            output::line("No task needs to move.")?;
        }
    } else if !args.plan && !args.detach {
        let services: BTreeSet<&[u8]> = response
            .moves
            .iter()
            .map(|it| it.service.as_slice())
            .collect();
        for service in services {
            let moves: Vec<_> = response
                .moves
                .iter()
                .filter(|it| it.service == service)
                .collect();
            wait(client, wire::id(service, "service")?, &moves).await?;
        }
        output::line(&format!("Moved {} task(s).", response.moves.len()))?;
    }
    Ok(match () {
        () if refused => ExitCode::FAILURE,
        () if args.plan && !response.moves.is_empty() => ExitCode::from(WOULD_CHANGE),
        () => ExitCode::SUCCESS,
    })
}

async fn start(
    client: &Client,
    references: Vec<String>,
    only_try: bool,
) -> anyhow::Result<wire::RebalanceServicesAnswer> {
    let message = wire::RebalanceServicesRequest {
        references,
        only_try,
    };
    Ok(client.call(rpc::REBALANCE_SERVICES, &message).await?)
}

/// Waits until the rebalance of a service has ended, and checks that each slot runs on its new node.
async fn wait(client: &Client, id: ServiceId, moves: &[&wire::PlannedMove]) -> anyhow::Result<()> {
    let id = id.to_string();
    let mut changes = client.changes(POLL_INTERVAL);
    let name = loop {
        let service = query::service(client, &id).await?;
        if service.rebalance.is_none() && service.moving.is_empty() {
            break service.spec.name.clone();
        }
        changes.wait().await;
    };
    let request = wire::ListTasksRequest {
        services: vec![id],
        only_live: true,
        ..Default::default()
    };
    let mut running = BTreeSet::new();
    for entry in client.list_tasks(request).await?.tasks {
        let task: skep_proto::task::Task = wire::message(entry.task, "task")?;
        if task.status.state == skep_proto::task::TaskState::Running {
            running.insert((format!("{name}.{}", task.slot), entry.node_name));
        }
    }
    let stayed = moves
        .iter()
        .filter(|it| !running.contains(&(it.name.clone(), it.to.clone())));
    let stayed: Vec<_> = stayed.collect();
    match stayed.first() {
        Some(first) => bail!(
            "the rebalance of {name} stopped with {} task(s) not moved: {} does not run on {}; see: skep service ps {name}",
            stayed.len(),
            first.name,
            first.to
        ),
        None => Ok(()),
    }
}
