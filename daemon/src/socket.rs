//! Creates the daemon's Unix sockets.

use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};

use anyhow::Context;
use nix::unistd::Group;
use tokio::net::UnixListener;

use crate::config::DEFAULT_GROUP;

/// The mode of a socket that gives full control of the node.
pub const OWNER_AND_GROUP: u32 = 0o660;

/// Listens on a Unix socket, replacing a stale one left by a killed daemon. The data root lock excludes a daemon with
/// the same data root; one with another data root is detected by connecting to it.
pub fn listen(path: &Path, mode: u32) -> anyhow::Result<UnixListener> {
    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory)
            .with_context(|| format!("cannot create {}", directory.display()))?;
    }
    if std::os::unix::net::UnixStream::connect(path).is_ok() {
        anyhow::bail!(
            "another daemon is listening on {}; stop it first, or choose another --host and --exec-root",
            path.display()
        );
    }
    if let Err(error) = fs::remove_file(path)
        && error.kind() != std::io::ErrorKind::NotFound
    {
        return Err(error).with_context(|| format!("cannot replace {}", path.display()));
    }
    let listener =
        UnixListener::bind(path).with_context(|| format!("cannot listen on {}", path.display()))?;
    fs::set_permissions(path, fs::Permissions::from_mode(mode))
        .with_context(|| format!("cannot set the mode of {}", path.display()))?;
    Ok(listener)
}

/// Resolves the setting `group`. Only the default may be missing.
pub fn group(setting: Option<&str>) -> anyhow::Result<Option<u32>> {
    let look_up = |name| Group::from_name(name).map(|it| it.map(|it| it.gid.as_raw()));
    match setting {
        None => Ok(look_up(DEFAULT_GROUP).unwrap_or_default()),
        Some("") => Ok(None),
        Some(name) if let Ok(id) = name.parse() => Ok(Some(id)),
        Some(name) => {
            let id = look_up(name).with_context(|| format!("cannot look up the group {name:?}"))?;
            id.map(Some).with_context(|| format!("the configured group {name:?} does not exist; create it with: groupadd --system {name}"))
        }
    }
}

/// Gives `sockets` to `group`, and lets it pass through the exec root.
pub fn share(group: u32, exec_root: &Path, sockets: &[PathBuf]) -> anyhow::Result<()> {
    let failed = |path: &Path| format!("cannot give group {group} access to {}", path.display());
    for path in sockets {
        chown(path, None, Some(group)).with_context(|| failed(path))?;
    }
    let mode = fs::metadata(exec_root).map(|it| it.permissions().mode());
    // One that all users can enter may be shared with other programs.
    if let Ok(mode) = mode
        && mode & 0o001 == 0
    {
        chown(exec_root, None, Some(group))
            .and_then(|()| fs::set_permissions(exec_root, fs::Permissions::from_mode(mode | 0o010)))
            .with_context(|| failed(exec_root))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_configured_group_must_exist() {
        for (setting, id) in [("", None), ("root", Some(0)), ("4711", Some(4711))] {
            assert_eq!(group(Some(setting)).unwrap(), id);
        }
        let error = group(Some("no-such-group")).unwrap_err().to_string();
        assert!(error.contains("\"no-such-group\""), "{error}");
    }
}
