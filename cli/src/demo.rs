//! `skep demo`: shows a working cluster on this machine in under a minute.
//!
//! It runs ordinary commands on the nodes of a lab, prints their output, and calls the service as a client would. It
//! uses nothing that is not visible to a user.

pub mod client;
mod interrupt;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use serde::Deserialize;
use skep_lab::{Lab, LabError, LabOptions, LabStatus, OUTSIDE, Power, Roots};

use crate::lab::{form, skep};
use crate::output;

/// Name of the demo's lab.
const NAME: &str = "demo";
const NODES: usize = 3;
const REPLICAS: usize = 3;
const SERVICE: &str = "web";
const NETWORK: &str = "front";
const IMAGE: &str = "skep/hello";
const PUBLISHED: u16 = 8080;
const TARGET: u16 = 80;
/// The node that is killed, and the node that runs the commands.
const VICTIM: &str = "node-3";
const FIRST: &str = "node-1";
/// Replacement tasks run within 4 s by default; a loaded machine may need longer.
const REPLACE_TIMEOUT: Duration = Duration::from_secs(60);
/// Rules and endpoints take a moment to reach every node.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of requests sent to show that more than one task responds.
const REQUESTS: usize = 9;

/// One task, as `service ps --format array` shows it.
#[derive(Deserialize, Debug)]
struct Task {
    id: String,
    name: String,
    node: String,
    desired: String,
    state: String,
    pid: Option<u32>,
}

impl Task {
    fn runs(&self) -> bool {
        self.state.eq_ignore_ascii_case("running") && self.desired.eq_ignore_ascii_case("running")
    }
}

/// The parts of the built-in image's response that the demo shows.
struct HelloResponse {
    /// Short id of the task that responded.
    task: String,
    /// The client address that the task saw.
    client: String,
}

impl HelloResponse {
    fn read(body: &str) -> anyhow::Result<Self> {
        let word = |key: &str| {
            let found = body.lines().find_map(|line| line.strip_prefix(key));
            found.map(|value| value.trim().to_owned())
        };
        let parts = word("hostname:").zip(word("client:"));
        let (task, client) = parts.with_context(|| format!("unexpected response: {body}"))?;
        Ok(Self { task, client })
    }

    /// Returns the task's name and node.
    fn who(&self, tasks: &[Task]) -> String {
        let found = tasks.iter().find(|task| task.id.starts_with(&self.task));
        let known = found.map(|task| format!("{} on {}", task.name, task.node));
        known.unwrap_or_else(|| self.task.clone())
    }
}

/// Runs the demo, and leaves the cluster running if `keep` is set.
///
/// # Errors
/// Fails with the failed step and its cause; the lab is removed.
pub(crate) fn run(keep: bool) -> anyhow::Result<ExitCode> {
    if !nix::unistd::geteuid().is_root() {
        return Err(LabError::NotRoot.into());
    }
    let begin = Instant::now();
    clean()?;
    interrupt::arm(NAME)?;
    step(1, "Create three nodes on this machine")?;
    let lab = Lab::up(&LabOptions::new(NAME, NODES, 0)?)
        .inspect_err(|_| interrupt::park_if_interrupted())?;
    if let Err(error) = show(&lab) {
        interrupt::park_if_interrupted();
        let down = lab.down();
        let error = error.context("the demo failed, and its lab was removed");
        return match down {
            Ok(()) => Err(error),
            Err(down) => Err(error.context(format!("cannot remove the lab: {down}"))),
        };
    }
    if keep {
        next_when_kept(&lab)?;
    } else {
        lab.down()?;
        narrate("\nThe nodes have been removed. Next steps:\n")?;
        narrate("    skep demo --keep                 run it again and keep the cluster")?;
        narrate("    skep lab up                      start a test cluster of three managers")?;
        narrate(
            "    skep daemon                      run this machine as a node (then: skep swarm init)",
        )?;
        narrate(&format!("\n{}", where_skep_is()))?;
    }
    let seconds = begin.elapsed().as_secs_f64();
    narrate(&format!("\nThe demo took {seconds:.1} s."))?;
    Ok(ExitCode::SUCCESS)
}

/// Returns a hint with the path of this binary, since a build directory is not in the user's `PATH`.
fn where_skep_is() -> String {
    let path = std::env::current_exe().unwrap_or_else(|_| "skep".into());
    format!("(skep is {})", path.display())
}

