//! Retries the migrations of a stack. Only a deploy does, so none runs after its deploy has ended.

use std::collections::BTreeSet;
use std::time::Instant;

use skep_client::{Client, rpc};
use skep_proto::rollout::{Request, RequestKind, Until};
use skep_proto::spec::{RestartCondition, RestartPolicy, ServiceSpec};
use skep_proto::task::Task;
use skep_proto::wire;

use super::call::rejected;
use super::cluster::{self, ApplyMode};
use super::origin::Origin;
use super::turn::{self, Turn};
use super::wait::{Waiter, WatchedService};
use crate::rollout::{RolloutResult, follow};
use crate::stack::plan::Plan;

/// For `on-failure` without a number: as many as make any other task count as failing.
const MAX_RETRIES: u32 = 4;

/// Plans another run of each migration whose last run has failed, or whose data has been restored since.
pub(super) async fn plan_reruns(
    client: &Client,
    stack: &str,
    plan: &mut Plan,
) -> anyhow::Result<()> {
    if plan.migrations.is_empty() {
        return Ok(());
    }
    for name in turn::history(client, stack).await?.outdated_migrations {
        plan.rerun(&name);
    }

    let existing = plan.services.iter().filter_map(|step| step.present.clone());
    let existing =
        Vec::from_iter(existing.filter(|service| plan.migrations.contains(&service.spec.name)));
    for service in existing {
        let request = Request {
            until: Until::Completed,
            ..Request::new(service.revision, RequestKind::Repeat)
        };
        // A result that is final at once shows no snapshot.
        let mut is_running = false;
        let mut stop = |_: &crate::rollout::Snapshot| {
            is_running = true;
            anyhow::bail!("it is running")
        };
        match follow(client, &service.id.to_string(), request, None, &mut stop).await {
            Ok(RolloutResult::Stuck(_) | RolloutResult::Paused(_)) => {
                plan.rerun(&service.spec.name)
            }
            Err(error) if !is_running => return Err(error),
            _ => {}
        }
    }
    plan.rerun_awaited(&BTreeSet::new());
    Ok(())
}

/// Whether the managers have given the last attempt up without a report of its end, as on a node that is cut off.
async fn may_be_running(client: &Client, watched: &WatchedService) -> anyhow::Result<bool> {
    let request = wire::ListTasksRequest {
        services: vec![watched.id.to_string()],
        ..Default::default()
    };
    let response = client.list_tasks(request).await.map_err(rejected)?;
    let tasks = response.tasks.into_iter().filter_map(|entry| entry.task);
    let tasks = tasks.map(Task::try_from).collect::<Result<Vec<_>, _>>()?;
    let last = tasks.iter().max_by_key(|task| task.created);
    Ok(last.is_some_and(|task| task.node.is_some() && !task.status.state.ended()))
}

/// Waits for a migration that this deploy has started, and retries it as `policy` allows.
pub(super) async fn complete(
    waiter: &Waiter<'_>,
    turn: &Turn<'_>,
    policy: &RestartPolicy,
    watched: &mut WatchedService,
) -> anyhow::Result<()> {
    let session = waiter.session;
    // A failed run may have done half of its work, so only the file can ask for another.
    let retries = match policy.condition {
        RestartCondition::None => 0,
        RestartCondition::OnFailure => policy.max_attempts.unwrap_or(MAX_RETRIES),
        RestartCondition::Any => policy.max_attempts.unwrap_or(0),
    };

    for _ in 0..retries {
        let (RolloutResult::Stuck(why) | RolloutResult::Paused(why)) =
            waiter.follow(watched, Until::Completed).await
        else {
            break;
        };
        if waiter
            .deadline
            .is_some_and(|end| end.saturating_duration_since(Instant::now()) <= policy.delay)
        {
            break;
        }
        if may_be_running(session.client, watched).await? {
            return Err(RolloutResult::Stuck(format!(
        "{0}: {why}; it may still run there, so it is not tried again; before the next deploy, see: skep service ps {0}",
        watched.name
    )).into());
        }
        session.observer.notice(&format!(
            "{}: {why}; trying again in {:?}",
            watched.name, policy.delay
        ));
        tokio::time::sleep(policy.delay).await;

        turn.confirm().await?;
        let request = wire::GetRequest {
            reference: watched.id.to_string(),
            read: None,
        };
        let entry = session
            .client
            .call(rpc::GET_SERVICE, &request)
            .await
            .map_err(rejected)?;
        let Some(old) =
            cluster::existing_service(entry)?.filter(|old| old.revision == watched.revision)
        else {
            break;
        };
        let mut spec = ServiceSpec::clone(&old.spec);
        spec.task.force = spec.task.force.wrapping_add(1);
        watched.revision =
            cluster::update_service(session, &old, &spec, Origin::default(), ApplyMode::Look)
                .await?
                .revision;
    }
    waiter
        .until(watched, crate::stack::Condition::Completed)
        .await
}
