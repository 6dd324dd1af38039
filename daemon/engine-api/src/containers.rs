//! The containers of this node.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use http::StatusCode;
use serde_json::{Map, Value};
use skep_docker::{condition, state_name};
use skep_proto::container_id;
use skep_proto::ids::TaskId;
use skep_proto::image::familiar;
use skep_proto::spec::Protocol;
use skep_proto::time::WallTime;
use skep_proto::unit;
use skep_proto::wire;
use skep_proto::wire::container_act_request::What;

use crate::access::Access;
use crate::error::{Error, Result};
use crate::filters::Filters;
use crate::models::{ContainerSummary, PortSummary, Top};
use crate::phrases::{Operation, Phrase};
use crate::request::Call;
use crate::response::{Reply, empty, keep_only, ok, without_nulls};
use crate::rpc::{self, Backend};

const SIGKILL: i32 = 9;
/// How long the inspection of a container waits for a leader to describe its task.
const TASK_TIMEOUT: Duration = Duration::from_secs(1);

/// Lists the containers, newest first. A node outside a cluster has none.
pub async fn all(backend: &Backend) -> Result<Vec<wire::ContainerEntry>> {
    match backend.query(rpc::LIST_CONTAINERS).await {
        Err(error) if error.is_refusal() => Ok(Vec::new()),
        response => Ok(response?.containers),
    }
}

/// Finds the container that the path names.
pub async fn get(call: &Call) -> Result<(wire::ContainerEntry, wire::InspectContainerAnswer)> {
    find(&call.backend, &call.name).await
}

async fn find(
    backend: &Backend,
    reference: &str,
) -> Result<(wire::ContainerEntry, wire::InspectContainerAnswer)> {
    let request = wire::InspectContainerRequest {
        reference: reference.to_owned(),
    };
    let details = backend.call(rpc::INSPECT_CONTAINER, &request).await;
    let details = details.map_err(|error| match error.status.is_client_error() {
        // Clients recognise these words.
        true => Error::not_found(format!("No such container: {reference}: {error}")),
        false => error,
    })?;
    Ok((details.container.clone().unwrap_or_default(), details))
}

pub fn is_running(container: &wire::ContainerEntry) -> bool {
    matches!(
        container.state(),
        wire::ContainerState::Running | wire::ContainerState::Paused
    )
}

/// Formats the time since `then_ms`, such as `5 minutes`.
fn age(then_ms: u64) -> String {
    let seconds = WallTime::now().unix_millis().saturating_sub(then_ms) / 1000;
    match seconds {
        0 => "Less than a second".to_owned(),
        1 => "1 second".to_owned(),
        2..120 => format!("{seconds} seconds"),
        120..7200 => format!("{} minutes", seconds / 60),
        7200..172_800 => format!("{} hours", seconds / 3600),
        _ => format!("{} days", seconds / 86_400),
    }
}

fn status_text(container: &wire::ContainerEntry) -> String {
    let up = age(container.started_ms);
    match (container.state(), container.health.as_ref().map(condition)) {
        (wire::ContainerState::Running, None) => format!("Up {up}"),
        (wire::ContainerState::Running, Some("starting")) => format!("Up {up} (health: starting)"),
        (wire::ContainerState::Running, Some(health)) => format!("Up {up} ({health})"),
        (wire::ContainerState::Paused, _) => format!("Up {up} (Paused)"),
        (wire::ContainerState::Exited, _) => {
            format!(
                "Exited ({}) {} ago",
                container.exit_code(),
                age(container.ended_ms)
            )
        }
        (wire::ContainerState::Restarting, _) => {
            format!(
                "Restarting ({}) {} ago",
                container.exit_code(),
                age(container.ended_ms)
            )
        }
        _ => "Created".to_owned(),
    }
}

/// Returns the name and the digest of a container's image.
fn image_of(container: &wire::ContainerEntry) -> (&str, &str) {
    match &container.standalone {
        Some(state) => (&container.image, &state.image_id),
        None => (container.image.split_once('@')).unwrap_or((&container.image, "")),
    }
}

