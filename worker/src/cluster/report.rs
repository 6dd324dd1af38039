//! This node's status reports, kept until managers have committed them.
//!
//! Only the latest status of each task is kept, so a slow manager causes no backlog. One report is in flight at a time;
//! changes in the meantime go into the next.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::{Mutex, MutexGuard};
use skep_proto::assignment::{Report, TaskData};
use skep_proto::firewall::Firewall;
use skep_proto::host_problem::{HostProblem, HostProblems};
use skep_proto::ids::{NetworkId, TaskId};
use skep_proto::image::Digest;
use skep_proto::network::{NetworkHealth, WireguardKey};
use skep_proto::spec::Protocol;
use skep_proto::task::{TaskCondition, TaskStatus};
use skep_runtime::cgroup::MemoryPressure;
use tokio::sync::Notify;

/// Maximum number of task statuses per report.
const MAX_TASKS: usize = 1000;

/// Holds updates until a session sends them.
#[derive(Debug, Default)]
pub struct Outbox {
    inner: Mutex<Inner>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct Inner {
    tasks: Tracked<TaskId, TaskStatus>,
    /// Sent with the statuses, which change with them.
    conditions: BTreeMap<TaskId, TaskCondition>,
    data: Tracked<TaskId, TaskData>,
    networks: Tracked<NetworkId, u64>,
    images: Vec<Digest>,
    images_sent: Option<Vec<Digest>>,
    /// `None` until the volumes have been listed.
    volumes: Option<Vec<String>>,
    volumes_sent: Option<Vec<String>>,
    /// The engine labels with those of volume plugins; `None` until the plugins have been probed.
    labels: Option<BTreeMap<String, String>>,
    taken_ports: Vec<(Protocol, u16)>,
    taken_sent: Vec<(Protocol, u16)>,
    firewall: Firewall,
    firewall_sent: Firewall,
    /// `None` until the network has been checked.
    health: Option<NetworkHealth>,
    health_sent: Option<NetworkHealth>,
    /// Sent with every heartbeat: reports wait while an assignment is being saved.
    disk_fault: String,
    has_slow_disk: bool,
    memory_pressure: Option<MemoryPressure>,
    /// `None` until they have changed since the worker started.
    problems: Option<HostProblems>,
    in_flight: Option<Report>,
}

/// The current values, and those that managers have committed.
#[derive(Debug)]
struct Tracked<K, V> {
    now: BTreeMap<K, V>,
    sent: BTreeMap<K, V>,
    /// The keys whose current value is not the committed one.
    differing: BTreeSet<K>,
}

impl<K, V> Default for Tracked<K, V> {
    fn default() -> Self {
        Self {
            now: BTreeMap::new(),
            sent: BTreeMap::new(),
            differing: BTreeSet::new(),
        }
    }
}

impl<K: Ord + Copy, V: PartialEq + Clone> Tracked<K, V> {
    fn compare(&mut self, key: K) {
        if self.now.get(&key) == self.sent.get(&key) {
            self.differing.remove(&key);
        } else {
            self.differing.insert(key);
        }
    }

    fn set(&mut self, key: K, value: V) {
        self.now.insert(key, value);
        self.compare(key);
    }

    fn remove(&mut self, key: K) {
        self.now.remove(&key);
        self.sent.remove(&key);
        self.differing.remove(&key);
    }

    fn send_again(&mut self) {
        self.sent.clear();
        self.differing = self.now.keys().copied().collect();
    }

    fn unsent(&self, bound: usize) -> Vec<(K, V)> {
        let keys = self.differing.iter().take(bound);
        keys.filter_map(|key| Some((*key, self.now.get(key)?.clone())))
            .collect()
    }

    fn committed(&mut self, report: Vec<(K, V)>) {
        for (key, value) in report {
            if self.now.contains_key(&key) {
                self.sent.insert(key, value);
                self.compare(key);
            }
        }
    }
}

impl Outbox {
    pub(crate) fn set_memory_pressure(&self, pressure: Option<MemoryPressure>) {
        self.inner.lock().memory_pressure = pressure;
    }

    pub(crate) fn memory_pressure(&self) -> Option<MemoryPressure> {
        self.inner.lock().memory_pressure.clone()
    }

    pub(crate) fn set_slow_disk(&self, is_slow: bool) {
        self.inner.lock().has_slow_disk = is_slow;
    }

