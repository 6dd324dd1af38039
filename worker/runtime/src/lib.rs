//! The container runtime: OCI bundles, cgroups, seccomp, mounts, supervisors and logs. It knows nothing of tasks.

pub mod apparmor;
mod base_mounts;
pub mod blocking;
pub mod bundle;
pub mod cgroup;
pub mod logs;
pub mod mounts;
pub mod procfs;
pub mod runtime;
pub mod seccomp;
pub mod shim;
