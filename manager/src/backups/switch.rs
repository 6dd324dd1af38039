//! Plans a restore, and switches a service over to the restored copies. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use skep_proto::ids::NodeId;
use skep_proto::node::Node;
use skep_proto::option::BackupOptions;
use skep_proto::service::Service;
use skep_proto::spec::HealthTest;
use skep_proto::task::Slot;
use skep_proto::time::ClusterTime;

use super::catalog::Snapshot;
use super::version::check_updated;
use super::{Refusal, binds, mapping, sources, unavailable};
use crate::plan::volume_home::{Subject, described};
use crate::plan::{moved_data, standby_copy, suitability, volume_move};
use crate::state::backups::{DumpStage, Phase, Restore, Trial};
use crate::state::volumes::{Volume, is_wanted};
use crate::state::{Change, StandbyCapture, State, VolumeOperation, VolumeUser, slot_volumes};

pub(super) const NO_LOAD_COMMAND: &str = "the backup is a dump; give the service a command that loads it, with --backup-load, and one that reads the result, with --backup-dump";

/// A user's request for a restore or a drill.
pub(crate) struct Request<'a> {
    pub(crate) service: &'a Service,
    pub(crate) snapshot: &'a Snapshot,
    /// Those of the snapshot that are restored.
    pub(crate) slots: Vec<&'a str>,
    pub(crate) node: Option<NodeId>,
    pub(crate) is_drill: bool,
    pub(crate) command: Vec<String>,
    pub(crate) start_timeout: Duration,
}

/// Returns the record of a new restore.
///
/// # Errors
/// Fails with the reason why it could not succeed, and the remedy.
pub(crate) fn plan(
    state: &State,
    request: Request<'_>,
    now: ClusterTime,
) -> Result<Restore, Refusal> {
    let (service, snapshot) = (request.service, request.snapshot);
    let replicas = replicas_of(&request);

    let node = choose_node(state, &request, &replicas)?;

    let mut restore = Restore {
        replicas,
        backup: snapshot.id.clone(),
        is_drill: request.is_drill,
        command: request.command,
        start_timeout: request.start_timeout,
        dump: snapshot.is_dump.then_some(DumpStage::Preparing),
        ..blank(state, service, node, now)
    };
    choose_sources(state, &mut restore, service, snapshot, node)?;

    if restore.is_drill && snapshot.service == service.spec.name {
        restore.trial = Some(Trial {
            backup_time: snapshot.time,
            is_scheduled: false,
        });
    }
    let options = &service.spec.options().backup;
    if snapshot.is_dump && options.dump.is_none() {
        return Err(Refusal(NO_LOAD_COMMAND.to_owned()));
    }

    check_alone(state, &restore)?;
    if restore.is_drill || snapshot.is_dump {
        default_command(&mut restore, service);
    }
    if restore.is_drill {
        if let Some(source) = missing(state, &restore).first() {
            return Err(Refusal(format!(
                "the backup lacks the data in {source}; make a new one, or leave that data out with --backup-exclude"
            )));
        }
        check_drill(service, &restore, node)?;
        check_updated(state, service, &restore.slots())?;
    } else {
        switch(state, &restore)?;
    }
    Ok(restore)
}

fn blank(state: &State, service: &Service, node: &Node, now: ClusterTime) -> Restore {
    Restore {
        version: 0,
        number: state.applied(),
        service: service.spec.name.clone(),
        replicas: Vec::new(),
        node: node.id,
        backup: String::new(),
        sources: BTreeMap::new(),
        is_drill: false,
        command: Vec::new(),
        start_timeout: Duration::ZERO,
        phase: Phase::Fetching,
        since: now,
        fetch_time: Duration::ZERO,
        start_time: Duration::ZERO,
        error: String::new(),
        renamed: Vec::new(),
        obstacle: String::new(),
        stored_as: BTreeMap::new(),
        dump: None,
        trial: None,
        readers: BTreeMap::new(),
        missing_bytes: 0,
        standby: None,
        script: None,
        refreshed_by: None,
    }
}

