//! The temporary services that run on new copies: those of a restore drill, of the load of a dump, and of a script. Pure.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use skep_proto::backup::is_bind;
use skep_proto::constraint::{Constraint, Key, Operator};
use skep_proto::ids::RequestId;
use skep_proto::network::Predefined;
use skep_proto::node::Node;
use skep_proto::option::ON_VOLUME_LOSS;
use skep_proto::service::Service;
use skep_proto::spec::{
    HealthCheck, HealthTest, Mount, MountSource, NetworkUse, RestartCondition, ServiceSpec,
    TaskSpec, VolumeUse,
};
use skep_proto::task::Slot;
use skep_proto::time::WallTime;

use super::sources::is_shared;
use crate::plan::{Author, new_service};
use crate::state::backups::{DumpStage, Restore, Script};
use crate::state::owners::restore_job;
use crate::state::{State, slot_volumes};

pub(super) const NO_CHECK: &str = "it has no health check, so nothing would test the data; give a command that does: skep drill restore SERVICE -- COMMAND";
/// Between two checks, so that the reported time is that of the start.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A script that has succeeded must not run again before its task is stopped.
const NEVER_AGAIN: Duration = Duration::from_secs(7 * 24 * 3600);
/// Bytes of the service's name that start the name of the drill's. The rest of the 63 is for the suffix.
const MAX_STEM: usize = 36;

/// The highest. A node without memory for both tasks would otherwise kill the larger one, which is the live database.
const OOM_SCORE: i32 = 1000;

/// Returns a service with one task like those of `live`, but on `copies` and cut off from everything else.
pub(super) fn service(
    state: &State,
    (id, restore): (RequestId, &Restore),
    (live, node): (&Service, &Node),
    copies: &BTreeMap<String, String>,
    wall: WallTime,
) -> Service {
    let stage = restore.dump.filter(|stage| stage.starts_service());
    let mut task = task(state, restore, live, node, copies, stage.is_some());
    let mut purpose = if stage.is_some() { "load" } else { "drill" };
    if let Some(script) = restore.script.as_ref().filter(|_| stage.is_none()) {
        purpose = "script";
        task.container.health = Some(script_check(script, restore.start_timeout));
        task.container.stop_grace = live.spec.task.container.stop_grace;
    }

    let stem = live.spec.name.get(..MAX_STEM).unwrap_or(&live.spec.name);
    let mut spec = ServiceSpec::new(format!("{stem}.{purpose}-{}", restore.number), task);
    // It keeps no anonymous volume, and follows no writer of what it reads.
    spec.labels
        .insert(ON_VOLUME_LOSS.label.to_owned(), "empty".to_owned());
    let spec = Arc::new(spec);
    let author = Author {
        by: if restore.is_drill {
            "skep drill restore"
        } else {
            "skep backup restore"
        }
        .to_owned(),
        why: String::new(),
        at: wall,
    };
    new_service(restore_job(id, stage), spec, live.logins.clone(), author)
}

fn task(
    state: &State,
    restore: &Restore,
    live: &Service,
    node: &Node,
    copies: &BTreeMap<String, String>,
    is_loader: bool,
) -> TaskSpec {
    let slot = restore.slots().first().copied().unwrap_or(Slot::Replica(1));
    let mut container = live.spec.task.container.clone();
    let mounts = container.mounts.iter().filter_map(|mount| {
        let source = slot_volumes::source_of(live, slot, node, mount);
        match source.as_ref().and_then(|source| copies.get(source)) {
            Some(copy) => Some(on_copy(mount, copy, is_loader)),
            None => harmless(state, node, mount, source),
        }
    });
    container.mounts = mounts.collect();
    for volume in slot_volumes::anonymous(state, live, &live.spec.task, slot) {
        if let Some((target, copy)) = volume.anonymous.zip(copies.get(&volume.name)) {
            let source = MountSource::Volume(VolumeUse::default());
            let mount = Mount {
                source,
                target,
                read_only: false,
            };
            container
                .mounts
                .retain(|other| Path::new(&other.target) != Path::new(&mount.target));
            container.mounts.push(on_copy(&mount, copy, is_loader));
        }
    }
    container.health = Some(health_check(container.health.take(), restore, is_loader));
    container.namespaces.pid = Default::default();
    container.namespaces.ipc = Default::default();
    container.privileges.devices.clear();
    container.oom_score_adj = OOM_SCORE;
    if !is_loader {
        // Its data is about to be removed.
        container.stop_grace = Duration::ZERO;
    }

    let mut task = TaskSpec::new(container);
    task.limits = live.spec.task.limits;
    task.platforms.clone_from(&live.spec.task.platforms);
    task.restart.condition = RestartCondition::None;
    task.networks.push(NetworkUse {
        network: Predefined::None.id(),
        aliases: Vec::new(),
    });
    task.constraints.push(Constraint {
        key: Key::Id,
        operator: Operator::Equal,
        value: node.id.to_string(),
        or: Vec::new(),
    });

    task
}

