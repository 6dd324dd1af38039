//! Decides which calls a token role may make, from the table in `api`. Pure.

use skep_proto::token::TokenRole;

pub use crate::api::{CALLS, Permission};

/// The calls of a stack token. The handler of each confines it with `Access`.
pub(crate) const STACK_CALLS: &[&str] = &[
    "/skep.v1.Builds/Build",
    "/skep.v1.Control/CheckChanges",
    "/skep.v1.Control/ChangeRollout",
    "/skep.v1.Control/CreateFile",
    "/skep.v1.Control/CreateNetwork",
    "/skep.v1.Control/CreateService",
    "/skep.v1.Control/GetCluster",
    "/skep.v1.Control/GetFile",
    "/skep.v1.Control/GetNetwork",
    "/skep.v1.Control/GetService",
    "/skep.v1.Control/GetTask",
    "/skep.v1.Control/ListFiles",
    "/skep.v1.Control/ListNetworks",
    "/skep.v1.Control/ListServices",
    "/skep.v1.Control/ListTasks",
    "/skep.v1.Control/RemoveFile",
    "/skep.v1.Control/RemoveNetwork",
    "/skep.v1.Control/RemoveService",
    "/skep.v1.Control/ReplicateImage",
    "/skep.v1.Control/RollbackService",
    "/skep.v1.Control/RotateFile",
    "/skep.v1.Control/UpdateService",
    "/skep.v1.Control/WatchService",
    "/skep.v1.Streams/AnonymousVolumes",
    "/skep.v1.Streams/Exec",
    "/skep.v1.Streams/Logs",
    "/skep.v2.Backups/GetBackupRun",
    "/skep.v2.Backups/GetRestore",
    "/skep.v2.Backups/StartBackup",
    "/skep.v2.Backups/StartRestore",
    "/skep.v2.ClusterVolumes/ListCopies",
    "/skep.v2.ClusterVolumes/RemoveCopy",
    "/skep.v2.Monitoring/GetLocalStatus",
    "/skep.v2.Monitoring/GetStatus",
    "/skep.v2.Runs/StartRun",
    "/skep.v2.Scheduling/ListJobs",
    "/skep.v2.Scheduling/RunJob",
    "/skep.v2.Scheduling/SuspendJob",
    "/skep.v2.Stacks/AdvanceRelease",
    "/skep.v2.Stacks/BeginRelease",
    "/skep.v2.Stacks/ListReleases",
    "/skep.v2.Stacks/SubmitRelease",
    "/skep.v2.TaskAccess/AttachRun",
    "/skep.v2.TaskAccess/CopyFromTask",
    "/skep.v2.TaskAccess/CopyToTask",
    "/skep.v2.TaskAccess/DebugTask",
    "/skep.v2.TaskAccess/FindTask",
    "/skep.v2.TaskAccess/ForwardPort",
    "/skep.v2.TaskAccess/GetTaskStats",
    "/skep.v2.TaskAccess/ListLogGaps",
    "/skep.v2.TaskAccess/StatTaskPath",
];

/// Returns the permission that a call requires, or `None` if it is not available remotely.
pub(crate) fn permission_of(call: &str) -> Option<Permission> {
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
