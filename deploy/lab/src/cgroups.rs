//! The lab's cgroups: `skep-lab-NAME/MACHINE` in every mounted hierarchy, v1 or v2.
//!
//! They give each daemon its own subtree, and let `down` find every process of a lab by name alone. No limits are set,
//! and no process outside the lab is moved.

use std::collections::HashMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use procfs_core::FromRead;
use procfs_core::process::MountInfos;
use serde::{Deserialize, Serialize};

use super::error::LabError;
use super::procs::{self, Proc};

/// On v2, the cgroup of a machine's init and of commands run in it. It keeps the node's root cgroup free of processes,
/// so that the root can enable controllers for its children.
const LEAF: &str = "init";
/// The controllers that a daemon needs on v2.
const CONTROLLERS: [&str; 5] = ["cpuset", "cpu", "io", "memory", "pids"];
/// Killed processes leave their cgroup within milliseconds; a machine that swaps needs longer.
const EMPTY_TIMEOUT: Duration = Duration::from_secs(20);

/// One mounted cgroup hierarchy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hierarchy {
    pub(crate) mount: PathBuf,
    pub(crate) kind: Version,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Version {
    /// Holds the mount options that identify it: `cpu,cpuacct` or `none,name=systemd`.
    V1(String),
    V2,
}

impl Hierarchy {
    fn group(&self, lab: &str) -> PathBuf {
        self.mount.join(format!("skep-lab-{lab}"))
    }

    fn is_cpuset(&self) -> bool {
        matches!(&self.kind, Version::V1(options) if options.split(',').any(|o| o == "cpuset"))
    }

    /// Returns the file that a process writes to join a cgroup: `tasks` on v1, where a write to `cgroup.procs` takes a
    /// slow system-wide lock.
    fn join_file(&self) -> &'static str {
        if self.kind == Version::V2 {
            "cgroup.procs"
        } else {
            "tasks"
        }
    }
}

/// Returns the writable cgroup hierarchies of the host.
pub(crate) fn mounted() -> Result<Vec<Hierarchy>, LabError> {
    let mounts = MountInfos::from_file("/proc/self/mountinfo").map_err(io::Error::other);
    let found = hierarchies(mounts.map_err(LabError::io("read the mounts"))?);
    if !found.is_empty() {
        return Ok(found);
    }
    Err(LabError::Missing {
        feature: "a writable cgroup hierarchy".into(),
        advice: "mount one: `mount -t cgroup2 none /sys/fs/cgroup`".into(),
    })
}

/// A hierarchy that is mounted twice counts once.
fn hierarchies(mounts: MountInfos) -> Vec<Hierarchy> {
    let mut found: Vec<Hierarchy> = Vec::new();
    for mount in mounts {
        let kind = match mount.fs_type.as_str() {
            "cgroup" => Version::V1(naming(&mount.super_options)),
            "cgroup2" => Version::V2,
            _ => continue,
        };
        let writable = mount.mount_options.contains_key("rw");
        if writable && !found.iter().any(|h| h.kind == kind) {
            found.push(Hierarchy {
                mount: mount.mount_point,
                kind,
            });
        }
    }
    found
}

/// Returns the v1 superblock options that identify the hierarchy.
fn naming(options: &HashMap<String, Option<String>>) -> String {
    let others = [
        "rw",
        "ro",
        "xattr",
        "noprefix",
        "clone_children",
        "cpuset_v2_mode",
        "favordynmods",
        "release_agent",
    ];
    let mut kept: Vec<String> = options
        .iter()
        .filter(|(name, _)| !others.contains(&name.as_str()))
        .map(|(name, value)| match value {
            Some(value) => format!("{name}={value}"),
            None => name.clone(),
        })
        .collect();
    kept.sort();

    if kept.iter().all(|o| o.starts_with("name=")) {
        return format!("none,{}", kept.join(","));
    }
    kept.join(",")
}