/// Removes the lab of an earlier demo that was interrupted or lost in a reboot. A kept lab is an error.
fn clean() -> anyhow::Result<()> {
    let left: Option<LabStatus> = Lab::ls()?.into_iter().find(|lab| lab.name == NAME);
    match left {
        Some(lab) if lab.whole && lab.nodes.iter().any(|node| node.power == Power::On) => {
            Err(LabError::AlreadyUp { name: NAME.into() }.into())
        }
        _ => match Lab::down_in(&Roots::default(), NAME) {
            Ok(()) | Err(LabError::NoLab { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        },
    }
}

fn show(lab: &Lab) -> anyhow::Result<()> {
    step(2, "Form a cluster of three managers")?;
    // A closed stdout is reported by the next line printed.
    form(lab, |text| drop(narrate(&format!("    {text}"))))?;
    typed(lab, &["node", "ls"])?;

    step(
        3,
        "Create a service with three replicas, an overlay network and a published port",
    )?;
    typed(lab, &["network", "create", NETWORK])?;
    let (replicas, port) = (REPLICAS.to_string(), format!("{PUBLISHED}:{TARGET}"));
    let create = [
        "service",
        "create",
        "--detach",
        "--name",
        SERVICE,
        "--replicas",
        &replicas,
    ];
    let create = [
        &create[..],
        &["--network", NETWORK, "--publish", &port, IMAGE],
    ]
    .concat();
    let began = Instant::now();
    typed(lab, &create)?;
    // If they do not start, `rollout status` says why.
    let all_run = eventually(|| {
        let running = tasks(lab)?.iter().filter(|task| task.runs()).count();
        anyhow::ensure!(running == REPLICAS, "{running} replicas run");
        Ok(began.elapsed())
    });
    typed(lab, &["rollout", "status", SERVICE])?;
    let seconds = all_run.unwrap_or_else(|_| began.elapsed()).as_secs_f64();
    narrate(&format!(
        "    ({REPLICAS} replicas running after {seconds:.2} s)"
    ))?;
    typed(lab, &["service", "ps", SERVICE])?;

    step(
        4,
        "Call the service by name: requests are balanced over its tasks",
    )?;
    inside(lab)?;
    step(
        5,
        "Call the published port: every node serves it and preserves the client address",
    )?;
    call_from_outside(lab, &addresses(lab)?)?;
    step(6, "Kill a node")?;
    lose_a_node(lab)
}

fn inside(lab: &Lab) -> anyhow::Result<()> {
    let tasks = tasks(lab)?;
    let task = tasks.iter().find(|task| task.runs() && task.pid.is_some());
    let task = task.context("no task of the service is running")?;
    let pid = task.pid.context("the task has no process")?;
    let address = eventually(|| lab.in_network_of(&task.node, pid, || client::resolve(SERVICE))?)
        .with_context(|| format!("cannot resolve {SERVICE} in {}", task.name))?;
    narrate(&format!(
        "    in {} on {}, the name {SERVICE} resolves to {address}; {REQUESTS} requests:",
        task.name, task.node
    ))?;
    let mut seen = BTreeMap::<String, usize>::new();
    for _ in 0..REQUESTS {
        let url = SocketAddr::from((address, TARGET));
        let body = eventually(|| lab.in_network_of(&task.node, pid, || client::get(url))?)
            .with_context(|| format!("cannot call {SERVICE} at {url} from {}", task.name))?;
        *seen
            .entry(HelloResponse::read(&body)?.who(&tasks))
            .or_default() += 1;
    }
    seen.iter()
        .try_for_each(|(who, count)| narrate(&format!("        {count} × {who} answered")))
}

/// Calls the published port of these nodes from the client machine outside the cluster.
fn call_from_outside(lab: &Lab, nodes: &[(String, Ipv4Addr)]) -> anyhow::Result<()> {
    let (tasks, client) = (tasks(lab)?, lab.address(OUTSIDE)?.to_string());
    narrate(&format!("    requests from {client}, outside the cluster:"))?;
    for (name, address) in nodes {
        let url = SocketAddr::from((*address, PUBLISHED));
        let body =
            eventually(|| lab.in_network(OUTSIDE, || client::get(url))?).with_context(|| {
                format!("cannot call port {PUBLISHED} of {name} from outside the cluster")
            })?;
        let response = HelloResponse::read(&body)?;
        let (who, saw) = (response.who(&tasks), &response.client);
        if *saw != client {
            bail!(
                "{who} answered a request from {client} to {name}, but saw the client address {saw}"
            );
        }
        narrate(&format!(
            "        http://{url} ({name}): {who} answered and saw the client {saw}"
        ))?;
    }
    Ok(())
}

fn lose_a_node(lab: &Lab) -> anyhow::Result<()> {
    let lost = tasks(lab)?
        .iter()
        .filter(|task| task.runs() && task.node == VICTIM)
        .count();
    narrate(&format!(
        "    $ skep lab kill {VICTIM}      ({lost} of {REPLICAS} tasks run there)"
    ))?;
    lab.kill(VICTIM)?;
    let began = Instant::now();
    while began.elapsed() < REPLACE_TIMEOUT {
        // The manager may briefly have no leader.
        let found = tasks(lab).unwrap_or_default();
        let elsewhere = found
            .iter()
            .filter(|task| task.runs() && task.node != VICTIM)
            .count();
        if elsewhere == REPLICAS {
            let seconds = began.elapsed().as_secs_f64();
            narrate(&format!(
                "    {REPLICAS} of {REPLICAS} run elsewhere {seconds:.1} s after the failure"
            ))?;
            typed(lab, &["node", "ls"])?;
            typed(lab, &["service", "ps", SERVICE])?;
            let left: Vec<_> = addresses(lab)?
                .into_iter()
                .filter(|(name, _)| name != VICTIM)
                .collect();
            return call_from_outside(lab, &left);
        }
        crate::lab::pause();
    }
    bail!(
        "the tasks of {VICTIM} do not run elsewhere after {} s",
        REPLACE_TIMEOUT.as_secs()
    )
}

fn next_when_kept(lab: &Lab) -> anyhow::Result<()> {
    let address = lab.address(FIRST)?;
    narrate("\nThe cluster is running. Next steps:\n")?;
    narrate(&format!(
        "    skep -H unix://{} dashboard   watch it in a browser",
        lab.socket(FIRST)?.display()
    ))?;
    narrate(&format!(
        "    skep lab start {VICTIM}                              restart the killed node"
    ))?;
    narrate(&format!(
        "    skep lab exec {FIRST} -- skep service scale {SERVICE}=10"
    ))?;
    narrate(&format!(
        "    skep lab exec {FIRST} -- skep service ps {SERVICE}"
    ))?;
    narrate(&format!(
        "    skep lab exec outside -- curl -s http://{address}:{PUBLISHED}   (needs curl)"
    ))?;
    narrate(
        "    skep lab cut node-2                                partition a node; lab heal undoes it",
    )?;
    narrate(&format!(
        "    skep lab down --name {NAME}                          remove the cluster\n\n{}",
        where_skep_is()
    ))
}

/// Prints a command, runs it on the first node, and prints its output.
fn typed(lab: &Lab, args: &[&str]) -> anyhow::Result<()> {
    narrate(&format!("    $ skep {}", args.join(" ")))?;
    let text = skep(lab, FIRST, args)?;
    text.trim_end()
        .lines()
        .try_for_each(|line| narrate(&format!("    {line}")))
}

fn tasks(lab: &Lab) -> anyhow::Result<Vec<Task>> {
    let text = skep(lab, FIRST, &["service", "ps", SERVICE, "--format", "array"])?;
    serde_json::from_str(&text).context("cannot parse the task list")
}

fn addresses(lab: &Lab) -> anyhow::Result<Vec<(String, Ipv4Addr)>> {
    let nodes = lab.nodes()?.into_iter().filter(|node| node.role.is_some());
    Ok(nodes.map(|node| (node.name, node.address)).collect())
}

/// Retries until `attempt` succeeds or the timeout expires, then returns the last result.
fn eventually<T>(mut attempt: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let end = Instant::now() + RESPONSE_TIMEOUT;
    loop {
        match attempt() {
            Err(_) if Instant::now() < end => crate::lab::pause(),
            ended => return ended,
        }
    }
}

fn step(number: u8, title: &str) -> anyhow::Result<()> {
    narrate(&format!("\n[{number}/6] {title}"))
}

fn narrate(text: &str) -> anyhow::Result<()> {
    Ok(output::line(text)?)
}
