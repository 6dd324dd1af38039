//! Control groups: one cgroup per container below a parent, in every relevant hierarchy.
//!
//! cgroup v2 is the primary target; v1 and the hybrid layout support the same limits. This module never mounts, never
//! moves a process (the child joins by itself), and touches nothing outside its parent except to delegate controllers
//! to it.

mod detect;
mod devices;
mod error;
mod guard;
mod kernel;
mod limits;
mod marks;
mod nested;
mod oom;
mod protection;
mod settings;
mod stop;
#[cfg(test)]
mod tests;
mod update;
mod usage;

pub use detect::{Hierarchies, Layout};
pub use devices::{DeviceRule, Kind};
pub use error::CgroupError;
pub use guard::{Guard, GuardSettings, MemoryPressure};
pub use limits::Limits;
pub use usage::{MemoryCounters, Usage, UsageDetails};

use skep_shim::plan;
use std::collections::BTreeSet;
use std::ffi::CString;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The cgroup of the supervisors, a sibling of the containers' cgroups.
const SUPERVISORS: &str = "_supervisors";
/// The cgroup of the builds' containers, also a sibling.
pub const BUILDS: &str = "_builds";
/// Starts the names of the cgroups in which restic runs, also siblings.
pub const BACKUPS_PREFIX: &str = "_restic-";
/// The v1 hierarchies of a container. It sees them all: a JVM ignores every limit if it finds no cpuset.
const V1_CONTROLLERS: &[&str] = &[
    "memory", "cpu", "cpuacct", "pids", "freezer", "devices", "blkio", "cpuset",
];
/// Controllers that are delegated in the v2 tree.
const DELEGATED_CONTROLLERS: &[&str] = &["memory", "cpu", "pids", "cpuset", "io"];

/// All cgroups below one parent.
#[derive(Clone, Debug)]
pub struct Cgroups {
    hierarchies: Hierarchies,
    parent: PathBuf,
}

/// The cgroups of one container.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Group {
    unified: Option<PathBuf>,
    /// True if limits and counters are those of version 2.
    counts_unified: bool,
    legacy: Vec<(String, PathBuf)>,
}

/// A container's current resource usage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Bytes of memory, the page cache included.
    pub memory_bytes: u64,
    /// CPU time since it started.
    pub cpu: Duration,
    /// Processes and threads.
    pub pids: u64,
    /// Processes killed because the memory limit was reached.
    pub oom_kills: u64,
}

impl Cgroups {
    /// Uses the machine's hierarchies; `parent` is a path below their roots, such as `skep`.
    ///
    /// # Errors
    /// Fails as [`Hierarchies::detect`] does, or if the parent cannot be created.
    pub fn open(parent: &Path) -> Result<Self, CgroupError> {
        Self::with(Hierarchies::detect()?, parent)
    }

    /// Uses the given hierarchies.
    ///
    /// # Errors
    /// Fails if the parent cannot be created.
    pub fn with(hierarchies: Hierarchies, parent: &Path) -> Result<Self, CgroupError> {
        let parent = parent.trim_prefix("/").to_owned();
        let groups = Self {
            hierarchies,
            parent,
        };
        groups.make_parent()?;
        Ok(groups)
    }

    fn make_parent(&self) -> Result<(), CgroupError> {
        for root in self.hierarchies.legacy.values() {
            make(&root.join(&self.parent).join(SUPERVISORS))?;
        }
        if let Some(cpuset) = self.hierarchies.legacy.get("cpuset") {
            // A new cpuset then has its parent's CPUs. To write them takes five times as long, which is the fallback.
            let _ = write(
                &cpuset.join(&self.parent).join("cgroup.clone_children"),
                "1",
            );
        }
        if let Some(unified) = &self.hierarchies.unified {
            let mut path = unified.clone();
            self.hand_down(&path);
            for name in &self.parent {
                path.push(name);
                make(&path)?;
                self.hand_down(&path);
            }
            make(&path.join(SUPERVISORS))?;
            // For the containers of an earlier release. A failure surfaces when a reservation is set.
            let _ = protection::update(&path);
        }
        Ok(())
    }

    /// Enables controllers for the children of a v2 cgroup. A failure surfaces later, when a limit is set.
    fn hand_down(&self, group: &Path) {
        let known = DELEGATED_CONTROLLERS
            .iter()
            .filter(|name| self.hierarchies.is_unified(name));
        for controller in known {
            let _ = std::fs::write(
                group.join("cgroup.subtree_control"),
                format!("+{controller}"),
            );
        }
    }

