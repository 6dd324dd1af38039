//! The commands for standalone containers, with Docker's names.

use std::path::PathBuf;

use clap::{Arg, ArgAction, Args, Subcommand, ValueEnum};
use skep_proto::spec::{Mount, ResourceChange};
use skep_proto::standalone::{DeviceRule, Restart};

use crate::args::read;
use crate::args::read::container::Words;
use crate::commands::image::args::PullArg;
use crate::commands::logs::args::LogDriverArgs;
use crate::commands::service::args::{CgroupArgs, ContainerArgs, HealthArgs};

/// The commands that exist with and without `container` before them.
#[derive(Subcommand, Debug)]
pub(crate) enum StandaloneCommand {
    /// Create and start a container on this node.
    Run(Box<RunArgs>),
    /// Create a container on this node.
    Create(Box<CreateArgs>),
    /// Start stopped containers.
    Start(StartArgs),
    /// Stop containers.
    Stop(StopArgs),
    /// Restart containers or services.
    Restart(StopArgs),
    /// Remove containers.
    #[command(alias = "remove")]
    Rm(RmArgs),
    /// Attach to the standard streams of a running container.
    Attach(AttachArgs),
    /// Wait until containers stop, and print their exit codes.
    Wait {
        /// IDs, ID prefixes or names.
        #[arg(required = true)]
        containers: Vec<String>,
    },
    /// Rename a container.
    Rename {
        /// ID, ID prefix or name.
        container: String,
        /// The new name.
        name: String,
    },
    /// Change the resources or the restart policy of containers.
    Update(Box<UpdateArgs>),
    /// Create an image from the files and settings of a container.
    Commit(super::commit::CommitArgs),
    /// Copy files between a container and this machine.
    Cp(CpArgs),
    /// Write the root file system of a container as a tar archive, without its mounts.
    Export {
        /// Write to this file [default: standard output].
        #[arg(long, short, value_name = "FILE")]
        output: Option<PathBuf>,
        /// ID, ID prefix or name.
        container: String,
    },
    /// List the files that a container has added (A), changed (C) and deleted (D).
    Diff {
        /// ID, ID prefix or name.
        container: String,
    },
    /// List the published ports of a container.
    Port {
        /// ID, ID prefix or name.
        container: String,
        /// Show only this port of the container, such as 80 or 53/udp.
        port: Option<String>,
    },
}

/// How a client behaves while it is attached.
#[derive(Args, Debug)]
pub(crate) struct SessionArgs {
    /// Key sequence for detaching from a TTY.
    #[arg(long, default_value = "ctrl-p,ctrl-q", value_name = "KEYS", value_parser = read::keys)]
    pub detach_keys: read::Keys,
    /// Pass signals on to the container.
    #[arg(
        long,
        action = ArgAction::Set,
        num_args = 0..=1,
        require_equals = true,
        default_value = "true",
        default_missing_value = "true",
        value_name = "BOOL"
    )]
    pub sig_proxy: bool,
}

/// A standard stream.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Stream {
    /// The input; it needs --interactive.
    Stdin,
    /// The output.
    Stdout,
    /// The error output.
    Stderr,
}

/// Arguments of `skep run`.
#[derive(Args, Debug)]
#[command(
    after_help = "Example:\n  skep run -d --name web -p 8080:80 --restart unless-stopped nginx:1.27"
)]
pub(crate) struct RunArgs {
    /// Run in the background and print the container's ID.
    #[arg(long, short)]
    pub detach: bool,
    /// Attach only to this stream, and to stdin with -i; repeat it for several [default: stdout, stderr].
    #[arg(
        long,
        short,
        value_enum,
        ignore_case = true,
        value_name = "STREAM",
        conflicts_with = "detach"
    )]
    pub attach: Vec<Stream>,
    /// Options of the attached client.
    #[command(flatten)]
    pub session: SessionArgs,
    /// The container.
    #[command(flatten)]
    pub create: CreateArgs,
}

