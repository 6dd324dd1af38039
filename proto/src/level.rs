//! Feature levels: a number that rises with releases and says which features a release supports.
//!
//! A cluster has a level that all its managers support. A feature above the cluster's level is rejected, and a node
//! that does not support a feature gets no task that needs it.

use std::fmt;

/// The level that every release supports.
pub const FIRST: u32 = 1;
/// The level that this release supports.
pub const KNOWN: u32 = 9;

/// A feature of the levels 2 to 6. Later ones are in [`ClusterFeature`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Feature {
    /// Secrets and configs.
    Files,
    /// Access tokens.
    Tokens,
    /// Failover drills.
    Drills,
    /// Autolock: managers are locked when they start.
    Autolock,
    /// Canary updates, which pause after some tasks.
    Canaries,
    /// Root CA rotation.
    RootRotation,
    /// Templates in specs, secrets and configs.
    Templates,
    /// Jobs that run before updates.
    JobsBefore,
    /// Removal of networks that only finished tasks used.
    PastNetworks,
    /// A record of removed nodes.
    Removals,
    /// A changed service is written without its retained revisions.
    Revisions,
    /// Image names record the worker that created them.
    WorkersNames,
    /// Address ranges in constraints.
    Ranges,
    /// Revisions marked as abandoned, and contents of secrets and configs that are kept for rollbacks.
    RollbackTargets,
    /// Running tasks that take another slot or other constraints, or are moved after a scale-down.
    KeptTasks,
    /// A changed service is written as a patch of the stored one.
    ServicePatches,
    /// Nodes store their records with field tags.
    TaggedRecords,
    /// A task that a drill kills does not count as a failure.
    DrillKills,
    /// Log drivers that send to a collector, and log options besides the size and number of files.
    LogDrivers,
    /// `host-gateway` as the address of an extra host.
    HostGateway,
    /// More than one address pool.
    AddressPools,
    /// Networks that allocate addresses from a part of their subnet.
    AddressRanges,
    /// An ingress network that users remove and create.
    CustomIngress,
    /// Tasks on the predefined networks `host` and `none`.
    NetworkModes,
    /// Ports that are published on one host address.
    PortAddresses,
    /// Nodes report repairs, faults and the MTU of their network stack.
    NetworkHealth,
    /// Networks whose traffic between nodes goes through WireGuard.
    EncryptedNetworks,
    /// Standalone containers on overlays.
    AttachableNetworks,
    /// Nodes whose overlay traffic uses another address than their control traffic.
    DataPathAddress,
    /// Nodes report that their disk hangs or fails.
    DiskFaults,
    /// Tasks that run only while they hold a lease.
    Fencing,
    /// Replica counts that follow CPU use.
    Autoscaling,
    /// Moves of running tasks for an even spread.
    Rebalancing,
    /// Nodes that copy an image from other nodes at the leader's request.
    ImageCopies,
    /// Moves of volumes between nodes.
    VolumeMoves,
    /// A longer wait for the node of a task with a local volume.
    StatefulWait,
    /// Namespace modes, and cgroup options besides limits and reservations.
    Isolation,
    /// Options of a tmpfs besides its size and mode.
    TmpfsOptions,
    /// Names of nodes, labels and Raft settings of the cluster, and fields that are kept for Docker's clients.
    DockerFields,
    /// A node's status has a field for a mass node loss.
    PacedNodes,
}

impl Feature {
    /// Returns the first level that supports it.
    pub fn level(self) -> u32 {
        match self {
            Self::Files
            | Self::Tokens
            | Self::Drills
            | Self::Autolock
            | Self::Canaries
            | Self::RootRotation => 2,
            Self::ServicePatches => 6,
            Self::DataPathAddress | Self::DiskFaults => 6,
            Self::Fencing | Self::Autoscaling | Self::Rebalancing | Self::StatefulWait => 6,
            Self::Templates => 3,
            Self::VolumeMoves | Self::ImageCopies => 6,
            Self::Isolation => 6,
            Self::DockerFields => 6,
            Self::LogDrivers | Self::HostGateway => 6,
            Self::AddressPools
            | Self::AddressRanges
            | Self::CustomIngress
            | Self::NetworkModes
            | Self::PortAddresses
            | Self::EncryptedNetworks
            | Self::AttachableNetworks
            | Self::NetworkHealth => 6,
            Self::JobsBefore | Self::PastNetworks => 4,
            Self::TmpfsOptions | Self::PacedNodes => 6,
            Self::Removals | Self::Revisions | Self::WorkersNames | Self::Ranges => 5,
            Self::TaggedRecords | Self::DrillKills | Self::RollbackTargets | Self::KeptTasks => 6,
        }
    }
}

