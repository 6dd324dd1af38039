//! `skep drill`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use skep_deploy::drill::driver::{MeasureOptions, Probe};
use skep_proto::drill::{DrillKind, Fill};

use crate::args::objects::{InspectArgs, ListArgs};
use crate::args::read;

/// Subcommands of `skep drill`.
#[derive(Subcommand, Debug)]
pub(crate) enum DrillCommand {
    /// Kill one task, as in a crash.
    ///
    /// Its restart policy replaces it after the restart delay. Its node and daemon keep running.
    Task(TaskArgs),
    /// Restart a node's daemon without a clean shutdown; its containers keep running.
    ///
    /// A manager also leaves and rejoins Raft. No request should be lost.
    RestartDaemon(NodeArgs),
    /// Simulate a node failure: cut the node off and kill its containers.
    ///
    /// The node drops skep's control and overlay traffic, then kills its containers. The machine stays up: logins and
    /// other ports keep working, nothing on disk is lost, and published ports accept connections without answering. The
    /// cut ends when the time is over or the daemon exits.
    Node(CutArgs),
    /// Cut a node off from the other nodes; its containers keep running.
    ///
    /// The node drops skep's control and overlay traffic. External clients still reach the published ports of its own
    /// tasks. The cut ends when the time is over or the daemon exits; tasks that were replaced meanwhile are then
    /// stopped.
    Link(CutArgs),
    /// Fill the file system of a node's data root; its containers and daemon keep running.
    ///
    /// An unnamed file takes all free space except a reserve, so writes by the daemon, image pulls, containers and
    /// volumes fail. The space is freed when the time is over or the daemon exits. If the system is on the same file
    /// system, the node refuses unless --allow-shared is given.
    Disk(DiskArgs),
    /// Cut the leader off from the other nodes, to force an election.
    Leader(LeaderArgs),
    /// Run the drills in a file and write one report; stop at the first that fails or is refused.
    ///
    /// The file is TOML. It has a `name`; defaults for `pause`, `wait`, `for`, `max-recovery`, `max-lost`, `probe`,
    /// `no-probe`, `rate` and `probe-timeout`; and a `[[step]]` for each drill with `drill = "KIND"`, `target` and any
    /// overrides (for a disk also `reserve` and `allow-shared`). A refused step is retried for the time in `wait`
    /// (60s).
    GameDay(GameDayArgs),
    /// Alias for the --plan of a drill.
    #[command(hide = true)]
    Plan(PlanArgs),
    /// List past drills, newest first.
    ///
    /// The last 16 of each kind are kept. USUALLY is the median recovery time of earlier drills of that kind. With
    /// three or more of those, a drill is marked slower or faster if it differs by more than 0.2 s and 20 %.
    Ls(ListArgs),
    /// Display the reports of drills.
    Inspect(ReportArgs),
    /// Stop the running drill. A node that is cut off returns only when its time is over.
    Stop(StopArgs),
    /// Rehearse a node's reboot: stop its tasks and its daemon as in a shutdown, then start again.
    ///
    /// Its tasks are withdrawn from all nodes, then get their stop signals and grace periods. The machine and its standalone
    /// containers keep running. No request through another node should be lost.
    Reboot(AbsenceArgs),
    /// Freeze a node's daemon and tasks, as a hypervisor does during maintenance.
    ///
    /// The node also drops skep's control and overlay traffic. It goes on when the time is over, and its tasks also if its
    /// daemon is killed. The drill fails if a task is restarted on the same node.
    Pause(AbsenceArgs),
    /// Predict whether the cluster survives the loss of each node or zone; changes nothing.
    ///
    /// Exits with 1 if a loss costs the quorum, leaves a task without a place, or takes the only copy of a volume or an image.
    Capacity(CapacityArgs),
    /// Restore a service's newest backup beside it, start one task on the copy, check it, and remove it all.
    ///
    /// The task has no network, no ports and no other writable mounts. The service keeps running.
    Restore(crate::commands::backup::args::DrillArgs),
}

/// Arguments of `skep drill capacity`.
#[derive(Args, Debug)]
pub(crate) struct CapacityArgs {
    /// Lose the nodes with the same value of this key together, such as node.labels.zone.
    #[arg(long, value_name = "KEY")]
    pub(crate) by: Option<skep_proto::constraint::Key>,
    /// `table`, `json` or a template.
    #[arg(long, value_name = "FORMAT", default_value = "table")]
    pub(crate) format: crate::output::Format,
}