/// A container as lists show it.
pub fn summary(container: wire::ContainerEntry, access: Access) -> Result<ContainerSummary> {
    let ports = skep_docker::published_ports(&container).map_err(Error::internal)?;
    let ports = ports.iter().map(|port| PortSummary {
        address: skep_docker::host_endpoint(port).ip().to_string(),
        target: port.target,
        published: port.published,
        protocol: match port.protocol {
            Protocol::Tcp => "tcp",
            Protocol::Udp => "udp",
        },
    });
    let details = wire::InspectContainerAnswer {
        container: Some(container.clone()),
        ..Default::default()
    };
    let mut details = shown_details(&details, access)?;
    keep_only(&mut details["HostConfig"], &["NetworkMode"]);
    keep_only(&mut details["NetworkSettings"], &["Networks"]);
    let (image, digest) = image_of(&container);
    let command = (access == Access::Full).then(|| container.command.join(" "));
    let mut labels = container.labels.clone();
    if access == Access::Discovery {
        skep_proto::conceal::own_labels(&mut labels);
    }
    Ok(ContainerSummary {
        names: [format!("/{}", container.name)],
        image: image.to_owned(),
        image_id: digest.to_owned(),
        command: command.unwrap_or_default(),
        created: container.created_ms / 1000,
        ports: ports.collect(),
        state: state_name(container.state()),
        status: status_text(&container),
        size: None,
        host: details["HostConfig"].take(),
        network: details["NetworkSettings"].take(),
        mounts: details["Mounts"].take(),
        labels,
        id: container_id::for_docker(&container.id),
    })
}

fn shown_details(details: &wire::InspectContainerAnswer, access: Access) -> Result<Value> {
    let mut shown = skep_docker::running(details).map_err(Error::internal)?;
    shown["ID"] = Value::Null;
    skep_docker::container_as_written(details, &mut shown);
    show_long_ids(&mut shown);
    crate::discovery::restrict(access, "Container", &mut shown);
    if access == Access::Discovery {
        // Clients expect these keys.
        shown["State"]["Error"] = "".into();
        shown["Mounts"] = Value::Array(Vec::new());
    }
    shown["State"] = without_nulls(shown["State"].take());
    Ok(without_nulls(shown))
}

/// Replaces the IDs of a container, and of those whose namespaces it shares, by the ones that lists show.
fn show_long_ids(shown: &mut Value) {
    for (pointer, start) in [
        ("/Id", ""),
        ("/HostConfig/NetworkMode", "container:"),
        ("/HostConfig/PidMode", "container:"),
        ("/HostConfig/IpcMode", "container:"),
    ] {
        if let Some(Value::String(text)) = shown.pointer_mut(pointer)
            && let Some(id) = text.strip_prefix(start)
            && id.parse::<TaskId>().is_ok()
        {
            *text = format!("{start}{}", container_id::for_docker(id));
        }
    }
}

/// Parses a `publish` or `expose` filter, such as `8080` or `8000-8080/udp`.
fn port_range(wanted: &str) -> Option<(RangeInclusive<u32>, &str)> {
    let (range, protocol) = wanted.split_once('/').unwrap_or((wanted, "tcp"));
    let (first, last) = range.split_once('-').unwrap_or((range, range));
    let port = |text: &str| text.parse::<u16>().ok().map(u32::from);
    let range = port(first)?..=port(last)?;
    (!range.is_empty() && matches!(protocol, "tcp" | "udp" | "sctp")).then_some((range, protocol))
}

/// Whether a container publishes a port of `wanted` on its node.
fn publishes(container: &wire::ContainerEntry, wanted: &str) -> bool {
    let Some((range, protocol)) = port_range(wanted) else {
        return false;
    };
    container.ports.iter().any(|port| {
        let is_udp = port.protocol() == wire::Protocol::Udp;
        protocol == if is_udp { "udp" } else { "tcp" } && range.contains(&port.published)
    })
}

/// Whether a container exposes a port of `wanted`. That of a task exposes the targets of its published ports.
fn exposes(container: &wire::ContainerEntry, wanted: &str) -> bool {
    let Some((range, protocol)) = port_range(wanted) else {
        return false;
    };
    let is_wanted = |port: &String| {
        port_range(port).is_some_and(|(own, kind)| kind == protocol && range.contains(own.start()))
    };

    let mut exposed = Vec::new();
    for port in &container.ports {
        let is_udp = port.protocol() == wire::Protocol::Udp;
        exposed.push(format!(
            "{}/{}",
            port.target,
            if is_udp { "udp" } else { "tcp" }
        ));
    }
    let state = container.standalone.as_ref();
    if let Some(options) = state.and_then(|state| state.options.as_ref()) {
        exposed.extend_from_slice(&options.exposed);
    }
    exposed.iter().any(is_wanted)
}

