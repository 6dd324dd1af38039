//! A process that renews leases while its daemon is stopped, frozen or locked, so that a database outlives that.
//!
//! The daemon writes a line at an interval. Without one, the process asks the [witnesses](crate::agent::witnesses) as the daemon
//! would. It exits when another daemon has started a process of its own, or when its daemon and the tasks are gone.

use std::ffi::OsString;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use skep_proto::assignment::Assignment;
use skep_proto::channel::{Credentials, Identity};
use skep_proto::ids::TaskId;
use skep_proto::task::LEASE;
use skep_runtime::runtime::Supervisor;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::spawn_beside_daemon;
use crate::agent::witnesses::{INTERVAL, LeasedTasks};
use crate::cluster::dial;
use crate::node::clock::since_boot;

/// The first argument of the process. The other is the exec root.
pub const LEASE_KEEPER_SUBCOMMAND: &str = "node-leases";

/// The file in the exec root with the PID of the newest such process.
const OWNER: &str = "leases.pid";
/// How often the daemon writes a line.
const HEARTBEAT: Duration = Duration::from_secs(1);

type Assignments = watch::Receiver<Option<Arc<Assignment>>>;

/// One line from the daemon.
#[derive(Serialize, Deserialize)]
struct Message {
    credentials: Credentials,
    tasks: Vec<String>,
    witnesses: Vec<SocketAddr>,
    voters: u32,
}

/// Runs the process while the node has tasks that need it. Never returns.
pub(crate) async fn keep_running(
    mut assignment: Assignments,
    identity: Identity,
    exec_root: PathBuf,
) {
    loop {
        LeasedTasks::next(&mut assignment).await;
        if let Err(error) = start_and_feed(&mut assignment, &identity, &exec_root).await {
            tracing::warn!(%error, "the process that renews leases has failed; starting it again");
            sleep(INTERVAL).await;
        }
    }
}

async fn start_and_feed(
    assignment: &mut Assignments,
    identity: &Identity,
    exec_root: &Path,
) -> io::Result<()> {
    let mut input = spawn_beside_daemon(LEASE_KEEPER_SUBCOMMAND, &[exec_root])?;
    loop {
        let leased = LeasedTasks::of(assignment.borrow_and_update().as_deref());
        let message = Message {
            credentials: identity.credentials(),
            tasks: leased.tasks.iter().map(ToString::to_string).collect(),
            witnesses: leased.witnesses,
            voters: leased.voters,
        };
        let mut line = serde_json::to_vec(&message)?;
        line.push(b'\n');
        input.write_all(&line).await?;
        if message.tasks.is_empty() {
            return Ok(());
        }
        // The process must know a new list of witnesses before the managers rely on it.
        if let Ok(Err(_)) = timeout(HEARTBEAT, assignment.changed()).await {
            return std::future::pending().await;
        }
    }
}

/// Runs the process, with the arguments after [`LEASE_KEEPER_SUBCOMMAND`].
pub fn lease_keeper_main(arguments: &[OsString]) -> ExitCode {
    let [exec_root] = arguments else {
        return ExitCode::FAILURE;
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let Ok(runtime) = runtime else {
        return ExitCode::FAILURE;
    };
    let result = runtime.block_on(run(Path::new(exec_root)));
    // A thread may still wait for input.
    runtime.shutdown_background();
    result.map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

async fn run(exec_root: &Path) -> io::Result<()> {
    nix::sys::prctl::set_name(c"skep-leases")?;
    let owner = exec_root.join(OWNER);
    let pid = std::process::id().to_string();
    let is_claimed = std::fs::write(&owner, &pid).is_ok();

    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    let mut last: Option<Message> = None;
    loop {
        let has_daemon = match timeout(INTERVAL, lines.next_line()).await {
            Ok(Ok(Some(line))) => {
                // A dying daemon may not have finished the line.
                last = serde_json::from_str(&line).ok().or(last);
                continue;
            }
            Ok(_) => false,
            Err(_) => true,
        };
        let is_needed = match &last {
            Some(message) => renew(message, exec_root).await,
            None => false,
        };
        if !has_daemon {
            let is_replaced =
                is_claimed && std::fs::read_to_string(&owner).ok().as_ref() != Some(&pid);
            if is_replaced || !is_needed {
                return Ok(());
            }
            sleep(INTERVAL).await;
        }
    }
}

/// Returns whether one of the containers is still there.
async fn renew(message: &Message, exec_root: &Path) -> bool {
    let Ok(identity) = Identity::new(&message.credentials) else {
        return false;
    };
    let leased = LeasedTasks {
        tasks: message
            .tasks
            .iter()
            .filter_map(|id| id.parse().ok())
            .collect(),
        witnesses: message.witnesses.clone(),
        voters: message.voters,
    };
    let until = since_boot().saturating_add(LEASE);
    let prolonged = leased.prolong(&dial::by_identity(identity)).await;

    let pass = async |task: &TaskId| {
        let supervisor = Supervisor::of(&exec_root.join("exec"), &task.to_string());
        if prolonged.contains(task) {
            drop(supervisor.lease_late(until).await);
        }
        supervisor.is_alive().await
    };
    let alive = join_all(leased.tasks.iter().map(pass)).await;
    alive.contains(&true)
}