/// Arguments of `skep create`.
#[derive(Args, Debug)]
#[command(mut_args = for_standalone, disable_help_flag = true)]
pub(crate) struct CreateArgs {
    /// Image, and an optional command with its arguments. Options for skep go before the image.
    // One list: with a separate image argument, clap would parse the words after it as skep's own options.
    #[arg(required = true, trailing_var_arg = true, value_names = ["IMAGE", "ARG"])]
    pub program: Vec<String>,
    /// Container name [default: generated].
    #[arg(long)]
    pub name: Option<String>,
    /// Keep standard input open.
    #[arg(long, short)]
    pub interactive: bool,
    /// Allocate a pseudo-TTY.
    #[arg(long, short)]
    pub tty: bool,
    /// Remove the container and its anonymous volumes when it exits.
    #[arg(long)]
    pub rm: bool,
    /// Restart policy: no, `on-failure[:RETRIES]`, always or unless-stopped.
    #[arg(long, value_name = "POLICY", default_value = "no")]
    pub restart: Restart,
    /// Set an environment variable; NAME alone takes the value from your environment.
    #[arg(long, short, value_name = "NAME=VALUE")]
    pub env: Vec<String>,
    /// Set a label.
    #[arg(long, short, value_name = "NAME=VALUE")]
    pub label: Vec<String>,
    /// Read labels from a file.
    #[arg(long, value_name = "FILE")]
    pub label_file: Vec<PathBuf>,
    /// Container host name.
    #[arg(long, short, value_name = "NAME")]
    pub hostname: Option<String>,
    /// Container NIS domain name.
    #[arg(long, value_name = "NAME")]
    pub domainname: Option<String>,
    /// UTS namespace: host shares the node's host name.
    #[arg(long, value_name = "MODE", value_parser = ["host"])]
    pub uts: Option<String>,
    /// Allow devices by number, such as 'c 188:* rwm'.
    #[arg(long, value_name = "RULE")]
    pub device_cgroup_rule: Vec<DeviceRule>,
    /// Its networks.
    #[command(flatten)]
    pub networks: super::networks::NetworkArgs,
    /// Publish a port or range on this node: `[ADDRESS:][PUBLISHED:]TARGET[/udp]`.
    #[arg(long, short, value_name = "PORT", value_parser = read::ports)]
    pub publish: Vec<read::Ports>,
    /// Publish each port that the image exposes on a free port.
    #[arg(long, short = 'P')]
    pub publish_all: bool,
    /// Mount the volumes of another container: `CONTAINER[:ro]`.
    #[arg(long, value_name = "CONTAINER")]
    pub volumes_from: Vec<String>,
    /// Mount a tmpfs: `TARGET[:OPTIONS]`.
    #[arg(long, value_name = "TMPFS", value_parser = read::mount::tmpfs)]
    pub tmpfs: Vec<Mount>,
    /// Resource limits.
    #[command(flatten)]
    pub limits: LimitArgs,
    /// Signal that stops the container [default: the image's, then SIGTERM].
    #[arg(long, value_name = "SIGNAL", value_parser = read::signal)]
    pub stop_signal: Option<i32>,
    /// Seconds to wait after the stop signal before SIGKILL; -1 is unlimited.
    #[arg(
        long,
        value_name = "SECONDS",
        default_value = "10",
        allow_negative_numbers = true
    )]
    pub stop_timeout: i64,
    /// When to pull the image: missing, always or never.
    #[arg(
        long,
        value_enum,
        value_name = "WHEN",
        default_value = "missing",
        hide_possible_values = true
    )]
    pub pull: PullArg,
    /// Platform of the image [default: the node's].
    #[arg(long, value_name = "OS/ARCH")]
    pub platform: Option<String>,
    /// Do not report a pull.
    #[arg(long, short)]
    pub quiet: bool,
    /// Write the container's ID to this file, which must not exist.
    #[arg(long, value_name = "FILE")]
    pub cidfile: Option<PathBuf>,
    /// The options that services also have.
    #[command(flatten)]
    pub container: ContainerArgs,
    /// Health check options.
    #[command(flatten)]
    pub health: HealthArgs,
    /// Logging options.
    #[command(flatten)]
    pub log: LogDriverArgs,
    /// Print help.
    #[arg(long, action = ArgAction::Help)]
    pub help: Option<bool>,
    /// Cgroup namespace [default: private].
    #[arg(long, value_name = "MODE", value_parser = ["private", "host"])]
    pub cgroupns: Option<String>,
    /// Driver of the volumes that --volume creates.
    #[arg(long, value_name = "DRIVER")]
    pub volume_driver: Option<String>,
}

/// The limits that services have under other names.
#[derive(Args, Debug)]
pub(crate) struct LimitArgs {
    /// CPU limit, in cores; 0 is unlimited.
    #[arg(long, value_name = "CORES", value_parser = read::cpus)]
    pub cpus: Option<u64>,
    /// Memory limit, such as 64m; 0 is unlimited.
    #[arg(long, short, value_name = "BYTES", value_parser = read::bytes)]
    pub memory: Option<u64>,
    /// Soft memory limit.
    #[arg(long, value_name = "BYTES", value_parser = read::bytes)]
    pub memory_reservation: Option<u64>,
    /// Limit on processes and threads; -1 is unlimited.
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true)]
    pub pids_limit: Option<i64>,
}

impl LimitArgs {
    /// Returns what these options and `cgroup` change.
    pub(crate) fn change(&self, cgroup: &CgroupArgs) -> ResourceChange {
        ResourceChange {
            memory: self.memory,
            memory_reservation: self.memory_reservation,
            memory_swap: cgroup.memory_swap,
            nano_cpus: self.cpus,
            pids: self.pids_limit.map(|it| it.max(0).unsigned_abs()),
            cgroup: cgroup.change(),
        }
    }
}

