//! Reads the cluster for the page's views.

use std::collections::BTreeMap;

use anyhow::Result;
use serde_json::{Value, to_value};
use skep_client::{Client, rpc};
use skep_deploy::{drill, query};
use skep_proto::drill::Drill;
use skep_proto::host_problem::HostProblem;
use skep_proto::ids::NodeId;
use skep_proto::node::{Node, NodeState};
use skep_proto::service::Service;
use skep_proto::spec::STACK_LABEL;
use skep_proto::task::{Slot, Task, TaskState};
use skep_proto::wire;

use crate::{settings, views};

/// The tasks of a service that are listed: first those that do not run, then the newest.
const MAX_TASKS: usize = 200;
/// The pending tasks of a service that are explained. The others usually wait for the same reason.
const MAX_EXPLAINED: usize = 3;

/// The problems, the worst first.
pub(crate) async fn status(client: &Client) -> Result<Value> {
    let status = client.cluster_status(false).await?;
    let problems = status.problems.into_iter().map(|problem| views::Problem {
        name: problem.name,
        severity: problem.severity,
        object_type: problem.object_type,
        object_id: problem.object_id,
        object: problem.object,
        since: problem.since_ms,
        cause: problem.cause,
        advice: problem.advice,
        command: problem.command,
        caused_by: problem.caused_by,
    });
    let releases = status
        .releases
        .into_iter()
        .map(|release| views::OpenRelease {
            stack: release.stack,
            number: release.number,
            phase: release.phase,
            by: release.by,
            since: release.since_ms,
            waits_for: release.waits_for,
        });
    Ok(to_value(views::ClusterStatus {
        releases: releases.collect(),
        backups_version: status.backups_version,
        has_quorum: status.has_quorum,
        manager: status.manager,
        problems: problems.collect(),
    })?)
}

/// The status of each service by its ID; none if the call fails, since the overview is of use without them.
async fn service_statuses(client: &Client) -> Option<BTreeMap<String, String>> {
    let request = wire::GetStatusRequest {
        service_statuses: true,
    };
    let response = client
        .once()
        .call(rpc::GET_CLUSTER_STATUS, &request)
        .await
        .ok()?;
    Some(response.service_statuses)
}

/// The nodes, the services, and the tasks that have not stopped.
pub(crate) async fn overview(client: &Client) -> Result<Value> {
    let live = wire::ListTasksRequest {
        only_live: true,
        ..Default::default()
    };
    let (nodes, services, tasks, statuses) = tokio::join!(
        client.once().query(rpc::LIST_NODES),
        client
            .once()
            .list_services(wire::ListServicesRequest::default()),
        client.once().list_tasks(live),
        service_statuses(client),
    );
    let mut statuses = statuses.unwrap_or_default();
    let nodes: Result<Vec<_>> = nodes?.nodes.into_iter().map(node).collect();
    let services = services?.services.into_iter().map(|entry| {
        let counts = (entry.running, entry.desired, entry.completed);
        let mut service = summary(&query::service_of(entry)?, counts);
        service.status = statuses.remove(&service.id);
        Ok(service)
    });
    let services = services.collect::<Result<_>>()?;
    let tasks = tasks?.tasks.into_iter().map(|entry| {
        let task: Task = wire::message(entry.task, "task")?;
        Ok(views::LiveTask {
            service: task.service.to_string(),
            slot: slot_text(task.slot),
            node: task.node.map(|node| node.to_string()),
            state: state_word(&task),
        })
    });
    let tasks = tasks.collect::<Result<_>>()?;
    Ok(to_value(views::Overview {
        nodes: nodes?,
        services,
        tasks,
    })?)
}

