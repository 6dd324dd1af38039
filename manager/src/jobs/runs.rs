//! The jobs of `service run`: what they get of their service, and when the leader removes them. Pure.

use std::sync::Arc;
use std::time::Duration;

use skep_proto::constraint::{Constraint, Key};
use skep_proto::option::{VOLUME_WRITERS, VolumeWriters};
use skep_proto::run::{CLIENT_TIMEOUT, RunClient, SERVICE_LABEL};
use skep_proto::service::Service;
use skep_proto::spec::{LogDriver, Mount, MountSource, STACK_LABEL, ServiceSpec};
use skep_proto::task::{Slot, Task, TaskState};
use skep_proto::template::may_name_slot;
use skep_proto::time::WallTime;

use crate::decision::{Decisions, Observations};
use crate::plan::job_before;
use crate::plan::runs::WRITES_LABEL;
use crate::state::owners::run_of;
use crate::state::{Entry, State, slot_volumes};

/// For how long `service ps` shows how a detached run has ended. Its output outlives it.
const DETACHED_KEPT: Duration = Duration::from_secs(60);
/// Time for a client to learn why its run did not start.
const ATTACHED_KEPT: Duration = Duration::from_secs(3);
/// Leaves room for the suffix in a name of 63 characters.
const MAX_STEM: usize = 50;

/// Returns `service` in the version that a run gets, and a warning if there is a choice. That is the version of the
/// `named` task, or else the one that still serves during an update, which may have failed.
pub(crate) fn version(
    state: &State,
    service: &Service,
    named: Option<&Arc<Task>>,
) -> (Service, Option<String>) {
    let name = &service.spec.name;
    let update = service
        .unfinished()
        .filter(|update| !update.state.rolls_back());
    // An old task may have had rights that an administrator has since taken from the service.
    let is_wanted =
        |task: &&Arc<Task>| task.desired <= TaskState::Running && !task.status.state.ended();
    let serving = state
        .tasks_of(service.id)
        .filter(is_wanted)
        .filter(|task| update.is_some() && task.status.state == TaskState::Running);
    let task = named
        .or_else(|| serving.min_by_key(|task| task.template))
        .filter(is_wanted);

    let mut chosen = service.clone();
    if let Some(task) = task
        && task.template != service.template
        && let Some(spec) = service.templates.get(&task.template)
    {
        chosen.template = task.template;
        Arc::make_mut(&mut chosen.spec).task = spec.as_ref().clone();
    }

    let which = if chosen.template == service.template {
        "the newest"
    } else {
        "an earlier"
    };
    let warning = match named {
        Some(task) => (task.template != chosen.template)
            .then(|| format!("the task has ended, so the run gets the newest version of {name}")),
        None => update.map(|_| format!("the update of {name} has not completed, and the run gets {which} version; to choose, name a task")),
    };
    (chosen, warning)
}

/// Whether the name of a volume or directory of `slot` differs from that of the first slot.
pub(crate) fn has_other_data(spec: &ServiceSpec, slot: Slot) -> bool {
    let container = &spec.task.container;
    let volumes = container.written_volumes().map(|(name, _)| name);
    matches!(slot, Slot::Replica(2..))
        && volumes.chain(container.written_paths()).any(may_name_slot)
}

/// Returns the job for a run of `service`, and warnings for its user.
pub(crate) fn job(
    state: &State,
    service: &Service,
    client: Option<RunClient>,
    suffix: u32,
) -> (ServiceSpec, Vec<String>) {
    let spec = &*service.spec;
    let own = &spec.task.container;
    let mut job = job_before(spec, own.image.clone(), own.args.clone());
    job.name = format!("{:.MAX_STEM$}-run-{suffix:08x}", spec.name);
    job.labels
        .insert(SERVICE_LABEL.to_owned(), service.id.to_string());
    // It has to fit beside the service, also on a cluster of one node.
    job.task.reservations = Default::default();

    let container = &mut job.task.container;
    container.entrypoint.clone_from(&own.entrypoint);
    // A proxy that finds its backends by their labels must not send it requests.
    container
        .labels
        .retain(|name, _| !name.starts_with("traefik."));
    if let Some(stack) = spec.labels.get(STACK_LABEL) {
        container
            .labels
            .insert(STACK_LABEL.to_owned(), stack.clone());
    }
    if let Some(client) = client {
        client.write(&mut container.labels);
        // The output may be a dump or a secret, and of any size. It is for the client alone.
        job.task.log = Some(LogDriver::none());
    }

    let warnings = protect_data(state, service, &mut job);
    slot_volumes::name_as_in(service, &mut job.task);
    (job, warnings)
}

