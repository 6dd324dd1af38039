//! Describes a standalone container for listing and inspection.

use std::sync::Arc;

use skep_image::ImageConfig;
use skep_netd::names::Mac;
use skep_proto::endpoint::BRIDGE_ID;
use skep_proto::ids::NetworkId;
use skep_proto::spec::profiles::APPLIED_LABEL;
use skep_proto::spec::{ContainerSpec, Mount, MountSource, Propagation};
use skep_proto::standalone::{BRIDGE, NetworkMode};
use skep_proto::wire::{self, WireId};

use super::details;
use crate::containers::entry::{Entry, Phase, Status};
use crate::standalone::Standalone;

pub(super) fn entry(standalone: &Standalone, entry: &Entry) -> wire::ContainerEntry {
    let (status, run) = (entry.status(), entry.run());
    let (record, history) = (&status.record, &status.record.history);
    let state = match &status.phase {
        Phase::Running(run) if run.group().is_frozen() => wire::ContainerState::Paused,
        Phase::Running(_) => wire::ContainerState::Running,
        Phase::Restarting => wire::ContainerState::Restarting,
        _ if history.started_ms == 0 && entry.damage().is_none() => wire::ContainerState::Created,
        _ => wire::ContainerState::Exited,
    };
    let ports = record
        .ports
        .iter()
        .filter(|_| run.is_some() && record.spec.options.is_bridged());
    let ports: Vec<wire::PortSpec> = ports.map(Into::into).collect();
    let binding = |port: &wire::PortSpec| wire::PortBinding {
        protocol: port.protocol,
        target: port.target,
        published: port.published.unwrap_or_default(),
        mode: port.mode,
    };
    let has_ended = run.is_none() && (history.started_ms > 0 || history.exit_code != 0);
    let container = &record.spec.task.container;
    wire::ContainerEntry {
        id: entry.id.to_string(),
        name: record.name.clone(),
        labels: standalone.config().labels(record),
        state: state.into(),
        created_ms: history.created_ms,
        pid: run.as_ref().and_then(|run| run.pid()),
        exit_code: has_ended.then_some(history.exit_code),
        ended_ms: history.ended_ms,
        reason: if has_ended {
            entry.damage().unwrap_or(&history.error).clone()
        } else {
            entry.damage().cloned().unwrap_or_default()
        },
        image: container.image.name.clone(),
        command: history.command.clone(),
        log_path: standalone.config().log_path(entry.id).display().to_string(),
        started_ms: history.started_ms,
        health: standalone.health(entry.id).as_ref().map(details::health),
        mounts: record
            .mounts
            .iter()
            .map(|it| mount(standalone, it))
            .collect(),
        networks: networks(standalone, entry, &status),
        ports: ports.iter().map(binding).collect(),
        standalone: Some(wire::StandaloneState {
            options: Some((&record.spec.options).into()),
            restarts: history.restarts,
            image_id: (container.image.digest.map(|it| it.to_string())).unwrap_or_default(),
            ports,
        }),
    }
}

pub(super) fn inspect(standalone: &Standalone, found: &Entry) -> wire::InspectContainerAnswer {
    let (mut entry, record) = (entry(standalone, found), found.record());
    if let Some((shown, health)) = entry.health.as_mut().zip(standalone.health(found.id)) {
        shown.runs = health.tests.iter().map(details::run).collect();
    }
    if let Some(profile) = found
        .run()
        .and_then(|it| it.labels().get(APPLIED_LABEL).cloned())
    {
        entry.labels.insert(APPLIED_LABEL.to_owned(), profile);
    }
    let mut task = record.spec.task.clone();
    let config = standalone.config().effective_config(&record);
    inherit(&mut task.container, &config);
    // A name without a value unsets a variable.
    let unset = task.container.env.iter().filter(|it| !it.contains('='));
    let out_of_memory = match found.run() {
        Some(run) => crate::containers::table::has_oom_kills(&run),
        None => entry.exit_code.is_some() && record.history.out_of_memory,
    };
    let response = wire::InspectContainerAnswer {
        out_of_memory,
        container: Some(entry),
        env: record.history.env.iter().chain(unset).cloned().collect(),
        spec: Some((&task).into()),
        workdir: config.working_dir,
        user: config.user,
    };
    details::with_drivers(response, &standalone.config().volumes)
}

