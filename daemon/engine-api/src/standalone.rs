//! Creates, controls and removes standalone containers.

use http::StatusCode;
use skep_client::Prune;
use skep_docker::read::{self, Reader, finish_body};
use skep_proto::wire;
use skep_proto::{container_id, unit};

use crate::containers;
use crate::error::{Error, Result};
use crate::exec;
use crate::models::{Created, Exit, Pruned, Updated};
use crate::phrases::{Operation, Phrase};
use crate::request::Call;
use crate::response::{JSON, Reply, created, empty, line, list_or_null, ok, streamed};
use crate::rpc;

/// The fields of Docker's `Resources` that cannot be changed after a container is created.
const FIXED: [&str; 4] = ["Devices", "DeviceCgroupRules", "Init", "Ulimits"];

/// Clients recognise these words.
const WEIGHT_DISCARDED: &str =
    "Your kernel does not support Block I/O weight or the cgroup is not mounted. Weight discarded.";

/// Whether to repeat a request without its block I/O weight. Docker drops a valid one that the kernel cannot apply.
fn drops_weight(error: Option<&Error>, weight: u32) -> bool {
    error.is_some_and(|it| it.code == Some(tonic::Code::InvalidArgument))
        && (10..=1000).contains(&weight)
}

pub fn conflict(error: Error) -> Error {
    error.refused_as(StatusCode::CONFLICT)
}

/// Returns the id of the container in the path, or the error that clients know for a missing one.
pub async fn id(call: &Call) -> Result<String> {
    Ok(containers::get(call).await?.0.id)
}

pub async fn create(mut call: Call) -> Reply {
    let json = call.json().await?;
    let mut reader = Reader::new(call.version);
    let mut spec = read::standalone(&mut reader, json)?;
    let mut request = wire::CreateContainerRequest {
        name: call.text("name").trim_start_matches('/').to_owned(),
        spec: Some((&spec).into()),
        platform: call.text("platform"),
    };
    let cgroup = &spec.task.container.cgroup;
    if cgroup.swappiness.is_some() || cgroup.oom_kill_disable {
        let machine = call.backend.query(rpc::DESCRIBE).await;
        if machine.is_ok_and(|it| it.cgroups == "unified") {
            let warning =
                "MemorySwappiness and OomKillDisable are ignored: this node has cgroup v2";
            reader.warnings.push(warning.to_owned());
        }
    }
    let mut response = call.backend.call(rpc::CREATE_CONTAINER, &request).await;
    if drops_weight(response.as_ref().err(), cgroup.blkio_weight) {
        spec.task.container.cgroup.blkio_weight = 0;
        request.spec = Some((&spec).into());
        reader.warnings.push(WEIGHT_DISCARDED.to_owned());
        response = call.backend.call(rpc::CREATE_CONTAINER, &request).await;
    }
    created(&Created {
        warnings: Some(reader.warnings),
        ..Created::new(container_id::for_docker(&response.map_err(conflict)?.id))
    })
}

fn started(response: Result<wire::StartContainerAnswer>) -> Reply {
    let response = response.map_err(conflict)?;
    let Some(wire::ExecFailure { code, reason }) = response.failure else {
        return changed(!response.was_running);
    };
    // `docker run` takes its exit code from these words.
    Err(match code {
        127 => Error::invalid(format!("executable file not found: {reason}")),
        126 => Error::invalid(format!("permission denied: {reason}")),
        _ => Error::internal(reason),
    })
}

fn changed(is_changed: bool) -> Reply {
    empty(match is_changed {
        true => StatusCode::NO_CONTENT,
        false => StatusCode::NOT_MODIFIED,
    })
}

pub async fn start(call: Call) -> Reply {
    if call.param("checkpoint").is_some() {
        return Err(Error::unsupported("checkpoints are not supported"));
    }
    let (container, _) = containers::get(&call).await?;
    let phrase = Phrase::wrong_state(&container, Operation::Start);
    let request = wire::StartContainerRequest {
        reference: container.id,
    };
    let response = call.backend.call(rpc::START_CONTAINER, &request).await;
    started(response).map_err(|error| phrase.start(error))
}

async fn stop_request(call: &Call) -> Result<wire::StopContainerRequest> {
    let signal = call.param("signal").map(unit::signal).transpose();
    // A negative timeout never ends.
    let millis = |seconds: i64| {
        u64::try_from(seconds)
            .unwrap_or(u64::MAX)
            .saturating_mul(1000)
    };
    Ok(wire::StopContainerRequest {
        signal: signal.map_err(Error::invalid)?,
        timeout_ms: call.number::<i64>("t")?.map(millis),
        reference: id(call).await?,
    })
}

pub async fn stop(call: Call) -> Reply {
    let request = stop_request(&call).await?;
    let response = call.backend.call(rpc::STOP_CONTAINER, &request).await;
    changed(response.map_err(conflict)?.was_running)
}

