//! Networks, nodes, secrets, configs and the swarm. Pure.

use super::{Empty, Platform, Resources, Table, Unsupported, models};

models! {
    /// The settings of a network. Its name is always unique.
    struct NetworkSpec ignores ["CheckDuplicate"] refuses ["ConfigOnly", "ConfigFrom"] {
        name: String = "Name",
        scope: String = "Scope",
        driver: String = "Driver",
        ipv4: Option<bool> = "EnableIPv4" omit,
        ipv6: Unsupported<bool> = "EnableIPv6",
        ipam: Ipam = "IPAM",
        internal: bool = "Internal",
        attachable: bool = "Attachable",
        ingress: bool = "Ingress",
        options: Table = "Options",
        labels: Table = "Labels",
    }

    /// The addresses of a network.
    struct Ipam {
        driver: String = "Driver",
        options: Unsupported<()> = "Options",
        config: Vec<IpamConfig> = "Config",
    }

    /// A subnet.
    struct IpamConfig refuses ["AuxiliaryAddresses"] {
        subnet: String = "Subnet",
        gateway: String = "Gateway",
        ip_range: Option<String> = "IPRange" omit,
    }

    /// The spec of a node.
    struct NodeSpec {
        name: Option<String> = "Name" omit,
        labels: Table = "Labels",
        role: String = "Role",
        availability: String = "Availability",
    }

    /// The spec of a secret or config.
    struct FileSpec refuses ["Driver"] {
        name: String = "Name",
        labels: Table = "Labels",
        /// In base64.
        data: Option<String> = "Data" omit,
        templating: Option<Named> = "Templating" omit,
    }

    /// A driver or product that has only a name.
    struct Named refuses ["Options"] {
        name: String = "Name",
    }

    /// The settings of a swarm. Zero keeps a setting.
    struct SwarmSpec {
        name: String = "Name",
        labels: Option<Table> = "Labels",
        orchestration: Orchestration = "Orchestration",
        raft: Raft = "Raft",
        dispatcher: Dispatcher = "Dispatcher",
        ca: CaConfig = "CAConfig",
        task_defaults: Unsupported<Empty> = "TaskDefaults",
        encryption: EncryptionConfig = "EncryptionConfig",
    }

    /// The settings of the orchestrator.
    struct Orchestration {
        task_history: Option<u32> = "TaskHistoryRetentionLimit",
    }

    /// The settings of the Raft store.
    struct Raft refuses ["ElectionTick", "HeartbeatTick"] {
        snapshot_interval: u64 = "SnapshotInterval",
        old_snapshots: Unsupported<u64> = "KeepOldSnapshots",
        kept_entries: u64 = "LogEntriesForSlowFollowers",
    }

    /// The settings of the dispatcher.
    struct Dispatcher {
        heartbeat: u64 = "HeartbeatPeriod",
    }

    /// The settings of the certificate authority.
    struct CaConfig refuses ["ExternalCAs", "SigningCACert", "SigningCAKey"] {
        expiry: u64 = "NodeCertExpiry",
        force_rotate: u64 = "ForceRotate",
    }

    /// The encryption of the managers' data.
    struct EncryptionConfig {
        autolock: Option<bool> = "AutoLockManagers",
    }
}

crate::responses! {
    /// The version of an object.
    struct Version {
        index: u64 = "Index",
    }

    /// A network.
    struct Network {
        id: String = "Id",
        /// For the templates of `inspect`.
        template_id: Option<String> = "ID" omit,
        created: String = "Created",
        ..spec: NetworkSpec,
    }

    /// A service in `network inspect --verbose`.
    struct NetworkService {
        vip: String = "VIP",
        ports: Vec<String> = "Ports",
        tasks: Vec<NetworkTask> = "Tasks",
    }

    /// A task of that service.
    struct NetworkTask {
        name: String = "Name",
        id: String = "EndpointID",
        address: String = "EndpointIP",
        info: Table = "Info",
    }

    /// A secret or config.
    struct File {
        id: String = "ID",
        version: Version = "Version",
        created: String = "CreatedAt",
        updated: String = "UpdatedAt",
        spec: FileSpec = "Spec",
    }

    /// A node.
    struct Node {
        id: String = "ID",
        version: Version = "Version",
        created: String = "CreatedAt",
        spec: NodeSpec = "Spec",
        description: NodeDescription = "Description",
        status: NodeStatus = "Status",
        manager: Option<ManagerStatus> = "ManagerStatus",
    }

    /// What a node reports of itself.
    struct NodeDescription {
        hostname: String = "Hostname",
        platform: Platform = "Platform",
        resources: Resources = "Resources",
        engine: Engine = "Engine",
    }

    /// The daemon of a node.
    struct Engine {
        version: String = "EngineVersion",
        labels: Table = "Labels",
    }

    /// The status of a node.
    struct NodeStatus {
        state: String = "State",
        message: String = "Message",
        address: String = "Addr",
    }

    /// The status of a manager.
    struct ManagerStatus {
        leader: bool = "Leader",
        reachability: &'static str = "Reachability",
        address: String = "Addr",
    }
}

impl From<u64> for Version {
    fn from(index: u64) -> Self {
        Self { index }
    }
}

impl From<&str> for Named {
    fn from(name: &str) -> Self {
        Self { name: name.into() }
    }
}