fn default_command(restore: &mut Restore, service: &Service) {
    let command = service.spec.options().backup.drill_command.as_deref();
    if let Some(command) = command.filter(|_| restore.command.is_empty()) {
        restore.command = ["/bin/sh", "-c", command].map(str::to_owned).into();
    }
}

/// Returns the record of a drill on a clone of a slot's standby copy, and what that copy has.
pub(crate) fn plan_standby_drill(
    state: &State,
    service: &Service,
    slot: u32,
    command: Vec<String>,
    start_timeout: Duration,
    now: ClusterTime,
) -> Result<(Restore, StandbyCapture), Refusal> {
    let user = VolumeUser::new(&service.spec.name, Slot::Replica(slot));
    let copies = standby_copy::active(state).filter(|copy| {
        let users = standby_copy::users(state, copy.source, &copy.volumes);
        standby_copy::responds(state, copy.node) && users.iter().any(|(other, _)| **other == user)
    });
    let copies = copies.filter_map(|copy| Some((copy, copy.capture?, state.node(copy.node)?)));
    let Some((copy, capture, node)) = copies.max_by_key(|(_, capture, _)| capture.at) else {
        return Err(Refusal(format!(
            "{user} has no standby copy with data on a node that is up; see: skep volume ls --cluster"
        )));
    };
    // A drill must not pass for a copy whose promotion would be refused.
    if let Some(reason) = standby_copy::obstacle(state, copy) {
        return Err(Refusal(reason));
    }

    let written = mapping::written(state, service, user.slot, node).into_values();
    let mut restore = Restore {
        replicas: vec![slot],
        sources: written
            .filter(|name| copy.has(name))
            .map(|name| (name, 0))
            .collect(),
        is_drill: true,
        command,
        start_timeout,
        standby: Some(copy.id),
        ..blank(state, service, node, now)
    };
    default_command(&mut restore, service);
    check_alone(state, &restore)?;
    check_drill(service, &restore, node)?;
    check_updated(state, service, &restore.slots())?;
    Ok((restore, capture))
}

/// Returns the numbers of the slots to restore. A global service has none.
fn replicas_of(request: &Request<'_>) -> Vec<u32> {
    if request.service.spec.mode.is_global() {
        return Vec::new();
    }
    let named = Vec::from_iter(request.slots.iter().filter_map(|slot| slot.parse().ok()));
    if named.is_empty() { vec![1] } else { named }
}

/// Returns the node that has a host name. After a rebuild, a lost node may have it too.
pub(crate) fn node_named(state: &State, host: &str) -> Option<NodeId> {
    let named = state
        .nodes()
        .filter(|node| node.description.hostname == host);
    named
        .max_by_key(|node| (!state.is_down(node.id), node.created))
        .map(|node| node.id)
}

fn choose_node<'a>(
    state: &'a State,
    request: &Request<'_>,
    replicas: &[u32],
) -> Result<&'a Node, Refusal> {
    let present = replicas
        .first()
        .and_then(|slot| sources::node_of(state, request.service, Slot::Replica(*slot)));
    let id = request
        .node
        .or(present)
        .or_else(|| node_named(state, &request.snapshot.node));
    let id = id.ok_or("no node has its data; choose one with --node")?;
    if let Some(reason) = unavailable(state, id) {
        return Err(Refusal(format!("{reason}; choose another with --node")));
    }
    Ok(state.node(id).ok_or("the node is unknown")?)
}

