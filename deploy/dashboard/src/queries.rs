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
use skep_proto::task::{Task, TaskState};
use skep_proto::wire;

use crate::{settings, views};

/// The tasks of a service that are listed: first those that do not run, then the newest.
const MAX_TASKS: usize = 200;
/// The pending tasks of a service that are explained. The others usually wait for the same reason.
const MAX_EXPLAINED: usize = 3;
/// The newest log lines that are shown.
const LOG_LINES: usize = 200;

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
    Ok(to_value(views::ClusterStatus {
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
        let counts = (entry.running, entry.desired);
        let mut service = summary(&query::service_of(entry)?, counts);
        service.status = statuses.remove(&service.id);
        Ok(service)
    });
    let services = services.collect::<Result<_>>()?;
    let tasks = tasks?.tasks.into_iter().map(|entry| {
        let task: Task = wire::message(entry.task, "task")?;
        Ok(views::LiveTask {
            service: task.service.to_string(),
            slot: task.slot.to_string(),
            node: task.node.map(|node| node.to_string()),
            state: task.status.state.to_string(),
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

fn summary(service: &Service, (running, desired): (u32, u32)) -> views::Service {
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
    let counts = (entry.running, entry.desired);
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
        slot: task.slot.to_string(),
        node: node.to_owned(),
        revision: task.template,
        at: task.status.at.unix_millis(),
        desired: task.desired.to_string(),
        state: if is_lost && !task.status.state.ended() {
            "unknown".to_owned()
        } else {
            task.status.state.to_string()
        },
        message: error_or(task, &task.status.message),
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
        slot: task.slot.to_string(),
        reason: error_or(task, &why.reason),
        changes: why.changes,
    })
}

/// The newest log lines of a service, oldest first.
pub(crate) async fn logs(client: &Client, reference: &str) -> Result<Value> {
    use wire::logs_answer::What;
    let range = wire::LogRange {
        tail: u64::try_from(LOG_LINES).ok(),
        ..Default::default()
    };
    let request = wire::LogsRequest {
        references: vec![reference.to_owned()],
        range: Some(range),
        tasks: false,
    };
    let mut stream = client.once().stream(rpc::CLUSTER_LOGS, &request).await?;
    let (mut sources, mut records, mut notices) = (BTreeMap::new(), Vec::new(), Vec::new());
    while let Some(response) = stream.message().await? {
        match response.what {
            Some(What::Source(it)) => {
                drop(sources.insert(it.number, format!("{}@{}", it.name, it.node_name)))
            }
            Some(What::Records(more)) => {
                records.extend(more.records);
                records.sort_by_key(|record| record.at_ns);
                records.drain(..records.len().saturating_sub(LOG_LINES));
            }
            Some(What::Notice(text)) => notices.push(text),
            None => {}
        }
    }
    let lines = records.iter().map(|record| views::LogLine {
        at: record.at_ns / 1_000_000,
        source: sources.get(&record.source).cloned(),
        text: plain_text(&record.line),
    });
    Ok(to_value(views::Logs {
        lines: lines.collect(),
        notices,
    })?)
}

/// Returns a log line without its end and without terminal escape sequences, such as colours.
fn plain_text(line: &[u8]) -> String {
    let text = String::from_utf8_lossy(line);
    anstream::adapter::strip_str(text.trim_end_matches('\n')).to_string()
}

/// The stored drills with their reports, newest first.
pub(crate) async fn drills(client: &Client) -> Result<Value> {
    let listed = client.once().query(rpc::LIST_DRILLS).await;
    let mut drills = Vec::new();
    for entry in listed?.drills {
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
    Ok(to_value(Vec::from_iter(rows))?)
}

/// The routes, with their backends and certificates.
pub(crate) async fn routes(client: &Client) -> Result<Value> {
    let listed = client.once().query(rpc::LIST_ROUTES).await?;
    let routes = listed.routes.into_iter().map(|route| views::Route {
        url: route.url,
        service: route.service,
        service_id: route.service_id,
        backends: route.backends,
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

    #[test]
    fn a_log_line_loses_its_colours_and_keeps_its_text() {
        assert_eq!(
            super::plain_text("\x1b[1;32mINFO\x1b[0m\t<b>é\n".as_bytes()),
            "INFO\t<b>é"
        );
    }
}