/// The limits, probes and report options of a drill.
#[derive(Args, Debug, Clone)]
pub struct MeasureArgs {
    /// Show the target, effects, warnings and refusals, without running the drill.
    #[arg(long, conflicts_with_all = ["report", "max_recovery", "max_lost", "probe", "no_probe", "rate", "probe_timeout"])]
    pub(crate) plan: bool,
    /// Fail the drill if tasks and service discovery take longer than this to recover.
    #[arg(long, value_name = "DURATION", value_parser = read::duration, default_value = "30s")]
    pub max_recovery: Duration,
    /// Fail the drill if more requests are lost [default: no limit].
    #[arg(long, value_name = "NUMBER")]
    pub max_lost: Option<u64>,
    /// Send requests to http[s]://HOST:PORT/PATH or tcp://HOST:PORT during the drill. An empty HOST means every node that
    /// is not cut off; a service name means its VIP, from tasks on up to three nodes [default: TCP connections to the
    /// published ports of the affected services].
    #[arg(long, value_name = "URL", value_parser = crate::commands::drill::probe::read)]
    pub probe: Vec<Probe>,
    /// Send no requests.
    #[arg(long, conflicts_with_all = ["probe", "max_lost"])]
    pub no_probe: bool,
    /// Requests per second to each address.
    #[arg(long, value_name = "NUMBER", default_value = "20", value_parser = clap::value_parser!(u32).range(1..=200))]
    pub rate: u32,
    /// Count a request as lost after this time.
    #[arg(long, value_name = "DURATION", value_parser = read::duration, default_value = "2s")]
    pub probe_timeout: Duration,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
}

/// Where the report of a drill goes.
#[derive(Args, Debug, Clone)]
pub(crate) struct OutputArgs {
    /// Report format.
    #[arg(long, alias = "output", value_enum, default_value = "text")]
    pub(crate) format: ReportFormat,
    /// Also write the report to an HTML or JSON file.
    #[arg(long, value_name = "FILE.html|FILE.json")]
    pub(crate) report: Option<PathBuf>,
}

/// The output format of a report.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReportFormat {
    /// Human-readable text.
    Text,
    /// JSON.
    Json,
}

/// Arguments of `skep drill task`.
#[derive(Args, Debug)]
pub(crate) struct TaskArgs {
    /// A service, a task name such as web.2, or a task ID [default: a task that passes the guards].
    pub target: Option<String>,
    /// Measurement options.
    #[command(flatten)]
    pub measure: MeasureArgs,
}

/// Arguments of `skep drill restart-daemon`.
#[derive(Args, Debug)]
pub(crate) struct NodeArgs {
    /// Node ID, ID prefix or host name [default: a node that passes the guards].
    pub node: Option<String>,
    /// Measurement options.
    #[command(flatten)]
    pub measure: MeasureArgs,
}

/// Arguments of `skep drill node` and `skep drill link`.
#[derive(Args, Debug)]
#[command(
    after_help = "Example:\n  skep drill node node-3 --for 15s --max-recovery 10s --probe http://:8080/"
)]
pub(crate) struct CutArgs {
    /// Node ID, ID prefix or host name [default: a node that passes the guards].
    pub node: Option<String>,
    /// Duration of the fault; make it longer than the cluster's --down-after (3s by default).
    #[arg(long = "for", value_name = "DURATION", value_parser = read::duration, default_value = "15s")]
    pub lasts: Duration,
    /// Measurement options.
    #[command(flatten)]
    pub measure: MeasureArgs,
}

/// Arguments of `skep drill reboot` and `skep drill pause`.
#[derive(Args, Debug)]
pub(crate) struct AbsenceArgs {
    /// Node ID, ID prefix or host name [default: a node that passes the guards].
    pub(crate) node: Option<String>,
    /// How long the node stays away. In a reboot, that begins once its tasks have stopped.
    #[arg(long = "for", value_name = "DURATION", value_parser = absence, default_value = "15s")]
    pub(crate) lasts: Duration,
    #[command(flatten)]
    pub(crate) measure: MeasureArgs,
}

/// Without a duration, a reboot or a pause would be another kind of drill.
fn absence(text: &str) -> Result<Duration, String> {
    let duration = read::duration(text)?;
    if duration < Duration::from_secs(1) {
        return Err("the duration must be at least 1 s".to_owned());
    }
    Ok(duration)
}

