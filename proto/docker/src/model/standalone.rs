//! A container as it is created and inspected. Pure.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{Cgroup, Device, Healthcheck, Mount, Namespaces, Table, Ulimit, Words, models};

/// The bindings of each port, such as `80/tcp`.
pub type PortMap = BTreeMap<String, Option<Vec<PortBinding>>>;

models! {
    /// The body of `POST /containers/create`.
    struct ContainerCreate {
        host: HostConfig = "HostConfig",
        networking: NetworkingConfig = "NetworkingConfig",
        ..config: Config,
    }

    /// The settings that do not depend on the host. `ArgsEscaped` is for Windows images.
    struct Config ignores ["ArgsEscaped"] refuses ["NetworkDisabled", "OnBuild", "Shell"] {
        hostname: String = "Hostname",
        domainname: String = "Domainname",
        user: String = "User",
        attach_stdin: bool = "AttachStdin",
        attach_stdout: bool = "AttachStdout",
        attach_stderr: bool = "AttachStderr",
        open_stdin: bool = "OpenStdin",
        stdin_once: bool = "StdinOnce",
        tty: bool = "Tty",
        env: Vec<String> = "Env",
        entrypoint: Option<Words> = "Entrypoint",
        cmd: Words = "Cmd",
        image: String = "Image",
        working_dir: String = "WorkingDir",
        labels: Table = "Labels",
        stop_signal: String = "StopSignal",
        stop_timeout: Option<i64> = "StopTimeout",
        healthcheck: Option<Healthcheck> = "Healthcheck",
        mac: Option<String> = "MacAddress" omit,
        exposed: Option<BTreeMap<String, Value>> = "ExposedPorts" omit,
        volumes: Option<BTreeMap<String, Value>> = "Volumes" omit,
    }

    /// The settings that depend on the host. The client writes `ContainerIDFile` itself.
    struct HostConfig ignores ["ContainerIDFile"] refuses [
        "Annotations", "Capabilities", "Cgroup", "MaskedPaths", "ReadonlyPaths", "StorageOpt",
    ] {
        binds: Vec<String> = "Binds",
        port_bindings: PortMap = "PortBindings",
        network_mode: String = "NetworkMode",
        auto_remove: bool = "AutoRemove",
        publish_all: bool = "PublishAllPorts",
        uts_mode: String = "UTSMode",
        cgroupns_mode: String = "CgroupnsMode",
        restart: ContainerRestart = "RestartPolicy",
        links: Option<Vec<String>> = "Links" omit,
        device_rules: Option<Vec<String>> = "DeviceCgroupRules" omit,
        volumes_from: Option<Vec<String>> = "VolumesFrom" omit,
        mounts: Option<Vec<Mount>> = "Mounts" omit,
        tmpfs: Option<Table> = "Tmpfs" omit,
        volume_driver: Option<String> = "VolumeDriver" omit,
        isolation: Option<String> = "Isolation" omit,
        runtime: Option<String> = "Runtime" omit,
        console_size: Option<Vec<u16>> = "ConsoleSize" omit,
        ..namespaces: Namespaces,
        ..settings: Option<HostSettings>,
    }

    /// The part of `HostConfig` that is known only with the container's spec.
    struct HostSettings {
        security: Vec<String> = "SecurityOpt",
        devices: Vec<Device> = "Devices",
        groups: Vec<String> = "GroupAdd",
        privileged: bool = "Privileged",
        read_only: bool = "ReadonlyRootfs",
        cap_add: Vec<String> = "CapAdd",
        cap_drop: Vec<String> = "CapDrop",
        dns: Vec<String> = "Dns",
        dns_search: Vec<String> = "DnsSearch",
        dns_options: Vec<String> = "DnsOptions",
        extra_hosts: Vec<String> = "ExtraHosts",
        init: bool = "Init",
        oom_score_adj: i32 = "OomScoreAdj",
        shm_size: u64 = "ShmSize",
        sysctls: Table = "Sysctls",
        ulimits: Vec<Ulimit> = "Ulimits",
        log: LogConfig = "LogConfig",
        ..resources: HostResources,
    }

    /// The limits of a container. Zero is not set, and -1 removes a limit.
    struct HostResources refuses [
        "CgroupParent", "CpuCount", "CpuPercent", "CpuRealtimePeriod", "CpuRealtimeRuntime", "DeviceRequests",
        "DiskQuota", "IOMaximumBandwidth", "IOMaximumIOps",
    ] warns ["KernelMemory", "KernelMemoryTCP"] {
        memory: i64 = "Memory",
        memory_reservation: i64 = "MemoryReservation",
        memory_swap: i64 = "MemorySwap",
        nano_cpus: i64 = "NanoCpus",
        /// Here only null is not set.
        pids: Option<i64> = "PidsLimit",
        ..cgroup: Cgroup,
    }

    /// When a container is restarted.
    struct ContainerRestart {
        name: String = "Name",
        max_retries: u32 = "MaximumRetryCount",
    }

    /// The log driver of a container.
    struct LogConfig {
        driver: String = "Type",
        options: Option<Table> = "Config",
    }

    /// Where a port is open on the host.
    struct PortBinding {
        address: String = "HostIp",
        port: String = "HostPort",
    }

    /// The networks of a new container.
    struct NetworkingConfig {
        endpoints: BTreeMap<String, Option<EndpointSettings>> = "EndpointsConfig",
    }

    /// A container on one network. Clients send back what describes an existing endpoint, and Docker ignores it.
    struct EndpointSettings ignores ["EndpointID", "DNSNames"] refuses [
        "DriverOpts", "GwPriority", "GlobalIPv6Address", "GlobalIPv6PrefixLen", "IPv6Gateway",
    ] {
        ipam: Option<Option<EndpointIpam>> = "IPAMConfig" omit,
        links: Option<Option<Vec<String>>> = "Links" omit,
        network: Option<String> = "NetworkID" omit,
        aliases: Option<Vec<String>> = "Aliases" omit,
        ..address: Option<EndpointAddress>,
    }

    /// The address that was requested for an endpoint.
    struct EndpointIpam refuses ["IPv6Address", "LinkLocalIPs"] {
        address: String = "IPv4Address",
    }

    /// The addresses that an endpoint has.
    struct EndpointAddress {
        ip: Option<String> = "IPAddress",
        prefix: Option<u32> = "IPPrefixLen",
        gateway: Option<String> = "Gateway",
        mac: Option<String> = "MacAddress",
    }
}

