//! The calls that each token role may make. Pure.
//!
//! A call that is not listed here is denied to all remote users. A new call must be added explicitly, and a test flags
//! any that is missing.

use skep_proto::token::TokenRole;

/// The roles that may make a call remotely. Admins may make every listed call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Permission {
    /// Admins only.
    Admin,
    /// Readers.
    Read,
    /// Readers, and deploy tokens for their own services.
    ReadOrDeploy,
    /// Deploy tokens, for their own services and within their bounds.
    Deploy,
}

/// All calls that are available remotely.
pub const CALLS: &[(&str, Permission)] = &[
    ("/skep.v1.Control/CreateService", Permission::Admin),
    ("/skep.v1.Control/UpdateService", Permission::Deploy),
    ("/skep.v1.Control/RollbackService", Permission::Deploy),
    ("/skep.v1.Control/ChangeRollout", Permission::Deploy),
    ("/skep.v1.Control/RemoveService", Permission::Admin),
    ("/skep.v1.Control/RebalanceServices", Permission::Admin),
    ("/skep.v1.Control/CheckChanges", Permission::Admin),
    ("/skep.v1.Control/ListServices", Permission::Read),
    ("/skep.v1.Control/GetService", Permission::ReadOrDeploy),
    ("/skep.v1.Control/WatchService", Permission::ReadOrDeploy),
    ("/skep.v1.Control/ListTasks", Permission::ReadOrDeploy),
    ("/skep.v1.Control/GetTask", Permission::ReadOrDeploy),
    // The response names nodes and what else runs on them.
    ("/skep.v1.Control/WhyTask", Permission::Read),
    ("/skep.v1.Control/ListNodes", Permission::Read),
    ("/skep.v1.Control/GetNode", Permission::Read),
    ("/skep.v1.Control/UpdateNode", Permission::Admin),
    ("/skep.v1.Control/DrainNode", Permission::Admin),
    ("/skep.v1.Control/RemoveNode", Permission::Admin),
    ("/skep.v1.Control/RemoveManager", Permission::Admin),
    ("/skep.v1.Control/CreateNetwork", Permission::Admin),
    ("/skep.v1.Control/ListNetworks", Permission::Read),
    ("/skep.v1.Control/GetNetwork", Permission::ReadOrDeploy),
    ("/skep.v1.Control/RemoveNetwork", Permission::Admin),
    ("/skep.v1.Control/CreateFile", Permission::Admin),
    ("/skep.v1.Control/ListFiles", Permission::Read),
    // The content of a secret is never returned.
    ("/skep.v1.Control/GetFile", Permission::Read),
    ("/skep.v1.Control/RemoveFile", Permission::Admin),
    ("/skep.v1.Control/RotateFile", Permission::Admin),
    ("/skep.v1.Control/PutImage", Permission::Admin),
    ("/skep.v1.Control/ListImages", Permission::Read),
    ("/skep.v1.Control/ForgetImage", Permission::Admin),
    ("/skep.v1.Control/ReplicateImage", Permission::Admin),
    ("/skep.v1.Control/GetCluster", Permission::Read),
    ("/skep.v1.Control/UpdateCluster", Permission::Admin),
    // A join token lets its holder become a manager.
    ("/skep.v1.Control/JoinTokens", Permission::Admin),
    // The key decrypts the data on a manager's disk.
    ("/skep.v1.Control/UnlockKey", Permission::Admin),
    ("/skep.v1.Control/SwarmRoot", Permission::Admin),
    ("/skep.v1.Control/Events", Permission::Read),
    // A drill stops containers and disconnects nodes.
    ("/skep.v1.Drills/PlanDrill", Permission::Admin),
    ("/skep.v1.Drills/BeginDrill", Permission::Admin),
    ("/skep.v1.Drills/WatchDrill", Permission::Admin),
    ("/skep.v1.Drills/EndDrill", Permission::Admin),
    ("/skep.v1.Drills/ListDrills", Permission::Admin),
    ("/skep.v1.VolumeMoves/MoveVolume", Permission::Admin),
    ("/skep.v1.VolumeMoves/GetVolumeMove", Permission::Read),
    ("/skep.v1.VolumeMoves/CancelVolumeMove", Permission::Admin),
    ("/skep.v2.ClusterVolumes/ListCopies", Permission::Read),
    ("/skep.v2.ClusterVolumes/UseCopy", Permission::Admin),
    ("/skep.v2.ClusterVolumes/RemoveCopy", Permission::Admin),
    ("/skep.v2.ClusterVolumes/SetVolumeLoss", Permission::Admin),
    ("/skep.v2.Routing/ListRoutes", Permission::Read),
    ("/skep.v2.Routing/RenewCertificate", Permission::Admin),
    ("/skep.v2.Routing/UpdateRouteSettings", Permission::Admin),
    ("/skep.v2.Scheduling/ListJobs", Permission::Read),
    ("/skep.v2.Scheduling/PredictLosses", Permission::Read),
    ("/skep.v2.Scheduling/RunJob", Permission::Admin),
    ("/skep.v2.Scheduling/SuspendJob", Permission::Admin),
    ("/skep.v1.Tokens/CreateToken", Permission::Admin),
    ("/skep.v1.Tokens/ListTokens", Permission::Read),
    ("/skep.v1.Tokens/GetToken", Permission::Read),
    ("/skep.v1.Tokens/RemoveToken", Permission::Admin),
    // A deploy token needs a right of its own for this.
    ("/skep.v1.Streams/Logs", Permission::ReadOrDeploy),
    ("/skep.v1.Streams/Usage", Permission::Read),
    ("/skep.v1.Streams/Exec", Permission::Admin),
    ("/skep.v1.Streams/Probe", Permission::Admin),
    ("/skep.v1.Streams/DiagnoseNetwork", Permission::Admin),
    (
        "/skep.v1.Streams/AnonymousVolumes",
        Permission::ReadOrDeploy,
    ),
];

/// Returns the permission that a call requires, or `None` if it is not available remotely.
pub fn permission_of(call: &str) -> Option<Permission> {
    let known = CALLS.iter().find(|(known, _)| *known == call);
    known.map(|(_, may)| *may)
}

/// Whether a call is known to be read-only.
pub fn only_reads(call: &str) -> bool {
    matches!(
        permission_of(call),
        Some(Permission::Read | Permission::ReadOrDeploy)
    )
}

/// Whether a role may make a call, without inspecting its message.
pub fn may(role: &TokenRole, call: &str) -> bool {
    match (permission_of(call), role) {
        (None, _) => false,
        (Some(_), TokenRole::Admin) => true,
        (Some(may), TokenRole::Read) => matches!(may, Permission::Read | Permission::ReadOrDeploy),
        (Some(may), TokenRole::Deploy(_)) => {
            matches!(may, Permission::Deploy | Permission::ReadOrDeploy)
        }
    }
}

/// The call in words: `/skep.v1.Control/ListNodes` is `list nodes`.
pub fn words(call: &str) -> String {
    let name = call.rsplit('/').next().unwrap_or(call);
    let mut words = String::new();
    for letter in name.chars() {
        if letter.is_ascii_uppercase() && !words.is_empty() {
            words.push(' ');
        }
        words.push(letter.to_ascii_lowercase());
    }
    words
}

#[cfg(test)]
mod tests;
