//! The kernel baseline: a minimal container built directly from the same parts as skep's.
//!
//! One thread in a lab machine creates six namespaces, an overlay mount, /proc, the [`network`] of a task and a cgroup in
//! every hierarchy, and executes the same program. There is no image, seccomp, masked path, supervisor, log or report,
//! so the ratio shows skep's overhead.

#![expect(
    unsafe_code,
    reason = "clone and what its child does before exec have no safe form"
)]

mod netlink;
mod network;
mod nftables;

use std::ffi::CStr;
use std::fs;
use std::io::{Read, Write};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, clone, unshare};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, chdir, execve, pipe2, pivot_root};
use skep_harness::cluster::Cluster;

use crate::report::Times;
use network::Network;

/// Started with it, this program is the floor.
pub const SUBCOMMAND: &str = "floor";
const NODE: &str = "node-1";
/// Where a node keeps its files, on the disk that images lie on too.
const STORE: &str = "/run/lab/store/data";
const GROUPS: &str = "/sys/fs/cgroup";
/// The argument that puts the containers on an overlay.
const OVERLAY: &str = "overlay";
const COUNT: u8 = 50;
const STACK: usize = 256 * 1024;
/// One per core.
const SIDE_BY_SIDE: usize = 2;

/// Containers a second when one maker per core is at work.
#[derive(Clone, Copy, Debug)]
pub struct Rates {
    /// That begin.
    pub begun: f64,
    /// That are killed and leave no group behind.
    pub ended: f64,
}

/// Nanoseconds that a maker took for each of its containers.
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Timings {
    begun: Vec<u64>,
    ended: Vec<u64>,
}

/// The time for one container with nothing beside it.
pub fn alone(cluster: &Cluster, program: &[u8], on_overlay: bool) -> anyhow::Result<Times> {
    let found = run(cluster, program, on_overlay, 1)?
        .pop()
        .unwrap_or_default();
    let begun = found.begun.into_iter().map(Duration::from_nanos);
    Ok(Times::new(begun.collect()))
}

/// Containers a second when one maker per core is at work.
pub fn many(cluster: &Cluster, program: &[u8], on_overlay: bool) -> anyhow::Result<Rates> {
    let found = run(cluster, program, on_overlay, SIDE_BY_SIDE)?;
    let rate = |times: &[u64]| {
        let total = Duration::from_nanos(times.iter().sum());
        let count = f64::from(u32::try_from(times.len()).unwrap_or(0));
        Duration::from_secs(1).div_duration_f64(total) * count
    };
    Ok(Rates {
        begun: found.iter().map(|taken| rate(&taken.begun)).sum(),
        ended: found.iter().map(|taken| rate(&taken.ended)).sum(),
    })
}

/// The times that each of `makers` took for its containers.
fn run(
    cluster: &Cluster,
    program: &[u8],
    on_overlay: bool,
    makers: usize,
) -> anyhow::Result<Vec<Timings>> {
    let own = std::env::current_exe()?;
    let own = own.to_str().context("the program's path is not UTF-8")?;
    let mut children = Vec::new();
    for maker in 0..makers {
        let maker = maker.to_string();
        let mut command: Command = cluster.lab.command(NODE, &[own, SUBCOMMAND, &maker])?;
        let mut child = command
            .args(on_overlay.then_some(OVERLAY))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        child.stdin.take().context("a pipe")?.write_all(program)?;
        children.push(child);
    }
    let mut found = Vec::new();
    for child in children {
        let output = child.wait_with_output()?;
        if !output.status.success() {
            bail!("the floor could not be measured");
        }
        found.push(serde_json::from_slice(&output.stdout)?);
    }
    Ok(found)
}

/// Makes containers, ends them, and prints the nanoseconds that each took.
pub fn main(words: &[String]) -> anyhow::Result<()> {
    let maker = words.first().context("which maker?")?;
    let directory = Path::new(STORE).join(format!("floor-{maker}"));
    let lower = directory.join("lower");
    fs::create_dir_all(lower.join("proc"))?;
    let mut program = Vec::new();
    std::io::stdin().read_to_end(&mut program)?;
    fs::write(lower.join("hello"), &program)?;
    let mode = std::os::unix::fs::PermissionsExt::from_mode(0o755);
    fs::set_permissions(lower.join("hello"), mode)?;
    unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS).context("leave the machine")?;
    mount(
        None::<&str>,
        "/",
        None::<&str>,
        MsFlags::MS_REC | MsFlags::MS_PRIVATE,
        None::<&str>,
    )?;
    let bridges = network::create_bridges()?;
    let on_overlay = words.get(1).is_some_and(|word| word == OVERLAY);
    let works = (0..COUNT).map(|number| Work::new(&directory, maker, number, on_overlay));
    let works = works.collect::<anyhow::Result<Vec<Work>>>()?;
    let (mut taken, mut made) = (Timings::default(), Vec::new());
    let mut stack = vec![0; STACK];
    for work in &works {
        let begin = Instant::now();
        made.push(work.make(&bridges, &mut stack)?);
        taken.begun.push(u64::try_from(begin.elapsed().as_nanos())?);
    }
    for (work, pid) in works.iter().zip(made) {
        let begin = Instant::now();
        work.end(pid)?;
        taken.ended.push(u64::try_from(begin.elapsed().as_nanos())?);
    }
    fs::remove_dir_all(&directory)?;
    print!("{}", serde_json::to_string(&taken)?);
    Ok(())
}