/// Arguments of `skep drill disk`.
#[derive(Args, Debug)]
pub(crate) struct DiskArgs {
    /// Node ID, ID prefix or host name [default: a node that passes the guards].
    pub node: Option<String>,
    /// Duration of the fault.
    #[arg(long = "for", value_name = "DURATION", value_parser = read::duration, default_value = "15s")]
    pub lasts: Duration,
    /// Disk fill options.
    #[command(flatten)]
    pub fill: FillArgs,
    /// Measurement options.
    #[command(flatten)]
    pub measure: MeasureArgs,
}

/// Options for filling a disk.
#[derive(Args, Debug, Clone, Copy, PartialEq, Eq)]
pub struct FillArgs {
    /// Space to leave free.
    #[arg(long, value_name = "BYTES", value_parser = read::bytes, default_value = "0")]
    pub reserve: u64,
    /// Allow filling a file system that also holds the system; needs a reserve of at least 64m.
    #[arg(long)]
    pub allow_shared: bool,
}

/// Arguments of `skep drill leader`.
#[derive(Args, Debug)]
pub(crate) struct LeaderArgs {
    /// Duration of the fault.
    #[arg(long = "for", value_name = "DURATION", value_parser = read::duration, default_value = "15s")]
    pub lasts: Duration,
    /// Measurement options.
    #[command(flatten)]
    pub measure: MeasureArgs,
}

/// Arguments of `skep drill plan`.
#[derive(Args, Debug)]
pub(crate) struct PlanArgs {
    /// Kind of drill.
    #[arg(value_enum)]
    pub kind: KindArg,
    /// Node, service or task, as for the drill itself.
    pub target: Option<String>,
    /// Duration of the fault, for the kinds that have one.
    #[arg(long = "for", value_name = "DURATION", value_parser = read::duration, default_value = "15s")]
    pub lasts: Duration,
    /// Disk fill options.
    #[command(flatten)]
    pub fill: FillArgs,
    #[command(flatten)]
    pub measure: MeasureArgs,
}

/// Arguments of `skep drill game-day`.
#[derive(Args, Debug)]
pub(crate) struct GameDayArgs {
    /// Game day file (TOML).
    pub file: PathBuf,
    /// Show the plan of each step, without running it.
    #[arg(long, conflicts_with_all = ["report", "keep_going"])]
    pub plan: bool,
    /// Continue after a step fails or is refused.
    #[arg(long)]
    pub keep_going: bool,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Kinds of drills.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub enum KindArg {
    /// Kill one task.
    Task,
    /// Restart a daemon.
    RestartDaemon,
    /// Simulate a node failure.
    Node,
    /// Cut a node off.
    Link,
    /// Cut the leader off.
    Leader,
    /// Fill a disk.
    Disk,
}

/// Arguments of `skep drill inspect`.
#[derive(Args, Debug)]
pub(crate) struct ReportArgs {
    /// The drills and the output format.
    #[command(flatten)]
    pub inspect: InspectArgs,
    /// Also write the first drill's report to an HTML or JSON file.
    #[arg(long, value_name = "FILE.html|FILE.json")]
    pub report: Option<PathBuf>,
}

/// Arguments of `skep drill stop`.
#[derive(Args, Debug)]
pub(crate) struct StopArgs {
    /// Drill ID or ID prefix [default: the running drill].
    pub drill: Option<String>,
}

impl From<KindArg> for DrillKind {
    fn from(kind: KindArg) -> Self {
        match kind {
            KindArg::Task => Self::Task,
            KindArg::RestartDaemon => Self::RestartDaemon,
            KindArg::Node => Self::Node,
            KindArg::Link => Self::Link,
            KindArg::Leader => Self::Leader,
            KindArg::Disk => Self::Disk,
        }
    }
}

impl From<FillArgs> for Fill {
    fn from(args: FillArgs) -> Self {
        Self {
            reserve: args.reserve,
            shared: args.allow_shared,
        }
    }
}

impl From<MeasureArgs> for MeasureOptions {
    fn from(args: MeasureArgs) -> Self {
        Self {
            max_recovery: args.max_recovery,
            max_lost: args.max_lost,
            probe: args.probe,
            no_probe: args.no_probe,
            rate: args.rate,
            probe_timeout: args.probe_timeout,
        }
    }
}
