//! Compares a task that accepts no connection on its published ports with the earlier tasks of its slot. Pure.
//!
//! A closed port alone stops no task, because a program may start slowly.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use skep_proto::service::Service;
use skep_proto::spec::{Protocol, ServiceSpec};
use skep_proto::task::{Slot, Task, TaskCondition, TaskState};
use skep_proto::time::ClusterTime;

use super::{Serving, State, task_condition};

/// A node that can check ports has reported on them by then.
const REPORTED_WITHIN: Duration = Duration::from_secs(2);
/// As for a route.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(60);
/// For a program that is not known to start quickly.
pub(crate) const SLOW_LISTEN_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PortState {
    Unchecked,
    Closed,
    Stuck,
}

/// A running task is not known to accept connections, although an earlier task of its slot did.
#[derive(Clone, Copy)]
pub(crate) struct PortWait {
    pub(crate) ports: PortState,
    pub(crate) since: ClusterTime,
    pub(crate) limit: Duration,
}

impl PortWait {
    pub(crate) fn end(self) -> ClusterTime {
        self.since.after(self.limit)
    }
}

/// The ports that remain may be unused ones.
fn only_removes_ports(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let [before, after] = [old, new].map(|spec| {
        let ports = spec
            .ports
            .iter()
            .filter(|port| port.protocol == Protocol::Tcp);
        BTreeSet::from_iter(ports.map(|port| port.target))
    });
    after != before && after.is_subset(&before)
}

fn has_networks_of(task: &Task, other: &Task) -> bool {
    let is_on = |network| task.attachments.iter().any(|at| at.network == network);
    other.attachments.iter().all(|at| is_on(at.network))
}

impl State {
    /// When a task was running and, if it has done so yet, listening on a published port.
    pub(crate) fn ready_since(&self, task: &Task) -> Option<ClusterTime> {
        let running = self.times(task.id).running?;
        task.condition
            .and_then(|condition| condition.listened_at)
            .max(Some(running))
    }

    /// Returns the newest task of a slot that has served its published ports.
    pub(crate) fn last_listener(&self, service: &Service, slot: Slot) -> Option<&Arc<Task>> {
        let tasks = self.tasks_in(service.id, slot).filter(|task| {
            !service.spec.ports.is_empty() && task.condition.is_some_and(TaskCondition::has_served)
        });
        tasks.max_by_key(|task| task.created)
    }

    pub(crate) fn port_wait(&self, service: &Service, task: &Task) -> Option<PortWait> {
        if task.status.state != TaskState::Running || service.spec.ports.is_empty() {
            return None;
        }
        let condition = task_condition(task);
        let ports = match () {
            () if condition.has_closed_ports => PortState::Closed,
            () if condition.is_stuck => PortState::Stuck,
            () if condition.has_listened => return None,
            () => PortState::Unchecked,
        };

        let earlier = self.tasks_in(task.service, task.slot).filter(|other| {
            other.created < task.created
                && service
                    .kept(other.template)
                    .is_none_or(|old| !only_removes_ports(&old.spec, &service.spec))
        });
        let starts_quickly = earlier
            .filter_map(|other| other.condition)
            .filter(|old| old.has_served())
            .map(|old| old.has_listened_soon)
            .min()?;
        let limit = match ports {
            PortState::Unchecked => REPORTED_WITHIN,
            _ if starts_quickly => LISTEN_TIMEOUT,
            _ => SLOW_LISTEN_TIMEOUT,
        };
        Some(PortWait {
            ports,
            since: self.times(task.id).running?,
            limit,
        })
    }

    /// Whether a running task has closed ports, although an earlier task of its slot has listened.
    pub(crate) fn has_stopped_listening(&self, service: &Service, task: &Task) -> bool {
        self.port_wait(service, task)
            .is_some_and(|wait| wait.ports == PortState::Closed)
    }

    /// Whether another task can take the connections that a task no longer serves.
    pub(super) fn is_covered_by_replica(&self, task: &Task) -> bool {
        task.has_stopped_accepting()
            && self.tasks_of(task.service).any(|other| {
                !other.has_stopped_accepting()
                    && self.serving(other) == Serving::Yes
                    && has_networks_of(other, task)
            })
    }

    /// Whether the predecessor of a task that is not known to accept connections still takes them.
    pub(super) fn is_covered_by_predecessor(&self, task: &Task) -> bool {
        // The task of a service without published ports never reports on them.
        let publishes = |service: &Service| {
            service
                .spec
                .ports
                .iter()
                .any(|port| port.protocol == Protocol::Tcp)
        };
        self.service(task.service)
            .is_some_and(|service| publishes(service))
            && !task.accepts_connections()
            && self.tasks_in(task.service, task.slot).any(|other| {
                other.created < task.created
                    && other.accepts_connections()
                    && self.serving(other) == Serving::Yes
                    && has_networks_of(other, task)
            })
    }
}