impl fmt::Display for Feature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Files => "secrets and configs",
            Self::Tokens => "access tokens",
            Self::Drills => "drills",
            Self::LogDrivers => "log collectors and log options besides max-size and max-file",
            Self::HostGateway => "extra hosts with the address host-gateway",
            Self::AddressPools => "additional address pools",
            Self::AddressRanges => "IP ranges of networks",
            Self::CustomIngress => "custom ingress networks",
            Self::NetworkModes => "the networks host and none",
            Self::PortAddresses => "ports on one host address",
            Self::EncryptedNetworks => "encrypted networks",
            Self::AttachableNetworks => "standalone containers on overlays",
            Self::NetworkHealth => "network health reports",
            Self::Autolock => "autolock",
            Self::Canaries => "canaries",
            Self::Fencing => "fenced tasks",
            Self::Autoscaling => "autoscaled services",
            Self::Rebalancing => "rebalances",
            Self::ImageCopies => "second copies of images",
            Self::VolumeMoves => "volume moves",
            Self::StatefulWait => "waits for stateful tasks",
            Self::RootRotation => "root CA rotations",
            Self::DataPathAddress => "data path addresses",
            Self::DiskFaults => "disk fault reports",
            Self::Templates => "templates",
            Self::PacedNodes => "node statuses that record a mass node loss",
            Self::TmpfsOptions => "tmpfs options",
            Self::Isolation => "namespace modes and CPU, swap and block I/O options",
            Self::DockerFields => "node names, cluster labels, Raft settings and echoed fields",
            Self::JobsBefore => "jobs before updates",
            Self::PastNetworks => "removals of networks that only finished tasks used",
            Self::Removals => "records of removed nodes",
            Self::Ranges => "address ranges in constraints",
            Self::TaggedRecords => "node records with field tags",
            Self::DrillKills => "drill kills that do not count as failures",
            Self::RollbackTargets => "rollbacks to the last version that ran",
            Self::KeptTasks => "tasks that are kept through a scale-down or a new constraint",
            Self::Revisions => "incremental service revisions",
            Self::ServicePatches => "service patches",
            Self::WorkersNames => "image names created by workers",
        })
    }
}

/// A feature of level 7 or later.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ClusterFeature {
    /// Managers record which copy of a local volume is current.
    VolumeOwnership,
    /// Volumes of plugins in services.
    VolumePlugins,
    /// Events for the problems of a node's machine.
    HostProblemEvents,
    /// A service's own AppArmor or seccomp profile.
    SecurityProfiles,
    /// `drill reboot`.
    RebootDrills,
    /// HTTP routes and their certificates.
    Routes,
    /// A node pulls an image before it has a task with it.
    ImagePulls,
    /// A node stores what a user has changed of a task's container.
    TaskOverrides,
    /// Jobs with a cron schedule.
    ScheduledJobs,
    /// Affinity, priority and the placement strategy.
    PlacementOptions,
    /// Secrets as environment variables.
    SecretVariables,
    /// A limit on the writers of a volume, and updates that never put two tasks on one.
    VolumeWriters,
    /// A node that was removed and joins again brings its copies of volumes back.
    RejoinedCopies,
    /// Deploy tokens that may read the last output of failed tasks.
    FailureLogTokens,
    /// A task whose node returns before a replacement has run keeps its slot.
    ReturningTasks,
    /// The containers of a silent node keep their traffic while its peers reach them.
    ServingNodes,
    /// `drill pause`.
    PauseDrills,
    /// A node's proxy reports whether the new tasks of an update accept connections.
    RouteTrials,
    /// Webhooks that are told of the cluster's problems.
    Webhooks,
    /// The options of routes for headers, redirects, forward authentication and compression, and the settings that came with them.
    RouteOptions,
    /// Open ACME orders are stored, and each order names its CA.
    AcmeOrders,
    /// Backups in a restic repository, and restores from it.
    Backups,
    /// The encryption of all traffic between nodes.
    Encryption,
    /// The evidence about whether tasks serve, and the conditions of tasks and updates.
    Conditions,
    /// Second copies of images from registries.
    SpareImages,
    /// Maintenance turns, and volumes that vanish while their node is off.
    Maintenance,
    /// The releases of stacks, stack tokens, and builds with a token or with additional contexts.
    StackReleases,
    /// Days in the durations of service options.
    Days,
    /// The jobs of `service run`, which the leader removes.
    Runs,
    /// Checks of the repository, results and schedules of restore drills, dumps, and restores into another service.
    ProvenBackups,
    /// Authentication services that are bound to their sites, and the options of routes that came with them.
    SiteOptions,
    /// Further formats of webhooks, and the responses of their receivers.
    WebhookDelivery,
}