/// Notes in `restore` what its slots mount of the backup.
fn choose_sources(
    state: &State,
    restore: &mut Restore,
    service: &Service,
    snapshot: &Snapshot,
    node: &Node,
) -> Result<(), Refusal> {
    for slot in restore.slots() {
        let mut pairs = if snapshot.service == service.spec.name {
            mapping::own_names(state, snapshot, service, slot, node)
        } else {
            mapping::stored_as(state, snapshot, service, slot, node)?
        };
        // A dump that names several sources has no files of any, and may cover only some. The others stay as they are.
        if snapshot.is_dump && snapshot.files.is_empty() && snapshot.sources.len() > 1 {
            let written = mapping::written(state, service, slot, node);
            let dump = service
                .spec
                .options()
                .backup
                .dump
                .as_ref()
                .ok_or(NO_LOAD_COMMAND)?;
            if !dump.names_mounts() {
                let targets = Vec::from_iter(written.keys().map(String::as_str));
                return Err(BackupOptions::unclear_dump(&targets).into());
            }
            pairs.retain(|source, _| {
                written
                    .iter()
                    .any(|(target, name)| name == source && dump.covers(target))
            });
        }
        for (source, stored) in pairs {
            restore.sources.extend(
                snapshot
                    .sources
                    .get(&stored)
                    .map(|size| (source.clone(), *size)),
            );
            if source != stored {
                restore.stored_as.insert(source, stored);
            }
        }
    }

    if restore.sources.is_empty() {
        let sources = Vec::from_iter(snapshot.sources.keys().map(String::as_str)).join(", ");
        return Err(Refusal(format!(
            "it mounts nothing of what the backup has ({sources}); mount that again, or use restic itself"
        )));
    }

    // It would be loaded into the temporary container, and go with it.
    let is_restored = |stored: &&String| {
        restore
            .sources
            .keys()
            .any(|source| restore.stored_as.get(source).unwrap_or(source) == *stored)
    };
    let mut dumped = snapshot
        .sources
        .keys()
        .filter(|source| !snapshot.files.contains(source));
    if snapshot.is_dump && !dumped.any(|stored| is_restored(&stored)) {
        return Err(Refusal(
            "it lacks the mount that the dump was made with; mount that again".to_owned(),
        ));
    }
    Ok(())
}

/// Returns warnings about the other services that a restore affects.
pub(crate) fn warnings(state: &State, restore: &Restore) -> Vec<String> {
    if restore.is_drill {
        return Vec::new();
    }

    let mut warnings = BTreeSet::from_iter(sharing_warnings(state, restore));
    for user in binds::users(state, restore, restore.node) {
        warnings.insert(format!(
            "{} reads a restored bind mount, so its tasks on that node are replaced",
            user.service.spec.name
        ));
    }
    let service = state.service_named(&restore.service);
    let former = restore
        .slots()
        .into_iter()
        .filter_map(|slot| sources::node_of(state, service?, slot));
    for node in former.filter(|node| *node != restore.node && !state.is_down(*node)) {
        for user in binds::users(state, restore, node) {
            if state.can_follow(user.service, &[restore.node]) {
                continue;
            }
            warnings.insert(format!(
                "{} stays on the former bind mount on {}",
                user.service.spec.name,
                state.host(node)
            ));
        }
    }
    warnings.into_iter().collect()
}

/// Returns the sources that a new backup of the restored slots would have, and that the restored one lacks.
pub(crate) fn missing(state: &State, restore: &Restore) -> Vec<String> {
    let found = state.service_named(&restore.service);
    let Some((service, node)) = found.zip(state.node(restore.node)) else {
        return Vec::new();
    };

    let mut wanted = BTreeSet::new();
    for slot in restore.slots() {
        for mount in service.spec.backed_up_mounts() {
            let source = slot_volumes::source_of(service, slot, node, mount);
            wanted.extend(source.or_else(|| mount.data_source().map(str::to_owned)));
        }
        wanted.extend(sources::kept(state, service, slot).map(|(_, name)| name));
    }
    wanted.retain(|source| !restore.sources.contains_key(source));
    wanted.into_iter().collect()
}

/// A restore that is stuck in its switch is in the way of no other, which may be the only way to end it.
fn check_alone(state: &State, new: &Restore) -> Result<(), String> {
    let mut others = state
        .restores()
        .values()
        .filter(|other| other.can_be_cancelled() && other.is_drill == new.is_drill);
    match others.find(|other| {
        other
            .sources
            .keys()
            .any(|source| new.sources.contains_key(source))
    }) {
        Some(other) => Err(format!(
            "that is already under way on {}; wait for it, or stop it with: skep backup restore --cancel {}",
            state.host(other.node),
            other.service
        )),
        None => Ok(()),
    }
}