/// Whether `wanted` is an image's digest, or its short ID as `docker images -q` prints it.
fn is_image_id(wanted: &str, digest: &str) -> bool {
    const SHORT_LEN: usize = 12;
    let [wanted, digest] = [wanted, digest].map(|text| text.trim_start_matches("sha256:"));
    wanted.len() >= SHORT_LEN && digest.starts_with(wanted)
}

fn matches(filters: &Filters, it: &wire::ContainerEntry) -> bool {
    let (image, digest) = image_of(it);
    let on_network = |wanted: &str| {
        let id = |bytes| {
            skep_proto::wire::id::<skep_proto::ids::NetworkId>(bytes, "id").map(|id| id.to_string())
        };
        let mut networks = it.networks.iter();
        networks.any(|network| {
            network.name == wanted || id(&network.id).is_ok_and(|id| id.starts_with(wanted))
        })
    };
    filters.any("id", |wanted| {
        it.id.starts_with(container_id::shorten(wanted))
    }) && (filters.part("name", &it.name) || filters.part("name", &format!("/{}", it.name)))
        && filters.labels("label", &it.labels)
        && filters.exact("status", state_name(it.state()))
        && filters.exact("health", it.health.as_ref().map_or("none", condition))
        && filters.any("exited", |code| {
            it.exit_code.is_some_and(|it| it.to_string() == code)
        })
        && filters.any("ancestor", |wanted| {
            familiar(wanted) == familiar(image) || is_image_id(wanted, digest)
        })
        && filters.any("network", on_network)
        && filters.any("publish", |wanted| publishes(it, wanted))
        && filters.any("expose", |wanted| exposes(it, wanted))
        && filters.any("volume", |wanted| {
            it.mounts
                .iter()
                .any(|it| it.volume == wanted || it.target == wanted)
        })
}

/// Returns the bytes that each container has written, if the request asks for them.
async fn sizes(call: &Call) -> Result<BTreeMap<String, u64>> {
    if call.flag("size") && call.access == Access::Full {
        return Ok(call.backend.query(rpc::STORED).await?.container_bytes);
    }
    Ok(BTreeMap::new())
}

pub async fn list(call: Call) -> Reply {
    let keys = [
        "id",
        "name",
        "label",
        "status",
        "health",
        "exited",
        "ancestor",
        "network",
        "volume",
        "is-task",
        "before",
        "since",
        "publish",
        "expose",
        "isolation",
    ];
    let filters = call.filters(&keys)?;
    filters.check(
        "status",
        &[
            "created",
            "running",
            "paused",
            "exited",
            "restarting",
            "removing",
            "dead",
        ],
    )?;
    filters.check("health", &["starting", "healthy", "unhealthy", "none"])?;
    for key in ["publish", "expose"] {
        filters.check_with(key, "PORT[-PORT][/PROTOCOL]", &|text| {
            port_range(text).is_some()
        })?;
    }
    filters.check_with("exited", "an exit code", &|it| it.parse::<i32>().is_ok())?;
    let is_task = filters.flag("is-task")?;
    let limit = call
        .number::<i64>("limit")?
        .and_then(|it| usize::try_from(it).ok())
        .filter(|it| *it > 0);
    let stopped_too = call.flag("all") || limit.is_some() || !filters.values("status").is_empty();
    let mut containers = all(&call.backend).await?;
    for (key, order) in [("before", Ordering::Less), ("since", Ordering::Greater)] {
        for reference in filters.values(key) {
            let created_ms = find(&call.backend, reference).await?.0.created_ms;
            containers.retain(|it| it.created_ms.cmp(&created_ms) == order);
        }
    }
    containers.retain(|it| {
        (stopped_too || is_running(it) || it.state() == wire::ContainerState::Restarting)
            && is_task.is_none_or(|is_task| is_task == it.standalone.is_none())
            && matches(&filters, it)
    });
    containers.truncate(limit.unwrap_or(usize::MAX));
    let sizes = sizes(&call).await?;
    let mut summaries = Vec::new();
    for container in containers {
        let size = sizes.get(&container.id).copied();
        let mut shown = summary(container, call.access)?;
        shown.size = size;
        summaries.push(shown);
    }
    ok(&summaries)
}

