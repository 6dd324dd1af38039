//! Lists and inspects containers, and signals, pauses and unpauses them.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use skep_proto::ids::NodeId;
use skep_proto::wire;
use skep_proto::wire::container_act_request::What;

use super::details::{self, ContainerDetails, Sources};
use crate::containers::request::NAME;
use crate::containers::table::Containers;
use skep_proto::error::with_causes;
use skep_runtime::runtime::{Container, State};

/// Describes the containers of tasks.
pub(super) async fn entries(
    containers: Vec<Container>,
    sources: &Sources,
) -> Vec<wire::ContainerEntry> {
    let mut entries = Vec::with_capacity(containers.len());
    for container in containers {
        let about = sources.about(&container);
        entries.push(entry(&container, about).await);
    }
    entries
}

/// Its name, or its id where it has none.
pub(super) fn name(container: &Container) -> String {
    let name = container.labels().get(NAME);
    name.map_or_else(|| container.id().to_owned(), Clone::clone)
}

/// Returns all details of a container. A task's spec refers to secrets but never contains them.
pub(super) async fn inspect(
    container: &Container,
    sources: &Sources,
) -> wire::InspectContainerAnswer {
    let about = sources.about(container);
    let spec = about
        .task
        .as_ref()
        .map(|task| wire::TaskSpec::from(&*task.spec));
    let tests = about.health.iter().flat_map(|health| &health.tests);
    let runs: Vec<wire::HealthRun> = tests.map(details::run).collect();
    let mut entry = entry(container, about).await;
    if let Some(health) = &mut entry.health {
        health.runs = runs;
    }
    let (workdir, user) = container.began_as().map_or_else(
        || (String::new(), String::new()),
        |(workdir, uid, gid)| (workdir.display().to_string(), format!("{uid}:{gid}")),
    );
    let response = wire::InspectContainerAnswer {
        container: Some(entry),
        spec,
        env: container.env().to_vec(),
        workdir,
        user,
        out_of_memory: crate::containers::table::has_oom_kills(container),
    };
    details::with_drivers(response, &sources.volumes)
}

fn millis(at: SystemTime) -> u64 {
    let since = at.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

async fn entry(container: &Container, about: ContainerDetails) -> wire::ContainerEntry {
    let ended = container.ended();
    let state = match &ended {
        Some(_) => wire::ContainerState::Exited,
        None if container.group().is_frozen() => wire::ContainerState::Paused,
        None => match container.state().await {
            Ok(State::Created) => wire::ContainerState::Created,
            Ok(State::Ended(_)) => wire::ContainerState::Exited,
            Ok(State::Running) | Err(_) => wire::ContainerState::Running,
        },
    };
    wire::ContainerEntry {
        id: container.id().to_owned(),
        name: name(container),
        labels: about.labels,
        state: state.into(),
        created_ms: container.created_ms(),
        pid: container.pid().filter(|_| ended.is_none()),
        exit_code: ended.as_ref().map(|ended| ended.code),
        ended_ms: ended.as_ref().map_or(0, |ended| millis(ended.at)),
        reason: ended.and_then(|ended| ended.reason).unwrap_or_default(),
        image: container
            .labels()
            .get("skep.image")
            .cloned()
            .unwrap_or_default(),
        command: container.command().to_vec(),
        log_path: container.log_path().display().to_string(),
        started_ms: container.started().map_or(0, millis),
        health: about.health.as_ref().map(details::health),
        mounts: about.mounts,
        networks: about.networks,
        ports: about.ports,
        standalone: None,
    }
}

/// Signals, pauses or unpauses a container. Returns the reason on failure.
pub(super) async fn act(container: &Container, what: &What) -> Result<(), String> {
    if container.ended().is_some() {
        return Err("the container is not running".into());
    }
    let group = container.group().clone();
    let frozen = match what {
        What::Signal(signal) => {
            let sent = container.kill(*signal).await;
            return sent.map_err(|error| with_causes(&error));
        }
        What::Pause(_) if group.is_frozen() => return Err("the container is paused already".into()),
        What::Unpause(_) if !group.is_frozen() => return Err("the container is not paused".into()),
        What::Pause(_) => true,
        What::Unpause(_) => false,
    };
    let set = tokio::task::spawn_blocking(move || group.set_frozen(frozen)).await;
    let set = set.map_err(|_| "the daemon is shutting down".to_owned())?;
    set.map_err(|error| with_causes(&error))
}

/// As [`act`], with the event of a task's container.
pub(super) async fn act_on_task(
    tasks: &Containers,
    container: &Container,
    what: &What,
) -> Result<(), String> {
    if let (What::Signal(signal), None) = (what, container.ended()) {
        let sent = tasks.signal(container, *signal, false).await;
        return sent.map_err(|error| with_causes(&error));
    }
    act(container, what).await?;
    let is_pause = matches!(what, What::Pause(_));
    if is_pause {
        tasks.note_pause(container);
    }
    tasks.publish(container, if is_pause { "pause" } else { "unpause" }, &[]);
    Ok(())
}

/// Returns the attributes that all events of a task's container have.
pub(super) fn event_attributes(container: &Container, node: NodeId) -> BTreeMap<String, String> {
    let mut all = super::labels::shown(container.labels(), node);
    let image = all.get("skep.image").cloned().unwrap_or_default();
    all.extend([
        ("name".to_owned(), name(container)),
        ("image".to_owned(), image),
    ]);
    all
}
