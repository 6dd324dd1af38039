//! Names of earlier releases, forwarded to what replaces them.

/// Transfer of image blobs between nodes.
pub mod blobs {
    pub use crate::cluster::peers::Peers;
    pub use crate::rpc::blobs::BlobServer;
}

/// Containers on this node: their images, and their life cycle from creation to removal.
pub mod exec {
    #[doc(hidden)]
    pub use super::in_exec::*;
    pub use crate::containers::{
        ContainerRequest, ExecError, Exit, InjectedFile, Joined, Joins, RecoveredContainer,
        RecoveredStage, UserRemap, container, table as containers,
    };
}

// Moved and renamed items, by the module that had them.

pub mod in_root {
    pub use crate::{
        AssignmentError as Refused, ClusterInfo as Told, CurrentRoots as Worn, RestartFn as Again,
        TaskRuntime as Exec, metrics as measures,
    };
    pub use skep_image::unpack::UNPACK_SUBCOMMAND as HIDDEN_WORD;
}

pub mod in_container {
    pub use crate::containers::container::ContainerManager as ContainerExec;
}

pub mod in_dial {
    pub use crate::CurrentRoots as Worn;
    pub use crate::cluster::dial::current_roots as worn;
}

pub mod in_exec {
    pub use crate::TaskRuntime as Exec;
    pub use crate::containers::{
        InjectedFile as GivenFile, RecoveredContainer as Found, RecoveredStage as FoundStage,
    };
    pub use skep_image as image;
    pub use skep_runtime::{bundle, cgroup, logs, mounts, runtime, seccomp, shim};
}

pub mod in_health {
    pub use crate::containers::health::PriorHealth as Known;
}

pub mod in_identity {
    pub use crate::cluster::identity::{
        IdentityStore as Home, JoinOptions as JoinAs, LocalSigner as Itself, rejoin as come_back,
    };
}

pub mod in_metrics {
    pub use crate::node::metrics::{Metrics as Measures, metrics as measures};
}

pub mod in_report {
    pub use skep_proto::error::with_causes;
}

pub mod in_step {
    pub use crate::agent::step::{
        HealthState as Checked, PullBackoff as Lacking, pending_files as ungiven,
    };
}

pub mod in_volumes {
    pub use crate::volumes::{
        AcquiredVolume as Given, VolumeOrigin as Made, VolumeRequest as Asked,
    };
}

impl crate::Worker {
    #[doc(hidden)]
    pub fn told(&self) -> tokio::sync::watch::Receiver<crate::ClusterInfo> {
        self.cluster_info()
    }
}

// The released types had these traits through the standard library's locks.
impl std::panic::UnwindSafe for crate::volumes::Volumes {}
impl std::panic::RefUnwindSafe for crate::volumes::Volumes {}
impl std::panic::UnwindSafe for crate::agent::db::Db {}
impl std::panic::RefUnwindSafe for crate::agent::db::Db {}
impl std::panic::UnwindSafe for crate::cluster::report::Outbox {}
impl std::panic::RefUnwindSafe for crate::cluster::report::Outbox {}
impl std::panic::UnwindSafe for crate::containers::table::Containers {}
impl std::panic::RefUnwindSafe for crate::containers::table::Containers {}
