//! `skep container`: the containers of this node.

pub(crate) mod args;
mod stats;

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::slice::from_ref;

use anyhow::{Context, ensure};
use serde::Serialize;
use skep_client::{Code, rpc};
use skep_proto::spec::{PortSpec, Protocol};
use skep_proto::time::WallTime;
use skep_proto::wire;
use skep_proto::wire::container_act_request::What;

use super::client::Client;
use super::rows::{self, ago, stamp};
use super::standalone::args::StandaloneCommand;
use super::{docker, exec, logs, service, standalone};
use crate::args::objects::InspectArgs;
use crate::output::aligned::aligned;
use crate::output::size::decimal;
use crate::output::{self, Column, ListLayout, Width, filter};
use args::{ContainerCommand, ContainerLsArgs};

/// Runs a `skep container` command.
pub(crate) async fn run(client: &Client, command: ContainerCommand) -> anyhow::Result<ExitCode> {
    match command {
        ContainerCommand::Logs(args) if are_in_cluster(client, &args.objects).await => {
            logs::run(client, args, logs::LogTarget::Services).await
        }
        ContainerCommand::Exec(args) if are_in_cluster(client, from_ref(&args.object)).await => {
            exec::run(client, args, exec::ExecScope::Cluster).await
        }
        ContainerCommand::Standalone(StandaloneCommand::Restart(args))
            if are_in_cluster(client, &args.containers).await =>
        {
            ensure!(
                args.signal.is_none() && args.timeout.is_none(),
                "--signal and --timeout apply only to containers; a service has --stop-signal and --stop-grace-period"
            );
            service::restart(client, &args.containers).await
        }
        ContainerCommand::Standalone(command) => standalone::run(client, command).await,
        ContainerCommand::Prune(args) => standalone::prune(client, args).await,
        ContainerCommand::Ls(args) => ls(client, args).await,
        ContainerCommand::Inspect(args) => inspect(client, args).await,
        ContainerCommand::Logs(args) => logs::of_containers(client, args).await,
        ContainerCommand::Exec(args) => exec::run(client, args, exec::ExecScope::Node).await,
        ContainerCommand::Stats(args) => stats::run(client, args).await,
        ContainerCommand::Top(args) => top(client, args.container).await,
        ContainerCommand::Kill(args) => {
            act(client, args.containers, What::Signal(args.signal)).await
        }
        ContainerCommand::Pause(args) => {
            act(client, args.containers, What::Pause(wire::ExecNothing {})).await
        }
        ContainerCommand::Unpause(args) => {
            act(client, args.containers, What::Unpause(wire::ExecNothing {})).await
        }
    }
}

/// Whether a reference names a service or a task, and none a container of this node.
async fn are_in_cluster(client: &Client, references: &[String]) -> bool {
    if client.is_remote() {
        return true;
    }

    let client = client.once();
    let mut is_known = false;
    for reference in references {
        let container = wire::InspectContainerRequest {
            reference: reference.clone(),
        };
        let found = client.call(rpc::INSPECT_CONTAINER, &container).await;
        if !found
            .as_ref()
            .is_err_and(|error| error.code == Code::NotFound)
        {
            // A name such as `db` may also be the start of an ID.
            let container = found.ok().and_then(|found| found.container);
            if container.is_some_and(|container| container.name == *reference)
                || !is_service_name(&client, reference).await
            {
                return false;
            }
        }

        let object = wire::GetRequest {
            reference: reference.clone(),
            ..Default::default()
        };
        is_known = is_known
            || client.call(rpc::GET_SERVICE, &object).await.is_ok()
            || client.call(rpc::GET_TASK, &object).await.is_ok();
    }
    is_known
}

/// It needs no quorum, because the commands for containers work without one.
async fn is_service_name(client: &skep_client::Client, name: &str) -> bool {
    let request = wire::GetRequest {
        reference: name.to_owned(),
        read: Some(wire::Read { stale: true }),
    };
    let entry = client.call(rpc::GET_SERVICE, &request).await.ok();
    let spec = entry.and_then(|entry| entry.service?.spec);
    spec.is_some_and(|spec| spec.name == name)
}