/// One container to be.
struct Work {
    root: PathBuf,
    options: String,
    groups: Vec<PathBuf>,
    network: Network,
}

impl Work {
    fn new(directory: &Path, maker: &str, number: u8, on_overlay: bool) -> anyhow::Result<Self> {
        let own = directory.join(number.to_string());
        let part = |name: &str| own.join(name).display().to_string();
        let mut groups = Vec::new();
        for hierarchy in fs::read_dir(GROUPS)? {
            let hierarchy = hierarchy?;
            // A machine with version 2 alone has one hierarchy, the directory itself.
            if hierarchy.file_type()?.is_dir() && hierarchy.path().join("cgroup.procs").exists() {
                groups.push(hierarchy.path().join(format!("floor-{maker}-{number}")));
            }
        }
        let lower = directory.join("lower").display().to_string();
        Ok(Self {
            options: format!(
                "lowerdir={lower},upperdir={},workdir={}",
                part("up"),
                part("work")
            ),
            root: own.join("root"),
            groups,
            network: Network::new(number + 2, on_overlay),
        })
    }

    /// Does everything between the request for a container and its program's first instruction.
    fn make(&self, bridges: &OwnedFd, stack: &mut [u8]) -> anyhow::Result<Pid> {
        let own = self.root.parent().context("a directory")?;
        for directory in ["root", "up", "work"] {
            fs::create_dir_all(own.join(directory))?;
        }
        let mut files = Vec::new();
        for group in &self.groups {
            fs::create_dir(group).with_context(|| format!("make {}", group.display()))?;
            for setting in ["cpuset.cpus", "cpuset.mems"] {
                let above = group.parent().map(|parent| parent.join(setting));
                if let Some(value) = above.and_then(|file| fs::read(file).ok()) {
                    fs::write(group.join(setting), value)?;
                }
            }
            let version_1 = group.join("tasks");
            let entry = if version_1.exists() {
                version_1
            } else {
                group.join("cgroup.procs")
            };
            files.push(fs::OpenOptions::new().write(true).open(entry)?);
        }
        let (errors, report) = pipe2(nix::fcntl::OFlag::O_CLOEXEC)?;
        let pid = Self::born(stack, || {
            let Err(error) = self.begin(&files, bridges);
            nix::unistd::write(&report, format!("{error:#}").as_bytes()).map_or(2, |_| 1)
        })?;
        drop(report);
        // The program's exec closes the child's end.
        let error = std::io::read_to_string(fs::File::from(errors))?;
        if !error.is_empty() {
            bail!("cannot start a container of the floor: {error}");
        }
        Ok(pid)
    }

    /// Clones a child into six namespaces of its own.
    fn born(stack: &mut [u8], child: impl FnMut() -> isize) -> anyhow::Result<Pid> {
        let flags = CloneFlags::CLONE_NEWNS
            | CloneFlags::CLONE_NEWUTS
            | CloneFlags::CLONE_NEWIPC
            | CloneFlags::CLONE_NEWPID
            | CloneFlags::CLONE_NEWNET
            | CloneFlags::CLONE_NEWCGROUP;
        // SAFETY: this process has one thread, and the child has a copy of its memory and a stack of
        // its own, so whatever the child calls finds its locks free.
        let pid = unsafe { clone(Box::new(child), stack, flags, Some(nix::libc::SIGCHLD)) };
        pid.context("clone")
    }

    /// The child's part, up to exec.
    fn begin(&self, files: &[fs::File], bridges: &OwnedFd) -> anyhow::Result<!> {
        for file in files {
            nix::unistd::write(file, b"0")?;
        }
        let _sockets = self.network.attach(bridges)?;
        let none = None::<&str>;
        mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)?;
        mount(
            Some("overlay"),
            &self.root,
            Some("overlay"),
            MsFlags::empty(),
            Some(self.options.as_str()),
        )?;
        chdir(&self.root)?;
        mount(Some("proc"), "proc", Some("proc"), MsFlags::empty(), none)?;
        pivot_root(".", ".")?;
        umount2(".", MntFlags::MNT_DETACH)?;
        let name: &CStr = c"/hello";
        // A word with which it prints nothing: what this program prints is read.
        let Err(error) = execve(name, &[name, c"sleep", c"1000"], &[c"PATH=/"]);
        Err(error.into())
    }

    fn end(&self, pid: Pid) -> anyhow::Result<()> {
        kill(pid, Signal::SIGKILL)?;
        nix::sys::wait::waitpid(pid, None)?;
        for group in &self.groups {
            fs::remove_dir(group)?;
        }
        Ok(())
    }
}