pub async fn inspect(call: Call) -> Reply {
    let (container, details) = get(&call).await?;
    let mut shown = shown_details(&details, call.access)?;
    if let Some(size) = sizes(&call).await?.remove(&container.id) {
        shown["SizeRw"] = size.into();
    }
    if container.standalone.is_none()
        && let Value::Object(fields) = &mut shown
    {
        for (key, value) in task_fields(&call, &container).await {
            fields.entry(key).or_insert(value);
        }
    }
    ok(&shown)
}

/// A task's ID also finds its container, and `docker inspect` tries containers first, so the container answers for both.
async fn task_fields(call: &Call, container: &wire::ContainerEntry) -> Map<String, Value> {
    let task = tokio::time::timeout(TASK_TIMEOUT, crate::tasks::encoded(call, &container.id)).await;
    let task = match task {
        Ok(Ok(json)) => Ok(json),
        _ => crate::tasks::encoded_locally(call, container).await,
    };
    if let Ok(json) = task {
        return serde_json::from_slice(&json).unwrap_or_default();
    }
    // The task is being removed.
    let label = |kind| {
        container
            .labels
            .get(&format!("com.docker.swarm.{kind}.id"))
            .cloned()
    };
    let keys = [("ID", "task"), ("NodeID", "node"), ("ServiceID", "service")];
    Map::from_iter(keys.map(|(key, kind)| (key.to_owned(), label(kind).into())))
}

pub async fn top(call: Call) -> Reply {
    let (container, _) = get(&call).await?;
    let phrase = Phrase::wrong_state(&container, Operation::Other);
    let request = wire::ContainerTopRequest {
        reference: container.id,
    };
    let response = call.backend.call(rpc::TOP, &request).await;
    let processes = response
        .map_err(|error| phrase.start(error.refused_as(StatusCode::CONFLICT)))?
        .processes;
    crate::events::record(&call.backend, &request.reference, "top", &[]).await;
    if let Some(options) = call.param("ps_args").filter(|options| *options != "-ef") {
        let pids = processes.iter().map(|process| process.pid).collect();
        return ok(&crate::ps::top(options, &pids).await?);
    }

    let rows = processes.into_iter().map(|it| {
        let (started, cpu) = (it.started_ms / 60_000, it.cpu_ms / 1000);
        vec![
            it.user,
            it.pid.to_string(),
            it.parent.to_string(),
            it.cpu_percent.to_string(),
            format!("{:02}:{:02}", started / 60 % 24, started % 60),
            it.terminal,
            format!("{:02}:{:02}:{:02}", cpu / 3600, cpu / 60 % 60, cpu % 60),
            it.command,
        ]
    });
    ok(&Top {
        titles: ["UID", "PID", "PPID", "C", "STIME", "TTY", "TIME", "CMD"]
            .map(str::to_owned)
            .into(),
        processes: rows.collect(),
    })
}

pub async fn kill(call: Call) -> Reply {
    let signal = call.param("signal").map_or(Ok(SIGKILL), unit::signal);
    act(call, What::Signal(signal.map_err(Error::invalid)?)).await
}

pub async fn pause(call: Call) -> Reply {
    act(call, What::Pause(wire::ExecNothing {})).await
}

pub async fn unpause(call: Call) -> Reply {
    act(call, What::Unpause(wire::ExecNothing {})).await
}

async fn act(call: Call, what: What) -> Reply {
    let (container, _) = get(&call).await?;
    let operation = match what {
        What::Pause(_) => Operation::Pause,
        What::Unpause(_) => Operation::Unpause,
        What::Signal(_) => Operation::Other,
    };
    let phrase = Phrase::wrong_state(&container, operation);

    let request = wire::ContainerActRequest {
        references: vec![container.id],
        what: Some(what),
    };
    match call.backend.call(rpc::ACT, &request).await?.failed.pop() {
        Some(reason) => Err(phrase.start(Error::new(StatusCode::CONFLICT, reason))),
        None => empty(StatusCode::NO_CONTENT),
    }
}