/// Whether a task of the service is the only one that writes to a mount.
fn has_one_writer(spec: &ServiceSpec, mount: &Mount) -> bool {
    let mut paths = spec.task.container.written_paths();
    let name = match &mount.source {
        MountSource::Volume(volume) => volume.name.as_deref(),
        MountSource::Bind { path, .. } => paths.find(|written| written == path),
        MountSource::Tmpfs { .. } => None,
    };
    name.filter(|_| !mount.read_only)
        .is_some_and(|name| match spec.options().volume_writers {
            Some(writers) => writers == VolumeWriters::One,
            None => {
                spec.mode.replicas().is_none_or(|replicas| replicas <= 1) || may_name_slot(name)
            }
        })
}

/// Keeps a run from becoming the second writer of a database's files.
fn protect_data(state: &State, service: &Service, job: &mut ServiceSpec) -> Vec<String> {
    let spec = &*service.spec;
    let mounts = job.task.container.mounts.iter_mut();
    let mounts = Vec::from_iter(mounts.filter(|mount| has_one_writer(spec, mount)));
    if mounts.is_empty() {
        return Vec::new();
    }

    let mut warnings = Vec::new();
    // The planner sends the run to recorded data. A directory that the service has not written to has no record.
    let is_bind = |mount: &&mut Mount| matches!(mount.source, MountSource::Bind { .. });
    if mounts.iter().any(is_bind) && !state.has_own_data(service, Slot::Replica(1)) {
        let placed = state
            .tasks_of(service.id)
            .filter_map(|task| Some((task, task.node?)));
        let last = placed.max_by_key(|(task, _)| (std::cmp::Reverse(task.slot), task.created));
        job.task
            .constraints
            .extend(last.map(|(_, node)| Constraint::equal(Key::Id, node.to_string())));
        if last.is_none() && spec.task.constraints.is_empty() && state.nodes().nth(1).is_some() {
            warnings.push(format!(
                "{} has no task, so the run may get the bind mounts of any node; to choose one, give the service a constraint",
                spec.name
            ));
        }
    }

    let is_stopped = (spec.mode.is_job() || spec.mode.replicas() == Some(0))
        && state
            .tasks_of(service.id)
            .all(|task| task.status.state.ended());
    if is_stopped {
        let targets = Vec::from_iter(mounts.iter().map(|mount| mount.target.as_str()));
        job.labels
            .insert(WRITES_LABEL.to_owned(), targets.join(", "));
        // With this label, the node keeps other writers out even while the managers take it for down.
        if spec.task.container.written_volumes().next().is_some() && !shares_volume(state, service)
        {
            job.labels
                .insert(VOLUME_WRITERS.label.to_owned(), "one".to_owned());
        }
        return warnings;
    }

    for mount in mounts {
        mount.read_only = true;
        warnings.push(format!(
            "{} is read-only, because {} is its one writer; to write, scale the service to 0, or give it --{} many",
            mount.target, spec.name, VOLUME_WRITERS.flag
        ));
    }
    warnings
}

/// Whether another service is meant to write to one of its volumes.
fn shares_volume(state: &State, service: &Service) -> bool {
    let is_own = |name: &str| {
        service
            .spec
            .task
            .container
            .written_volumes()
            .any(|(own, _)| own == name)
    };
    let others = state
        .services()
        .filter(|other| other.id != service.id && !other.spec.mode.is_job());
    let mut written = others.flat_map(|other| other.spec.task.container.written_volumes());
    service.spec.options().volume_writers.is_none() && written.any(|(name, _)| is_own(name))
}

/// Removes the runs that are over. A client removes its own, but it may be gone.
pub(crate) fn decide(state: &State, observed: &Observations, decisions: &mut Decisions) {
    for job in state.runs().filter(|job| job.removed.is_none()) {
        match removal_time(state, job) {
            None => {}
            Some(at) if at > observed.wall => decisions.wake_at_wall(at, observed),
            Some(_) => {
                for change in super::removal(state, job, observed.now) {
                    decisions.propose("runs", Entry::new(vec![change]));
                }
            }
        }
    }
}