fn node(entry: wire::NodeEntry) -> Result<views::Node> {
    let node: Node = wire::message(entry.node, "node")?;
    let has = &node.description;
    let problems = HostProblem::read(&has.labels);
    let mut faults = [&has.disk_fault, &has.network.fault]
        .into_iter()
        .chain(problems.values());
    let fault = faults.find(|fault| !fault.is_empty());
    Ok(views::Node {
        id: node.id.to_string(),
        name: has.hostname.clone(),
        address: node.address.to_string(),
        role: if entry.leader {
            "leader".to_owned()
        } else {
            node.spec.role.to_string()
        },
        state: node.status.state.to_string(),
        availability: node.spec.availability.to_string(),
        problem: fault.unwrap_or(&node.status.message).clone(),
        labels: node.spec.labels.clone(),
        nano_cpus: has.resources.nano_cpus,
        memory: has.usable_memory(),
        release: has.engine.clone(),
        platform: format!("{}/{}", has.os, has.arch),
    })
}

fn summary(
    service: &Service,
    (running, desired, completed): (u32, u32, Option<u32>),
) -> views::Service {
    let spec = &service.spec;
    let ports = service
        .ports
        .iter()
        .take(8)
        .map(|port| format!("{}:{}", port.published, port.target));
    views::Service {
        id: service.id.to_string(),
        name: spec.name.clone(),
        mode: settings::mode(spec),
        image: spec.task.container.image.name.clone(),
        running,
        desired,
        completed: completed.filter(|_| !spec.is_scheduled()),
        stack: spec.labels.get(STACK_LABEL).cloned(),
        status: None,
        update: service
            .update
            .as_ref()
            .map(|update| update.state.to_string()),
        ports: ports.collect(),
        more_ports: service.ports.len().saturating_sub(8),
    }
}

/// What the containers of each node and each service use, by its ID.
pub(crate) async fn usage(client: &Client) -> Result<Value> {
    let measured = client.once().query(rpc::GET_USAGE).await?;
    let all = measured.nodes.into_iter().chain(measured.services);
    let all = all.map(|(id, used)| {
        let (cpu_percent, memory) = (used.cpu_percent, used.memory);
        (
            id,
            views::Usage {
                cpu_percent,
                memory,
            },
        )
    });
    Ok(to_value(BTreeMap::from_iter(all))?)
}

/// One service with its rollout, revisions and tasks.
pub(crate) async fn service(client: &Client, reference: &str) -> Result<Value> {
    let entry = query::service_entry(client, reference).await?;
    let counts = (entry.running, entry.desired, entry.completed);
    let service = query::service_of(entry)?;
    let request = wire::ListTasksRequest {
        services: vec![service.id.to_string()],
        ..Default::default()
    };
    let mut tasks = Vec::new();
    for entry in client.once().list_tasks(request).await?.tasks {
        tasks.push((
            wire::message::<_, Task>(entry.task, "task")?,
            entry.node_name,
        ));
    }
    let wanted = |task: &Task| task.desired <= TaskState::Running;
    let runs = |task: &Task| task.status.state == TaskState::Running;
    let updated = tasks
        .iter()
        .filter(|(it, _)| wanted(it) && runs(it) && it.template == service.template)
        .count();
    tasks.sort_by_key(|(it, _)| {
        (
            !wanted(it),
            runs(it),
            wanted(it).then_some(it.slot),
            std::cmp::Reverse(it.created),
        )
    });
    let pending = tasks
        .iter()
        .filter(|(it, _)| wanted(it) && it.node.is_none());
    let mut reasons = Vec::new();
    for (task, _) in pending.take(MAX_EXPLAINED).collect::<Vec<_>>() {
        reasons.extend(why(client, task).await);
    }
    let nodes = node_states(client).await?;
    let rows = tasks.iter().take(MAX_TASKS);
    Ok(to_value(views::ServiceDetails {
        runs: run_rows(client, &service).await?,
        service: summary(&service, counts),
        labels: skep_proto::conceal::settings(&service.spec).labels.to_map(),
        rollout: service.update.as_ref().map(|update| views::Rollout {
            state: update.state.to_string(),
            message: update.message.clone(),
            from: update.from,
            to: update.to,
            updated,
        }),
        resources: settings::resources(&service.spec),
        mounts: settings::mounts(&service.spec),
        revisions: revisions(&service),
        tasks: rows.map(|(it, node)| task_row(it, node, &nodes)).collect(),
        more_tasks: tasks.len().saturating_sub(MAX_TASKS),
        pending: reasons,
    })?)
}

