//! A real cluster for tests: daemons in a lab, driven by the command line as a user would.

use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use serde_json::Value;
use skep_client::Client;
use skep_deploy::rollout::follow;
use skep_lab::{DaemonStatus, Lab, LabOptions};
use skep_proto::rollout::{Request, Until};

use crate::ended;
pub use crate::ended::CommandOutput;
use crate::load::Load;
use crate::turn::MachineLock;

/// Nothing in a test is waited for longer than this.
pub const DEADLINE: Duration = Duration::from_secs(120);
/// The interval between attempts.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// An attempt usually starts the CLI, so a long wait backs off to this interval and leaves the CPU to other tests.
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(250);

static LABS: AtomicU32 = AtomicU32::new(0);

/// A lab whose daemons form a cluster. It goes down with this value.
pub struct Cluster {
    /// The lab.
    pub lab: Lab,
    program: String,
    /// Goes after the lab, as the last field.
    _turn: MachineLock,
}

impl Cluster {
    /// Machines whose daemons run and are in no cluster yet.
    ///
    /// # Panics
    /// When the lab cannot be made.
    pub fn bare(program: &str, nodes: usize) -> Self {
        Self::bare_with(program, nodes, &[])
    }

    /// The same, with further arguments for each daemon; `{address}` is the node's.
    ///
    /// # Panics
    /// When the lab cannot be made.
    pub fn bare_with(program: &str, nodes: usize, args: &[&str]) -> Self {
        Self::in_turn(program, (nodes, 0), args, MachineLock::shared())
    }

    fn in_turn(
        program: &str,
        (managers, workers): (usize, usize),
        args: &[&str],
        turn: MachineLock,
    ) -> Self {
        let number = LABS.fetch_add(1, Ordering::Relaxed);
        let name = format!("test-{}-{number}", std::process::id());
        let mut options = LabOptions::new(&name, managers, workers).expect("options of the lab");
        options.program = program.into();
        options.daemon.program = program.into();
        options
            .daemon
            .args
            .extend(args.iter().copied().map(String::from));
        let lab = Lab::up(&options).expect("the lab comes up");
        let cluster = Self {
            lab,
            program: program.into(),
            _turn: turn,
        };
        for number in 1..=managers + workers {
            cluster.until("the daemon listens", || cluster.listens(&node(number)));
        }
        cluster
    }

    /// A cluster of managers, then workers, all ready.
    ///
    /// # Panics
    /// When it cannot be made.
    pub fn up(program: &str, managers: usize, workers: usize) -> Self {
        Self::up_with(program, managers, workers, &[])
    }

    /// The same, with further arguments for each daemon; `{address}` is the node's.
    ///
    /// # Panics
    /// When it cannot be made.
    pub fn up_with(program: &str, managers: usize, workers: usize, args: &[&str]) -> Self {
        Self::bare_with(program, managers + workers, args).founded(managers, workers)
    }

    /// A cluster that shares the machine with no other of its process: for what is done under load.
    ///
    /// # Panics
    /// When it cannot be made.
    pub fn alone(program: &str, managers: usize, workers: usize) -> Self {
        Self::in_turn(program, (managers, workers), &[], MachineLock::alone())
            .founded(managers, workers)
    }

    /// As [`Self::bare`], with the machine to itself like [`Self::alone`].
    ///
    /// # Panics
    /// When the lab cannot be created.
    pub fn bare_alone(program: &str, nodes: usize) -> Self {
        Self::in_turn(program, (nodes, 0), &[], MachineLock::alone())
    }

    /// Makes a cluster of bare machines: managers, then workers, all ready.
    #[must_use]
    pub fn founded(self, managers: usize, workers: usize) -> Self {
        self.skep("node-1", &["swarm", "init"]);
        for number in 2..=managers + workers {
            let role = if number <= managers {
                "manager"
            } else {
                "worker"
            };
            self.join(&node(number), role);
        }
        self.until("all nodes are ready", || self.ready() == managers + workers);
        self
    }

    /// Lets a node join through node-1.
    ///
    /// # Panics
    /// When it is refused.
    pub fn join(&self, joining: &str, role: &str) {
        let token = self.skep("node-1", &["swarm", "join-token", "-q", role]);
        let manager = self.lab.address("node-1").expect("an address").to_string();
        self.skep(
            joining,
            &["swarm", "join", "--token", token.trim(), &manager],
        );
    }

    /// Brings back a node or its daemon after a kill, until the daemon listens.
    ///
    /// # Panics
    /// When it does not come up.
    pub fn start(&self, node: &str) {
        self.lab.start(node).expect("a node that is off");
        self.until("the daemon listens", || self.listens(node));
    }

    /// Runs `work`, which restarts the daemon of `node` without a clean stop, while no node can count as down. A start syncs
    /// several times, so on a busy disk it outlasts the default timeout and the node loses its tasks. Node-1 is a manager.
    ///
    /// This is for tests that share the machine and are not about the duration of the restart. A test that has the machine
    /// [alone](Self::alone) keeps the default timeout.
    pub fn keeping_up<T>(&self, node: &str, work: impl FnOnce() -> T) -> T {
        let set_timeout = |timeout: &str| {
            let sessions = || self.logged(node, "session opened");
            let before = sessions();
            self.skep("node-1", &["swarm", "update", "--down-after", timeout]);
            self.until("the node has the new timeout", || sessions() > before);
        };
        set_timeout("2m");
        let result = work();
        set_timeout("3s");
        result
    }

