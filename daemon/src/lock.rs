//! The lock that allows only one daemon per data root.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::{Context, bail};
use nix::fcntl::{Flock, FlockArg};

/// The permission bits for others.
const OTHERS: u32 = 0o007;

/// Creates the data root, denies other users access to it, and takes its lock, which is held until the value is
/// dropped.
///
/// # Errors
/// Fails if another daemon holds the lock, or the directory cannot be created or restricted.
pub fn take(data_root: &Path) -> anyhow::Result<Flock<File>> {
    fs::create_dir_all(data_root)
        .with_context(|| format!("cannot create the data root {}", data_root.display()))?;
    deny_others(data_root).with_context(|| {
        let root = data_root.display();
        format!("cannot deny other users access to the data root {root}; run: chmod o= {root}")
    })?;
    let path = data_root.join("lock");
    let file = File::create(&path).with_context(|| format!("cannot open {}", path.display()))?;
    match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
        Ok(lock) => Ok(lock),
        Err((_, nix::errno::Errno::EWOULDBLOCK)) => bail!(
            "another daemon is running on {}; stop it first, or start this one with another --data-root and \
             --exec-root",
            data_root.display()
        ),
        Err((_, error)) => Err(error).with_context(|| format!("cannot lock {}", path.display())),
    }
}

/// Removes the permissions of others. The data root holds task specs, with passwords in their environment, and volumes,
/// where a setuid-root binary would give every local user root (CVE-2021-41091).
fn deny_others(data_root: &Path) -> std::io::Result<()> {
    let mode = fs::metadata(data_root)?.permissions().mode();
    if mode & OTHERS == 0 {
        return Ok(());
    }
    fs::set_permissions(data_root, Permissions::from_mode(mode & !OTHERS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_users_of_the_machine_are_kept_out() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("root");
        fs::create_dir(&root).unwrap();
        fs::set_permissions(&root, Permissions::from_mode(0o755)).unwrap();
        take(&root).unwrap();
        let mode = fs::metadata(&root).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o750);
    }

    #[test]
    fn a_second_daemon_on_one_data_root_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let first = take(dir.path()).unwrap();
        let error = take(dir.path()).unwrap_err().to_string();
        assert!(error.contains("--data-root"), "{error}");
        drop(first);
        take(dir.path()).unwrap();
    }
}