/// The recent runs of a scheduled job, newest first.
pub(crate) async fn job_runs(client: &Client, reference: &str) -> Result<Vec<wire::JobRun>> {
    let request = wire::ListJobsRequest {
        job: reference.to_owned(),
        seen: None,
    };
    let jobs = client.once().call(rpc::LIST_JOBS, &request).await?.jobs;
    Ok(jobs.into_iter().flat_map(|job| job.runs).collect())
}

async fn run_rows(client: &Client, service: &Service) -> Result<Option<Vec<views::Run>>> {
    if !service.spec.is_scheduled() {
        return Ok(None);
    }
    let runs = job_runs(client, &service.id.to_string()).await?;
    let rows = runs.into_iter().map(|run| views::Run {
        number: run.number,
        started: run.started_ms,
        ended: run.ended_ms,
        result: run.status().word(),
        message: run.message,
    });
    Ok(Some(rows.collect()))
}

async fn node_states(client: &Client) -> Result<BTreeMap<NodeId, NodeState>> {
    let mut states = BTreeMap::new();
    for entry in client.once().query(rpc::LIST_NODES).await?.nodes {
        let node: Node = wire::message(entry.node, "node")?;
        states.insert(node.id, node.status.state);
    }
    Ok(states)
}

/// Newest first.
fn revisions(service: &Service) -> Vec<views::Revision> {
    let history = &service.history;
    let rows = history
        .iter()
        .enumerate()
        .rev()
        .map(|(position, revision)| views::Revision {
            number: revision.number,
            changes: history[..position]
                .last()
                .map_or_else(Vec::new, |previous| {
                    settings::changes(&previous.spec, &revision.spec)
                }),
            at: revision.at.unix_millis(),
            by: revision.by.clone(),
            reason: revision.why.clone(),
            image: revision.spec.task.container.image.name.clone(),
            mode: settings::mode(&revision.spec),
        });
    rows.collect()
}

fn task_row(task: &Task, node: &str, nodes: &BTreeMap<NodeId, NodeState>) -> views::Task {
    // Its status is the last that its node has reported.
    let is_lost = task
        .node
        .is_some_and(|id| nodes.get(&id).is_none_or(|state| *state == NodeState::Down));
    views::Task {
        slot: slot_text(task.slot),
        node: node.to_owned(),
        revision: task.template,
        at: task.status.at.unix_millis(),
        desired: task.desired.to_string(),
        state: if is_lost && !task.status.state.ended() {
            "unknown".to_owned()
        } else {
            state_word(task)
        },
        message: error_or(task, &task.status.message),
    }
}

/// A task that waits for its restart delay is "ready", which sounds as if all were well.
fn state_word(task: &Task) -> String {
    if task.start_at.is_some() && task.desired == TaskState::Ready && !task.status.state.ended() {
        "restarting".to_owned()
    } else {
        task.status.state.to_string()
    }
}

/// The slot of a global task is the ID of its node, whose name is shown beside it.
fn slot_text(slot: Slot) -> String {
    match slot {
        Slot::Replica(number) => number.to_string(),
        Slot::Node(_) => "global".to_owned(),
    }
}

fn error_or(task: &Task, other: &str) -> String {
    let error = task.status.error.as_str();
    if error.is_empty() { other } else { error }.to_owned()
}

/// Explains a pending task; `None` if it is gone already.
async fn why(client: &Client, task: &Task) -> Option<views::Pending> {
    let request = wire::GetRequest {
        reference: task.id.to_string(),
        read: None,
    };
    let why = client.once().call(rpc::WHY_TASK, &request).await.ok()?;
    Some(views::Pending {
        slot: slot_text(task.slot),
        reason: error_or(task, &why.reason),
        changes: why.changes,
    })
}

