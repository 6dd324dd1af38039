//! Services and tasks. Durations are in nanoseconds. Pure.

use super::{ContainerSpec, Driver, Empty, Table, Version, models};

models! {
    /// The spec of a service.
    struct ServiceSpec {
        name: String = "Name",
        labels: Table = "Labels",
        task: TaskSpec = "TaskTemplate",
        mode: Mode = "Mode",
        update: Option<UpdateConfig> = "UpdateConfig",
        rollback: Option<UpdateConfig> = "RollbackConfig",
        /// Where the networks were before version 1.25.
        networks: Option<Vec<NetworkUse>> = "Networks" omit,
        endpoint: EndpointSpec = "EndpointSpec",
    }

    /// The spec of a task.
    struct TaskSpec warns ["PluginSpec", "NetworkAttachmentSpec"] {
        container: Option<ContainerSpec> = "ContainerSpec",
        resources: TaskResources = "Resources",
        restart: Option<RestartPolicy> = "RestartPolicy",
        placement: Placement = "Placement",
        networks: Vec<NetworkUse> = "Networks",
        log: Option<Driver> = "LogDriver",
        force_update: u64 = "ForceUpdate",
        runtime: String = "Runtime",
    }

    /// The resources of a task.
    struct TaskResources {
        limits: Limits = "Limits",
        reservations: Resources = "Reservations",
        swap: Option<i64> = "SwapBytes" omit,
        swappiness: Option<i32> = "MemorySwappiness" omit,
    }

    /// The limits of a task.
    struct Limits {
        nano_cpus: u64 = "NanoCPUs",
        memory: u64 = "MemoryBytes",
        pids: Option<i64> = "Pids",
    }

    /// What a task reserves or a node has.
    struct Resources {
        nano_cpus: u64 = "NanoCPUs",
        memory: u64 = "MemoryBytes",
        generic: Option<Vec<GenericResource>> = "GenericResources" omit,
    }

    /// A user-defined resource.
    struct GenericResource {
        discrete: Option<DiscreteResource> = "DiscreteResourceSpec" omit,
        named: Option<NamedResource> = "NamedResourceSpec" omit,
    }

    /// A number of resources.
    struct DiscreteResource {
        kind: String = "Kind",
        value: u64 = "Value",
    }

    /// One resource with a name.
    struct NamedResource {
        kind: String = "Kind",
        value: String = "Value",
    }

    /// When a task is replaced.
    struct RestartPolicy {
        condition: String = "Condition",
        delay: Option<u64> = "Delay",
        max_attempts: u32 = "MaxAttempts",
        window: Option<u64> = "Window",
    }

    /// Where tasks may run.
    struct Placement {
        constraints: Vec<String> = "Constraints",
        preferences: Option<Vec<Preference>> = "Preferences",
        max_replicas: Option<u32> = "MaxReplicas",
        platforms: Option<Vec<Platform>> = "Platforms",
    }

    /// A placement preference.
    struct Preference {
        spread: Spread = "Spread",
    }

    /// The label that tasks are spread over.
    struct Spread {
        descriptor: String = "SpreadDescriptor",
    }

    /// The platform of a node.
    struct Platform {
        arch: String = "Architecture",
        os: String = "OS",
    }

    /// A network of a service.
    struct NetworkUse warns ["DriverOpts"] {
        target: String = "Target",
        aliases: Vec<String> = "Aliases",
    }

    /// The mode of a service.
    struct Mode {
        replicated: Option<Replicated> = "Replicated" omit,
        global: Option<Empty> = "Global" omit,
        replicated_job: Option<ReplicatedJob> = "ReplicatedJob" omit,
        global_job: Option<Empty> = "GlobalJob" omit,
    }

    /// The size of a replicated service.
    struct Replicated {
        replicas: Option<u32> = "Replicas",
    }

    /// The size of a replicated job.
    struct ReplicatedJob {
        max_concurrent: Option<u32> = "MaxConcurrent",
        total: Option<u32> = "TotalCompletions",
    }

    /// The settings of an update or a rollback.
    struct UpdateConfig {
        parallelism: Option<u32> = "Parallelism",
        delay: u64 = "Delay",
        failure_action: String = "FailureAction",
        monitor: u64 = "Monitor",
        max_failure_ratio: Option<f64> = "MaxFailureRatio",
        order: String = "Order",
    }

    /// How a service is reached.
    struct EndpointSpec {
        mode: String = "Mode",
        ports: Vec<Port> = "Ports",
    }

    /// A published port of a service.
    struct Port warns ["Name"] {
        protocol: String = "Protocol",
        target: u16 = "TargetPort",
        published: u16 = "PublishedPort",
        mode: String = "PublishMode",
    }
}

crate::responses! {
    /// A service.
    struct Service {
        id: String = "ID",
        version: Version = "Version",
        created: String = "CreatedAt",
        updated: String = "UpdatedAt",
        spec: ServiceSpec = "Spec",
        endpoint: Endpoint = "Endpoint",
        update: Option<UpdateStatus> = "UpdateStatus",
        status: Option<ServiceStatus> = "ServiceStatus" omit,
        job: Option<JobStatus> = "JobStatus" omit,
    }

    /// The addresses and ports that a service was given.
    struct Endpoint {
        spec: EndpointSpec = "Spec",
        ports: Vec<Port> = "Ports",
        vips: Vec<VirtualIp> = "VirtualIPs",
    }

    /// The VIP of a service on one network.
    struct VirtualIp {
        network: String = "NetworkID",
        address: String = "Addr",
    }

    /// The progress of an update.
    struct UpdateStatus {
        state: String = "State",
        started: String = "StartedAt",
        completed: Option<String> = "CompletedAt" omit,
        message: Option<String> = "Message" omit,
    }

    /// The task counts of a service.
    struct ServiceStatus {
        running: u32 = "RunningTasks",
        desired: u32 = "DesiredTasks",
    }

    /// The last run of a job.
    struct JobStatus {
        iteration: Version = "JobIteration",
        last_execution: String = "LastExecution",
    }

    /// A task, without its spec.
    struct Task {
        id: String = "ID",
        version: Version = "Version",
        updated: String = "UpdatedAt",
        service: String = "ServiceID",
        slot: u32 = "Slot",
        node: String = "NodeID",
        desired: String = "DesiredState",
        status: TaskStatus = "Status",
        attachments: Vec<TaskAttachment> = "NetworksAttachments",
    }

    /// The status of a task.
    struct TaskStatus {
        timestamp: String = "Timestamp",
        state: String = "State",
        message: String = "Message",
        error: String = "Err",
        container: ContainerStatus = "ContainerStatus",
    }

    /// The process of a task.
    struct ContainerStatus {
        id: String = "ContainerID",
        pid: i32 = "PID",
        exit_code: i32 = "ExitCode",
    }

    /// The addresses of a task on one network.
    struct TaskAttachment {
        network: Reference = "Network",
        addresses: Vec<String> = "Addresses",
    }

    /// An object by its ID.
    struct Reference {
        id: String = "ID",
    }
}
