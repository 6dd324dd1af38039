//! Starts and feeds the [standby process](skep_netd::standby), and connects it to the supervisors.

pub(crate) mod lease_keeper;

use std::ffi::OsString;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use futures_util::future::BoxFuture;
use skep_netd::LinuxKernel;
use skep_netd::standby::{self, Feed, HEARTBEAT, Supervisors};
use skep_proto::ids::TaskId;
use skep_proto::tick;
use skep_runtime::runtime::Supervisor;
use tokio::io::AsyncWriteExt;
use tokio::process::{ChildStdin, Command};

use crate::cluster::network::NodeNetwork;

/// The first argument of the standby process. The others are the exec root and the daemon's socket.
pub const STANDBY_SUBCOMMAND: &str = "node-standby";

/// The pause before a standby process that has failed is started again.
const RESTART_DELAY: Duration = Duration::from_secs(2);

/// Keeps a standby process running from the node's first task on. Never returns.
pub fn keep_standby(
    network: NodeNetwork,
    exec_root: PathBuf,
    daemon_socket: PathBuf,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        loop {
            let first_task = network.until_open().await.standby_feed();
            let Some(feed) = first_task.await else {
                continue;
            };

            if let Err(error) = start_and_feed(feed, &exec_root, &daemon_socket).await {
                tracing::warn!(%error, "the standby process has failed; starting it again");
                tokio::time::sleep(RESTART_DELAY).await;
            }
        }
    })
}

/// Starts this program as a process that outlives the daemon, and returns its input.
fn spawn_beside_daemon(subcommand: &str, paths: &[&Path]) -> io::Result<ChildStdin> {
    let mut child = Command::new("/proc/self/exe")
        .arg0("skep")
        .arg(subcommand)
        .args(paths)
        .env_clear()
        .current_dir("/")
        // A signal to the daemon's process group must not end it.
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;
    Ok(child.stdin.take().ok_or(io::ErrorKind::BrokenPipe)?)
}

/// Returns once netd is closed. The process then goes on as if the daemon had stopped.
async fn start_and_feed(mut feed: Feed, exec_root: &Path, daemon_socket: &Path) -> io::Result<()> {
    let mut input = spawn_beside_daemon(STANDBY_SUBCOMMAND, &[exec_root, daemon_socket])?;

    let mut next = feed.next_lines();
    let mut due = tick::next(HEARTBEAT);
    while let Some(lines) = next {
        input.write_all(&lines).await?;
        next = tokio::select! {
            biased;
            () = tokio::time::sleep_until(due) => {
                due = tick::next(HEARTBEAT);
                feed.next_lines()
            }
            () = feed.until_outdated() => feed.urgent_lines(),
        };
    }
    Ok(())
}

/// Runs the standby process, with the arguments after [`STANDBY_SUBCOMMAND`].
pub fn standby_main(arguments: &[OsString]) -> ExitCode {
    let [exec_root, daemon_socket] = arguments else {
        return ExitCode::FAILURE;
    };
    match run(Path::new(exec_root), Path::new(daemon_socket)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

fn run(exec_root: &Path, daemon_socket: &Path) -> io::Result<()> {
    nix::sys::prctl::set_name(c"skep-standby")?;
    let kernel = LinuxKernel::open(&exec_root.join("netns")).map_err(io::Error::other)?;
    let config = skep_netd::Config::new(exec_root.join("net"));
    let supervisors = Box::new(TaskSupervisors(exec_root.join("exec")));

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(standby::run(kernel, config, supervisors, daemon_socket))
}

/// The supervisors below the exec root of the tasks' runtime.
struct TaskSupervisors(PathBuf);

impl TaskSupervisors {
    fn of(&self, task: TaskId) -> Supervisor {
        Supervisor::of(&self.0, &task.to_string())
    }
}

impl Supervisors for TaskSupervisors {
    fn dns_sockets(&self, task: TaskId) -> BoxFuture<'_, Vec<OwnedFd>> {
        Box::pin(async move { self.of(task).held().await.unwrap_or_default() })
    }

    fn exited(&self, task: TaskId) -> BoxFuture<'_, ()> {
        Box::pin(async move { self.of(task).exited().await })
    }
}
