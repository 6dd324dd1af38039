//! The options for namespaces, CPU, swap and block I/O, which services and standalone containers share.

use clap::Args;
use skep_proto::spec::{CgroupChange, IoControl, IpcMode, Namespaces, PidMode, UsernsMode};
use skep_proto::unit;

/// The options that can also be changed while a standalone container runs.
#[derive(Args, Debug, Default)]
pub(crate) struct CgroupArgs {
    /// Relative CPU weight, from 2 to 262144; 0 is the default of 1024.
    #[arg(long, short, value_name = "WEIGHT")]
    pub cpu_shares: Option<u32>,
    /// Period of the CPU quota; 0 is the default of 100000.
    #[arg(long, value_name = "MICROSECONDS")]
    pub cpu_period: Option<u32>,
    /// CPU time per period; 0 or -1 is unlimited.
    #[arg(long, value_name = "MICROSECONDS", allow_negative_numbers = true, value_parser = clap::value_parser!(i64).range(-1..))]
    pub cpu_quota: Option<i64>,
    /// CPUs that it may use, such as 0-2,4; "" is all.
    #[arg(long, value_name = "LIST")]
    pub cpuset_cpus: Option<String>,
    /// Memory nodes that it may use; "" is all.
    #[arg(long, value_name = "LIST")]
    pub cpuset_mems: Option<String>,
    /// Swap in addition to the memory limit; -1 is unlimited, and 0 is the default of none.
    #[arg(long, value_name = "BYTES", allow_negative_numbers = true, value_parser = swap)]
    pub memory_swap: Option<i64>,
    /// Tendency to swap, from 0 to 100; -1 is the node's. Needs cgroup v1.
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true, value_parser = clap::value_parser!(i32).range(-1..))]
    pub memory_swappiness: Option<i32>,
    /// At the memory limit, let processes wait instead of killing one. Needs cgroup v1.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    pub oom_kill_disable: Option<bool>,
    /// Relative block I/O weight, from 10 to 1000; 0 is the default.
    #[arg(long, value_name = "WEIGHT")]
    pub blkio_weight: Option<u32>,
    /// Relative block I/O weight on one disk; 0 removes it.
    #[arg(long, value_name = "DEVICE:WEIGHT", value_parser = disk_count)]
    pub blkio_weight_device: Vec<(String, u64)>,
    /// Limit on bytes read from a disk per second, such as /dev/sda:10m; 0 removes it.
    #[arg(long, value_name = "DEVICE:BYTES", value_parser = disk_bytes)]
    pub device_read_bps: Vec<(String, u64)>,
    /// Limit on bytes written to a disk per second; 0 removes it.
    #[arg(long, value_name = "DEVICE:BYTES", value_parser = disk_bytes)]
    pub device_write_bps: Vec<(String, u64)>,
    /// Limit on reads from a disk per second; 0 removes it.
    #[arg(long, value_name = "DEVICE:NUMBER", value_parser = disk_count)]
    pub device_read_iops: Vec<(String, u64)>,
    /// Limit on writes to a disk per second; 0 removes it.
    #[arg(long, value_name = "DEVICE:NUMBER", value_parser = disk_count)]
    pub device_write_iops: Vec<(String, u64)>,
}

impl CgroupArgs {
    /// Returns all but `--memory-swap`, which as in Docker includes the memory only for a standalone container.
    pub(crate) fn change(&self) -> CgroupChange {
        let lists = [
            (IoControl::Weight, &self.blkio_weight_device),
            (IoControl::ReadBps, &self.device_read_bps),
            (IoControl::WriteBps, &self.device_write_bps),
            (IoControl::ReadIops, &self.device_read_iops),
            (IoControl::WriteIops, &self.device_write_iops),
        ];
        let disks = lists.into_iter().flat_map(|(control, list)| {
            list.iter()
                .map(move |(path, value)| ((control, path.clone()), *value))
        });
        CgroupChange {
            cpu_shares: self.cpu_shares,
            cpu_period: self.cpu_period,
            cpu_quota: self.cpu_quota.map(|it| it.max(0).unsigned_abs()),
            cpuset_cpus: self.cpuset_cpus.clone(),
            cpuset_mems: self.cpuset_mems.clone(),
            swappiness: self.memory_swappiness,
            oom_kill_disable: self.oom_kill_disable,
            blkio_weight: self.blkio_weight,
            disks: disks.collect(),
        }
    }
}

/// The namespace options.
#[derive(Args, Debug, Default)]
pub(crate) struct NamespaceArgs {
    /// PID namespace: private or host [default: private].
    #[arg(long, value_name = "MODE")]
    pub pid: Option<PidMode>,
    /// IPC namespace and /dev/shm: private, shareable, none or host [default: private].
    #[arg(long, value_name = "MODE")]
    pub ipc: Option<IpcMode>,
    /// User namespace: host, or remap to unprivileged ids; "" follows the node's userns-remap setting.
    #[arg(long, value_name = "MODE")]
    pub userns: Option<UsernsMode>,
}

impl NamespaceArgs {
    /// Sets the modes that are given.
    pub(crate) fn apply(&self, namespaces: &mut Namespaces) {
        *namespaces = Namespaces {
            pid: self.pid.as_ref().unwrap_or(&namespaces.pid).clone(),
            ipc: self.ipc.as_ref().unwrap_or(&namespaces.ipc).clone(),
            user: self.userns.unwrap_or(namespaces.user),
        };
    }
}

fn swap(text: &str) -> Result<i64, String> {
    match text {
        "-1" => Ok(-1),
        _ => unit::bytes(text).map(|bytes| i64::try_from(bytes).unwrap_or(i64::MAX)),
    }
}

/// Paths below /dev/disk may contain colons.
fn disk(text: &str) -> Result<(String, &str), String> {
    let parts = text
        .rsplit_once(':')
        .map(|(path, value)| (path.to_owned(), value));
    parts.ok_or_else(|| format!("\"{text}\" is not DEVICE:VALUE, such as /dev/sda:500"))
}

fn disk_bytes(text: &str) -> Result<(String, u64), String> {
    let (path, value) = disk(text)?;
    Ok((path, unit::bytes(value)?))
}

fn disk_count(text: &str) -> Result<(String, u64), String> {
    let (path, value) = disk(text)?;
    let count = value
        .parse()
        .map_err(|_| format!("\"{value}\" is not a whole number"))?;
    Ok((path, count))
}
