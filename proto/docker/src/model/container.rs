//! The container of a service, and the parts that it shares with standalone containers. Pure.

use super::{Table, models};

models! {
    /// The container of a task.
    struct ContainerSpec warns ["OpenStdin"] {
        image: String = "Image",
        labels: Table = "Labels",
        command: Vec<String> = "Command",
        args: Vec<String> = "Args",
        hostname: String = "Hostname",
        env: Vec<String> = "Env",
        dir: String = "Dir",
        user: String = "User",
        groups: Vec<String> = "Groups",
        tty: bool = "TTY",
        read_only: bool = "ReadOnly",
        init: Option<bool> = "Init",
        stop_signal: String = "StopSignal",
        stop_grace_period: Option<u64> = "StopGracePeriod",
        healthcheck: Option<Healthcheck> = "Healthcheck",
        mounts: Vec<Mount> = "Mounts",
        secrets: Vec<FileReference> = "Secrets",
        configs: Vec<FileReference> = "Configs",
        hosts: Vec<String> = "Hosts",
        dns: DnsConfig = "DNSConfig",
        privileges: Privileges = "Privileges",
        cap_add: Option<Vec<String>> = "CapabilityAdd",
        cap_drop: Option<Vec<String>> = "CapabilityDrop",
        sysctls: Option<Table> = "Sysctls",
        ulimits: Option<Vec<Ulimit>> = "Ulimits",
        oom_score_adj: Option<i32> = "OomScoreAdj",
        isolation: Option<String> = "Isolation" omit,
        ..extensions: Extensions,
    }

    /// What skep's services have and Swarm's lack, under the keys of `HostConfig`.
    struct Extensions {
        privileged: Option<bool> = "Privileged",
        devices: Option<Vec<Device>> = "Devices",
        shm_size: Option<u64> = "ShmSize",
        ..cgroup: Cgroup,
        ..namespaces: Namespaces,
    }

    /// Cgroup options. Zero is not set, and -1 removes a limit.
    struct Cgroup {
        cpu_shares: Option<i64> = "CpuShares" omit,
        cpu_period: Option<i64> = "CpuPeriod" omit,
        cpu_quota: Option<i64> = "CpuQuota" omit,
        cpuset_cpus: Option<String> = "CpusetCpus" omit,
        cpuset_mems: Option<String> = "CpusetMems" omit,
        swappiness: Option<Option<i32>> = "MemorySwappiness" omit,
        oom_kill_disable: Option<bool> = "OomKillDisable" omit,
        blkio_weight: Option<i64> = "BlkioWeight" omit,
        weights: Option<Vec<Disk>> = "BlkioWeightDevice" omit,
        read_bps: Option<Vec<Disk>> = "BlkioDeviceReadBps" omit,
        write_bps: Option<Vec<Disk>> = "BlkioDeviceWriteBps" omit,
        read_iops: Option<Vec<Disk>> = "BlkioDeviceReadIOps" omit,
        write_iops: Option<Vec<Disk>> = "BlkioDeviceWriteIOps" omit,
    }

    /// The weight of a block device, or a limit on it.
    struct Disk {
        path: String = "Path",
        weight: Option<u64> = "Weight" omit,
        rate: Option<u64> = "Rate" omit,
    }

    /// The namespaces that a container can share.
    struct Namespaces {
        pid: Option<String> = "PidMode" omit,
        ipc: Option<String> = "IpcMode" omit,
        user: Option<String> = "UsernsMode" omit,
    }

    /// A health check. Zero selects the image's setting.
    struct Healthcheck {
        test: Vec<String> = "Test",
        interval: u64 = "Interval",
        timeout: u64 = "Timeout",
        retries: u32 = "Retries",
        start_period: u64 = "StartPeriod",
        start_interval: Option<u64> = "StartInterval",
    }

    /// A mount. Docker ignores `Consistency` on Linux too.
    struct Mount refuses ["ImageOptions", "ClusterOptions"] {
        kind: String = "Type",
        source: String = "Source",
        target: String = "Target",
        consistency: Option<String> = "Consistency" omit,
        read_only: bool = "ReadOnly",
        ..options: MountOptions,
    }

    /// The options of each type of mount.
    struct MountOptions {
        bind: Option<BindOptions> = "BindOptions",
        volume: Option<VolumeOptions> = "VolumeOptions",
        tmpfs: Option<TmpfsOptions> = "TmpfsOptions",
    }

    /// The options of a bind mount. A read-only one always includes its submounts.
    struct BindOptions warns ["CreateMountpoint", "ReadOnlyNonRecursive"] {
        propagation: String = "Propagation",
        non_recursive: Option<bool> = "NonRecursive",
        force_recursive: Option<bool> = "ReadOnlyForceRecursive" omit,
    }

    /// The options of a volume mount.
    struct VolumeOptions {
        no_copy: bool = "NoCopy",
        labels: Table = "Labels",
        sticky: Option<bool> = "Sticky",
        subpath: Option<String> = "Subpath",
        driver: Driver = "DriverConfig",
    }

    /// The options of a tmpfs mount.
    struct TmpfsOptions {
        size: u64 = "SizeBytes",
        mode: u32 = "Mode",
        options: Option<Vec<Vec<String>>> = "Options" omit,
    }

    /// A volume, log or network driver.
    struct Driver {
        name: Option<String> = "Name",
        options: Table = "Options",
    }

    /// The use of a secret or a config.
    struct FileReference refuses ["Runtime"] {
        secret_id: Option<String> = "SecretID" omit,
        secret_name: Option<String> = "SecretName" omit,
        config_id: Option<String> = "ConfigID" omit,
        config_name: Option<String> = "ConfigName" omit,
        file: Option<FileTarget> = "File",
    }

    /// The file that a secret or config is mounted as.
    struct FileTarget {
        name: String = "Name",
        uid: String = "UID",
        gid: String = "GID",
        mode: Option<u32> = "Mode",
    }

    /// The content of `resolv.conf`.
    struct DnsConfig {
        nameservers: Vec<String> = "Nameservers",
        search: Vec<String> = "Search",
        options: Vec<String> = "Options",
    }

    /// Security options.
    struct Privileges refuses ["CredentialSpec"] {
        no_new_privileges: Option<bool> = "NoNewPrivileges",
        seccomp: Option<Profile> = "Seccomp",
        apparmor: Option<Profile> = "AppArmor" omit,
        selinux: Option<SelinuxContext> = "SELinuxContext" omit,
    }

    /// A seccomp or AppArmor profile.
    struct Profile {
        mode: String = "Mode",
        profile: Option<String> = "Profile" omit,
    }

    /// SELinux labels.
    struct SelinuxContext refuses ["User", "Role", "Type", "Level"] {
        disable: bool = "Disable",
    }

    /// A device of the host.
    struct Device {
        source: String = "PathOnHost",
        target: String = "PathInContainer",
        permissions: String = "CgroupPermissions",
    }

    /// A resource limit of setrlimit(2).
    struct Ulimit {
        name: String = "Name",
        soft: i64 = "Soft",
        hard: i64 = "Hard",
    }
}

impl FileReference {
    /// Returns the ID and the name of the secret or config.
    pub fn id_and_name(&self, kind: skep_proto::file::FileKind) -> [&str; 2] {
        let both = match kind {
            skep_proto::file::FileKind::Secret => [&self.secret_id, &self.secret_name],
            skep_proto::file::FileKind::Config => [&self.config_id, &self.config_name],
        };
        both.map(|it| it.as_deref().unwrap_or_default())
    }
}
