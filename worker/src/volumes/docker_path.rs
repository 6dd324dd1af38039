//! Gives containers that mount Docker's volume directory, such as Portainer's agent, the volumes of skep.

use std::path::{Component, Path, PathBuf};

use super::Volumes;

const DOCKER_VOLUMES: &str = "/var/lib/docker/volumes";

/// Where packages install Docker's daemon.
const DOCKERD: [&str; 5] = [
    "/usr/bin/dockerd",
    "/usr/sbin/dockerd",
    "/usr/local/bin/dockerd",
    "/usr/local/sbin/dockerd",
    "/snap/bin/docker",
];

/// Returns whether this machine has Docker's daemon, whose paths skep then leaves alone.
pub fn is_docker_installed() -> bool {
    DOCKERD.iter().any(|path| Path::new(path).exists())
}

impl Volumes {
    /// Returns the directory to mount in place of the bind source `source`, if there is one. Blocks.
    pub(crate) fn for_docker_path(&self, source: impl AsRef<Path>) -> Option<PathBuf> {
        redirect(source.as_ref(), &self.0.root, Path::exists).filter(|_| !is_docker_installed())
    }
}

fn redirect(source: &Path, root: &Path, exists: fn(&Path) -> bool) -> Option<PathBuf> {
    let rest = source.strip_prefix(DOCKER_VOLUMES).ok()?;
    if rest.is_empty() {
        return Some(root.to_owned());
    }
    // A service may still keep its data in a volume that Docker left behind.
    if exists(source) || rest.components().any(|it| it == Component::ParentDir) {
        return None;
    }
    Some(root.join(rest)).filter(|it| exists(it))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_that_docker_left_is_not_replaced() {
        let exists =
            |it: &Path| it.ends_with("both") || (it.starts_with("/v") && it.ends_with("own"));
        for (rest, expected) in [
            ("", Some("/v")),
            ("/", Some("/v")),
            ("/own", Some("/v/own")),
            ("/both", None),
            ("/neither", None),
            ("/../own", None),
            ("2", None),
        ] {
            let source = PathBuf::from(format!("{DOCKER_VOLUMES}{rest}"));
            assert_eq!(
                redirect(&source, Path::new("/v"), exists),
                expected.map(PathBuf::from),
                "{rest}"
            );
        }
    }
}