fn check_drill(service: &Service, restore: &Restore, node: &Node) -> Result<(), String> {
    let health = service.spec.task.container.health.as_ref();
    if restore.command.is_empty()
        && health.is_some_and(|check| check.test == Some(HealthTest::None))
    {
        return Err(super::drill::NO_CHECK.to_owned());
    }
    check_takes_tasks(node)
}

/// Fails if the service has changed since the restore was planned, so that its tasks would not see the restored data.
pub(super) fn check_mounts(
    state: &State,
    restore: &Restore,
    service: &Service,
    node: &Node,
) -> Result<(), Refusal> {
    let slots = restore.slots().into_iter();
    let written = slots.flat_map(|slot| mapping::written(state, service, slot, node).into_values());
    let written = BTreeSet::from_iter(written);
    let mut sources = restore.sources.keys();
    match sources.find(|source| !written.contains(*source)) {
        Some(source) => Err(Refusal(format!(
            "{} has changed, and no longer writes to {source}",
            service.spec.name
        ))),
        None => Ok(()),
    }
}

pub(super) fn check_takes_tasks(node: &Node) -> Result<(), String> {
    if suitability::takes_tasks(node) {
        return Ok(());
    }
    let host = &node.description.hostname;
    Err(format!(
        "node {host} takes no tasks; see why with: skep node ls, or choose another with --node"
    ))
}

/// Returns what makes the copies on the restore's node current, stops their tasks, and holds the next ones back.
///
/// # Errors
/// Fails if that would take data away from another service, or stop a task for good.
pub(super) fn switch(state: &State, restore: &Restore) -> Result<Vec<Change>, String> {
    let service = state
        .service_named(&restore.service)
        .ok_or("the service has been removed")?;
    let node = state
        .node(restore.node)
        .ok_or("its node has been removed")?;
    check_takes_tasks(node)?;
    check_mounts(state, restore, service, node).map_err(|refusal| refusal.0)?;
    binds::check(state, restore, service)?;

    let mut changes = Vec::new();
    for name in binds::recorded(state, restore) {
        if moved_data::all(state)
            .iter()
            .any(|record| record.phase.is_active() && record.has(name))
        {
            return Err(format!(
                "volume {name} is being moved; wait for that, or cancel it"
            ));
        }
        if sources::is_shared(state, name, node.id) {
            return Err(format!(
                "volume {name} has a driver or options on {}",
                state.host(node.id)
            ));
        }

        let users = users(state, restore, service, name, node)?;
        for user in &users {
            check_user(state, restore, user, node)?;
        }
        changes.push(Change::from(VolumeOperation::Restore {
            name: name.clone(),
            node: node.id,
            users: users.into_iter().collect(),
            number: restore.number,
        }));
    }

    check_updated(state, service, &restore.slots())?;

    let names = Vec::from_iter(restore.volumes().cloned());
    changes.extend(volume_move::forget_old_copies(state, node.id, &names));
    Ok(changes)
}