/// Gives the container of a task the name and the networks that a user has given it.
pub(super) fn add_overrides(standalone: &Standalone, shown: &mut wire::ContainerEntry) {
    let entry = shown
        .id
        .parse()
        .ok()
        .and_then(|id| standalone.containers().get(id));
    if let Some(entry) = entry.filter(|entry| entry.is_recorded()) {
        let status = entry.status();
        shown.name.clone_from(&status.record.name);
        if !status.record.spec.options.endpoints.is_empty() {
            shown.networks.extend(networks(standalone, &entry, &status));
        }
    }
}

fn inherit(container: &mut ContainerSpec, config: &ImageConfig) {
    (container.entrypoint, container.args) = (config.entrypoint.clone(), config.cmd.clone());
    container.health = config.healthcheck.as_ref().map(Into::into);
    container.stop_signal = skep_proto::unit::signal(&config.stop_signal).ok();
}

/// Gives the spec of a response what Docker's `Config` has: the container's own settings, completed by the image's.
pub(super) fn add_image_settings(
    standalone: &Standalone,
    entry: &Arc<Entry>,
    response: &mut wire::InspectContainerAnswer,
) {
    let Ok(record) = standalone.settings(entry) else {
        return;
    };
    let mut task = record.spec.task.clone();
    let mut config = standalone.config().effective_config(&record);
    inherit(&mut task.container, &config);
    let own = &mut task.container.env;
    config.env.retain(|it| !own.contains(it));
    own.append(&mut config.env);
    response.spec = Some((&task).into());
    (response.workdir, response.user) = (config.working_dir, config.user);
    *response = details::with_drivers(std::mem::take(response), &standalone.config().volumes);
}

fn mount(standalone: &Standalone, mount: &Mount) -> wire::ContainerMount {
    let mut shown = wire::ContainerMount {
        target: mount.target.clone(),
        read_only: mount.read_only,
        ..Default::default()
    };
    match &mount.source {
        MountSource::Bind {
            path, propagation, ..
        } => {
            shown.source.clone_from(path);
            let word = match propagation {
                Propagation::Private => "private",
                Propagation::Rprivate => "rprivate",
                Propagation::Shared => "shared",
                Propagation::Rshared => "rshared",
                Propagation::Slave => "slave",
                Propagation::Rslave => "rslave",
            };
            word.clone_into(&mut shown.propagation);
        }
        MountSource::Volume(volume) => {
            shown.volume = volume.name.clone().unwrap_or_default();
            let path = standalone.config().volumes.path_of(&shown.volume);
            shown.source = path.display().to_string();
        }
        MountSource::Tmpfs { .. } => {}
    }
    shown
}

fn networks(
    standalone: &Standalone,
    entry: &Entry,
    status: &Status,
) -> Vec<wire::ContainerNetwork> {
    let bridges = status.record.spec.options.endpoints.iter().map(|used| {
        let mut shown = wire::ContainerNetwork {
            id: NetworkId::new(0).to_bytes(),
            name: used.network.clone(),
            aliases: used.aliases.clone(),
            ..Default::default()
        };
        let found = match used.overlay {
            true => standalone.on_overlay(entry.id, &used.network),
            false => standalone.on_bridge(entry.id, &used.network),
        };
        if let Some((network, address)) = found {
            shown.id = network.id.to_bytes();
            if let Some(address) = address.filter(|_| entry.run().is_some()) {
                shown.address = address.to_string();
                shown.prefix = network.subnet.prefix_len().into();
                shown.gateway = network.gateway.to_string();
                shown.mac = Mac::of_address(address).to_string();
            }
        }
        shown.mac = used.mac.map_or(shown.mac, |it| it.to_string());
        shown
    });
    network(status).into_iter().chain(bridges).collect()
}

fn network(status: &Status) -> Option<wire::ContainerNetwork> {
    let options = &status.record.spec.options;
    let (id, name) = match &options.network {
        NetworkMode::Predefined(_) if options.is_bridged() => return None,
        NetworkMode::Bridge => (BRIDGE_ID, BRIDGE),
        NetworkMode::Predefined(network) => (network.id(), network.name()),
        NetworkMode::Container(_) => return None,
    };
    let mut shown = wire::ContainerNetwork {
        id: id.to_bytes(),
        name: name.to_owned(),
        ..Default::default()
    };
    if let Some(address) = status.address {
        shown.address = address.addr().to_string();
        shown.prefix = address.prefix_len().into();
        shown.gateway = address
            .hosts()
            .next()
            .map(|it| it.to_string())
            .unwrap_or_default();
        shown.mac = Mac::of_address(address.addr()).to_string();
    }
    shown.mac = options.mac.map_or(shown.mac, |it| it.to_string());
    Some(shown)
}
