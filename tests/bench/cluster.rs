//! A lab cluster, and the calls that the benchmarks time.

use std::fmt::Display;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use skep_harness::builders;
use skep_harness::cluster::Cluster;
use skep_harness::in_process::request;
use skep_lab::DaemonStatus;
use skep_proto::channel;
use skep_proto::ids::NetworkId;
use skep_proto::spec::TaskSpec;
use skep_proto::wire;
use skep_proto::wire::control_client::ControlClient;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::start::in_node;

/// Nothing is waited for longer.
const TIMEOUT: Duration = Duration::from_secs(120);

/// A user's calls.
pub type User = ControlClient<Channel>;

/// Names another `skep` for the nodes to run than this program.
pub const PROGRAM: &str = "SKEP_BENCH_PROGRAM";

/// This program, or the one that [`PROGRAM`] names.
pub fn program() -> anyhow::Result<String> {
    let program = match std::env::var_os(PROGRAM) {
        Some(program) => program.into(),
        None => std::env::current_exe()?,
    };
    let program = program.to_str();
    Ok(program
        .context("the program's path is not UTF-8")?
        .to_owned())
}

/// A cluster whose nodes run [`program`].
pub fn up(managers: usize, workers: usize) -> anyhow::Result<Cluster> {
    let program = program()?;
    eprintln!("a lab of {managers} managers and {workers} workers …");
    Ok(Cluster::up(&program, managers, workers))
}

/// Reads a variable that overrides the size of a benchmark.
pub fn size(variable: &'static str) -> anyhow::Result<Option<u32>> {
    let text = std::env::var(variable).ok();
    text.map(|it| it.parse()).transpose().context(variable)
}

/// Waits until the machine is idle, so that the clean-up after one run does not count against the next.
pub fn until_idle() -> anyhow::Result<()> {
    let ticks = || {
        let text = std::fs::read_to_string("/proc/stat")?;
        let all = text.split_whitespace().skip(1).take(8).map(str::parse);
        let all: Vec<u64> = all.collect::<Result<_, _>>()?;
        anyhow::Ok((all[3], all.iter().sum::<u64>()))
    };
    for _ in 0..60 {
        let (idle, total) = ticks()?;
        skep_harness::cluster::pause(Duration::from_secs(1));
        let after = ticks()?;
        if 100 * (after.0 - idle) > 92 * (after.1 - total) {
            return Ok(());
        }
    }
    eprintln!("Warning: the machine is not idle");
    Ok(())
}

/// A connection to the daemon of a node.
pub async fn user(cluster: &Cluster, node: &str) -> anyhow::Result<User> {
    let socket = cluster.lab.socket(node)?;
    Ok(ControlClient::new(channel::connect_unix(&socket).await?))
}

/// The process of a node's daemon, as the node counts.
pub fn daemon(cluster: &Cluster, node: &str) -> anyhow::Result<u32> {
    let nodes = cluster.lab.nodes()?;
    let found = nodes.iter().find(|status| status.name == node);
    let Some(DaemonStatus::Running(pid)) = found.map(|status| &status.daemon) else {
        bail!("the daemon of {node} does not run");
    };
    Ok(*pid)
}

/// A number that the kernel keeps of a process of a node: the field of `/proc/PID/stat` with this number in proc(5),
/// from 4 on.
pub fn stat(cluster: &Cluster, node: &str, pid: impl Display, field: usize) -> anyhow::Result<u64> {
    let path = in_node(cluster, node, &format!("proc/{pid}/stat"))?;
    let text = std::fs::read_to_string(&path).with_context(|| format!("read {path}"))?;
    // The second field is a name in brackets, which may hold anything.
    let behind = text.rsplit_once(')').map(|(_, behind)| behind);
    let number = behind.and_then(|behind| behind.split_whitespace().nth(field.checked_sub(3)?));
    let number = number.with_context(|| format!("{path} has no field {field}"))?;
    Ok(number.parse()?)
}

/// Makes an overlay.
pub async fn network(user: &mut User, name: &str) -> anyhow::Result<NetworkId> {
    let message = wire::CreateNetworkRequest {
        request: request(),
        spec: Some(wire::NetworkSpec::from(&builders::network_spec(name))),
    };
    let response = user.create_network(message).await?.into_inner();
    Ok(wire::id(&response.id, "id")?)
}

/// The command that makes a service of the built-in image, on an overlay or on none.
pub fn creation(
    name: &str,
    replicas: u32,
    network: Option<NetworkId>,
) -> wire::CreateServiceRequest {
    let task = TaskSpec {
        networks: network.map(builders::on).into_iter().collect(),
        ..builders::task_spec()
    };
    let spec = builders::service_spec(name, replicas, task);
    wire::CreateServiceRequest {
        request: request(),
        spec: Some(wire::ServiceSpec::from(&spec)),
        ..Default::default()
    }
}

/// Waits until so many tasks of a service run, looking again and again after `pace`.
pub async fn until_running(
    user: &mut User,
    service: &str,
    replicas: u32,
    pace: Duration,
) -> anyhow::Result<()> {
    let begin = Instant::now();
    let mut seen = 0;
    while begin.elapsed() < TIMEOUT {
        let get = wire::GetRequest {
            reference: service.into(),
            read: None,
        };
        seen = user.get_service(get).await?.into_inner().running;
        if seen == replicas {
            return Ok(());
        }
        tokio::time::sleep(pace).await;
    }
    bail!("{seen} of {replicas} tasks of {service} run after {TIMEOUT:?}")
}

/// Removes a service and waits until nothing of it is left.
pub async fn remove(user: &mut User, service: &str) -> anyhow::Result<()> {
    let message = wire::RemoveServiceRequest {
        request: request(),
        reference: service.into(),
    };
    user.remove_service(message).await?;
    let begin = Instant::now();
    while begin.elapsed() < TIMEOUT {
        let left = user.list_tasks(wire::ListTasksRequest::default()).await?;
        let left = left.into_inner().tasks;
        if left.iter().all(|task| task.service_name != service) {
            return Ok(());
        }
        // Long lists cost CPU time that the removal needs. No node removes 4,000 tasks a second, so this wait ends first.
        let own = left.iter().filter(|task| task.service_name == service);
        let wait = Duration::from_micros(250) * u32::try_from(own.count())?;
        tokio::time::sleep(wait.max(Duration::from_millis(20))).await;
    }
    bail!("tasks of {service} are left after {TIMEOUT:?}")
}

/// Calls again and again while there is no leader, as the command line does.
pub async fn persist<T>(mut call: impl AsyncFnMut() -> Result<T, Status>) -> anyhow::Result<T> {
    let begin = Instant::now();
    loop {
        match call().await {
            Ok(response) => return Ok(response),
            Err(status) if status.code() == Code::Unavailable && begin.elapsed() < TIMEOUT => {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            Err(status) => bail!("{}", status.message()),
        }
    }
}
