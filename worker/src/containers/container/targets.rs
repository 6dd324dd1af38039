//! Resolves mount targets inside an image's root, so that two paths to one directory compare as equal.

use std::io;
use std::path::{Path, PathBuf};

use crate::containers::ExecError;
use skep_fs::layers;

/// Every container has its own file systems here, which hide what the image has.
const STANDARD: [&str; 3] = ["/dev", "/proc", "/sys"];

/// A mount target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Target {
    /// Without links and dots: for comparing, ordering and filling.
    pub(super) resolved: PathBuf,
    /// What the runtime is given and `inspect` shows: as it was written, unless that passes a link to nothing.
    pub(super) path: PathBuf,
}

/// Resolves the targets of one container's mounts. A link that one of them covers is not followed for the others.
pub(super) fn resolve_all(layers: &[PathBuf], targets: &[&str]) -> Result<Vec<Target>, ExecError> {
    let alone = targets.iter().map(|it| resolve(layers, it, &[]).ok());
    let alone: Vec<_> = alone.map(|it| it.map(|it| it.resolved)).collect();
    let resolved = targets.iter().enumerate().map(|(index, target)| {
        let others = alone
            .iter()
            .enumerate()
            .filter(|(other, _)| *other != index);
        let covers: Vec<&Path> = others.filter_map(|(_, path)| path.as_deref()).collect();
        resolve(layers, target, &covers).map_err(|error| {
            ExecError::new(format!(
                "cannot resolve the mount target {target} in the image: {error}"
            ))
        })
    });
    resolved.collect()
}

/// Resolves one target. The image is not looked at below the directories in `covers`.
pub(super) fn resolve(layers: &[PathBuf], target: &str, covers: &[&Path]) -> io::Result<Target> {
    let is_covered = |directory: &Path| {
        STANDARD.iter().any(|it| directory == Path::new(it)) || covers.contains(&directory)
    };
    let found = layers::resolve(layers, Path::new(target), &is_covered)?;
    let path = match found.dangling {
        true => found.path.clone(),
        false => PathBuf::from(target),
    };
    Ok(Target {
        resolved: found.path,
        path,
    })
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    fn image() -> (tempfile::TempDir, Vec<PathBuf>) {
        let directory = tempfile::tempdir().unwrap();
        let [upper, lower] = ["upper", "lower"].map(|name| directory.path().join(name));
        for made in [
            lower.join("var/lib/app"),
            lower.join("opaque"),
            upper.join("opaque"),
            upper.join("replaced"),
        ] {
            fs::create_dir_all(made).unwrap();
        }
        for (layer, link, to) in [
            (&upper, "data", "var/lib/app"),
            (&upper, "up", "../../../var"),
            (&lower, "var/run", "/run"),
            (&lower, "var/lib/app/logs", "../../lib"),
            (&lower, "replaced", "/var"),
            (&lower, "opaque/link", "/var"),
            (&lower, "loop", "loop"),
        ] {
            symlink(to, layer.join(link)).unwrap();
        }
        let flags = rustix::fs::XattrFlags::empty();
        rustix::fs::setxattr(upper.join("opaque"), "trusted.overlay.opaque", b"y", flags).unwrap();
        (directory, vec![upper, lower])
    }

    #[test]
    fn links_are_followed_as_the_merged_layers_show_them() {
        let (_directory, layers) = image();
        for (target, resolved, path) in [
            ("/data", "/var/lib/app", "/data"),
            ("//data/./new/", "/var/lib/app/new", "/data/new"),
            ("/up/lib", "/var/lib", "/up/lib"),
            ("/data/logs", "/var/lib", "/data/logs"),
            ("/var/run/app", "/run/app", "/run/app"),
            ("/replaced/x", "/replaced/x", "/replaced/x"),
            ("/opaque/link", "/opaque/link", "/opaque/link"),
        ] {
            let found = resolve(&layers, target, &[]).unwrap();
            assert_eq!(
                (&*found.resolved, &*found.path),
                (Path::new(resolved), Path::new(path))
            );
        }
        let error = resolve_all(&layers, &["/loop/x"]).unwrap_err().to_string();
        assert!(
            error.contains("/loop/x") && error.contains("symbolic links"),
            "{error}"
        );
    }

    #[test]
    fn a_link_below_another_mount_is_hidden() {
        let (_directory, layers) = image();
        let found = resolve_all(&layers, &["/data/logs", "/var/lib/app"]).unwrap();
        assert_eq!(found[0].resolved, Path::new("/var/lib/app/logs"));
    }
}