    /// Sends a signal to the daemon of a node.
    ///
    /// # Panics
    /// When it does not run.
    pub fn signal(&self, to: &str, name: &str) {
        let nodes = self.lab.nodes().expect("a lab");
        let status = nodes.into_iter().find(|node| node.name == to);
        let daemon = status.map(|status| status.daemon);
        let Some(DaemonStatus::Running(pid)) = daemon else {
            panic!("the daemon of {to} does not run: {daemon:?}");
        };
        let ended = self.run(to, &["kill", &format!("-{name}"), &pid.to_string()]);
        assert_eq!(ended.code, 0, "{}", ended.err);
    }

    /// Whether the daemon of a node takes connections. The socket alone does not say it: a killed one leaves its own.
    pub fn listens(&self, node: &str) -> bool {
        let socket = self.lab.socket(node);
        socket.is_ok_and(|socket| UnixStream::connect(socket).is_ok())
    }

    /// How many nodes are ready, as node-1 sees it.
    pub fn ready(&self) -> usize {
        let nodes = self.try_list("node-1", &["node", "ls"]).unwrap_or_default();
        nodes.iter().filter(|node| node["state"] == "ready").count()
    }

    /// Runs `skep ARGS` in a node; it must succeed. Gives what it printed.
    ///
    /// After `service create` and `service scale` it waits until the tasks run, but not for the monitor time, which is
    /// 5 s by default. A test that depends on that time uses [`Self::attempt`] or `rollout status`.
    ///
    /// # Panics
    /// When it fails, with its output.
    pub fn skep(&self, on: &str, args: &[&str]) -> String {
        let (verb, rest) = match args {
            ["service", verb @ ("create" | "scale"), rest @ ..] => (*verb, rest),
            _ => return self.succeed(on, args),
        };
        if rest.iter().any(|word| ["-d", "--detach"].contains(word)) {
            return self.succeed(on, args);
        }
        let out = self.succeed(on, &[&["service", verb, "--detach"], rest].concat());
        // The id of the service that was made, or `NAME scaled to NUMBER` for each.
        for service in out.lines().filter_map(|line| line.split(' ').next()) {
            self.until_running(on, service);
        }
        out
    }

    /// Waits as `rollout status` does, except for the monitor time.
    fn until_running(&self, on: &str, service: &str) {
        let socket = self.lab.socket(on).expect("a node that is on");
        let request = Request {
            until: Until::There,
            ..Request::NEWEST
        };
        let deadline = Some(Instant::now() + DEADLINE);
        let wait = async {
            let client = Client::local(&socket).await?;
            follow(&client, service, request, deadline, &mut |_| Ok(())).await
        };
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().build().expect("a runtime");
        // The caller may be in a runtime of its own.
        let result = std::thread::scope(|scope| scope.spawn(move || runtime.block_on(wait)).join());
        let result = result.expect("the wait does not panic");
        assert!(
            result.as_ref().is_ok_and(|it| it.code() == 0),
            "service {service} on {on}: {result:?}\n{}",
            self.logs()
        );
    }

    /// As [`Self::skep`], with the words of a line.
    pub fn skep_ok(&self, on: &str, line: &str) -> String {
        self.skep(on, &line.split_whitespace().collect::<Vec<_>>())
    }

    /// As [`Self::attempt`], with the words of a line.
    pub fn skep_output(&self, on: &str, line: &str) -> CommandOutput {
        self.attempt(on, &line.split_whitespace().collect::<Vec<_>>())
    }

    /// Runs a script in a node. Gives what it printed.
    ///
    /// # Panics
    /// When it fails, with its output.
    pub fn shell(&self, on: &str, script: &str) -> String {
        let ended = self.run(on, &["sh", "-ec", script]);
        assert_eq!(ended.code, 0, "{script}: {}\n{}", ended.err, self.logs());
        ended.out
    }

    /// How often the log of a node's daemon has these words.
    pub fn logged(&self, on: &str, words: &str) -> usize {
        let log = self.lab.logs(on).unwrap_or_default();
        String::from_utf8_lossy(&log).matches(words).count()
    }

    fn succeed(&self, on: &str, args: &[&str]) -> String {
        let ended = self.attempt(on, args);
        let details = || {
            format!(
                "skep {args:?} on {on}: {}{}\n{}",
                ended.out,
                ended.err,
                self.logs()
            )
        };
        assert_eq!(ended.code, 0, "{}", details());
        ended.out
    }

    /// Runs `skep ARGS` in a node.
    ///
    /// # Panics
    /// When the node is off.
    pub fn attempt(&self, on: &str, args: &[&str]) -> CommandOutput {
        self.run(on, &[&[self.name()], args].concat())
    }

