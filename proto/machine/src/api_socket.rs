//! The paths of the Docker Engine API's sockets, on the node and in containers.
//!
//! A bind mount of a socket would lead nowhere once the daemon restarts and creates a new one. So a container gets the
//! socket's directory, which stays, and at the requested target a symbolic link into it.

use std::path::{Path, PathBuf};

/// Where Docker's clients look by default; `/var/run` links to `/run`.
pub const DOCKER_SOCKET: &str = "/run/docker.sock";
/// The exec root that stack files name, whichever this node has.
pub const DEFAULT_EXEC_ROOT: &str = "/run/skep";

/// One of the two sockets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ApiSocket {
    /// The whole API.
    Full,
    /// Discovery only.
    ReadOnly,
}

impl ApiSocket {
    /// Both sockets.
    pub const ALL: [Self; 2] = [Self::Full, Self::ReadOnly];

    fn stem(self) -> &'static str {
        match self {
            Self::Full => "docker",
            Self::ReadOnly => "docker-ro",
        }
    }

    fn file_name(self) -> String {
        format!("{}.sock", self.stem())
    }

    /// Returns the socket that the source of a bind mount names. Docker's path always means this API.
    pub fn named_by(source: &Path, exec_root: &Path) -> Option<Self> {
        let source = match source.strip_prefix("/var/run") {
            Ok(rest) if !source.starts_with(exec_root) => Path::new("/run").join(rest),
            _ => source.to_owned(),
        };
        Self::ALL.into_iter().find(|socket| {
            source == socket.on_node(exec_root)
                || source == socket.on_node(Path::new(DEFAULT_EXEC_ROOT))
                || (*socket == Self::Full && source == Path::new(DOCKER_SOCKET))
        })
    }

    /// The socket for programs on the node.
    pub fn on_node(self, exec_root: &Path) -> PathBuf {
        exec_root.join(self.file_name())
    }

    /// The directory that holds all that containers get. Only root may enter it.
    pub fn private_root(exec_root: &Path) -> PathBuf {
        exec_root.join("api")
    }

    /// The directory that is mounted into containers. It must outlive the daemon.
    pub fn directory(self, exec_root: &Path) -> PathBuf {
        Self::private_root(exec_root).join(self.stem())
    }

    /// The socket in [`Self::directory`].
    pub fn for_containers(self, exec_root: &Path) -> PathBuf {
        self.directory(exec_root).join(self.file_name())
    }

    /// Where a container has [`Self::directory`].
    pub fn mount_point(self) -> PathBuf {
        Path::new("/.skep").join(self.stem())
    }

    /// The symbolic link that is mounted at the requested target.
    pub fn link(self, exec_root: &Path) -> PathBuf {
        self.directory(exec_root).with_extension("link")
    }

    /// What [`Self::link`] points to.
    pub fn link_target(self) -> PathBuf {
        self.mount_point().join(self.file_name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_socket_is_recognised_under_each_of_its_paths() {
        for (source, expected) in [
            ("/var/run/docker.sock", Some(ApiSocket::Full)),
            ("/run//docker.sock", Some(ApiSocket::Full)),
            ("/srv/exec/docker.sock", Some(ApiSocket::Full)),
            ("/var/run/skep/docker-ro.sock", Some(ApiSocket::ReadOnly)),
            ("/srv/exec/docker-ro.sock", Some(ApiSocket::ReadOnly)),
            ("/run/user/0/docker.sock", None),
            ("/var/run", None),
        ] {
            let found = ApiSocket::named_by(Path::new(source), Path::new("/srv/exec"));
            assert_eq!(found, expected, "{source}");
        }
    }
}
