//! Node capacity, task reservations and task limits.

/// CPU and memory. Used for the capacity of a node and for the reservation of a task.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Resources {
    /// CPU in billionths of a core.
    pub nano_cpus: u64,
    /// Memory in bytes.
    pub memory: u64,
}

impl Resources {
    /// Subtracts `taken`, saturating at zero.
    #[must_use]
    pub fn less(self, taken: Self) -> Self {
        Self {
            nano_cpus: self.nano_cpus.saturating_sub(taken.nano_cpus),
            memory: self.memory.saturating_sub(taken.memory),
        }
    }

    /// Returns the saturating sum.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            nano_cpus: self.nano_cpus.saturating_add(other.nano_cpus),
            memory: self.memory.saturating_add(other.memory),
        }
    }

    /// Returns whether `wanted` fits into these resources.
    pub fn holds(self, wanted: Self) -> bool {
        self.nano_cpus >= wanted.nano_cpus && self.memory >= wanted.memory
    }
}

/// The resource limits of a task; `None` means no limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Limits {
    /// CPU in billionths of a core.
    pub nano_cpus: Option<u64>,
    /// Memory in bytes; a task that exceeds it is killed.
    pub memory: Option<u64>,
    /// Maximum number of processes and threads.
    pub pids: Option<u64>,
}