    pub(crate) fn has_slow_disk(&self) -> bool {
        self.inner.lock().has_slow_disk
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }

    /// Sets the status of a task.
    pub fn task(&self, task: TaskId, status: TaskStatus) {
        self.inner().tasks.set(task, status.shortened());
        self.changed.notify_one();
    }

    pub(crate) fn task_with(&self, task: TaskId, mut status: TaskStatus, condition: TaskCondition) {
        // Only a new status is reported, and Docker's clients expect the usual message of a healthy task.
        if condition.has_listened && !status.state.ended() {
            status.at = skep_proto::time::WallTime::from_unix_millis(
                status.at.unix_millis().saturating_add(1),
            );
        }
        self.inner().conditions.insert(task, condition);
        self.task(task, status);
    }

    /// Changes what is reported about the mounts of a task.
    pub(crate) fn edit_data(&self, task: TaskId, edit: impl FnOnce(&mut TaskData)) {
        let mut inner = self.inner();
        edit(inner.data.now.entry(task).or_default());
        inner.data.compare(task);
        drop(inner);
        self.changed.notify_one();
    }

    pub(crate) fn condition_of(&self, task: TaskId) -> TaskCondition {
        self.inner()
            .conditions
            .get(&task)
            .copied()
            .unwrap_or_default()
    }

    /// Forgets a task that managers no longer track.
    pub fn forget(&self, task: TaskId) {
        let mut inner = self.inner();
        inner.conditions.remove(&task);
        inner.tasks.remove(task);
        inner.data.remove(task);
    }

    pub(crate) fn status_of(&self, task: TaskId) -> Option<TaskStatus> {
        self.inner().tasks.now.get(&task).cloned()
    }

    /// Returns the tasks whose status matches.
    pub(crate) fn tasks_where(&self, matches: fn(&TaskStatus) -> bool) -> Vec<TaskId> {
        let inner = self.inner();
        let tasks = inner.tasks.now.iter().filter(|(_, status)| matches(status));
        tasks.map(|(task, _)| *task).collect()
    }

    /// Returns whether managers have yet to commit the status of a task.
    pub(crate) fn has_uncommitted_tasks(&self) -> bool {
        !self.inner().tasks.differing.is_empty()
    }

    /// Sets the revisions of all programmed networks.
    pub fn networks(&self, revisions: impl IntoIterator<Item = (NetworkId, u64)>) {
        let now: BTreeMap<_, _> = revisions.into_iter().collect();
        let mut inner = self.inner();
        let known = Vec::from_iter(inner.networks.now.keys().copied());
        for gone in known.into_iter().filter(|id| !now.contains_key(id)) {
            inner.networks.remove(gone);
        }
        for (network, revision) in now {
            inner.networks.set(network, revision);
        }
        drop(inner);
        self.changed.notify_one();
    }

    /// Sets the manifest digests of the complete images.
    pub fn images(&self, images: Vec<Digest>) {
        self.inner().images = images;
        self.changed.notify_one();
    }

    /// Whether the managers have stored a list of volumes from this daemon.
    pub(crate) fn has_reported_volumes(&self) -> bool {
        self.inner().volumes_sent.is_some()
    }

    /// Sets the names of this node's volumes.
    pub fn volumes(&self, volumes: Vec<String>) {
        self.inner().volumes = Some(volumes);
        self.changed.notify_one();
    }

    /// Sets this node's engine labels, which name its volume plugins.
    pub(crate) fn set_labels(&self, labels: BTreeMap<String, String>) {
        self.inner().labels = Some(labels);
    }

    /// Returns the engine labels to report: the `configured` ones with this node's plugins and problems.
    pub(crate) fn labels(&self, configured: &BTreeMap<String, String>) -> BTreeMap<String, String> {
        let inner = self.inner();
        let labels = inner.labels.as_ref().unwrap_or(configured);
        let problems = inner.problems.as_ref();
        problems.map_or_else(|| labels.clone(), |it| HostProblem::written(labels, it))
    }

    /// Sets the ports that this node's firewall closes.
    pub(crate) fn set_firewall(&self, filter: Firewall) {
        if std::mem::replace(&mut self.inner().firewall, filter.clone()) != filter {
            self.changed.notify_one();
        }
    }

    /// Sets the published ports that another program on this node is using.
    pub fn taken_ports(&self, ports: Vec<(Protocol, u16)>) {
        self.inner().taken_ports = ports;
        self.changed.notify_one();
    }

