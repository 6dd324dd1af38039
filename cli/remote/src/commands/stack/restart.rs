//! `skep stack restart`.

use std::collections::BTreeMap;
use std::process::ExitCode;

use anyhow::ensure;
use skep_deploy::query;
use skep_deploy::stack::apply;
use skep_proto::spec::RestartCondition;
use skep_proto::task::{Task, TaskState};
use skep_proto::wire;

use crate::commands::client::Client;
use crate::commands::service;
use crate::output;

/// Restarts the services in `entries`, each after its dependencies, except for work that runs once.
pub(super) async fn run(
    client: &Client,
    stack: &str,
    entries: Vec<wire::ServiceEntry>,
) -> anyhow::Result<ExitCode> {
    let history = apply::history(client, stack).await?;
    let mut names = Vec::new();
    for entry in entries {
        let service = query::service_of(entry)?;
        let spec = &service.spec;
        let runs_once = spec.mode.is_job()
            || history.migrations.contains(&spec.name)
            || spec.task.restart.condition != RestartCondition::Any
                && has_completed(&tasks_of(client, service.id.to_string()).await?);
        if runs_once {
            output::notice(&format!("Skipping {}, which runs to its end", spec.name));
        } else {
            names.push(spec.name.clone());
        }
    }
    ensure!(
        !names.is_empty(),
        "stack {stack} has only jobs and services that have ended"
    );
    names.sort_by_cached_key(|name| history.members.iter().position(|member| member == name));
    service::restart(client, &names).await
}

async fn tasks_of(client: &Client, service: String) -> anyhow::Result<Vec<Task>> {
    let filter = wire::ListTasksRequest {
        services: vec![service],
        ..Default::default()
    };
    let entries = client.list_tasks(filter).await?.tasks.into_iter();
    entries
        .map(|entry| Ok(wire::message(entry.task, "task")?))
        .collect()
}

/// Whether the last task of each slot has exited with 0. A service that crashes or waits for a node runs no task either.
fn has_completed(tasks: &[Task]) -> bool {
    let mut last = BTreeMap::new();
    for task in tasks.iter().filter(|task| task.desired < TaskState::Remove) {
        let newest = last.entry(task.slot).or_insert(task);
        if task.created > newest.created {
            *newest = task;
        }
    }
    !last.is_empty()
        && last
            .values()
            .all(|task| task.status.state == TaskState::Complete)
}

#[cfg(test)]
mod tests {
    use skep_proto::ids::{ServiceId, TaskId};
    use skep_proto::task::{Slot, TaskStatus};
    use skep_proto::time::{ClusterTime, WallTime};

    use super::*;

    #[test]
    fn only_a_service_whose_last_tasks_have_succeeded_has_completed() {
        use TaskState::{Complete, Failed, Pending, Running};
        for (history, expected) in [
            (&[(1, Complete)][..], true),
            (&[(1, Failed), (1, Complete), (2, Complete)], true),
            (&[], false),
            (&[(1, Pending)], false),
            (&[(1, Failed)], false),
            (&[(1, Failed), (1, Pending)], false),
            (&[(1, Complete), (1, Running)], false),
            (&[(1, Complete), (2, Failed)], false),
        ] {
            let tasks = (0_u32..).zip(history).map(|(number, (slot, state))| Task {
                id: TaskId::new(number.into()),
                version: 0,
                service: ServiceId::new(1),
                template: 1,
                slot: Slot::Replica(*slot),
                node: None,
                desired: Running,
                status: TaskStatus::of(*state, WallTime::default()),
                created: ClusterTime::from_millis(number.into()),
                start_at: None,
                lease_end: None,
                condition: None,
                attachments: Vec::new(),
            });
            assert_eq!(
                has_completed(&Vec::from_iter(tasks)),
                expected,
                "{history:?}"
            );
        }
    }
}
