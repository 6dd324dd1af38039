//! Detects where cgroups are mounted on this machine. Only reads; never mounts.

use super::CgroupError;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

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
        let read = |path: &Path| {
            std::fs::read_to_string(path).map_err(|source| CgroupError::Read {
                path: path.to_owned(),
                source,
            })
        };
        let mut found = Self::parse(&read(Path::new("/proc/self/mountinfo"))?);
        if let Some(unified) = &found.unified {
            let controllers = read(&unified.join("cgroup.controllers"))?;
            found.unified_controllers = controllers.split_whitespace().map(str::to_owned).collect();
        }
        if found.unified.is_none() && found.legacy.is_empty() {
            return Err(CgroupError::None);
        }
        Ok(found)
    }

    /// Parses a `mountinfo` file, which does not list the controllers of the v2 tree.
    #[must_use]
    pub fn parse(mountinfo: &str) -> Self {
        let mut found = Self::default();
        for line in mountinfo.lines() {
            let Some((mount, system)) = line.split_once(" - ") else {
                continue;
            };
            let Some(point) = mount.split(' ').nth(4).map(PathBuf::from) else {
                continue;
            };
            let mut system = system.split(' ');
            match (system.next(), system.nth(1)) {
                (Some("cgroup2"), _) => {
                    found.unified.get_or_insert(point);
                }
                (Some("cgroup"), Some(options)) => {
                    let controllers = options
                        .split(',')
                        .filter(|word| KNOWN.contains(word) || *word == "name=systemd");
                    for controller in controllers {
                        found
                            .legacy
                            .entry(controller.to_owned())
                            .or_insert_with(|| point.clone());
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
