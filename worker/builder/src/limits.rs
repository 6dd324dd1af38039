//! The resource limits of `RUN` steps. Pure.

#[cfg(feature = "steps")]
mod bundle;

use skep_proto::spec::Ulimit;

/// The limits of each step. Zero and empty mean none.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Limits {
    /// Bytes of memory.
    pub memory: u64,
    /// Bytes of memory plus swap; -1 is unlimited swap.
    pub memory_swap: i64,
    /// Relative CPU weight.
    pub cpu_shares: u64,
    /// The period of `cpu_quota`, in microseconds.
    pub cpu_period: u64,
    /// Microseconds of CPU time in each period.
    pub cpu_quota: u64,
    /// Allowed CPUs, such as `0-1,3`.
    pub cpuset_cpus: String,
    /// Allowed memory nodes.
    pub cpuset_mems: String,
    /// Bytes of /dev/shm.
    pub shm_size: u64,
    /// Limits of the command's process.
    pub ulimits: Vec<Ulimit>,
}