    /// Sets the state of this node's network stack.
    pub(crate) fn network_health(&self, health: &NetworkHealth) {
        if self.inner().health.replace(health.clone()).as_ref() != Some(health) {
            self.changed.notify_one();
        }
    }

    /// Sets this node's WireGuard keys ahead of the next check of its network stack.
    pub(crate) fn wireguard_keys(&self, keys: Vec<WireguardKey>) {
        if let Some(health) = &mut self.inner().health {
            health.keys = keys;
        }
        self.changed.notify_one();
    }

    /// Sets why this node cannot write to its disk; empty if it can. Returns whether that is a change.
    pub(crate) fn set_disk_fault(&self, fault: &str) -> bool {
        std::mem::replace(&mut self.inner().disk_fault, fault.to_owned()) != fault
    }

    /// Returns why this node cannot write to its disk; empty if it can.
    pub(crate) fn disk_fault(&self) -> String {
        self.inner().disk_fault.clone()
    }

    /// Sets the problems of this node's machine.
    pub(crate) fn set_problems(&self, problems: HostProblems) {
        self.inner().problems = Some(problems);
    }

    /// Starts a new session whose `Hello` lists these images. The report in flight may not have been committed, and
    /// state that lived only in the leader's memory must be sent again.
    pub fn begin(&self, images: Vec<Digest>) {
        let mut inner = self.inner();
        inner.in_flight = None;
        inner.networks.send_again();
        inner.images = images.clone();
        inner.images_sent = Some(images);
        inner.taken_sent.clear();
        inner.firewall_sent = Firewall::default();
        inner.health_sent = None;
        drop(inner);
        self.changed.notify_one();
    }

    /// Resends everything after the cluster was restored to an earlier state, such as a backup. Later commits are lost
    /// there, so a finished task would otherwise count as running forever.
    pub(crate) fn tell_anew(&self) {
        let mut inner = self.inner();
        inner.tasks.send_again();
        inner.data.send_again();
        inner.volumes_sent = None;
        drop(inner);
        self.changed.notify_one();
    }

    /// Returns the next report, unless one is in flight or nothing has changed.
    pub fn next(&self) -> Option<Report> {
        let mut inner = self.inner();
        if inner.in_flight.is_some() {
            return None;
        }
        let images =
            (inner.images_sent.as_ref() != Some(&inner.images)).then(|| inner.images.clone());
        let taken_ports =
            (inner.taken_sent != inner.taken_ports).then(|| inner.taken_ports.clone());
        // Managers store volumes durably, so committed ones are not resent in each session.
        let volumes = inner.volumes.as_ref();
        let volumes = volumes
            .filter(|now| inner.volumes_sent.as_ref() != Some(*now))
            .cloned();
        let report = Report {
            volumes,
            taken_ports,
            firewall: (inner.firewall != inner.firewall_sent).then(|| inner.firewall.clone()),
            tasks: inner.tasks.unsent(MAX_TASKS),
            data: inner.data.unsent(usize::MAX),
            networks: inner.networks.unsent(usize::MAX),
            images,
            network: inner
                .health
                .as_ref()
                .filter(|_| inner.health != inner.health_sent)
                .cloned(),
        };
        if report == Report::default() {
            return None;
        }
        inner.in_flight = Some(report.clone());
        Some(report)
    }

    /// Marks the report in flight as committed.
    pub fn committed(&self) {
        let mut inner = self.inner();
        if let Some(report) = inner.in_flight.take() {
            inner.tasks.committed(report.tasks);
            inner.data.committed(report.data);
            inner.networks.committed(report.networks);
            if report.images.is_some() {
                inner.images_sent = report.images;
            }
            if report.volumes.is_some() {
                inner.volumes_sent = report.volumes;
            }
            if report.network.is_some() {
                inner.health_sent = report.network;
            }
            if let Some(filter) = report.firewall {
                inner.firewall_sent = filter;
            }
            if let Some(ports) = report.taken_ports {
                inner.taken_sent = ports;
            }
        }
        drop(inner);
        // There may be more updates than fit in one report.
        self.changed.notify_one();
    }

    /// Waits until there may be updates. Cancel-safe.
    pub async fn wait(&self) {
        self.changed.notified().await;
    }
}

#[cfg(test)]
mod tests;