/// A container in a list.
#[derive(Serialize, Debug)]
struct Row {
    id: String,
    image: String,
    command: Vec<String>,
    created: String,
    /// When its process started, in RFC 3339; empty if unknown.
    started: String,
    state: &'static str,
    status: String,
    /// `starting`, `healthy` or `unhealthy`; empty without a health check.
    health: &'static str,
    name: String,
    pid: Option<i32>,
    exit_code: Option<i32>,
    reason: String,
    log: String,
    /// Ports published in host mode, in Docker's format.
    ports: Vec<String>,
    /// Volumes by name, other mounts by their source.
    mounts: Vec<String>,
    networks: Vec<String>,
    /// The size of its writable layer and log in bytes; set only if requested.
    size: Option<u64>,
    labels: BTreeMap<String, String>,
}

impl Row {
    fn read(entry: wire::ContainerEntry) -> anyhow::Result<Self> {
        let ports = docker::published_ports(&entry)?;
        let mounts = entry.mounts.iter().filter(|it| !it.source.is_empty());
        Ok(Self {
            state: docker::state_name(entry.state()),
            status: status(&entry),
            health: entry.health.as_ref().map_or("", docker::condition),
            ports: ports.iter().map(port).collect(),
            mounts: mounts
                .map(|it| match it.volume.as_str() {
                    "" => it.source.clone(),
                    volume => volume.to_owned(),
                })
                .collect(),
            networks: entry.networks.iter().map(|it| it.name.clone()).collect(),
            size: None,
            id: entry.id,
            image: entry.image,
            command: entry.command,
            created: time(entry.created_ms),
            started: time(entry.started_ms),
            name: entry.name,
            pid: entry.pid,
            exit_code: entry.exit_code,
            reason: entry.reason,
            log: entry.log_path,
            labels: entry.labels,
        })
    }
}

/// Returns the status in Docker's format: `Up 5 minutes (healthy)`.
fn status(entry: &wire::ContainerEntry) -> String {
    let up = |what: &str| {
        let since = ago(&time(entry.started_ms));
        let since = since.trim_suffix(" ago");
        ["Up", since, what]
            .into_iter()
            .filter(|word| !word.is_empty())
            .collect::<Vec<_>>()
            .join(" ")
    };
    match entry.state() {
        wire::ContainerState::Exited => {
            let code = entry.exit_code.unwrap_or(255);
            format!("Exited ({code}) {}", ago(&time(entry.ended_ms)))
        }
        wire::ContainerState::Restarting => {
            format!(
                "Restarting ({}) {}",
                entry.exit_code(),
                ago(&time(entry.ended_ms))
            )
        }
        wire::ContainerState::Paused => up("(Paused)"),
        wire::ContainerState::Running => match entry.health.as_ref().map(docker::condition) {
            None => up(""),
            Some("starting") => up("(health: starting)"),
            Some(condition) => up(&format!("({condition})")),
        },
        wire::ContainerState::Created | wire::ContainerState::Unspecified => "Created".into(),
    }
}

/// Formats a time as RFC 3339; 0 means unknown and gives an empty string.
fn time(millis: u64) -> String {
    match millis {
        0 => String::new(),
        millis => rows::time(WallTime::from_unix_millis(millis)),
    }
}

/// The last column is shown only on request.
const COLUMNS: &[Column<Row>] = &[
    ("CONTAINER ID", |row, width| width.id(&row.id)),
    ("IMAGE", |row, width| width.image(&row.image)),
    ("COMMAND", |row, width| {
        let words = format!("\"{}\"", row.command.join(" "));
        if width != Width::Whole && words.chars().count() > 20 {
            return words.chars().take(19).chain("…".chars()).collect();
        }
        words
    }),
    ("CREATED", |row, _| ago(&row.created)),
    ("STATUS", |row, _| row.status.clone()),
    ("PORTS", |row, _| output::ports::joined(&row.ports)),
    ("NAMES", |row, _| row.name.clone()),
    SIZE,
];

const FIELDS: &[Column<Row>] = &[
    ("ID", |row, width| width.id(&row.id)),
    ("CREATED AT", |row, _| stamp(&row.created)),
    ("RUNNING FOR", |row, _| ago(&row.created)),
    ("MOUNTS", |row, _| row.mounts.join(",")),
    ("NETWORKS", |row, _| row.networks.join(",")),
    SIZE,
];

const SIZE: Column<Row> = ("SIZE", |row, _| row.size.map(decimal).unwrap_or_default());

