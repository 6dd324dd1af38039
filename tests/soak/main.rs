//! Runs updates, crash loops, execs and log followers for half an hour, and checks that the daemons' memory, threads,
//! descriptors and disk use are flat after the warm-up.

mod growth;
#[expect(dead_code, reason = "the daemons start the reports")]
mod heap;
mod usage;

use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant, UNIX_EPOCH};

use prost::Message;
use skep_harness::cluster::Cluster;
use skep_manager::state::EVENTS_KEPT;
use skep_proto::wire::TaskLog;

use growth::Trend;
use usage::{DATA_ROOT, KEPT_LOGS, Memory, Sample, TOLERANCES};

/// Sets another length than 30 minutes.
const MINUTES: &str = "SKEP_SOAK_MINUTES";
/// The pace of an idle machine. A slower one takes longer, because the heaps settle after a number of rounds.
const ROUNDS_PER_MINUTE: usize = 12;
/// Names another `skep` binary, as for the benchmarks. It does not report its heap, so its resident memory is judged.
const PROGRAM: &str = "SKEP_BENCH_PROGRAM";
/// Two managers and a worker.
const NODES: [&str; 3] = ["node-1", "node-2", "node-3"];
/// The number of samples in a run, at equal distances.
const SAMPLES: usize = 24;
/// The rest before a sample. A busy daemon keeps several MiB of free pages, more or fewer with the load of the machine.
/// It returns them after one whole interval of 5 s with little work.
const REST: Duration = Duration::from_secs(11);

/// A command that runs until it is killed, which happens when this is dropped.
struct Client {
    child: Child,
    output: File,
}

impl Client {
    fn start(cluster: &Cluster, node: &str, line: &str) -> Self {
        let program = cluster.lab.program().unwrap();
        let mut argv = vec![program.to_str().unwrap()];
        argv.extend(line.split_whitespace());
        let output = tempfile::tempfile().unwrap();
        let mut command = cluster.lab.command(node, &argv).unwrap();
        command.stdin(Stdio::null());
        let child = command.stdout(output.try_clone().unwrap()).spawn().unwrap();
        Self { child, output }
    }