    /// Which versions this machine uses.
    #[must_use]
    pub fn layout(&self) -> Layout {
        self.hierarchies.layout()
    }

    /// Returns the files into which a supervisor writes `0` to leave the daemon's cgroups. Includes only hierarchies
    /// where the daemon is in a cgroup that a service manager could kill as a whole.
    #[must_use]
    pub(crate) fn supervisor_files(&self, own: &str) -> Vec<PathBuf> {
        let elsewhere = |controller: &str| {
            own.lines()
                .filter_map(|line| line.split_once(':')?.1.split_once(':'))
                .any(|(names, path)| names.split(',').any(|name| name == controller) && path != "/")
        };
        let below = |root: &Path| root.join(&self.parent).join(SUPERVISORS);
        let legacy = self
            .hierarchies
            .legacy
            .iter()
            .filter(|(name, _)| elsewhere(name));
        let mut files: Vec<_> = legacy.map(|(_, root)| below(root).join("tasks")).collect();
        files.sort();
        files.dedup();
        if let Some(unified) = self.hierarchies.unified.as_ref().filter(|_| elsewhere("")) {
            files.push(below(unified).join("cgroup.procs"));
        }
        files
    }

    /// Returns the v1 hierarchies that a container may see, as directory name and controllers; empty with v2.
    #[must_use]
    pub(crate) fn visible(&self) -> Vec<(String, Vec<String>)> {
        let mut by_path = std::collections::BTreeMap::<&Path, Vec<String>>::new();
        for &name in V1_CONTROLLERS {
            if let Some(path) = self.hierarchies.legacy.get(name) {
                by_path.entry(path).or_default().push(name.to_owned());
            }
        }
        by_path
            .into_values()
            .map(|names| (names.join(","), names))
            .collect()
    }

    /// Creates the cgroups of a container and sets its limits.
    ///
    /// # Errors
    /// Returns [`CgroupError`] after removing what was created.
    pub fn make(&self, id: &str, limits: &Limits) -> Result<Group, CgroupError> {
        let group = self.existing(id);
        group.create(limits).inspect_err(|_| {
            let _ = group.try_remove();
        })?;
        Ok(group)
    }

    /// All groups that a container may have.
    pub(crate) fn existing(&self, id: &str) -> Group {
        let place = |root: &Path| root.join(&self.parent).join(id);
        let legacy = self
            .hierarchies
            .legacy
            .iter()
            .filter(|(name, _)| V1_CONTROLLERS.contains(&name.as_str()));
        Group {
            unified: self.hierarchies.unified.as_deref().map(place),
            counts_unified: self.hierarchies.is_unified("memory"),
            legacy: legacy
                .map(|(name, root)| (name.clone(), place(root)))
                .collect(),
        }
    }
}

impl Group {
    fn create(&self, limits: &Limits) -> Result<(), CgroupError> {
        for path in self.paths() {
            make(path)?;
        }
        if let Some(cpuset) = self.legacy("cpuset") {
            // An exclusive cpuset beside skep's, or a hierarchy without prefixes, leaves it without CPUs.
            let entered = self.enter_cpuset(cpuset);
            let cpus = std::fs::read_to_string(cpuset.join("cpuset.cpus")).unwrap_or_default();
            if limits.wants_cpuset() {
                entered?;
            } else if entered.is_err() || cpus.trim().is_empty() {
                tracing::debug!(path = %cpuset.display(), "the container gets no cpuset");
                // One that stays is removed with the container.
                let _ = std::fs::remove_dir(cpuset);
            }
        }
        limits.apply(self)
    }

    /// Returns every directory, without duplicates.
    fn paths(&self) -> Vec<&Path> {
        let mut paths: Vec<_> = self.legacy.iter().map(|(_, path)| path.as_path()).collect();
        paths.extend(self.unified.as_deref());
        paths.sort();
        paths.dedup();
        paths
    }

    pub(super) fn legacy(&self, controller: &str) -> Option<&Path> {
        self.legacy
            .iter()
            .find(|(name, _)| name == controller)
            .map(|(_, path)| path.as_path())
    }

