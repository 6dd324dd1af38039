//! The node's gauge metrics, read at scrape time.

use std::collections::BTreeMap;

use skep_manager::plan::{service_summary, standby, volumes};
use skep_manager::routes::{certificates, served};
use skep_manager::state::{Job, State};
use skep_proto::host_problem::HostProblem;
use skep_proto::node::NodeState;
use skep_proto::service::Service;
use skep_proto::time::WallTime;
use skep_worker::Owner;

use super::state::{Node, Phase};

/// Receives a gauge's name, help text and samples (labels and value).
pub type GaugeSink<'a> = dyn FnMut(&str, &str, Vec<(Vec<(&'static str, String)>, i64)>) + Send + 'a;

fn number(count: impl TryInto<i64>) -> i64 {
    count.try_into().unwrap_or(i64::MAX)
}

fn unlabelled(count: impl TryInto<i64>) -> Vec<(Vec<(&'static str, String)>, i64)> {
    vec![(Vec::new(), number(count))]
}

/// Counts equal items, and returns one sample per distinct item with the item as the value of `label`.
fn counted<T: ToString>(
    label: &'static str,
    items: impl IntoIterator<Item = T>,
) -> Vec<(Vec<(&'static str, String)>, i64)> {
    let mut counts: BTreeMap<String, i64> = BTreeMap::new();
    for item in items {
        *counts.entry(item.to_string()).or_default() += 1;
    }
    counts
        .into_iter()
        .map(|(word, count)| (vec![(label, word)], count))
        .collect()
}

impl Node {
    /// Passes every gauge to `take`.
    pub async fn read_gauges(&self, take: &mut GaugeSink<'_>) {
        let images = self.store.images();
        take(
            "images",
            "Images in this node's store",
            unlabelled(images.len()),
        );
        let bytes: u64 = images.iter().map(|image| image.size).sum();
        take(
            "image_bytes",
            "Size of the images in this node's store",
            unlabelled(bytes),
        );
        let problems = self.problems.borrow().clone();
        let problems = HostProblem::ALL.iter().map(|kind| {
            let labels = vec![("problem", kind.name().to_owned())];
            (labels, i64::from(problems.contains_key(kind)))
        });
        let help = "1 while this machine has the problem";
        take("host_problem", help, problems.collect());
        let phase = self.phase.lock().await;
        let Some(worker) = phase.worker() else {
            take(
                "in_cluster",
                "1 while this node is in a cluster",
                unlabelled(0),
            );
            return;
        };
        take(
            "in_cluster",
            "1 while this node is in a cluster",
            unlabelled(1),
        );
        take(
            "locked",
            "1 while this node is a manager that waits for the unlock key",
            unlabelled(i64::from(matches!(&*phase, Phase::Locked(_)))),
        );
        let connected = i64::from(worker.connected().borrow().is_some());
        take(
            "session_open",
            "1 while this node's session with a manager is open",
            unlabelled(connected),
        );
        let containers = worker.containers();
        if let Ok(counts) =
            skep_runtime::blocking::spawn(move || containers.counts(Some(Owner::Task))).await
        {
            let of = |word: &str, count: u32| (vec![("state", word.to_owned())], number(count));
            let lines = vec![
                of("running", counts.running),
                of("paused", counts.paused),
                of("exited", counts.stopped),
            ];
            take("containers", "Containers of this node by state", lines);
        }
        if let Phase::Active(active) = &*phase
            && let Some(manager) = &active.manager
        {
            manager_gauges(manager, take);
            problem_gauge(manager, take);
            service_gauges(&manager.state(), take);
            certificate_gauges(&manager.state(), take);
            backup_gauges(&manager.state(), take);
            standby_gauges(&manager.state(), take);
        }
    }
}

fn problem_gauge(manager: &skep_manager::Manager, take: &mut GaugeSink<'_>) {
    // Two nodes may have one name, and a scrape with two equal series is refused.
    let mut counts = BTreeMap::new();
    for problem in manager.problems() {
        let labels = vec![
            ("problem", problem.name),
            ("severity", problem.severity.to_owned()),
            ("object_type", problem.object_type),
            // The encoder does not escape a label, and a node chooses its own name.
            ("object", problem.object.replace(['"', '\\'], "_")),
        ];
        *counts.entry(labels).or_default() += 1;
    }
    let help = "1 for each problem that skep status lists; reported by the leader";
    take("problem", help, counts.into_iter().collect());
}

fn certificate_gauges(state: &State, take: &mut GaugeSink<'_>) {
    let hosts = certificates::wanted(state, &served(state)).into_keys();
    let samples = hosts.map(|host| {
        let issued = state.certificate(&host).and_then(|it| it.issued.as_ref());
        let seconds = issued.map_or(0, |it| it.not_after.unix_millis() / 1000);
        (vec![("host", host)], number(seconds))
    });
    take(
        "route_certificate_expiry_timestamp_seconds",
        "When the certificate of the host expires; 0 if there is none",
        samples.collect(),
    );
}

fn manager_gauges(manager: &skep_manager::Manager, take: &mut GaugeSink<'_>) {
    let (state, reading) = (manager.state(), manager.stats());
    take("raft_term", "Raft term", unlabelled(reading.term));
    take(
        "raft_leader",
        "1 while this manager is the Raft leader",
        unlabelled(i64::from(reading.leads)),
    );
    take(
        "raft_leader_known",
        "1 while this manager knows the Raft leader",
        unlabelled(i64::from(reading.leader_known)),
    );
    take(
        "raft_applied_index",
        "Index of the last Raft log entry applied on this manager",
        unlabelled(state.applied()),
    );
    take(
        "sessions",
        "Open worker sessions on this manager while it is the leader",
        unlabelled(reading.sessions),
    );
    let word = |state| match state {
        NodeState::Up => "ready",
        NodeState::Down => "down",
        NodeState::Unknown => "unknown",
    };
    let managers = state.managers().map(|it| word(it.status.state));
    take("managers", "Managers by state", counted("state", managers));
    let nodes = state.nodes().map(|it| word(it.status.state));
    take("nodes", "Nodes by state", counted("state", nodes));
    take("services", "Services", unlabelled(state.services().count()));
    take("networks", "Networks", unlabelled(state.networks().count()));
    let tasks = state.tasks_unordered().map(|task| task.status.state);
    take("tasks", "Tasks by observed state", counted("state", tasks));
    take(
        "events_kept",
        "Events retained in the event history",
        unlabelled(state.events_after((0, 0)).count()),
    );
}

fn service_gauges(state: &State, take: &mut GaugeSink<'_>) {
    let label = |service: &Service| vec![("service", service.spec.name.clone())];
    let services = state
        .services()
        .filter(|it| it.removed.is_none() && !it.spec.mode.is_job());
    let counts = services.map(|it| {
        let summary = service_summary(state, it);
        (
            (label(it), number(summary.running)),
            (label(it), number(summary.desired)),
        )
    });
    let (running, desired) = counts.unzip();
    take(
        "service_running_tasks",
        "Tasks of the service that run",
        running,
    );
    take(
        "service_desired_tasks",
        "Tasks of the service that should run",
        desired,
    );
    let waiting = unlabelled(volumes::waiting_tasks(state));
    take(
        "tasks_waiting_for_volume",
        "Pending tasks that wait for a volume",
        waiting,
    );
    let times = |of: fn(&Job) -> Option<WallTime>| {
        let jobs = state.jobs();
        jobs.filter_map(|(it, job)| Some((label(it), number(of(job)?.unix_millis() / 1000))))
            .collect()
    };
    take(
        "job_last_success_timestamp_seconds",
        "When the last successful run of the scheduled job ended; 0 if there is none",
        times(|it| Some(it.last_success.unwrap_or_default())),
    );
    take(
        "job_next_run_timestamp_seconds",
        "When the scheduled job runs next; absent while it is suspended",
        times(|it| it.next),
    );
}

fn standby_gauges(state: &State, take: &mut GaugeSink<'_>) {
    let samples = standby::capture_times(state).map(|(volume, node, time)| {
        let seconds = time.unwrap_or_default().unix_millis() / 1000;
        (
            vec![("volume", volume.to_owned()), ("standby_node", node)],
            number(seconds),
        )
    });
    take(
        "standby_capture_timestamp_seconds",
        "The standby copy of the volume has all writes before this time; 0 until its first refresh has ended",
        samples.collect(),
    );
}

fn backup_gauges(state: &State, take: &mut GaugeSink<'_>) {
    let samples = state.last_backups().map(|(service, time)| {
        let seconds = time.unwrap_or_default().unix_millis() / 1000;
        (vec![("service", service.to_owned())], number(seconds))
    });
    take(
        "backup_last_success_timestamp_seconds",
        "When the last successful backup of the service started, or that of the cluster's state; 0 if there is none",
        samples.collect(),
    );
}