/// Arguments of `skep update`.
#[derive(Args, Debug)]
#[command(mut_args = for_standalone)]
pub(crate) struct UpdateArgs {
    /// Restart policy: no, `on-failure[:RETRIES]`, always or unless-stopped.
    #[arg(long, value_name = "POLICY")]
    pub restart: Option<Restart>,
    /// Resource limits.
    #[command(flatten)]
    pub limits: LimitArgs,
    /// CPU, swap and block I/O options.
    #[command(flatten)]
    pub cgroup: CgroupArgs,
    /// IDs, ID prefixes or names.
    #[arg(required = true)]
    pub containers: Vec<String>,
}

/// Gives the flags of `service create` the names and meanings that they have in `docker run`.
fn for_standalone(flag: Arg) -> Arg {
    let word = |text: &str| Ok::<_, !>(Words(vec![text.to_owned()]));
    let id = flag.get_id().clone();
    match id.as_str() {
        "hosts" => flag.long("add-host"),
        "dns_option" => flag.alias("dns-opt"),
        "group" => flag.long("group-add"),
        "entrypoint" => flag
            .value_parser(word)
            .help("Override the image's entrypoint with this program; \"\" clears it"),
        "health_retries" => flag.help(
            "Consecutive failures after which the container is unhealthy [default: the image's, then 3]",
        ),
        "memory_swap" => flag.help("Limit on memory plus swap; -1 is unlimited, and 0 is the default of no swap"),
        "pid" => flag.help("PID namespace: private, host or container:NAME [default: private]"),
        "ipc" => flag.help("IPC namespace and /dev/shm: private, shareable, none, host or container:NAME [default: private]"),
        // They are refused with a reason.
        "secret" | "config" => flag.hide(true),
        _ => flag,
    }
}

/// Arguments of `skep start`.
#[derive(Args, Debug)]
pub(crate) struct StartArgs {
    /// Attach to the output, and exit with the container's exit code.
    #[arg(long, short)]
    pub attach: bool,
    /// Attach to the input as well.
    #[arg(long, short)]
    pub interactive: bool,
    /// Options of the attached client.
    #[command(flatten)]
    pub session: SessionArgs,
    /// IDs, ID prefixes or names.
    #[arg(required = true)]
    pub containers: Vec<String>,
}

/// Arguments of `skep stop` and `skep restart`.
#[derive(Args, Debug)]
pub(crate) struct StopArgs {
    /// Signal to send [default: the container's].
    #[arg(long, short, value_parser = read::signal)]
    pub signal: Option<i32>,
    /// Seconds to wait before SIGKILL; -1 is unlimited [default: the container's].
    #[arg(
        long,
        short,
        alias = "time",
        value_name = "SECONDS",
        allow_negative_numbers = true
    )]
    pub timeout: Option<i64>,
    /// IDs, ID prefixes or names.
    #[arg(required = true)]
    pub containers: Vec<String>,
}

/// Arguments of `skep rm`.
#[derive(Args, Debug)]
pub(crate) struct RmArgs {
    /// Kill running containers, and ignore missing ones.
    #[arg(long, short)]
    pub force: bool,
    /// Also remove their anonymous volumes.
    #[arg(long, short)]
    pub volumes: bool,
    /// IDs, ID prefixes or names.
    #[arg(required = true)]
    pub containers: Vec<String>,
}

/// Arguments of `skep attach`.
#[derive(Args, Debug)]
pub(crate) struct AttachArgs {
    /// Do not attach to the input.
    #[arg(long)]
    pub no_stdin: bool,
    /// Options of the attached client.
    #[command(flatten)]
    pub session: SessionArgs,
    /// ID, ID prefix or name.
    pub container: String,
}

/// Arguments of `skep container prune`.
#[derive(Args, Debug)]
pub(crate) struct PruneArgs {
    /// Only these containers: until=WHEN, `label=NAME[=VALUE]` or `label!=NAME[=VALUE]`.
    #[arg(long, value_name = "FILTER")]
    pub filter: Vec<String>,
    /// Do not prompt for confirmation.
    #[arg(long, short)]
    pub force: bool,
}

/// Arguments of `skep cp`.
#[derive(Args, Debug)]
pub(crate) struct CpArgs {
    /// Keep owners, setuid bits and devices [default: root in the container, you on this machine].
    #[arg(long, short)]
    pub archive: bool,
    /// Follow a symbolic link at the end of the source.
    #[arg(long, short = 'L')]
    pub follow_link: bool,
    /// Accepted for Docker compatibility; no progress is ever shown.
    #[arg(long, short, hide = true)]
    pub quiet: bool,
    /// A path, `CONTAINER:PATH`, or - for a tar archive on standard input. `DIR/.` is a directory's content.
    pub source: String,
    /// A path, `CONTAINER:PATH`, or - for a tar archive on standard output.
    pub target: String,
}