/// Creates the lab's cgroup in every hierarchy.
pub(crate) fn make_lab(all: &[Hierarchy], lab: &str) -> Result<(), LabError> {
    let v2_alone = all.iter().all(|h| h.kind == Version::V2);
    for h in all {
        if v2_alone {
            // This fails in a container's root cgroup, which holds processes; the node then gets the controllers
            // already enabled.
            let _ = enable(&h.mount);
        }
        make(h, &h.group(lab))?;
        if h.kind == Version::V2 {
            enable(&h.group(lab)).map_err(LabError::io("enable cgroup controllers for the lab"))?;
        }
    }
    Ok(())
}

/// Creates one machine's cgroups.
pub(crate) fn make_machine(all: &[Hierarchy], lab: &str, machine: &str) -> Result<(), LabError> {
    for h in all {
        let group = h.group(lab).join(machine);
        make(h, &group)?;
        if h.kind == Version::V2 {
            make(h, &group.join(LEAF))?;
        }
    }
    Ok(())
}

/// Gives a machine `weight` times the CPU time of another while the host is busy.
pub(crate) fn set_weight(all: &[Hierarchy], lab: &str, machine: &str, weight: usize) {
    for hierarchy in all {
        let (file, usual) = match hierarchy.kind {
            Version::V1(_) => ("cpu.shares", 1024),
            Version::V2 => ("cpu.weight", 100),
        };
        // At most one hierarchy has the file.
        let _ = fs::write(
            hierarchy.group(lab).join(machine).join(file),
            (weight * usual).to_string(),
        );
    }
}

fn make(h: &Hierarchy, group: &Path) -> Result<(), LabError> {
    let act = || LabError::io(format!("create the cgroup {}", group.display()));
    fs::create_dir(group).map_err(act())?;
    if h.is_cpuset() {
        // A new v1 cpuset has no CPUs or memory nodes, so no process could join it.
        for file in ["cpuset.cpus", "cpuset.mems"] {
            let above = group.parent().unwrap_or(group).join(file);
            let value = fs::read_to_string(above).map_err(act())?;
            fs::write(group.join(file), value.trim()).map_err(act())?;
        }
    }
    Ok(())
}

/// Enables, for the children of a v2 cgroup, every available controller that a daemon needs.
fn enable(group: &Path) -> io::Result<()> {
    let present = fs::read_to_string(group.join("cgroup.controllers"))?;
    let control = group.join("cgroup.subtree_control");
    let enabled = fs::read_to_string(&control)?;
    for word in present
        .split_whitespace()
        .filter(|w| CONTROLLERS.contains(w))
    {
        if !enabled.split_whitespace().any(|e| e == word) {
            fs::write(&control, format!("+{word}"))?;
        }
    }
    Ok(())
}

/// Moves the calling process to a machine's root cgroups, the root of its cgroup namespace.
pub(crate) fn enter_root(all: &[Hierarchy], lab: &str, machine: &str) -> io::Result<()> {
    all.iter()
        .try_for_each(|h| fs::write(h.group(lab).join(machine).join(h.join_file()), "0"))
}

/// On v2, moves the calling process from the machine's root cgroup to the leaf, and enables controllers for the root's
/// children.
pub(crate) fn settle(all: &[Hierarchy], lab: &str, machine: &str) -> io::Result<()> {
    for h in all.iter().filter(|h| h.kind == Version::V2) {
        let group = h.group(lab).join(machine);
        fs::write(group.join(LEAF).join(h.join_file()), "0")?;
        enable(&group)?;
    }
    Ok(())
}

/// Moves the calling process to the cgroups of a machine's own processes.
pub(crate) fn enter(all: &[Hierarchy], lab: &str, machine: &str) -> io::Result<()> {
    for h in all {
        let group = h.group(lab).join(machine);
        let group = if h.kind == Version::V2 {
            group.join(LEAF)
        } else {
            group
        };
        fs::write(group.join(h.join_file()), "0")?;
    }
    Ok(())
}