    /// What the supervisor needs to put a container into these groups.
    #[must_use]
    pub fn plan(&self) -> plan::Groups {
        let text = |path: &Path| CString::new(path.as_os_str().as_bytes()).unwrap_or_default();
        let later = self.legacy("cpuset").filter(|path| !path.exists());
        let mut tasks: Vec<_> = self
            .legacy
            .iter()
            .filter(|(_, path)| later != Some(path.as_path()))
            .map(|(_, path)| text(&path.join("tasks")))
            .collect();
        tasks.sort();
        tasks.dedup();
        let oom = if self.counts_unified {
            self.unified.as_ref().map(|path| path.join("memory.events"))
        } else {
            self.legacy("memory")
                .map(|path| path.join("memory.oom_control"))
        };
        plan::Groups {
            unified: self.unified.as_deref().map(text),
            tasks,
            later_tasks: later.map(|path| text(&path.join("tasks"))),
            oom: oom.map(|path| path.to_string_lossy().into_owned()),
            private: true,
        }
    }

    /// Kills every process of the container: with `cgroup.kill` where available (v2), or else by freezing and
    /// signalling.
    ///
    /// # Errors
    /// Fails if processes remain after the deadline.
    pub async fn kill(&self, deadline: Duration) -> Result<(), CgroupError> {
        // The wait for the first attempt does not count.
        let mut until = None;
        loop {
            let group = self.clone();
            let alive = crate::blocking::run(move || group.kill_once()).await;
            if !alive.unwrap_or(true) {
                return Ok(());
            }
            let until = *until.get_or_insert_with(|| Instant::now() + deadline);
            self.pause(until, deadline).await?;
        }
    }

