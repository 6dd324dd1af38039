//! Detects where cgroups are mounted on this machine. Only reads; never mounts.

use std::collections::BTreeMap;
use std::path::PathBuf;

use procfs_core::process::MountInfo;

use super::CgroupError;
use crate::procfs;

/// The mount point of each controller.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hierarchies {
    /// The cgroup v2 tree, if it is mounted, with or without controllers.
    pub unified: Option<PathBuf>,
    /// Controllers of the version 2 tree.
    pub unified_controllers: Vec<String>,
    /// cgroup v1 hierarchies by controller; `name=systemd` is one without a controller.
    pub legacy: BTreeMap<String, PathBuf>,
}

/// The cgroup versions that a machine uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// Only v2.
    Unified,
    /// Only v1.
    Legacy,
    /// Controllers in version 1 hierarchies beside a version 2 tree.
    Hybrid,
}

impl Hierarchies {
    /// Detects this machine's hierarchies.
    ///
    /// # Errors
    /// Returns [`CgroupError::None`] if no cgroup is mounted. Also fails if the mounts cannot be read.
    pub fn detect() -> Result<Self, CgroupError> {
        let failed = |path: PathBuf| |source| CgroupError::Read { path, source };
        let mounts = procfs::mounts().map_err(failed("/proc/self/mountinfo".into()))?;
        let mut found = Self::of_mounts(&mounts);
        if let Some(unified) = &found.unified {
            let path = unified.join("cgroup.controllers");
            let controllers = std::fs::read_to_string(&path).map_err(failed(path))?;
            found.unified_controllers = controllers.split_whitespace().map(str::to_owned).collect();
        }
        if found.unified.is_none() && found.legacy.is_empty() {
            return Err(CgroupError::None);
        }
        Ok(found)
    }

    /// Finds the hierarchies among mounts, which do not list the controllers of the v2 tree.
    pub(super) fn of_mounts(mounts: &[MountInfo]) -> Self {
        let mut found = Self::default();
        for mount in mounts {
            let point = || mount.mount_point.clone();
            match mount.fs_type.as_str() {
                "cgroup2" => {
                    found.unified.get_or_insert_with(point);
                }
                "cgroup" => {
                    let options = mount.super_options.iter();
                    let controllers = options.filter_map(|(option, value)| {
                        match (option.as_str(), value.as_deref()) {
                            ("name", Some("systemd")) => Some("name=systemd"),
                            (option, _) => KNOWN.contains(&option).then_some(option),
                        }
                    });
                    for controller in controllers {
                        found
                            .legacy
                            .entry(controller.to_owned())
                            .or_insert_with(point);
                    }
                }
                _ => {}
            }
        }
        found
    }

    /// Which versions are used.
    #[must_use]
    pub fn layout(&self) -> Layout {
        match (
            &self.unified,
            self.legacy
                .keys()
                .any(|name| KNOWN.contains(&name.as_str())),
        ) {
            (Some(_), true) => Layout::Hybrid,
            (Some(_), false) => Layout::Unified,
            (None, _) => Layout::Legacy,
        }
    }

    /// True if the version 2 tree has this controller.
    #[must_use]
    pub fn is_unified(&self, controller: &str) -> bool {
        self.unified_controllers
            .iter()
            .any(|known| known == controller)
    }
}

/// The controllers used for containers.
const KNOWN: &[&str] = &[
    "memory", "cpu", "cpuacct", "cpuset", "pids", "freezer", "devices", "blkio",
];
