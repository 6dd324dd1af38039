//! Feature levels: a number that rises with releases and says what a release can store and do.
//!
//! A cluster has the level that all its managers support. Until it has risen, nothing is written that the previous
//! release cannot read.

/// The level of the oldest release that may run in a cluster with this one.
pub const MINIMUM: u32 = 9;
/// The first version that has [`MINIMUM`].
pub const MINIMUM_VERSION: &str = "0.4.0";
/// The level that this release supports.
pub const KNOWN: u32 = 10;

/// What the previous release cannot store or do. Each needs a cluster at level 10.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Feature {
    /// The node of a slot's data is recorded for every kind of mount.
    SlotData,
    /// A second node keeps a copy of a service's volumes.
    Standby,
    /// A cluster that was rebuilt from backups only reads their repository.
    BackupTakeover,
    /// The leader carries out the release of a stack.
    Releases,
    /// A failed update rolls back, and a rollback changes only the tasks.
    Rollbacks,
    /// The cluster's state is backed up under a key that only managers have.
    StateKey,
    /// A restore suspends tokens.
    SuspendedTokens,
    /// The lifetime and the rights of a token can change.
    TokenUpdates,
    /// The host's firewall applies to published ports and routes.
    HostFirewall,
    /// Tasks run commands after their start and before their stop.
    Hooks,
    /// The cluster has a DNS provider, a resolver of its own or a floating address.
    Dns,
    /// The results of capacity drills are kept.
    CapacityDrills,
    /// A restore runs a command on the data, and that of another service is followed by a release.
    Refreshes,
    /// A route without a port has that of its image.
    ImagePorts,
}

impl Feature {
    /// Whether a cluster or a node at `level` has this feature.
    pub const fn is_at(self, level: u32) -> bool {
        level >= 10
    }

    /// Checks that a cluster at `level` has this feature.
    ///
    /// # Errors
    /// Fails while a manager runs the previous release.
    pub fn check(self, level: u32) -> Result<(), UpgradeNeeded> {
        if self.is_at(level) {
            Ok(())
        } else {
            Err(UpgradeNeeded(self))
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::SlotData => "recording the data of bind mounts and anonymous volumes",
            Self::Standby => "a standby copy",
            Self::BackupTakeover => "taking over a backup repository",
            Self::Releases => "deploying a stack",
            Self::Rollbacks => "this rollback",
            Self::StateKey => "a separate key for the cluster's state",
            Self::SuspendedTokens => "readmitting a token",
            Self::TokenUpdates => "updating a token",
            Self::HostFirewall => "applying the host's firewall",
            Self::Hooks => "a service with post_start or pre_stop",
            Self::CapacityDrills => "recording a capacity drill",
            Self::Refreshes => "a command in a restore",
            Self::ImagePorts => "a route without a port",
            Self::Dns => "a setting for DNS or a floating address",
        }
    }
}

/// A request needs a [`Feature`] that the cluster does not have yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{} needs skep 0.5.0 on all managers; run `skep swarm upgrade`", .0.name())]
pub struct UpgradeNeeded(pub Feature);