    async fn pause(&self, until: Instant, deadline: Duration) -> Result<(), CgroupError> {
        if Instant::now() >= until {
            let path = self
                .paths()
                .first()
                .map(|path| path.to_path_buf())
                .unwrap_or_default();
            return Err(CgroupError::Busy {
                path,
                after: deadline,
            });
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
        Ok(())
    }

    /// Kills once. Returns true if any process was still alive.
    fn kill_once(&self) -> bool {
        if let Some(unified) = &self.unified
            && std::fs::write(unified.join("cgroup.kill"), "1").is_ok()
        {
            return !self.pids().is_empty();
        }
        let _ = self.set_frozen(true);
        let pids = self.pids();
        for pid in &pids {
            let _ = rustix::process::kill_process(*pid, rustix::process::Signal::KILL);
        }
        let _ = self.set_frozen(false);
        !pids.is_empty()
    }

    fn pids(&self) -> Vec<rustix::process::Pid> {
        let path = self.unified.as_deref().or_else(|| self.legacy("freezer"));
        let Some(top) = path.or_else(|| self.legacy("pids")) else {
            return Vec::new();
        };
        let groups = [top.to_owned()].into_iter().chain(nested::below(top));
        let text = Vec::from_iter(groups.map(|it| settings::read(&it, "cgroup.procs"))).join("\n");
        // In v1, the threads of one process may be in several groups.
        let numbers: BTreeSet<i32> = text.lines().filter_map(|line| line.parse().ok()).collect();
        numbers
            .into_iter()
            .filter_map(rustix::process::Pid::from_raw)
            .collect()
    }

    /// Returns the PIDs of its processes, also of those in nested cgroups.
    #[must_use]
    pub fn processes(&self) -> Vec<i32> {
        let pids = self.pids();
        pids.into_iter()
            .map(|pid| pid.as_raw_nonzero().get())
            .collect()
    }

    /// Freezes or thaws all processes. Freezing completes asynchronously.
    ///
    /// # Errors
    /// Fails if the write fails or there is no freezer.
    pub fn set_frozen(&self, frozen: bool) -> Result<(), CgroupError> {
        if let Some(freezer) = self.legacy("freezer") {
            return write(
                &freezer.join("freezer.state"),
                if frozen { "FROZEN" } else { "THAWED" },
            );
        }
        let unified = self
            .unified
            .as_ref()
            .ok_or(CgroupError::Missing("freezer"))?;
        write(
            &unified.join("cgroup.freeze"),
            if frozen { "1" } else { "0" },
        )
    }

    /// Returns the file that thaws its processes, and what to write to it.
    pub(crate) fn thaw_file(&self) -> Option<(PathBuf, &'static str)> {
        match self.legacy("freezer") {
            Some(freezer) => Some((freezer.join("freezer.state"), "THAWED")),
            None => Some((self.unified.as_ref()?.join("cgroup.freeze"), "0")),
        }
    }

    /// True once the last of its processes has stopped running.
    #[must_use]
    pub fn is_fully_frozen(&self) -> bool {
        let (file, line) = match (self.legacy("freezer"), &self.unified) {
            (Some(freezer), _) => (freezer.join("freezer.state"), "FROZEN"),
            (None, Some(unified)) => (unified.join("cgroup.events"), "frozen 1"),
            (None, None) => return false,
        };
        let text = std::fs::read_to_string(file).unwrap_or_default();
        self.is_frozen() && text.lines().any(|found| found == line)
    }

    /// True if its processes are frozen, or about to be.
    #[must_use]
    pub fn is_frozen(&self) -> bool {
        let file = match (self.legacy("freezer"), &self.unified) {
            (Some(freezer), _) => freezer.join("freezer.state"),
            (None, Some(unified)) => unified.join("cgroup.freeze"),
            (None, None) => return false,
        };
        let text = std::fs::read_to_string(file).unwrap_or_default();
        matches!(text.trim(), "FROZEN" | "FREEZING" | "1")
    }

    /// Returns the container's current usage. Unreadable counters count as zero.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let read = |path: Option<PathBuf>| {
            path.and_then(|path| std::fs::read_to_string(path).ok())
                .unwrap_or_default()
        };
        let number = |text: String| text.trim().parse::<u64>().unwrap_or(0);
        let field = |text: String, name: &str| {
            let mut lines = text.lines().filter_map(|line| line.split_once(' '));
            lines
                .find(|(key, _)| *key == name)
                .and_then(|(_, value)| value.parse().ok())
        };
        let old = |controller: &str, file: &str| Some(self.legacy(controller)?.join(file));
        let new = |file: &str| Some(self.unified.as_ref()?.join(file));
        if self.counts_unified {
            let micros = field(read(new("cpu.stat")), "usage_usec").unwrap_or(0);
            return Stats {
                memory_bytes: number(read(new("memory.current"))),
                cpu: Duration::from_micros(micros),
                pids: number(read(new("pids.current"))),
                oom_kills: field(read(new("memory.events")), "oom_kill").unwrap_or(0),
            };
        }
        let oom = read(old("memory", "memory.oom_control"));
        Stats {
            memory_bytes: number(read(old("memory", "memory.usage_in_bytes"))),
            cpu: Duration::from_nanos(number(read(old("cpuacct", "cpuacct.usage")))),
            pids: number(read(old("pids", "pids.current"))),
            oom_kills: field(oom, "oom_kill").unwrap_or(0),
        }
    }

    /// Removes the cgroups, retrying while the kernel is still releasing the last process.
    ///
    /// # Errors
    /// Returns [`CgroupError::Busy`] after the deadline.
    pub async fn remove(&self, deadline: Duration) -> Result<(), CgroupError> {
        // The wait for the first attempt does not count.
        let mut until = None;
        loop {
            let group = self.clone();
            let removed = crate::blocking::run(move || group.try_remove()).await;
            if removed.unwrap_or(false) {
                return Ok(());
            }
            let until = *until.get_or_insert_with(|| Instant::now() + deadline);
            self.pause(until, deadline).await?;
        }
    }

    /// Removes the cgroups of a container that never had a process, ignoring errors.
    pub fn discard(&self) {
        let _ = self.try_remove();
    }

    /// Tries to remove the cgroups. Returns true if none is left.
    fn try_remove(&self) -> bool {
        let gone = |path: &&Path| match std::fs::remove_dir(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                // Nested cgroups created by the container may block the removal; remove them for the next attempt.
                nested::remove(path);
                false
            }
            _ => true,
        };
        let reserving = self.unified.as_deref().filter(|it| protection::of(it) > 0);
        let is_removed = self.paths().iter().filter(|path| !gone(path)).count() == 0;
        // After a failure, the parent only has more protection than it needs.
        let _ = reserving.and_then(Path::parent).map(protection::update);
        is_removed
    }
}

pub(super) fn write(path: &Path, value: &str) -> Result<(), CgroupError> {
    std::fs::write(path, value).map_err(|source| CgroupError::Write {
        path: path.to_owned(),
        value: value.to_owned(),
        source,
    })
}

fn make(path: &Path) -> Result<(), CgroupError> {
    std::fs::create_dir_all(path).map_err(|source| CgroupError::Make {
        path: path.to_owned(),
        source,
    })
}