/// The stored drills with their reports, newest first.
pub(crate) async fn drills(client: &Client) -> Result<Value> {
    let listed = client.once().query(rpc::LIST_DRILLS).await?;
    let mut drills = Vec::new();
    for entry in listed.drills {
        drills.push((
            wire::message::<_, Drill>(entry.drill, "drill")?,
            entry.state,
        ));
    }
    drills.sort_by_key(|(it, _)| std::cmp::Reverse(it.begun_at));
    let rows = drills.iter().map(|(it, state)| {
        let report = it
            .end
            .as_ref()
            .and_then(|end| serde_json::from_str(&end.report).ok());
        views::Drill {
            at: it.begun.unix_millis(),
            kind: it.kind.name(it.lasts),
            target: it.target.clone(),
            by: it.by.clone(),
            verdict: it.end.as_ref().map_or(state, |end| &end.verdict).clone(),
            report: report.as_ref().map(drill::text),
        }
    });
    let checks = listed.checks.into_iter().map(|check| views::Drill {
        at: check.ended_ms,
        kind: check.kind,
        target: check.target,
        by: check.by,
        verdict: check.verdict,
        report: Some(check.summary),
    });
    let mut rows = Vec::from_iter(rows.chain(checks));
    rows.sort_by_key(|row| std::cmp::Reverse(row.at));
    Ok(to_value(rows)?)
}

/// The routes, with their backends and certificates.
pub(crate) async fn routes(client: &Client) -> Result<Value> {
    let listed = client.once().query(rpc::LIST_ROUTES).await?;
    let routes = listed.routes.into_iter().map(|route| views::Route {
        url: route.url,
        service: route.service,
        service_id: route.service_id,
        is_redirect: route.is_redirect,
        backends: route.backend_names,
        records: route.records,
        issuer: route.issuer,
        expires: route.expires_ms,
        message: route.message,
    });
    Ok(to_value(views::Routes {
        routes: routes.collect(),
        warnings: listed.warnings,
    })?)
}

/// The scheduled jobs.
pub(crate) async fn jobs(client: &Client) -> Result<Value> {
    let listed = client.once().query(rpc::LIST_JOBS).await?;
    let rows = listed.jobs.into_iter().map(|job| views::Job {
        id: job.id,
        name: job.name,
        schedule: job.schedule,
        suspended: job.suspended,
        status: job.runs.first().map(|run| run.status().word()),
        last_success: job.last_success_ms,
        next_run: job.next_run_ms,
    });
    Ok(to_value(Vec::from_iter(rows))?)
}

/// The copies of the named volumes on all nodes, and the tasks that wait for one.
pub(crate) async fn volumes(client: &Client) -> Result<Value> {
    let listed = client.once().query(rpc::LIST_COPIES).await;
    Ok(to_value(volume_rows(&listed?))?)
}

fn volume_rows(listed: &wire::ListCopiesResponse) -> views::Volumes {
    let copies = listed.copies.iter().map(|copy| views::VolumeCopy {
        name: copy.name.clone(),
        node: copy.node.clone(),
        node_down: copy.node_down,
        status: copy
            .status()
            .as_str_name()
            .trim_start_matches("COPY_STATUS_")
            .to_lowercase(),
        users: copy.users.iter().map(|user| user.name.clone()).collect(),
        in_use: copy.in_use,
        last_use: copy.last_use_ms.or(copy.captured_ms),
    });
    let waiting = listed.waiting.iter();
    let waiting = waiting.map(|wait| views::VolumeWait {
        name: wait.name.clone(),
        volume: wait.volume.clone(),
        reason: wait.reason.clone(),
    });
    views::Volumes {
        copies: copies.collect(),
        waiting: waiting.collect(),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_copy_has_the_status_that_the_command_line_shows() {
        use skep_proto::wire;
        let copy = wire::VolumeCopy {
            status: wire::CopyStatus::Outdated.into(),
            users: vec![wire::VolumeUser {
                name: "db.1".to_owned(),
                ..Default::default()
            }],
            ..Default::default()
        };
        let rows = super::volume_rows(&wire::ListCopiesResponse {
            copies: vec![copy],
            ..Default::default()
        });
        let rows = serde_json::to_value(rows).unwrap();
        assert_eq!(rows["copies"][0]["status"], "outdated");
        assert_eq!(rows["copies"][0]["users"][0], "db.1");
    }
}