async fn ls(client: &Client, args: ContainerLsArgs) -> anyhow::Result<ExitCode> {
    let request = wire::ListContainersRequest {};
    let entries = client.call(rpc::LIST_CONTAINERS, &request).await?;
    let rows = entries.containers.into_iter().map(Row::read);
    let mut rows = rows.collect::<anyhow::Result<Vec<_>>>()?;
    let limit = args.last.or(args.latest.then_some(1));
    let has_status = filter::read(&args.list.filter)?.contains_key("status");
    let stopped_too = args.all || limit.is_some() || has_status;
    rows.retain(|row| stopped_too || matches!(row.state, "running" | "paused" | "restarting"));
    if let Some(limit) = limit {
        let newest = filter::pass(&rows, &args.list.filter)?
            .into_iter()
            .take(limit);
        let ids: Vec<String> = newest.map(|row| row.id.clone()).collect();
        rows.retain(|row| ids.contains(&row.id));
    }
    if args.size || args.list.format.asks_for(".Size") {
        // This walks all files of all containers.
        let bytes = client.query(rpc::STORED).await?;
        for row in &mut rows {
            row.size = bytes.container_bytes.get(&row.id).copied();
        }
    }
    let layout = ListLayout {
        columns: &COLUMNS[..COLUMNS.len() - usize::from(!args.size)],
        fields: FIELDS,
    };
    output::list(&rows, layout, |row| &row.id, &args.list)?;
    Ok(ExitCode::SUCCESS)
}

/// The details of a container, for `inspect`.
#[derive(Serialize, Debug)]
struct ContainerDetails {
    /// The fields that lists show.
    #[serde(flatten)]
    row: Row,
    /// The environment of its process, as `NAME=value`.
    env: Vec<String>,
    /// Working directory.
    workdir: String,
    /// `UID:GID`
    user: String,
    /// Its addresses by network.
    addresses: BTreeMap<String, String>,
}

impl ContainerDetails {
    fn read(response: wire::InspectContainerAnswer) -> anyhow::Result<Self> {
        let entry = response
            .container
            .context("the response has no container")?;
        let networks = entry.networks.iter();
        let addresses = networks.map(|it| (it.name.clone(), it.address.clone()));
        let addresses = addresses.collect();
        let row = Row::read(entry)?;
        Ok(Self {
            row,
            env: response.env,
            workdir: response.workdir,
            user: response.user,
            addresses,
        })
    }
}

async fn inspect(client: &Client, args: InspectArgs) -> anyhow::Result<ExitCode> {
    let (form, mut found, mut details) = (args.form(), Vec::new(), Vec::new());
    for reference in args.objects {
        let request = wire::InspectContainerRequest { reference };
        let response = client.call(rpc::INSPECT_CONTAINER, &request).await?;
        details.push(docker::running(&response)?);
        found.push(ContainerDetails::read(response)?);
    }
    output::inspected(&found, &details, form)?;
    Ok(ExitCode::SUCCESS)
}

async fn act(client: &Client, references: Vec<String>, what: What) -> anyhow::Result<ExitCode> {
    let request = wire::ContainerActRequest {
        references,
        what: Some(what),
    };
    let response = client.call(rpc::ACT, &request).await?;
    for done in &response.done {
        output::line(done)?;
    }
    for failed in &response.failed {
        output::notice(&format!("Error: {failed}"));
    }
    Ok(if response.failed.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

async fn top(client: &Client, reference: String) -> anyhow::Result<ExitCode> {
    let response = client
        .call(rpc::TOP, &wire::ContainerTopRequest { reference })
        .await?;
    let mut lines = vec!["UID\tPID\tPPID\tC\tSTIME\tTTY\tTIME\tCMD".to_owned()];
    for it in response.processes {
        let seconds = it.cpu_ms / 1000;
        let started = time(it.started_ms);
        let clock = started.split_once('T').map_or("", |(_, clock)| clock);
        lines.push(format!(
            "{}\t{}\t{}\t{}\t{}\t{}\t{:02}:{:02}:{:02}\t{}",
            it.user,
            it.pid,
            it.parent,
            it.cpu_percent,
            clock.get(..5).unwrap_or_default(),
            it.terminal,
            seconds / 3600,
            seconds / 60 % 60,
            seconds % 60,
            it.command
        ));
    }
    output::line(&aligned(&lines))?;
    Ok(ExitCode::SUCCESS)
}

/// As `0.0.0.0:8080->80/tcp`.
fn port(port: &PortSpec) -> String {
    let protocol = match port.protocol {
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
    };
    format!(
        "{}->{}/{protocol}",
        docker::host_endpoint(port),
        port.target
    )
}