crate::responses! {
    /// An inspected container.
    struct Container {
        id: String = "Id",
        /// For the templates of `inspect`.
        template_id: String = "ID",
        name: String = "Name",
        created: String = "Created",
        path: Option<String> = "Path",
        args: Vec<String> = "Args",
        state: State = "State",
        image: String = "Image",
        log_path: String = "LogPath",
        restarts: u32 = "RestartCount",
        driver: &'static str = "Driver",
        platform: &'static str = "Platform",
        apparmor_profile: String = "AppArmorProfile",
        mount_label: String = "MountLabel",
        process_label: String = "ProcessLabel",
        mounts: Vec<MountPoint> = "Mounts",
        config: Config = "Config",
        host: HostConfig = "HostConfig",
        network: NetworkSettings = "NetworkSettings",
    }

    /// The state of a container.
    struct State {
        status: &'static str = "Status",
        running: bool = "Running",
        paused: bool = "Paused",
        restarting: bool = "Restarting",
        oom_killed: bool = "OOMKilled",
        dead: bool = "Dead",
        pid: i32 = "Pid",
        exit_code: i32 = "ExitCode",
        error: String = "Error",
        started: String = "StartedAt",
        finished: String = "FinishedAt",
        health: Option<Health> = "Health",
    }

    /// The health of a container.
    struct Health {
        status: &'static str = "Status",
        failing: u32 = "FailingStreak",
        log: Vec<HealthRun> = "Log",
    }

    /// One run of a health check.
    struct HealthRun {
        start: String = "Start",
        end: String = "End",
        exit_code: i32 = "ExitCode",
        output: String = "Output",
    }

    /// A mount of an existing container.
    struct MountPoint {
        kind: &'static str = "Type",
        name: Option<String> = "Name" omit,
        driver: Option<String> = "Driver" omit,
        source: String = "Source",
        target: String = "Destination",
        mode: &'static str = "Mode",
        writable: bool = "RW",
        propagation: String = "Propagation",
    }

    /// The networks of a container, and its addresses on the default bridge.
    struct NetworkSettings {
        ports: PortMap = "Ports",
        networks: BTreeMap<String, EndpointSettings> = "Networks",
        ..bridge: EndpointAddress,
    }
}
