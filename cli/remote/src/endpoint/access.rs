//! Tells a user who may not open the daemon's socket how to get access.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::Path;

use nix::unistd::Group;
use skep_machine::daemon::DEFAULT_GROUP;
use skep_proto::channel::ConnectError;

/// Adds the way through the socket's group to an error about its permissions.
pub(crate) fn with_advice(mut error: ConnectError) -> ConnectError {
    if let ConnectError::Daemon { path, reason } = &mut error
        && UnixStream::connect(&path).is_err_and(|it| it.kind() == ErrorKind::PermissionDenied)
    {
        reason.push_str(&format!(", or {}", advice(path)));
    }
    error
}

/// Returns how to become a member of the socket's group.
pub fn advice(socket: &Path) -> String {
    // A directory that hides the socket has the same group.
    let id = socket
        .ancestors()
        .find_map(|it| it.metadata().ok())
        .map(|it| it.gid());
    let group = id
        .filter(|it| *it != 0)
        .and_then(|it| Group::from_gid(it.into()).ok().flatten());
    match group {
        Some(Group { name, .. }) => {
            format!(
                "join the group {name}, which is as powerful as root, and log in again: sudo usermod -aG {name} $USER"
            )
        }
        None => format!(
            "create the group {DEFAULT_GROUP}, which is as powerful as root, join it, and restart the daemon"
        ),
    }
}