/// Returns the restored slots that mount a volume, and all that share their present copy or the one that is replaced.
fn users(
    state: &State,
    restore: &Restore,
    service: &Service,
    name: &String,
    node: &Node,
) -> Result<BTreeSet<VolumeUser>, String> {
    let slots = restore.replicas.iter().copied().map(Slot::Replica);
    let slots = slots.filter(|slot| {
        mapping::written(state, service, *slot, node)
            .values()
            .any(|source| source == name)
    });
    let mut users =
        BTreeSet::from_iter(slots.map(|slot| VolumeUser::new(&service.spec.name, slot)));

    let empty = Volume::default();
    let volume = state.volume(name).unwrap_or(&empty);
    let node_of = |user: &VolumeUser| Some(volume.binding_of(state, user)?.node);
    // A slot that is failing over has two.
    let bound = users.iter().filter_map(|user| volume.users.get(user));
    let mut present = BTreeSet::from_iter(bound.map(|binding| binding.node));
    present.extend(users.iter().filter_map(node_of));
    // The data of a global task is that of its node.
    present.extend(restore.replicas.is_empty().then_some(node.id));
    let users_on = |id: NodeId| {
        let mounted = volume.mounts_on(id).map(|(user, _)| user);
        let all = volume.users.keys().chain(mounted);
        all.filter(move |user| node_of(user) == Some(id)).cloned()
    };
    users.extend(present.iter().copied().flat_map(users_on));

    let bound = volume.users_on(node.id);
    let bound = bound.filter(|(user, binding)| {
        // A slot without data would take the copy that a job has prepared, so that is no separate one.
        keeps_data(state, user) || is_job(state, user) && binding.writable && !present.is_empty()
    });
    let mounted = volume.mounts_on(node.id).map(|(user, _)| user);
    let mut others = bound.map(|(user, _)| user).chain(mounted);
    if let Some(other) = others.find(|other| !users.contains(other) && !present.contains(&node.id))
    {
        return Err(format!(
            "{other} has its own copy of volume {name} on {}; choose another node",
            state.host(node.id)
        ));
    }

    // Whoever else has left data in the replaced copy finds the backup there from now on.
    users.extend(users_on(node.id));
    Ok(users)
}

/// A service at 0 replicas is only stopped, and keeps the data of all its slots.
fn keeps_data(state: &State, user: &VolumeUser) -> bool {
    let service = state.service_named(&user.service);
    user.runs(state) || service.is_some_and(|service| service.spec.mode.replicas() == Some(0))
}

fn is_job(state: &State, user: &VolumeUser) -> bool {
    let service = state.service_named(&user.service);
    service.is_some_and(|service| service.spec.mode.is_job())
}

/// Returns a warning for each service or slot that gets a restored volume without being named in the restore.
fn sharing_warnings(state: &State, restore: &Restore) -> Vec<String> {
    let found = state.service_named(&restore.service);
    let Some((service, node)) = found.zip(state.node(restore.node)) else {
        return Vec::new();
    };

    let mut warnings = Vec::new();
    for name in binds::recorded(state, restore) {
        let users = users(state, restore, service, name, node).unwrap_or_default();
        let volume = state.volume(name).into_iter();
        let mounts = volume.flat_map(|volume| volume.mounts_on(node.id));
        let mounted = mounts.filter(|(_, task)| is_wanted(state, *task));
        for user in users.iter().chain(mounted.map(|(user, _)| user)) {
            let subject = if *user.service != restore.service {
                let other = state.service_named(&user.service);
                other.map(|other| other.spec.name.clone())
            } else {
                (!restore.slots().contains(&user.slot)).then(|| user.to_string())
            };
            warnings.extend(subject.map(|subject| {
                format!(
                    "{subject} uses {} too, and gets the restored data",
                    described(name)
                )
            }));
        }
    }
    warnings
}

fn check_user(
    state: &State,
    restore: &Restore,
    user: &VolumeUser,
    node: &Node,
) -> Result<(), String> {
    let service = state
        .service_named(&user.service)
        .filter(|_| user.runs(state));
    let Some(subject) = service.and_then(|service| Subject::of_slot(state, service, user.slot))
    else {
        return Ok(());
    };
    let host = &node.description.hostname;
    if let Some(unfit) = suitability::unsuitable(subject.spec, node) {
        return Err(format!(
            "{user} cannot run on {host}: {}; change its constraints, or scale it to 0 first",
            unfit.text()
        ));
    }
    check_updated(state, subject.service, &[user.slot])?;

    let is_left_behind = |name: &String, at: NodeId| {
        at != node.id && !restore.sources.contains_key(name) && unavailable(state, at).is_none()
    };
    let mut bindings = subject.own_bindings();
    match bindings.find(|(name, _, binding)| is_left_behind(name, binding.node)) {
        Some((name, _, binding)) => Err(format!(
            "{user} also mounts volume {name}, which is on {} and not in the backup; restore on that node",
            state.host(binding.node)
        )),
        None => Ok(()),
    }
}