impl ClusterFeature {
    /// Returns the first level that supports it.
    pub const fn level(self) -> u32 {
        match self {
            Self::VolumeOwnership => 7,
            Self::VolumePlugins => 7,
            Self::SecurityProfiles => 7,
            Self::HostProblemEvents => 7,
            Self::RebootDrills => 7,
            Self::Routes => 7,
            Self::RouteTrials | Self::RouteOptions | Self::AcmeOrders => 8,
            Self::ImagePulls => 7,
            Self::TaskOverrides => 7,
            Self::ScheduledJobs | Self::PlacementOptions | Self::SecretVariables => 7,
            Self::FailureLogTokens => 8,
            Self::Webhooks => 8,
            Self::Backups => 8,
            Self::ProvenBackups => 9,
            Self::Encryption => 8,
            Self::VolumeWriters | Self::RejoinedCopies => 8,
            Self::ReturningTasks | Self::ServingNodes | Self::PauseDrills => 8,
            Self::Conditions | Self::SpareImages => 9,
            Self::Maintenance => 9,
            Self::StackReleases => 9,
            Self::Days | Self::Runs => 9,
            Self::SiteOptions | Self::WebhookDelivery => 9,
        }
    }

    /// Checks that a cluster at `level` supports it.
    ///
    /// # Errors
    /// Returns the message for the user.
    pub fn require(self, level: u32) -> Result<(), String> {
        if level >= self.level() {
            return Ok(());
        }
        Err(format!(
            "not all managers support {self} yet: upgrade them first (skep node ls shows the release of each)"
        ))
    }
}

impl fmt::Display for ClusterFeature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::VolumeOwnership => "volume ownership",
            Self::VolumePlugins => "volume plugins",
            Self::VolumeWriters => "limits on the writers of a volume",
            Self::RejoinedCopies => "volumes of nodes that join again",
            Self::ServingNodes => "silent nodes whose containers answer",
            Self::ReturningTasks => "tasks that return with their node",
            Self::SecurityProfiles => "AppArmor and seccomp profiles",
            Self::HostProblemEvents => "events for host problems",
            Self::RebootDrills => "reboot drills",
            Self::PauseDrills => "pause drills",
            Self::Webhooks => "notifications",
            Self::Backups => "backups",
            Self::ProvenBackups => "these options of backups",
            Self::Encryption => "the encryption of all traffic between nodes",
            Self::FailureLogTokens => "deploy tokens that read the logs of failed tasks",
            Self::Routes => "routes",
            Self::RouteTrials => "checks of new tasks by the proxies",
            Self::RouteOptions => "these options and settings of routes",
            Self::AcmeOrders => "stored ACME orders",
            Self::ImagePulls => "pulls ahead of an update",
            Self::TaskOverrides => "changes to the containers of tasks",
            Self::SecretVariables => "secrets as variables",
            Self::ScheduledJobs => "scheduled jobs",
            Self::PlacementOptions => "affinity, priority and placement strategies",
            Self::Conditions => "conditions of tasks and updates",
            Self::SpareImages => "second copies of images from registries",
            Self::Maintenance => "maintenance turns",
            Self::StackReleases => "stack releases, stack tokens and additional build contexts",
            Self::Days => "durations in days",
            Self::Runs => "service run",
            Self::SiteOptions => "these options of routes",
            Self::WebhookDelivery => "these settings of webhooks",
        })
    }
}
