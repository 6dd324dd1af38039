//! Finds the tasks that a drill separates from their data. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use skep_proto::backup::{is_bind, is_generated};
use skep_proto::drill::DrillKind;
use skep_proto::ids::{NodeId, TaskId};
use skep_proto::option::{ON_VOLUME_LOSS, VolumeLoss};
use skep_proto::spec::{MountSource, ServiceSpec, VolumeUse};
use skep_proto::task::Slot;

use super::{Census, PlannedFault};

/// The time that a node may need to reach a manager again after a cut.
const RECONNECT_TIME: Duration = Duration::from_secs(5);

/// A copy of a volume that is current for a slot.
#[derive(Clone, Debug)]
pub(super) struct UsedCopy {
    volume: String,
    node: NodeId,
    kind: CopyUse,
}

/// What becomes of a slot's use of a copy when its node is lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CopyUse {
    /// The data is on a share, which other nodes reach too.
    Shared,
    /// The slot waits for the node.
    Waits,
    /// The slot goes to another node without the data.
    Leaves,
}

impl Census {
    /// Adds the managers' record that a slot, such as `db.1`, uses a copy. Without one, volumes are compared by name.
    pub fn add_copy(&mut self, user: &str, volume: &str, node: NodeId, kind: CopyUse) {
        let volume = volume.to_owned();
        let copies = self.copies.entry(user.to_owned()).or_default();
        copies.push(UsedCopy { volume, node, kind });
    }

    fn copies_of(&self, spec: &ServiceSpec, slot: Slot, node: NodeId) -> Vec<&UsedCopy> {
        let all = self.copies.get(&format!("{}.{slot}", spec.name));
        all.into_iter()
            .flatten()
            .filter(|copy| copy.node == node)
            .collect()
    }

    /// The tasks of `now` that replaced one of this census and lack its data.
    pub(in crate::drill) fn emptied(&self, now: &Self) -> Vec<String> {
        let mut found = Vec::new();
        for (id, before) in &self.services {
            let slots: BTreeMap<Slot, NodeId> = before.tasks.values().copied().collect();
            let tasks = now
                .services
                .get(id)
                .into_iter()
                .flat_map(|service| &service.tasks);
            for (_, (slot, to)) in tasks.filter(|(task, _)| !before.tasks.contains_key(task)) {
                let (Some(from), Some(host)) = (slots.get(slot), now.nodes.get(to)) else {
                    continue;
                };
                let name = &before.spec.name;
                let volumes = self.left_behind(&before.spec, *slot, (*from, *to), now);
                found.extend(volumes.iter().map(|volume| {
                    format!(
                        "{name}.{slot} came back on {} with {volume}; {}",
                        host.name,
                        allow(name)
                    )
                }));
            }
        }
        found
    }

    /// Warnings for a plan: the tasks that a fault may bring back on an empty volume. `stateful_wait` is the cluster's
    /// `stateful_lost_after`.
    pub fn at_risk(&self, fault: PlannedFault, stateful_wait: Option<Duration>) -> Vec<String> {
        let (kind, node, killed) = (fault.kind, fault.node, fault.task);
        let active = self.nodes.get(&node).is_some_and(|host| host.active);
        let mut found = Vec::new();
        for service in self
            .services
            .values()
            .filter(|_| kind != DrillKind::RestartDaemon)
        {
            let hit = |(task, (_, at)): &(&TaskId, &(Slot, NodeId))| {
                *at == node && killed.is_none_or(|victim| victim == **task)
            };
            let Some((_, (slot, _))) = service.tasks.iter().find(hit) else {
                continue;
            };
            let task = &service.spec.task;
            let stateful = task.is_stateful();
            let wait = service
                .spec
                .lost_after
                .or(stateful_wait.filter(|_| stateful));
            let outlasts = wait >= Some(fault.lasts.saturating_add(RECONNECT_TIME));
            // Only a node drill kills the containers behind the cut.
            if outlasts && kind.cuts() && kind != DrillKind::Node && !service.spec.task.fenced {
                continue;
            }
            let returns = stateful && active && (outlasts || !kind.cuts());
            let copies = self.copies_of(&service.spec, *slot, node);
            let stays = returns
                || copies.iter().any(|copy| copy.kind == CopyUse::Waits)
                || service.spec.mode.is_global()
                || local_volumes(&service.spec).any(|volume| volume.sticky);
            let places = self.nodes.keys().filter(|to| !stays || **to == node);
            let volumes: BTreeSet<String> = places
                .flat_map(|to| self.left_behind(&service.spec, *slot, (node, *to), self))
                .collect();
            let name = &service.spec.name;
            found.extend(volumes.iter().map(|volume| {
                format!(
                    "{name}.{slot} may come back with {volume}, which fails the drill; {}",
                    allow(name)
                )
            }));
        }
        found
    }