/// Kills every process in one machine's cgroups, or in the whole lab's, and removes the cgroups.
pub(crate) fn clear(all: &[Hierarchy], lab: &str, machine: Option<&str>) -> Result<(), LabError> {
    let tops: Vec<PathBuf> = all
        .iter()
        .map(|h| machine.map_or_else(|| h.group(lab), |m| h.group(lab).join(m)))
        .filter(|top| top.exists())
        .collect();
    let gone = procs::wait_until(EMPTY_TIMEOUT, || {
        tops.iter().for_each(|top| end_all(top));
        tops.iter().all(|top| remove(top).is_ok())
    });
    if gone {
        return Ok(());
    }
    let left = tops.iter().find(|top| top.exists());
    let what = left.map_or_else(String::new, |top| {
        format!("the cgroup {} to be empty", top.display())
    });
    Err(LabError::Late {
        what,
        seconds: EMPTY_TIMEOUT.as_secs(),
    })
}

/// Thaws the paused containers of a machine. In cgroup v1 they could not die, and would keep its PID 1 from exiting.
pub(crate) fn thaw(all: &[Hierarchy], lab: &str, machine: &str) {
    let mut groups = Vec::from_iter(all.iter().map(|h| h.group(lab).join(machine)));
    while let Some(group) = groups.pop() {
        if fs::write(group.join("freezer.state"), "THAWED").is_ok() {
            groups.extend(children(&group));
        }
    }
}

fn end_all(group: &Path) {
    // A frozen process cannot die, so thaw it first. Each cgroup version has only one of these files.
    let _ = fs::write(group.join("freezer.state"), "THAWED");
    let _ = fs::write(group.join("cgroup.freeze"), "0");
    for pid in pids(group) {
        // Our own pid is listed if a lab command runs inside a lab; it must survive to finish.
        if u32::try_from(pid) != Ok(std::process::id())
            && let Ok(found) = Proc::of(pid)
        {
            let _ = found.kill(Duration::from_secs(1));
        }
    }
    children(group).iter().for_each(|child| end_all(child));
}

fn pids(group: &Path) -> Vec<i32> {
    let text = fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default();
    text.lines()
        .filter_map(|line| line.parse().ok())
        .filter(|pid| *pid > 0)
        .collect()
}

fn children(group: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(group) else {
        return Vec::new();
    };
    let is_dir = |entry: &fs::DirEntry| entry.file_type().is_ok_and(|t| t.is_dir());
    entries
        .filter_map(Result::ok)
        .filter(is_dir)
        .map(|entry| entry.path())
        .collect()
}

fn remove(group: &Path) -> io::Result<()> {
    for child in children(group) {
        remove(&child)?;
    }
    match fs::remove_dir(group) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(mountinfo: &str, expected: &[(&str, Version)]) {
        let expected: Vec<Hierarchy> = expected
            .iter()
            .map(|(m, kind)| Hierarchy {
                mount: m.into(),
                kind: kind.clone(),
            })
            .collect();
        let mounts = MountInfos::from_read(mountinfo.as_bytes()).unwrap();
        assert_eq!(hierarchies(mounts), expected);
    }

    #[test]
    fn a_hybrid_machine_has_both_versions() {
        check(
            "32 31 0:29 / /sys/fs/cgroup/cpu rw,relatime - cgroup cgroup rw,cpu,cpuacct\n\
             40 31 0:37 / /sys/fs/cgroup/systemd rw,relatime shared:9 - cgroup cgroup rw,xattr,name=systemd\n\
             41 31 0:38 / /sys/fs/cgroup/unified rw,relatime - cgroup2 cgroup2 rw\n",
            &[
                ("/sys/fs/cgroup/cpu", Version::V1("cpu,cpuacct".into())),
                (
                    "/sys/fs/cgroup/systemd",
                    Version::V1("none,name=systemd".into()),
                ),
                ("/sys/fs/cgroup/unified", Version::V2),
            ],
        );
    }

    #[test]
    fn a_second_or_read_only_mount_does_not_count() {
        check(
            "30 23 0:26 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw,nsdelegate\n\
             31 23 0:26 / /mnt/again rw - cgroup2 cgroup2 rw\n\
             32 23 0:27 / /mnt/cpu ro - cgroup cgroup rw,cpu\n",
            &[("/sys/fs/cgroup", Version::V2)],
        );
    }
}
