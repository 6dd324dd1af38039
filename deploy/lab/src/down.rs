//! Removes a lab in any state: kills the processes in its cgroups, then removes the cgroups and files.
//!
//! Only the lab's name is needed, so an interrupted `up` can always be cleaned up.

use std::fs;
use std::io;
use std::path::Path;

use super::error::LabError;
use super::record::LabPaths;
use super::{cgroups, disks};

pub(crate) fn down(paths: &LabPaths) -> Result<(), LabError> {
    if !nix::unistd::geteuid().is_root() {
        return Err(LabError::NotRoot);
    }
    if !paths.run.exists() && !paths.store.exists() {
        return Err(LabError::NoLab {
            name: paths.name.clone(),
        });
    }
    let lock = paths.lock()?;
    clear(paths)?;
    drop(lock);

    let _lock = paths.lock_root()?;
    remove_roots(paths);
    Ok(())
}

/// Removes a lab. The caller holds its lock.
pub(crate) fn clear(paths: &LabPaths) -> Result<(), LabError> {
    // The recorded hierarchies, plus any mounted since.
    let mut hierarchies = paths
        .read()
        .map(|record| record.hierarchies)
        .unwrap_or_default();
    for found in cgroups::mounted()? {
        if !hierarchies.contains(&found) {
            hierarchies.push(found);
        }
    }
    for m in paths.read().iter().flat_map(|record| &record.machines) {
        disks::thaw(paths, m);
    }
    cgroups::clear(&hierarchies, &paths.name, None)?;
    remove(&paths.store)?;
    remove(&paths.run)
}

/// Removes the root directories unless other labs use them. The caller holds their lock.
pub(crate) fn remove_roots(paths: &LabPaths) {
    let _ = fs::remove_dir(&paths.store_root);
    let _ = fs::remove_dir(&paths.run_root);
}

fn remove(path: &Path) -> Result<(), LabError> {
    match fs::remove_dir_all(path) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => {
            Err(LabError::io(format!("remove {}", path.display()))(e))
        }
        _ => Ok(()),
    }
}