    /// Describes each volume that lacks the data of a slot whose task moves between these nodes, by the time `now`.
    fn left_behind(
        &self,
        spec: &ServiceSpec,
        slot: Slot,
        (from, to): (NodeId, NodeId),
        now: &Self,
    ) -> Vec<String> {
        if spec.options().on_volume_loss == Some(VolumeLoss::Empty) {
            return Vec::new();
        }
        let has = |name: &String| {
            self.nodes
                .get(&to)
                .is_some_and(|host| host.volumes.contains(name))
        };
        let empty = |name: &String| format!("the volume {name} empty");
        let copies = self.copies_of(spec, slot, from);
        let by_name = local_volumes(spec).filter_map(|volume| {
            // An anonymous volume that is written to has a record.
            let name = volume.name.as_ref()?;
            let per_task = name.contains(".Task.ID") || name.contains(".Task.Name");
            let is_recorded = !(copies.is_empty() || name.contains(".Node."));
            (per_task || !is_recorded && from != to && !has(name)).then(|| empty(name))
        });
        let by_record = copies.iter().filter_map(|copy| {
            let name = &copy.volume;
            if is_bind(name) {
                return (from != to && copy.kind != CopyUse::Shared)
                    .then(|| format!("another node's directory {name}"));
            }
            // The anonymous volumes of replicas hold up no failover.
            if copy.kind == CopyUse::Leaves && spec.mode.replicas() > Some(1) && is_generated(name)
            {
                return None;
            }
            // The task may have gone to another node and back, where its outdated copy was then renamed.
            if now.has_set_aside(self, to, name) {
                return Some(empty(name));
            }
            if from == to || copy.kind == CopyUse::Shared && (has(name) || is_remote(spec, name)) {
                None
            } else if !has(name) {
                Some(empty(name))
            } else {
                (!is_read_only(spec, name)).then(|| format!("another copy of the volume {name}"))
            }
        });
        by_name.chain(by_record).collect()
    }

    /// Whether a node has renamed its copy of a volume since the census `before`.
    fn has_set_aside(&self, before: &Self, node: NodeId, name: &str) -> bool {
        let prefix = format!("{name}.outdated-");
        let hosts = self.nodes.get(&node).zip(before.nodes.get(&node));
        hosts.is_some_and(|(now, before)| {
            let mut new = now.volumes.difference(&before.volumes);
            new.any(|volume| volume.starts_with(&prefix))
        })
    }
}

fn is_read_only(spec: &ServiceSpec, name: &str) -> bool {
    let mut mounts = spec
        .task
        .container
        .mounts
        .iter()
        .filter(|mount| mount.read_only);
    mounts
        .any(|mount| matches!(&mount.source, MountSource::Volume(volume) if volume.name.as_deref() == Some(name)))
}

/// Whether the spec itself tells a node how to reach this shared volume, as the name of a plugin does.
fn is_remote(spec: &ServiceSpec, name: &str) -> bool {
    !local_volumes(spec).any(|volume| volume.name.as_deref() == Some(name))
}

/// The volumes whose data is on the node.
fn local_volumes(spec: &ServiceSpec) -> impl Iterator<Item = &VolumeUse> {
    spec.task.container.mounts.iter().filter_map(|mount| {
        let MountSource::Volume(volume) = &mount.source else {
            return None;
        };
        volume.is_local().then_some(volume)
    })
}

fn allow(service: &str) -> String {
    format!(
        "to allow that: skep service update --{} empty {service}",
        ON_VOLUME_LOSS.flag
    )
}
