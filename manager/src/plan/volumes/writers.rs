//! Limits who writes to a copy of a volume: the order of updates, placement, and warnings. Pure.
//!
//! The node has the last word, because only it knows what still runs.

use skep_proto::expand::may_name_slot;
use skep_proto::ids::NodeId;
use skep_proto::option::{VOLUME_WRITERS, VolumeWriters};
use skep_proto::service::{Service, Update};
use skep_proto::spec::{Mode, MountSource, STACK_LABEL, ServiceSpec, UpdateOrder};
use skep_proto::task::{Slot, Task};

use super::Subject;
use super::placement::is_live;
use crate::plan::filter::Unfit;
use crate::state::volumes::{Mount, Volume, is_wanted};
use crate::state::{State, VolumeUser};

/// Whether a service has `--volume-writers one`.
pub(crate) fn is_sole(service: &Service) -> bool {
    service.spec.options().volume_writers == Some(VolumeWriters::One)
}

/// Whether no other slot of the service uses a volume name or a path. Replicas that share one do so on purpose.
fn is_per_slot(spec: &ServiceSpec, name: &str) -> bool {
    spec.mode
        .replicas()
        .is_some_and(|replicas| replicas <= 1 || may_name_slot(name))
}

/// Returns a volume that keeps the updates of a service from starting the new task first.
pub(in crate::plan) fn forbids_overlap<'a>(state: &State, service: &'a Service) -> Option<&'a str> {
    let spec = &*service.spec;
    if is_sole(service) {
        return spec
            .task
            .container
            .written_volumes()
            .next()
            .map(|(name, _)| name);
    }
    if spec.options().volume_writers.is_some() || state.keeps_update_order(service.id) {
        return None;
    }
    let mut names = spec.task.container.local_volumes().map(|(name, _)| name);
    names.find(|name| is_per_slot(spec, name))
}

/// Says that a start-first order is overridden, or that it lets two tasks write to one volume or directory.
pub(super) fn order_warning(state: &State, service: &Service) -> Option<String> {
    let spec = &*service.spec;
    let starts_first = [spec.update.order, spec.rollback.order].contains(&UpdateOrder::StartFirst);
    if !starts_first || spec.options().volume_writers == Some(VolumeWriters::Many) {
        return None;
    }

    let (service_name, flag, key) = (&spec.name, VOLUME_WRITERS.flag, VOLUME_WRITERS.key);
    if let Some(volume) = forbids_overlap(state, service) {
        return Some(format!(
            "{service_name} is updated stop-first instead of start-first, so that two tasks never write to volume \
             {volume}. If its program allows that, use --{flag} many (x-skep.{key} in a stack)"
        ));
    }

    // Each task of a global service has the local volumes and directories of its node to itself.
    let is_global = spec.mode == Mode::Global;
    let container = &spec.task.container;
    let mut volumes = container.written_volumes();
    if let Some((volume, _)) =
        volumes.find(|(name, volume)| is_per_slot(spec, name) || is_global && volume.is_local())
    {
        return Some(format!(
            "with start-first, the old and the new task of {service_name} write to volume {volume} at once, which corrupts \
             most databases. Use --{flag} one to stop first, or many if that is safe (x-skep.{key} in a stack)"
        ));
    }

    let mut paths = container.written_paths();
    let path = paths.find(|path| is_global || is_per_slot(spec, path))?;
    Some(format!(
        "with start-first, the old and the new task of {service_name} write to the bind mount {path} at once, which \
         corrupts most databases. Use --update-order stop-first and --rollback-order stop-first, or --{flag} many if \
         that is safe (x-skep.{key} in a stack)"
    ))
}

