//! Reads what runs in the whole cluster, to compare it before and after a drill.

use std::collections::BTreeSet;

use skep_deploy::drill::Census;
use skep_proto::drill::DrillKind;
use skep_proto::task::Task;
use skep_proto::wire::{self, v1};

use crate::commands::client::Client;
use crate::commands::cluster;

/// The cluster now.
pub async fn now(client: &Client) -> anyhow::Result<Census> {
    Ok(with_tasks(client).await?.0)
}

/// What has to run again after the drill of this plan.
pub async fn before(client: &Client, plan: &v1::DrillPlan) -> anyhow::Result<Census> {
    let (census, tasks) = with_tasks(client).await?;
    let touched = plan.services.iter().map(|it| wire::id(&it.id, "service"));
    let touched: BTreeSet<_> = touched.collect::<Result<_, _>>()?;
    Ok(census.without_unsteady(&tasks, &touched, skep_manager::wall_time()))
}

/// What may fail the drill of this plan although it is not refused.
pub async fn warnings(
    client: &Client,
    kind: DrillKind,
    plan: &v1::DrillPlan,
) -> anyhow::Result<Vec<String>> {
    let task = plan.task.as_ref().map(|task| wire::id(task, "task"));
    Ok(now(client)
        .await?
        .at_risk(kind, wire::id(&plan.node, "node")?, task.transpose()?))
}

async fn with_tasks(client: &Client) -> anyhow::Result<(Census, Vec<Task>)> {
    let nodes = cluster::nodes(client).await?;
    let services = cluster::services(client).await?;
    let tasks = cluster::tasks(client).await?;
    Ok((Census::new(&nodes, &services, &tasks), tasks))
}