pub async fn restart(call: Call) -> Reply {
    let request = stop_request(&call).await?;
    started(call.backend.call(rpc::RESTART_CONTAINER, &request).await)
}

pub async fn remove(call: Call) -> Reply {
    if call.flag("link") {
        return Err(Error::invalid("link: links are not supported"));
    }
    let (container, _) = containers::get(&call).await?;
    let phrase = Phrase::wrong_state(&container, Operation::Remove);
    let request = wire::RemoveContainerRequest {
        reference: container.id,
        force: call.flag("force"),
        volumes: call.flag("v"),
    };
    let response = call.backend.call(rpc::REMOVE_CONTAINER, &request).await;
    response.map_err(|error| phrase.start(conflict(error)))?;
    changed(true)
}

pub async fn rename(call: Call) -> Reply {
    let (container, _) = containers::get(&call).await?;
    let request = wire::RenameContainerRequest {
        reference: container.id,
        name: call.text("name").trim_start_matches('/').to_owned(),
    };
    if request.name == container.name {
        return Err(Error::invalid(
            "Renaming a container with the same name as its current name: choose another name",
        ));
    }
    let response = call.backend.call(rpc::RENAME_CONTAINER, &request).await;
    response.map_err(conflict).and_then(|_| changed(true))
}

pub async fn update(mut call: Call) -> Reply {
    let mut fields = call.fields().await?;
    let policy = fields.below("RestartPolicy");
    let is_given = policy.clone().text("Name").is_some();
    let restart = read::restart_policy(policy)?.to_string();
    let mut reader = Reader::new(call.version);
    let mut resources = read::resource_update(&mut reader, &mut fields)?;
    finish_body(fields, &FIXED)?;
    let mut request = wire::UpdateContainerRequest {
        reference: id(&call).await?,
        restart: if is_given { restart } else { String::new() },
        resources: Some((&resources).into()),
    };
    let mut response = call.backend.call(rpc::UPDATE_CONTAINER, &request).await;
    let mut warnings = reader.warnings;
    if drops_weight(
        response.as_ref().err(),
        resources.cgroup.blkio_weight.take().unwrap_or(0),
    ) {
        request.resources = Some((&resources).into());
        warnings.push(WEIGHT_DISCARDED.to_owned());
        response = call.backend.call(rpc::UPDATE_CONTAINER, &request).await;
    }
    response.map_err(conflict)?;
    let warnings = Some(warnings);
    ok(&Updated { warnings })
}

pub async fn resize(call: Call) -> Reply {
    let size = exec::requested_size(&call)?;
    let (container, _) = containers::get(&call).await?;
    let phrase = Phrase::wrong_state(&container, Operation::Other);
    let request = wire::ResizeContainerRequest {
        size: Some(size),
        reference: container.id,
    };
    let response = call.backend.call(rpc::RESIZE_CONTAINER, &request).await;
    response.map_err(|error| phrase.start(conflict(error)))?;
    let details = [
        ("height", size.rows.to_string()),
        ("width", size.columns.to_string()),
    ];
    crate::events::record(&call.backend, &request.reference, "resize", &details).await;
    empty(StatusCode::OK)
}

/// Sends the headers at once: a client starts the container only when it knows that it waits.
pub async fn wait(call: Call) -> Reply {
    let condition = match call.param("condition") {
        None | Some("not-running") => wire::WaitCondition::Unspecified,
        Some("next-exit") => wire::WaitCondition::NextExit,
        Some("removed") => wire::WaitCondition::Removed,
        Some(other) => {
            return Err(Error::invalid(format!(
                "condition: \"{other}\" is not not-running, next-exit or removed"
            )));
        }
    };
    let request = wire::WaitContainerRequest {
        reference: id(&call).await?,
        condition: condition.into(),
    };
    let responses = call.backend.stream(rpc::WAIT_CONTAINER, &request).await;
    let mut responses = responses.map_err(conflict)?;
    streamed(JSON, |sink| async move {
        let exit = responses.next().await?;
        let exit = exit.ok_or_else(|| Error::internal("the daemon is shutting down"))?;
        sink.send(line(&Exit { code: exit.code })).await;
        Ok(())
    })
}

pub async fn prune(call: Call) -> Reply {
    let filters = call.filters(&["label", "label!", "until"])?;
    let mut prune = Prune::containers(&call.backend.client, &filters.prune_options()?).await?;

    let mut deleted = Vec::new();
    while let Some(removal) = prune.remove_next().await {
        if removal.error.is_none() {
            deleted.push(container_id::for_docker(&removal.name));
        }
    }
    ok(&Pruned {
        containers: Some(list_or_null(&deleted)),
        reclaimed: Some(prune.finish()?),
        ..Pruned::default()
    })
}
