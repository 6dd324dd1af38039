//! Reads what runs in the whole cluster, to compare it before and after a drill.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Context;
use skep_client::{Client, rpc};
use skep_proto::cluster::ClusterSpec;
use skep_proto::drill::DrillKind;
use skep_proto::task::Task;
use skep_proto::time::WallTime;
use skep_proto::wire;

use crate::drill::census::{Census, CopyUse, PlannedFault};
use crate::query;

/// The cluster now.
pub async fn now(client: &Client) -> anyhow::Result<Census> {
    Ok(with_tasks(client).await?.0)
}

/// What has to run again after the drill of this plan.
pub async fn before(client: &Client, plan: &wire::DrillPlan) -> anyhow::Result<Census> {
    let (mut census, tasks) = with_tasks(client).await?;
    add_copies(client, &mut census).await?;
    let touched = plan.services.iter().map(|it| wire::id(&it.id, "service"));
    let touched: BTreeSet<_> = touched.collect::<Result<_, _>>()?;
    Ok(census.without_unsteady(&tasks, &touched, WallTime::now()))
}

/// What may fail the drill of this plan although it is not refused.
pub async fn plan_warnings(
    client: &Client,
    kind: DrillKind,
    lasts: Duration,
    plan: &wire::DrillPlan,
) -> anyhow::Result<Vec<String>> {
    let task = plan.task.as_ref().map(|task| wire::id(task, "task"));
    let mut census = now(client).await?;
    add_copies(client, &mut census).await?;
    let cluster = client.query(rpc::GET_CLUSTER);
    let spec: ClusterSpec = wire::message(cluster.await?.spec, "spec")?;
    let fault = PlannedFault {
        kind: kind.effect(lasts),
        lasts,
        node: wire::id(&plan.node, "node")?,
        task: task.transpose()?,
    };
    Ok(census.at_risk(fault, spec.stateful_lost_after))
}

/// Adds the records of volumes.
async fn add_copies(client: &Client, census: &mut Census) -> anyhow::Result<()> {
    let response = client.query(rpc::LIST_COPIES).await;
    let response = response.context("cannot list the copies of volumes")?;
    for copy in &response.copies {
        let node = wire::id(&copy.node_id, "node")?;
        for user in &copy.users {
            let kind = match (copy.status(), user.on_loss()) {
                // The record is of a removed service with this name, or of a mount that is gone.
                (_, wire::VolumeLoss::Unspecified) => continue,
                (wire::CopyStatus::Shared, _) => CopyUse::Shared,
                (_, wire::VolumeLoss::Wait) => CopyUse::Waits,
                _ => CopyUse::Leaves,
            };
            census.add_copy(&user.name, &copy.name, node, kind);
        }
    }
    Ok(())
}

async fn with_tasks(client: &Client) -> anyhow::Result<(Census, Vec<Task>)> {
    let nodes = query::nodes(client).await?;
    let services = query::services(client).await?;
    let tasks = query::tasks(client).await?;
    let mut census = Census::new(&nodes, &services, &tasks);

    let unreachable = client.query(rpc::LIST_UNREACHABLE_TASKS).await?.tasks;
    let unreachable = unreachable.iter().map(|task| wire::id(task, "task"));
    census.leave_out(&unreachable.collect::<Result<_, _>>()?);
    Ok((census, tasks))
}
