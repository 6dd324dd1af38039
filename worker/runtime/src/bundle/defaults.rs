//! Docker's default container settings. Data only.

use oci_spec::runtime::{Capability, LinuxDeviceType};

/// The default `PATH`.
pub const PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The CPU scheduling period in microseconds.
pub const CPU_PERIOD: u64 = 100_000;

/// CPU shares per reserved CPU: as much as ten containers without a reservation (1024 each in cgroup v1), so that the
/// reservation holds under contention from many of them.
pub const RESERVED_SHARES: u64 = 10_240;

/// Minimum CPU shares of a reservation. It equals cgroup v2's default weight, so that a small reservation never ranks
/// below containers without one.
pub const MIN_SHARES: u64 = 2_600;

/// The default capabilities; as a mask, 00000000a80425fb.
pub const CAPABILITIES: &[Capability] = &[
    Capability::Chown,
    Capability::DacOverride,
    Capability::Fowner,
    Capability::Fsetid,
    Capability::Kill,
    Capability::Setgid,
    Capability::Setuid,
    Capability::Setpcap,
    Capability::NetBindService,
    Capability::NetRaw,
    Capability::SysChroot,
    Capability::Mknod,
    Capability::AuditWrite,
    Capability::Setfcap,
];

/// Type, target and options; `SHM` is a placeholder for the mode and size of /dev/shm.
pub const MOUNTS: &[(&str, &str, &str)] = &[
    ("proc", "/proc", "nosuid,noexec,nodev"),
    ("tmpfs", "/dev", "nosuid,strictatime,mode=755,size=65536k"),
    (
        "devpts",
        "/dev/pts",
        "nosuid,noexec,newinstance,ptmxmode=0666,mode=0620,gid=5",
    ),
    ("sysfs", "/sys", "nosuid,noexec,nodev,ro"),
    ("cgroup", "/sys/fs/cgroup", "nosuid,noexec,nodev,ro"),
    ("mqueue", "/dev/mqueue", "nosuid,noexec,nodev"),
    ("tmpfs", "/dev/shm", "nosuid,noexec,nodev,SHM"),
];

/// Masked paths.
pub const MASKED: &[&str] = &[
    "/proc/acpi",
    "/proc/asound",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/sys/devices/virtual/powercap",
    "/sys/firmware",
];

/// Read-only paths.
pub const READ_ONLY: &[&str] = &[
    "/proc/bus",
    "/proc/fs",
    "/proc/irq",
    "/proc/sys",
    "/proc/sysrq-trigger",
];

/// The sysctl with the first and the last group that may ping.
pub const PING_GROUPS: &str = "net.ipv4.ping_group_range";

/// Sysctls for a private network namespace: any user may bind ports below 1024 and ping.
pub const SYSCTLS: &[(&str, &str)] = &[
    ("net.ipv4.ip_unprivileged_port_start", "0"),
    (PING_GROUPS, "0 2147483647"),
];

/// A device rule: allow or deny, type, major and minor (`None` matches any), access.
pub type Device = (
    bool,
    LinuxDeviceType,
    Option<i64>,
    Option<i64>,
    &'static str,
);

/// The rule for a privileged container: allow everything.
pub const EVERY_DEVICE: Device = (true, LinuxDeviceType::A, None, None, "rwm");

/// Deny everything, then allow creating any node and using the safe standard devices.
pub const DEVICES: &[Device] = &[
    (false, LinuxDeviceType::A, None, None, "rwm"),
    (true, LinuxDeviceType::C, None, None, "m"),
    (true, LinuxDeviceType::B, None, None, "m"),
    (true, LinuxDeviceType::C, Some(1), Some(3), "rwm"),
    (true, LinuxDeviceType::C, Some(1), Some(5), "rwm"),
    (true, LinuxDeviceType::C, Some(1), Some(7), "rwm"),
    (true, LinuxDeviceType::C, Some(1), Some(8), "rwm"),
    (true, LinuxDeviceType::C, Some(1), Some(9), "rwm"),
    (true, LinuxDeviceType::C, Some(5), Some(0), "rwm"),
    (true, LinuxDeviceType::C, Some(5), Some(1), "rwm"),
    (true, LinuxDeviceType::C, Some(5), Some(2), "rwm"),
    (true, LinuxDeviceType::C, Some(136), None, "rwm"),
];