    /// Runs `skep ARGS` in a node, which may be off.
    ///
    /// # Panics
    /// When the command does not end.
    pub fn try_attempt(&self, on: &str, args: &[&str]) -> Option<CommandOutput> {
        let argv = [&[self.name()], args].concat();
        let mut command = self.lab.command(on, &argv).ok()?;
        Some(self.end_of(&mut command, on, &argv))
    }

    fn name(&self) -> &str {
        let name = Path::new(&self.program).file_name();
        let name = name.and_then(|name| name.to_str());
        name.expect("a program's name")
    }

    /// Runs a command in a node or `outside`.
    ///
    /// # Panics
    /// When the node is off, or the command does not end; then with the log of every daemon.
    pub fn run(&self, on: &str, argv: &[&str]) -> CommandOutput {
        let mut command = self.lab.command(on, argv).expect("a node that is on");
        self.end_of(&mut command, on, argv)
    }

    fn end_of(&self, command: &mut Command, on: &str, argv: &[&str]) -> CommandOutput {
        ended::ended(command).unwrap_or_else(|given_up| {
            let CommandOutput { out, err, .. } = given_up;
            panic!("{argv:?} on {on} does not end: {out}{err}\n{}", self.logs())
        })
    }

    /// What a list or inspection shows.
    ///
    /// # Panics
    /// When the command fails.
    pub fn list(&self, on: &str, args: &[&str]) -> Vec<Value> {
        let text = self.skep(on, &[args, &["--format", "array"]].concat());
        serde_json::from_str(&text).expect("an array of objects")
    }

    /// What a list shows, if the node is on and the command succeeds.
    pub fn try_list(&self, on: &str, args: &[&str]) -> Option<Vec<Value>> {
        let argv = [&[self.name()], args, &["--format", "array"]].concat();
        let mut command = self.lab.command(on, &argv).ok()?;
        let listed = ended::ended(&mut command).ok();
        let listed = listed.filter(|ended| ended.code == 0)?;
        serde_json::from_str(&listed.out).ok()
    }

    /// The name of the node that leads, as `on` sees it.
    pub fn leader(&self, on: &str) -> Option<String> {
        let nodes = self.try_list(on, &["node", "ls"])?;
        let leader = nodes.iter().find(|node| node["manager"] == "leader")?;
        leader["name"].as_str().map(str::to_owned)
    }

    /// Tasks of a service that run and are to run.
    pub fn running(&self, on: &str, service: &str) -> Vec<Value> {
        let tasks = self
            .try_list(on, &["service", "ps", service])
            .unwrap_or_default();
        let runs = |task: &Value| task["state"] == "running" && task["desired"] == "running";
        tasks.into_iter().filter(runs).collect()
    }

    /// Waits for a condition.
    ///
    /// # Panics
    /// When it does not hold within [`DEADLINE`], with the log of every daemon.
    pub fn until(&self, what: &str, holds: impl FnMut() -> bool) {
        self.until_within(DEADLINE, what, holds);
    }

    /// Like [`Self::until`], for something that takes longer.
    ///
    /// # Panics
    /// When it does not hold within `limit`.
    pub fn until_within(&self, limit: Duration, what: &str, mut holds: impl FnMut() -> bool) {
        let begin = Instant::now();
        while !holds() {
            assert!(
                begin.elapsed() < limit,
                "not in time: {what}\n{}",
                self.logs()
            );
            let interval = (begin.elapsed() / 4).clamp(POLL_INTERVAL, MAX_POLL_INTERVAL);
            std::thread::park_timeout(interval);
        }
    }

    /// Returns a load from outside the cluster, once all of its addresses answer.
    pub fn load(&self, to: impl IntoIterator<Item = SocketAddr>, rate: u32) -> Load {
        let load = Load::new(to.into_iter().collect(), rate);
        self.until("the port is published on every node", || {
            let answered = self.lab.in_network("outside", || load.is_answered());
            answered.expect("the outside network")
        });
        load
    }

    /// The end of every daemon's log.
    pub fn logs(&self) -> String {
        let mut text = String::new();
        for status in self.lab.nodes().unwrap_or_default() {
            let log = self.lab.logs(&status.name).unwrap_or_default();
            let log = String::from_utf8_lossy(&log);
            let tail: Vec<&str> = log.lines().rev().take(60).collect();
            text.push_str(&format!("== {} {:?}\n", status.name, status.daemon));
            for line in tail.iter().rev() {
                text.push_str(line);
                text.push('\n');
            }
        }
        text
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if let Err(error) = self.lab.clone().down() {
            eprintln!("the lab did not go down: {error}");
        }
    }
}

/// Waits for the whole `duration`, where the time itself is tested. Otherwise use [`Cluster::until`].
///
/// A single `park_timeout` is not enough: each command leaves its thread unparked, so the next park returns at once.
pub fn pause(duration: Duration) {
    let started = Instant::now();
    while let Some(left) = duration.checked_sub(started.elapsed()) {
        std::thread::park_timeout(left);
    }
}

/// Name of the node of this number.
pub fn node(number: usize) -> String {
    format!("node-{number}")
}