    /// Waits for more than `seen` bytes and returns their number, so that a client that hangs or has exited fails the test.
    fn await_output(&mut self, cluster: &Cluster, seen: u64) -> u64 {
        let length = || self.output.metadata().unwrap().len();
        cluster.until("a client prints", || length() > seen);
        let length = length();
        assert_eq!(self.child.try_wait().unwrap(), None, "a client has exited");
        length
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// Fills the managers' event buffer, which the rounds alone would take most of the test to do. The tasks stay pending.
fn fill_events(cluster: &Cluster) {
    const REPLICAS: usize = 256;
    // It makes up for the node, which the events of pending tasks lack.
    let label = "x".repeat(48);
    let create = format!(
        "service create -d --name pending --replicas {REPLICAS} --label a={label} \
         --constraint node.labels.absent==true skep/hello"
    );
    // One event for the creation of each task, and one for its removal.
    for _ in 0..EVENTS_KEPT.div_ceil(2 * REPLICAS) {
        cluster.skep_ok(NODES[0], &create);
        cluster.until("the tasks exist", || {
            let tasks = cluster.skep_ok(NODES[0], "service ps -q pending");
            tasks.lines().count() == REPLICAS
        });
        cluster.skep_ok(NODES[0], "service rm pending");
    }
}

/// Gives a node more logs of removed tasks than it keeps. The rounds alone would take hours to reach that limit.
fn fill_kept_logs(cluster: &Cluster, node: &str) {
    cluster.lab.stop_daemon(node).unwrap();
    let data_root = cluster.lab.file(node, Path::new(DATA_ROOT)).unwrap();
    let ended_ms = skep_proto::wire::millis(UNIX_EPOCH.elapsed().unwrap());
    for number in 0..4_200 {
        let about = TaskLog {
            task: format!("{number:025}"),
            service_id: "0".repeat(25),
            service: "removed".to_owned(),
            name: "removed.1".to_owned(),
            ended_ms,
            ..Default::default()
        };
        let directory = data_root.join(KEPT_LOGS).join(&about.task);
        fs::create_dir_all(&directory).unwrap();
        fs::write(directory.join("log"), "\n").unwrap();
        fs::write(directory.join("task"), about.encode_to_vec()).unwrap();
    }
    cluster.start(node);
}

/// Does the same work each time, and leaves the cluster as it found it. The clients alternate between the managers.
fn round(cluster: &Cluster, number: usize) {
    let manager = NODES[number % 2];
    let skep = |line: &str| cluster.skep_ok(manager, line);
    let crash = format!("crash-{number}");
    skep(&format!("network create {crash}"));
    skep(&format!(
        "service create -d --name {crash} --mode global --network {crash} --restart-delay 100ms skep/hello exit 1"
    ));
    let mut followers = ["service logs -f web", "service logs -f restarts", "events"]
        .map(|line| Client::start(cluster, manager, line));
    skep(&format!("service update -q --env-add ROUND={number} web"));
    let tasks = cluster.running(manager, "web");
    assert_eq!(tasks.len(), NODES.len(), "{}", cluster.logs());
    let mut abandoned = Vec::new();
    for task in &tasks {
        let exec = format!("task exec {} /hello", task["id"].as_str().unwrap());
        abandoned.push(Client::start(cluster, manager, &format!("{exec} serve 81")));
        skep(&format!("{exec} get http://web/"));
    }
    cluster.until("each task has crashed three times", || {
        let tasks = cluster.list(manager, &["service", "ps", &crash]);
        tasks.iter().filter(|it| it["state"] == "failed").count() >= 3 * NODES.len()
    });
    for client in followers.iter_mut().chain(&mut abandoned) {
        client.await_output(cluster, 0);
    }
    drop((followers, abandoned));
    skep(&format!("service rm {crash}"));
    cluster.until("the network is unused", || {
        cluster
            .skep_output(manager, &format!("network rm {crash}"))
            .code
            == 0
    });
}

#[test]
fn resource_use_is_flat_after_the_warm_up() {
    let minutes: usize = std::env::var(MINUTES).map_or(30, |text| text.parse().expect(MINUTES));
    let program = std::env::var(PROGRAM);
    let program = program.as_deref();
    let memory = program.map_or(Memory::HeapInUse, |_| Memory::Resident);
    let cluster = Cluster::up(program.unwrap_or(env!("CARGO_BIN_EXE_skep-tested")), 2, 1);
    for node in NODES {
        usage::ask_for_readings(&cluster, node);
        fill_kept_logs(&cluster, node);
        cluster.until("all nodes are ready", || cluster.ready() == NODES.len());
    }
    fill_events(&cluster);
    for line in [
        // The log in memory then reaches its full size during the warm-up.
        "swarm update --snapshot-interval 200",
        "network create front",
        "service create --name web --mode global --network front --publish 8080:80 --update-parallelism 2 \
         --update-monitor 100ms skep/hello",
        // It succeeds each time, so no back-off slows it down.
        "service create -d --name restarts --network front --restart-delay 1s skep/hello print 100",
    ] {
        cluster.skep_ok(NODES[0], line);
    }
    let mut follower = Client::start(&cluster, NODES[1], "service logs -f restarts");
    let daemons = || NODES.map(|node| usage::daemon(&cluster, node));
    let (started, begin) = (daemons(), Instant::now());
    let (mut samples, mut followed) = (Vec::<[Sample; NODES.len()]>::new(), 0);
    let mut rounds = 0;
    for number in 1..=SAMPLES {
        // At least one round before each sample, or the shortest run would pass without any work.
        let due = (ROUNDS_PER_MINUTE * minutes * number / SAMPLES).max(number);
        while rounds < due {
            round(&cluster, rounds);
            rounds += 1;
            followed = follower.await_output(&cluster, followed);
        }
        #[expect(
            clippy::disallowed_methods,
            reason = "nothing outside a daemon shows that it has returned its free pages"
        )]
        std::thread::sleep(REST);
        let sample = NODES.map(|node| usage::sample(&cluster, node, memory));
        let seconds = begin.elapsed().as_secs();
        let resident = NODES.map(|node| usage::resident_kib(&cluster, node));
        println!("{seconds:>5} s {rounds:>4} rounds {sample:?}, resident {resident:?}");
        samples.push(sample);
    }
    assert_eq!(daemons(), started, "a daemon has restarted");
    let mut grown = Vec::new();
    for (index, node) in NODES.iter().enumerate() {
        for (value, (name, tolerance)) in TOLERANCES.into_iter().enumerate() {
            let series: Vec<u64> = samples.iter().map(|it| it[index][value]).collect();
            let trend = Trend::of(&series).unwrap();
            let Trend { before, after } = trend;
            let line = format!("{node}, {name}: {before}, then {after} (tolerance {tolerance})");
            println!("{line}");
            grown.extend((!trend.is_flat(tolerance)).then_some(line));
        }
    }
    assert!(grown.is_empty(), "not flat:\n{}", grown.join("\n"));
}