fn on_copy(mount: &Mount, copy: &str, is_loader: bool) -> Mount {
    let mut mount = mount.clone();
    match &mut mount.source {
        MountSource::Bind {
            path, propagation, ..
        } => (*path, *propagation) = (copy.to_owned(), Default::default()),
        // A volume that binds a directory is loaded beside that directory.
        MountSource::Volume(volume) if is_bind(copy) => {
            let path = Path::new(copy).join(volume.subpath.take().unwrap_or_default());
            mount.source = MountSource::Bind {
                path: path.to_string_lossy().into_owned(),
                propagation: Default::default(),
                recursive: true,
            };
        }
        MountSource::Volume(volume) => {
            *volume = VolumeUse {
                name: Some(copy.to_owned()),
                subpath: volume.subpath.take(),
                // An empty backup must not pass for a good one with the image's files.
                no_copy: volume.no_copy || !is_loader,
                ..VolumeUse::default()
            };
        }
        MountSource::Tmpfs { .. } => {}
    }
    mount
}

/// Returns a mount that the backup lacks as the task may have it, or `None` if it could affect the live service.
fn harmless(state: &State, node: &Node, mount: &Mount, source: Option<String>) -> Option<Mount> {
    let mut mount = mount.clone();
    match (&mut mount.source, source) {
        (MountSource::Tmpfs { .. }, _) => return Some(mount),
        (MountSource::Volume(volume), _) if volume.name.is_none() => {
            return volume.is_local().then_some(mount);
        }
        (MountSource::Volume(volume), Some(name)) => {
            let is_here = state
                .volume(&name)?
                .usable(node.id)
                .is_some_and(|copy| !copy.outdated);
            if !(is_here && volume.is_local()) || is_shared(state, &name, node.id) {
                return None;
            }
            (volume.name, volume.sticky) = (Some(name), false);
        }
        (MountSource::Bind { path, .. }, Some(source)) if is_bind(&source) => {
            // A socket works through a read-only mount too.
            let may_have_sockets = |path: &Path| {
                path.starts_with("/run")
                    || path.starts_with("/var/run")
                    || path.extension().is_some_and(|end| end == "sock")
            };
            if may_have_sockets(Path::new(&source)) || Path::new(&source).starts_with("/dev") {
                return None;
            }
            *path = source;
        }
        _ => return None,
    }
    mount.read_only = true;
    Some(mount)
}

/// Returns a check that is repeated until it succeeds or the time is over. Without a test, the image's applies.
fn health_check(own: Option<HealthCheck>, restore: &Restore, is_loader: bool) -> HealthCheck {
    let mut check = own.unwrap_or_default();
    // A drill tests the data in a task of its own, which comes after those of a load.
    let tests_data = !is_loader || !restore.is_drill && restore.dump != Some(DumpStage::Preparing);
    if tests_data && !restore.command.is_empty() {
        check.test = Some(HealthTest::Command(restore.command.clone()));
        check.timeout = Some(restore.start_timeout);
    }
    if is_loader {
        // A database may be too busy for its check while it loads.
        return HealthCheck {
            start_interval: Some(CHECK_INTERVAL),
            start_period: Some(restore.start_timeout),
            retries: Some(u16::MAX.into()),
            ..check
        };
    }
    HealthCheck {
        interval: Some(CHECK_INTERVAL),
        start_interval: Some(CHECK_INTERVAL),
        start_period: Some(restore.start_timeout),
        retries: Some(1),
        ..check
    }
}

/// Returns a check that repeats a script until its server accepts it. The service's own check may need a password that only
/// the script sets.
fn script_check(script: &Script, limit: Duration) -> HealthCheck {
    HealthCheck {
        test: Some(HealthTest::Command(script.command.clone())),
        timeout: Some(limit),
        interval: Some(NEVER_AGAIN),
        start_interval: Some(CHECK_INTERVAL),
        start_period: Some(limit),
        retries: Some(1),
    }
}
