//! Reads and writes the state file with a container's exit status.

use std::path::Path;

use skep_proto::time::WallTime;
use skep_shim::protocol::{self, Exit, Failure, StateRecord};

use super::paths::ContainerPaths;

/// The failure code of a container that its machine ended. No program can exit with it.
const INTERRUPTED: i32 = 256;

/// Returns the exit status that a supervisor left. After SIGTERM it leaves one that lasts only until the next reboot; there
/// was none, so it is made permanent.
pub(super) fn find_exit(paths: &ContainerPaths) -> Option<Exit> {
    read_exit(&paths.ended()).or_else(|| {
        let exit = read_exit(&paths.created())?;
        write_exit(&paths.ended(), &exit);
        Some(exit)
    })
}

/// Reads a container's exit status from its state file.
fn read_exit(path: &Path) -> Option<Exit> {
    match protocol::decode_state(&std::fs::read(path).ok()?)? {
        StateRecord::Ended(exit) => Some(exit),
        StateRecord::Created { .. } => None,
    }
}

/// Writes the exit status on behalf of a supervisor that could not.
pub(super) fn write_exit(path: &Path, exit: &Exit) {
    let bytes = protocol::encode_state(&StateRecord::Ended(exit.clone()));
    // If this fails, the next daemon reports the container as lost.
    let _ = skep_fs::atomic::replace_unsynced(path, &bytes, 0o666);
}

/// Returns the exit status of a container whose exit was not observed.
pub(super) fn lost(why: &str) -> Exit {
    let failure = Failure {
        act: why.to_owned(),
        errno: 0,
        code: 255,
    };
    Exit {
        code: 255,
        signal: None,
        oom_kills: 0,
        at_ms: WallTime::now().unix_millis(),
        failure: Some(failure),
    }
}

/// Returns the exit status of a container that its machine's shutdown or power loss ended.
pub(super) fn interrupted(why: &str) -> Exit {
    let mut exit = lost(why);
    if let Some(failure) = &mut exit.failure {
        failure.code = INTERRUPTED;
    }
    exit
}

/// Whether the recorded exit status is one of [`interrupted`].
pub(super) fn was_interrupted(paths: &ContainerPaths) -> bool {
    let failure = read_exit(&paths.ended()).and_then(|exit| exit.failure);
    failure.is_some_and(|it| it.code == INTERRUPTED)
}