/// Says that `--volume-writers one` does not protect a volume that the nodes of a global service share.
pub(crate) fn writer_on_each_node(state: &State, service: &Service) -> Option<String> {
    let spec = &*service.spec;
    if !spec.mode.is_global() || !is_sole(service) {
        return None;
    }
    let is_reported_shared = |name: &str| {
        let record = state.volume(name);
        record.is_some_and(|record| record.copies.values().any(|copy| copy.shared))
    };
    let mut volumes = spec.task.container.written_volumes();
    let (volume, _) =
        volumes.find(|(name, volume)| !volume.is_local() || is_reported_shared(name))?;
    Some(format!(
        "{} is global, so --{} one allows one writer on each node. If the nodes share volume {volume}, their tasks write \
         to it at once; use a replicated service instead",
        spec.name, VOLUME_WRITERS.flag
    ))
}

/// Returns the tasks that should run and write to a copy of a volume.
fn writers<'a>(
    state: &'a State,
    record: &'a Volume,
    on_copy: impl Fn(&Mount) -> bool + 'a,
) -> impl Iterator<Item = (&'a VolumeUser, &'a Mount)> {
    let mounts = record.mounts.iter();
    let writing = mounts.filter(move |((_, task), mount)| {
        on_copy(mount) && mount.binding.writable && is_wanted(state, *task)
    });
    writing.map(|((user, _), mount)| (user, mount))
}

/// Refuses a change after which the next task, or the job before it, would wait for another writer for good.
pub(super) fn check_update(state: &State, old: &Service, new: &Service) -> Result<(), String> {
    let (name, flag) = (&new.spec.name, VOLUME_WRITERS.flag);
    let (is_new_sole, replaces_tasks) = (is_sole(new), !old.spec.same_tasks(&new.spec));
    let becomes_sole = is_new_sole && !is_sole(old);

    let job = |service: &Service| service.unfinished().and_then(Update::waits_for);
    if is_new_sole && job(new).is_some() && (becomes_sole || replaces_tasks || job(old).is_none()) {
        return Err(format!(
            "the job of --before-update would write to the volumes of {name} beside its task, which --{flag} one forbids"
        ));
    }
    let starts_first = old
        .unfinished()
        .is_some_and(|update| update.config.order == UpdateOrder::StartFirst);
    if becomes_sole && starts_first && !replaces_tasks {
        return Err(format!(
            "{name} is in a start-first update; set --{flag} one when that has finished, or roll it back first"
        ));
    }

    if !(becomes_sole || replaces_tasks)
        || new.spec.task.container.written_volumes().next().is_none()
    {
        return Ok(());
    }
    for task in state.tasks_of(old.id).filter(|task| is_live(task)) {
        let subject = Subject::of_slot(state, new, task.slot).zip(task.node);
        if let Some(Unfit::SecondWriter(volume, writer)) =
            subject.and_then(|(subject, node)| subject.second_writer(node))
        {
            return Err(format!(
                "{name}.{} and {writer} would both write to volume {volume}, which --{flag} one forbids; stop {writer}, \
                 or mount the volume read-only",
                task.slot
            ));
        }
    }
    Ok(())
}

/// Returns the ways to end a wait for the one writer of a volume.
pub(in crate::plan) fn end_second_writer(volume: &str, writer: &str) -> String {
    format!(
        "stop {writer}, mount {volume} read-only, or remove the limit with --{} auto",
        VOLUME_WRITERS.flag
    )
}

/// The scheduler filter for a global task. Its node would hold it back too, but an update would then wait without a verdict.
pub(super) fn second_global_writer(state: &State, task: &Task, node: NodeId) -> Option<Unfit> {
    let service = state.service(task.service)?;
    let subject = Subject::of_any_slot(state, service, task.template, task.slot)?;
    // Only the node knows whether two subpaths overlap.
    let mut written = subject.spec.container.written_volumes();
    if written.any(|(_, volume)| volume.subpath.is_some()) {
        return None;
    }
    subject.second_writer(node)
}