fn removal_time(state: &State, job: &Service) -> Option<WallTime> {
    let after = |at: WallTime, delay: Duration| {
        WallTime::from_unix_millis(
            at.unix_millis()
                .saturating_add(delay.as_secs().saturating_mul(1000)),
        )
    };
    let service = state.service(run_of(&job.spec)?);
    if service.is_none_or(|service| service.removed.is_some()) {
        return Some(WallTime::default());
    }

    let is_attached = RunClient::of(&job.spec.task.container.labels).is_some();
    let task = state.tasks_of(job.id).min_by_key(|task| task.created)?;
    if task.status.state.ended() {
        return Some(after(
            task.status.at,
            if is_attached {
                ATTACHED_KEPT
            } else {
                DETACHED_KEPT
            },
        ));
    }
    match task.node {
        _ if !is_attached => None,
        None => Some(after(job.created, CLIENT_TIMEOUT)),
        Some(node) => state.is_down(node).then(WallTime::default),
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::ids::{NodeId, ServiceId, TaskId};
    use skep_proto::spec::{ContainerSpec, Mode, TaskSpec, VolumeUse};
    use skep_proto::task::TaskStatus;

    use super::*;
    use crate::builders;
    use crate::plan::runs::wait_reason;
    use crate::state::{Change, Entry};

    fn database() -> ServiceSpec {
        ServiceSpec::new("db", TaskSpec::new(ContainerSpec::new("postgres")))
    }

    #[test]
    fn a_run_writes_to_a_volume_only_if_no_single_writer_does() {
        for (replicas, writers, read_only, is_sole) in [
            (1, None, true, false),
            (0, None, false, true),
            (2, None, false, false),
            (2, Some("one"), true, false),
            (1, Some("many"), false, false),
        ] {
            let mut spec = database();
            spec.mode = Mode::Replicated { replicas };
            spec.labels
                .extend(writers.map(|word| (VOLUME_WRITERS.label.to_owned(), word.to_owned())));
            spec.task.container.mounts.push(Mount {
                source: MountSource::Volume(VolumeUse {
                    name: Some("rows".to_owned()),
                    ..VolumeUse::default()
                }),
                target: "/data".to_owned(),
                read_only: false,
            });

            let (job, warnings) = job(
                &State::default(),
                &builders::service(ServiceId::new(1), spec),
                None,
                1,
            );
            assert_eq!(
                job.task.container.mounts[0].read_only, read_only,
                "{replicas} {writers:?}"
            );
            assert_eq!(warnings.len(), usize::from(read_only));
            assert_eq!(job.options().volume_writers.is_some(), is_sole);
        }
    }

    #[test]
    fn a_service_and_the_runs_that_write_to_its_directory_take_turns() {
        let mut spec = database();
        spec.mode = Mode::Replicated { replicas: 0 };
        spec.task.container.mounts.push(Mount {
            source: MountSource::Bind {
                path: "/srv/rows".to_owned(),
                propagation: Default::default(),
                recursive: true,
            },
            target: "/data".to_owned(),
            read_only: false,
        });
        let service = builders::service(ServiceId::new(1), spec);
        let task_of = |id| builders::task(TaskId::new(id), ServiceId::new(id));

        // 1 is the service, and the others are its runs.
        for (placed, pending) in [(2, 1), (1, 2), (2, 3)] {
            for reached in [TaskState::Running, TaskState::Complete] {
                let mut state = State::default();
                let mut changes = vec![
                    Change::PutNode(builders::node(NodeId::new(1)).into()),
                    Change::PutService(service.clone().into()),
                ];
                for id in [2, 3] {
                    let (spec, _) = job(&state, &service, None, id);
                    let run = builders::service(ServiceId::new(id.into()), spec);
                    changes.push(Change::PutService(run.into()));
                }
                let mut task = task_of(placed);
                task.node = Some(NodeId::new(1));
                task.status = TaskStatus::of(reached, WallTime::default());
                changes.push(Change::PutTask(task.into()));
                let entry = Entry {
                    changes,
                    ..Entry::default()
                };
                assert!(state.apply(1, &entry).is_fully_applied());

                assert_eq!(state.runs().count(), 2);
                assert_eq!(
                    wait_reason(&state, &task_of(pending)).is_none(),
                    reached.ended()
                );
            }
        }
    }

    #[test]
    fn only_a_detached_run_has_a_log() {
        let service = builders::service(ServiceId::new(1), database());
        for (client, expected) in [
            (None, None),
            (Some(RunClient::Output), Some(LogDriver::none())),
        ] {
            let (run, _) = job(&State::default(), &service, client, 1);
            assert_eq!(run.task.log, expected);
        }
    }

    #[test]
    fn a_run_is_removed_when_it_has_ended_or_its_client_cannot_be_waiting() {
        for (client, reached, expected_ms) in [
            (None, TaskState::Pending, None),
            (None, TaskState::Failed, Some(60_000)),
            (Some(RunClient::Output), TaskState::Pending, Some(30_000)),
            (Some(RunClient::Output), TaskState::Complete, Some(3_000)),
        ] {
            let mut state = State::default();
            let service = builders::service(ServiceId::new(1), database());
            let run = builders::service(ServiceId::new(2), job(&state, &service, client, 1).0);
            assert_eq!(removal_time(&state, &run), Some(WallTime::default()));

            let mut task = builders::task(TaskId::new(1), run.id);
            task.status = TaskStatus::of(reached, WallTime::default());
            let changes = vec![
                Change::PutService(service.clone().into()),
                Change::PutService(run.clone().into()),
                Change::PutTask(task.into()),
            ];
            assert!(
                state
                    .apply(
                        1,
                        &Entry {
                            changes,
                            ..Entry::default()
                        }
                    )
                    .is_fully_applied()
            );
            assert_eq!(
                removal_time(&state, &run).map(WallTime::unix_millis),
                expected_ms
            );
            assert_eq!(removal_time(&state, &service), None);
        }
    }
}
