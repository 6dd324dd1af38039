//! The JSON that the page's script reads. Times are Unix milliseconds.

use std::collections::BTreeMap;

use serde::Serialize;

/// The response of `api/status`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ClusterStatus {
    pub has_quorum: bool,
    pub manager: String,
    pub problems: Vec<Problem>,
    pub releases: Vec<OpenRelease>,
    /// It changes with the backups.
    pub backups_version: u64,
}

/// A deploy, rollback or removal of a stack that has not ended.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct OpenRelease {
    pub stack: String,
    pub number: u64,
    pub phase: String,
    pub by: String,
    pub since: u64,
    pub waits_for: String,
}

/// A problem as `skep status` lists it.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Problem {
    pub name: String,
    pub severity: String,
    pub object_type: String,
    pub object_id: String,
    pub object: String,
    pub since: u64,
    pub cause: String,
    pub advice: String,
    pub command: String,
    /// The position of its cause in the list.
    pub caused_by: Option<u32>,
}

/// The response of `api/overview`.
#[derive(Serialize)]
pub struct Overview {
    pub nodes: Vec<Node>,
    pub services: Vec<Service>,
    pub tasks: Vec<LiveTask>,
}

/// A task that has not stopped, with the IDs of its service and node.
#[derive(Serialize)]
pub struct LiveTask {
    pub service: String,
    pub slot: String,
    pub node: Option<String>,
    pub state: String,
}

/// A node with its capacity.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Node {
    pub id: String,
    pub name: String,
    pub address: String,
    pub role: String,
    pub state: String,
    pub availability: String,
    pub problem: String,
    pub labels: BTreeMap<String, String>,
    pub nano_cpus: u64,
    pub memory: u64,
    pub release: String,
    pub platform: String,
}

/// A service in a list.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Service {
    pub id: String,
    pub name: String,
    pub mode: String,
    pub image: String,
    pub running: u32,
    pub desired: u32,
    /// The tasks of a job without a schedule that have succeeded.
    pub completed: Option<u32>,
    pub stack: Option<String>,
    /// The name of its worst problem, or a word such as `running`. Only in the overview.
    pub status: Option<String>,
    pub update: Option<String>,
    pub ports: Vec<String>,
    pub more_ports: usize,
}

/// What the containers of a node or a service use.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Usage {
    pub cpu_percent: f64,
    pub memory: u64,
}

/// The response of `api/services/ID`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ServiceDetails {
    pub service: Service,
    pub labels: BTreeMap<String, String>,
    pub resources: Vec<(&'static str, String)>,
    pub mounts: Vec<Mount>,
    pub rollout: Option<Rollout>,
    pub revisions: Vec<Revision>,
    pub tasks: Vec<Task>,
    pub more_tasks: usize,
    pub pending: Vec<Pending>,
    /// Only for a scheduled job.
    pub runs: Option<Vec<Run>>,
}

/// A run of a scheduled job.
#[derive(Serialize)]
pub struct Run {
    pub number: u64,
    pub started: u64,
    pub ended: Option<u64>,
    pub result: String,
    pub message: String,
}

/// An update from one revision to another.
#[derive(Serialize)]
pub struct Rollout {
    pub state: String,
    pub message: String,
    pub from: u64,
    pub to: u64,
    pub updated: usize,
}

/// An entry of a service's history.
#[derive(Serialize)]
pub struct Revision {
    pub number: u64,
    /// From the revision before it in the history.
    pub changes: Vec<String>,
    pub at: u64,
    pub by: String,
    pub reason: String,
    pub image: String,
    pub mode: String,
}

/// A task of one service.
#[derive(Serialize)]
pub struct Task {
    pub slot: String,
    pub node: String,
    pub revision: u64,
    pub at: u64,
    pub desired: String,
    pub state: String,
    pub message: String,
}

/// Why a task has no node, and what would give it one.
#[derive(Serialize)]
pub struct Pending {
    pub slot: String,
    pub reason: String,
    pub changes: Vec<String>,
}

/// The response of `api/services/ID/logs`.
#[derive(Serialize, Default)]
pub struct Logs {
    pub lines: Vec<LogLine>,
    pub notices: Vec<String>,
}

/// A line with the task and node that it came from.
#[derive(Serialize)]
pub struct LogLine {
    pub at: u64,
    pub source: Option<String>,
    pub text: String,
}

/// An item of `api/drills`.
#[derive(Serialize)]
pub struct Drill {
    pub at: u64,
    pub kind: String,
    pub target: String,
    pub by: String,
    pub verdict: String,
    pub report: Option<String>,
}

/// The response of `api/routes`.
#[derive(Serialize)]
pub struct Routes {
    pub routes: Vec<Route>,
    pub warnings: Vec<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Route {
    pub url: String,
    pub service: String,
    pub service_id: String,
    pub is_redirect: bool,
    pub backends: Vec<String>,
    pub records: String,
    pub issuer: String,
    pub expires: Option<u64>,
    pub message: String,
}

/// An item of `api/jobs`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Job {
    pub id: String,
    pub name: String,
    pub schedule: String,
    pub suspended: bool,
    pub status: Option<String>,
    pub last_success: Option<u64>,
    pub next_run: Option<u64>,
}

/// The response of `api/volumes`.
#[derive(Serialize)]
pub struct Volumes {
    pub copies: Vec<VolumeCopy>,
    pub waiting: Vec<VolumeWait>,
}

/// A named volume on one node.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct VolumeCopy {
    pub name: String,
    pub node: String,
    pub node_down: bool,
    pub status: String,
    pub users: Vec<String>,
    pub in_use: bool,
    /// Of a standby copy, the time of its data.
    pub last_use: Option<u64>,
}

/// A task that waits for a volume.
#[derive(Serialize)]
pub struct VolumeWait {
    pub name: String,
    pub volume: String,
    pub reason: String,
}

/// An item of `api/events`.
#[derive(Serialize)]
pub struct Event {
    pub at: u64,
    pub r#type: String,
    pub action: String,
    pub by: String,
    pub attributes: BTreeMap<String, String>,
}

/// A mount of a service, without its options.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Mount {
    pub target: String,
    pub source: String,
    pub read_only: bool,
    pub in_backups: bool,
}

/// The response of `api/services/ID/day`, `api/nodes/ID/hour` and so on.
#[derive(Serialize)]
pub struct History {
    pub step: u64,
    pub points: Vec<Point>,
    pub deploys: Vec<Deploy>,
    pub machine: Option<Machine>,
    pub notices: Vec<String>,
}

/// The averages of one step. Requests and errors are per second.
#[derive(Serialize)]
pub struct Point {
    pub at: u64,
    pub cpus: f32,
    pub memory: f32,
    pub requests: f32,
    pub errors: f32,
}

#[derive(Serialize)]
pub struct Deploy {
    pub at: u64,
    pub label: String,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Machine {
    pub load: Vec<f32>,
    pub memory_used: u64,
    pub memory_total: u64,
    pub disk_used: u64,
    pub disk_total: u64,
}

/// The response of `api/backups` and `api/services/ID/backups`.
#[derive(Serialize, Default)]
pub struct Backups {
    pub schedule: Option<String>,
    /// Newest first.
    pub all: Vec<Backup>,
    pub notice: Option<String>,
}

#[derive(Serialize)]
pub struct Backup {
    pub id: String,
    pub at: u64,
    pub service: String,
    pub node: String,
    pub bytes: u64,
    /// When a drill has restored it.
    pub proven: Option<u64>,
}
