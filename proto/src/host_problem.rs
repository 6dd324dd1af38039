//! Problems of a node's machine, which its daemon finds with the probes of `skep check`. Pure.
//!
//! A node reports each as an engine label whose value says what was found.

use std::collections::BTreeMap;
use std::fmt;

/// A kind of problem.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum HostProblem {
    /// No container can start, so the node gets no tasks.
    Containers,
    /// Another program's firewall blocks the traffic of containers or of other nodes.
    Firewall,
    /// The file system of the data root is nearly full.
    DiskSpace,
}

/// What was found, for each problem of a machine.
pub type HostProblems = BTreeMap<HostProblem, String>;

impl HostProblem {
    /// All kinds, the most severe first.
    pub const ALL: &[Self] = &[Self::Containers, Self::Firewall, Self::DiskSpace];

    /// Returns its engine label.
    pub fn label(self) -> &'static str {
        match self {
            Self::Containers => "skep.problem.containers",
            Self::Firewall => "skep.problem.firewall",
            Self::DiskSpace => "skep.problem.disk-space",
        }
    }

    /// Returns its name in events and metrics.
    pub fn name(self) -> &'static str {
        self.label().trim_start_matches("skep.problem.")
    }

    /// Returns the problems among a node's engine labels.
    pub fn read(labels: &BTreeMap<String, String>) -> HostProblems {
        let found = |kind: &Self| Some((*kind, labels.get(kind.label())?.clone()));
        Self::ALL.iter().filter_map(found).collect()
    }

    /// Returns `labels` with exactly these problems.
    pub fn written(
        labels: &BTreeMap<String, String>,
        problems: &HostProblems,
    ) -> BTreeMap<String, String> {
        let mut labels = labels.clone();
        for kind in Self::ALL {
            match problems.get(kind) {
                Some(found) => labels.insert(kind.label().to_owned(), found.clone()),
                None => labels.remove(kind.label()),
            };
        }
        labels
    }
}

impl fmt::Display for HostProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Containers => "cannot run containers",
            Self::Firewall => "firewall problem",
            Self::DiskSpace => "low disk space",
        })
    }
}
