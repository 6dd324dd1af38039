//! The responses that describe the daemon and the swarm.

use serde_json::Value;
use skep_docker::model::{Named, SwarmSpec, Version};

skep_docker::responses! {
    struct SystemVersion {
        platform: Named = "Platform",
        version: &'static str = "Version",
        components: [Component; 1] = "Components",
        ..details: VersionDetails,
    }

    struct Component {
        name: &'static str = "Name",
        version: &'static str = "Version",
        details: VersionDetails = "Details",
    }

    struct VersionDetails {
        newest: String = "ApiVersion",
        oldest: String = "MinAPIVersion",
        os: &'static str = "Os",
        arch: String = "Arch",
        kernel: String = "KernelVersion",
        commit: String = "GitCommit",
        go: &'static str = "GoVersion",
        experimental: Option<&'static str> = "Experimental" omit,
    }

    struct Info {
        id: String = "ID",
        name: String = "Name",
        version: String = "ServerVersion",
        containers: u32 = "Containers",
        running: u32 = "ContainersRunning",
        paused: u32 = "ContainersPaused",
        stopped: u32 = "ContainersStopped",
        images: u32 = "Images",
        driver: &'static str = "Driver",
        driver_status: Vec<[String; 2]> = "DriverStatus",
        root: String = "DockerRootDir",
        plugins: Plugins = "Plugins",
        memory_limit: bool = "MemoryLimit",
        cpu_quota: bool = "CpuCfsQuota",
        cpu_period: bool = "CpuCfsPeriod",
        pids_limit: bool = "PidsLimit",
        cpu_shares: bool = "CPUShares",
        cpuset: bool = "CPUSet",
        oom_kill_disable: bool = "OomKillDisable",
        log_driver: &'static str = "LoggingDriver",
        cgroup_driver: &'static str = "CgroupDriver",
        cgroup_version: &'static str = "CgroupVersion",
        kernel: String = "KernelVersion",
        system: String = "OperatingSystem",
        os: &'static str = "OSType",
        arch: String = "Architecture",
        cpus: u32 = "NCPU",
        memory: u64 = "MemTotal",
        time: String = "SystemTime",
        index: &'static str = "IndexServerAddress",
        labels: Vec<String> = "Labels",
        security: Vec<&'static str> = "SecurityOptions",
        debug: bool = "Debug",
        experimental: bool = "ExperimentalBuild",
        live_restore: bool = "LiveRestoreEnabled",
        warnings: Option<Vec<String>> = "Warnings",
        swarm: SwarmInfo = "Swarm",
    }

    struct Plugins {
        volume: Vec<String> = "Volume",
        network: [&'static str; 4] = "Network",
        authorization: () = "Authorization",
        log: [&'static str; 6] = "Log",
    }

    struct SwarmInfo {
        node: String = "NodeID",
        address: String = "NodeAddr",
        state: &'static str = "LocalNodeState",
        is_manager: bool = "ControlAvailable",
        error: String = "Error",
        peers: Vec<Peer> = "RemoteManagers",
        nodes: Option<usize> = "Nodes" omit,
        managers: Option<usize> = "Managers" omit,
        cluster: Option<Swarm> = "Cluster" omit,
    }

    struct Peer {
        node: String = "NodeID",
        address: String = "Addr",
    }

    struct Swarm {
        id: String = "ID",
        version: Version = "Version",
        created: String = "CreatedAt",
        updated: String = "UpdatedAt",
        spec: SwarmSpec = "Spec",
        tls: TlsInfo = "TLSInfo",
        is_rotating: bool = "RootRotationInProgress",
        pools: Vec<String> = "DefaultAddrPool",
        pool_prefix: u8 = "SubnetSize",
        data_path_port: u16 = "DataPathPort",
        tokens: Option<JoinTokens> = "JoinTokens" omit,
    }

    struct TlsInfo {
        root: String = "TrustRoot",
        subject: String = "CertIssuerSubject",
        public_key: String = "CertIssuerPublicKey",
    }

    struct JoinTokens {
        worker: String = "Worker",
        manager: String = "Manager",
    }

    struct UnlockKey {
        key: String = "UnlockKey",
    }

    /// The disk usage of one kind of object, since version 1.52.
    struct Usage {
        total: u32 = "TotalCount",
        active: u32 = "ActiveCount",
        size: u64 = "TotalSize",
        reclaimable: u64 = "Reclaimable",
        items: Option<Value> = "Items" omit,
    }

    struct BuildCache {
        id: String = "ID",
        kind: &'static str = "Type",
        in_use: bool = "InUse",
        shared: bool = "Shared",
        size: u64 = "Size",
        created: String = "CreatedAt",
        used: String = "LastUsedAt",
    }
}