impl Subject<'_> {
    /// The scheduler filter for `--volume-writers one`, of this service or of the one that writes already.
    pub(super) fn second_writer(&self, node: NodeId) -> Option<Unfit> {
        let state = self.state;
        let is_own_sole = is_sole(self.service);
        self.volumes
            .iter()
            .filter(|volume| volume.writable)
            .find_map(|volume| {
                let record = state.volume(&volume.name)?;
                // A global service may have a disk on each node, which the records do not tell from a share.
                let is_shared = matches!(self.user.slot, Slot::Replica(_))
                    && record.copies.values().any(|copy| copy.shared);
                let on_copy = |mount: &Mount| is_shared || mount.binding.node == node;
                let (other, _) = writers(state, record, on_copy).find(|(user, mount)| {
                    let service = mount.binding.service;
                    **user != self.user
                        && (is_own_sole
                            || state.service(service).is_some_and(|other| is_sole(other)))
                })?;
                Some(Unfit::SecondWriter(volume.name.clone(), other.to_string()))
            })
    }

    /// Warns that a volume which a stack declares as its own is being written to from outside that stack.
    pub(super) fn other_stack_warning(&self) -> Option<String> {
        // A stack labels the volumes that it declares, and not the external ones.
        let stack = self.service.spec.labels.get(STACK_LABEL)?;
        let external: Vec<&str> = (self.spec.container.mounts.iter())
            .filter_map(|mount| match &mount.source {
                MountSource::Volume(volume) if !volume.labels.contains_key(STACK_LABEL) => {
                    volume.name.as_deref()
                }
                _ => None,
            })
            .collect();

        let slot = self.user.slot.to_string();
        let is_external = |name: &str| {
            external
                .iter()
                .any(|written| written.replace("{{.Task.Slot}}", &slot) == name)
        };
        let mut own = self
            .volumes
            .iter()
            .filter(|volume| volume.writable && !is_external(&volume.name));
        own.find_map(|volume| {
            let (other, _) = writers(self.state, self.state.volume(&volume.name)?, |_| true).find(|(_, mount)| {
                let service = self.state.service(mount.binding.service);
                service.is_some_and(|service| service.removed.is_none() && service.spec.labels.get(STACK_LABEL) != Some(stack))
            })?;
            Some(format!(
                "{} writes to volume {}, and so does {other}, which is not in stack {stack}. Give the volume another name, \
                 or declare it as external if they are to share it",
                self.user, volume.name
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::ids::ServiceId;
    use skep_proto::spec::{ContainerSpec, Propagation, TaskSpec, VolumeUse};

    use super::*;

    #[test]
    fn start_first_warns_of_all_data_that_a_task_has_to_itself() {
        let bind = |path: &str| MountSource::Bind {
            path: path.to_owned(),
            propagation: Propagation::default(),
            recursive: true,
        };
        let volume = MountSource::Volume(VolumeUse {
            name: Some("rows".to_owned()),
            ..VolumeUse::default()
        });
        let [one, two] = [1, 2].map(|replicas| Mode::Replicated { replicas });

        for (mode, source, expected) in [
            (one, bind("/srv/db"), Some("bind mount /srv/db")),
            (Mode::Global, bind("/srv/db"), Some("bind mount /srv/db")),
            (Mode::Global, volume, Some("volume rows")),
            (two, bind("/srv/db"), None),
            (one, bind("/run/docker.sock"), None),
        ] {
            let mut spec = ServiceSpec::new("db", TaskSpec::new(ContainerSpec::new("image")));
            spec.mode = mode;
            spec.update.order = UpdateOrder::StartFirst;
            spec.task.container.mounts.push(skep_proto::spec::Mount {
                source,
                target: "/data".to_owned(),
                read_only: false,
            });
            let warning = |spec: &ServiceSpec| {
                let service = crate::builders::service(ServiceId::new(1), spec.clone());
                order_warning(&State::default(), &service)
            };

            let text = warning(&spec);
            assert_eq!(text.is_some(), expected.is_some(), "{mode:?}: {text:?}");
            let Some((text, words)) = text.zip(expected) else {
                continue;
            };
            assert!(text.contains(words), "{text}");

            // The advice.
            spec.labels
                .insert(VOLUME_WRITERS.label.to_owned(), "many".to_owned());
            assert_eq!(VOLUME_WRITERS.check_in(&spec), Ok(()));
            assert_eq!(warning(&spec), None);
        }
    }
}
