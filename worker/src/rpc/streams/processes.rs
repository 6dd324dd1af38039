//! The processes of a container, as /proc shows them.

use std::time::{SystemTime, UNIX_EPOCH};

use skep_proto::wire;
use tonic::Status;

use skep_runtime::bundle::{IdMap, RootSource, User};
use skep_runtime::procfs::{self, TICK_MS};
use skep_runtime::runtime::Container;

/// Lists a container's processes, ordered by their PIDs on the node.
pub(super) async fn of(container: Container) -> Result<Vec<wire::ContainerProcess>, Status> {
    let looked = skep_runtime::blocking::spawn(move || {
        let root = RootSource::Directory(
            format!("/proc/{}/root", container.pid().unwrap_or_default()).into(),
        );
        let boot_ms = procfs::kernel_stats().map_or(0, |kernel| kernel.btime * 1000);
        let mut pids = container.group().processes();
        pids.sort_unstable();
        let shown = pids
            .into_iter()
            .filter_map(|pid| process(pid, &root, container.ids(), boot_ms));
        shown.collect()
    });
    looked
        .await
        .map_err(|_| Status::unavailable("the daemon is shutting down"))
}

/// Returns `None` if the process has just exited.
fn process(
    pid: i32,
    root: &RootSource,
    ids: Option<IdMap>,
    boot_ms: u64,
) -> Option<wire::ContainerProcess> {
    let stat = procfs::stat(pid)?;
    let cpu_ms = stat
        .utime
        .saturating_add(stat.stime)
        .saturating_mul(TICK_MS);
    let started_ms = boot_ms.saturating_add(stat.starttime.saturating_mul(TICK_MS));
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    let now = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
    let life = now.saturating_sub(started_ms).max(1);
    let arguments = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let words = arguments
        .split(|byte| *byte == 0)
        .filter(|word| !word.is_empty());
    let words: Vec<_> = words.map(String::from_utf8_lossy).collect();
    let uid = procfs::status(pid).map(|status| status.euid);
    let uid = uid.map(|uid| ids.and_then(|it| it.users.to_container(uid)).unwrap_or(uid));
    Some(wire::ContainerProcess {
        user: uid.map_or_else(String::new, |uid| User::name(root, uid)),
        pid,
        parent: stat.ppid,
        cpu_percent: u32::try_from(cpu_ms.saturating_mul(100) / life).unwrap_or(u32::MAX),
        started_ms,
        terminal: terminal(stat.tty_nr()),
        cpu_ms,
        command: if words.is_empty() {
            format!("[{}]", stat.comm)
        } else {
            words.join(" ")
        },
    })
}

/// The name of a controlling terminal by its device numbers.
fn terminal((major, minor): (i32, i32)) -> String {
    match major {
        136..=143 => format!("pts/{}", (major - 136) * 256 + minor),
        _ => "?".into(),
    }
}
