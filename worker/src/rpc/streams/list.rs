//! Lists and inspects the containers of tasks.

use skep_proto::time::WallTime;
use skep_proto::wire;

use super::details::{self, ContainerDetails, Sources};
use crate::containers::request::NAME;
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
        ended_ms: ended
            .as_ref()
            .map_or(0, |ended| WallTime::from(ended.at).unix_millis()),
        reason: ended.and_then(|ended| ended.reason).unwrap_or_default(),
        image: container
            .labels()
            .get("skep.image")
            .cloned()
            .unwrap_or_default(),
        command: container.command().to_vec(),
        log_path: container.log_path().display().to_string(),
        started_ms: container
            .started()
            .map_or(0, |at| WallTime::from(at).unix_millis()),
        health: about.health.as_ref().map(details::health),
        mounts: about.mounts,
        networks: about.networks,
        ports: about.ports,
        standalone: None,
    }
}
