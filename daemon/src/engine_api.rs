//! Serves the Docker Engine API on its Unix sockets, and over TCP if that is configured.

mod tcp;

use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use skep_engine_api::{Access, EngineApi};
use skep_worker::api_socket::{ApiSocket, DEFAULT_EXEC_ROOT, DOCKER_SOCKET};
use skep_worker::resources::hostname;
use skep_worker::volumes::is_docker_installed;
use tokio::net::UnixListener;
use tokio::task::JoinSet;
use tonic::Extensions;
use tonic::service::Routes;

use crate::caller::Caller;
use crate::config::{EngineApiArgs, Settings};
use crate::listener::{ACCEPT_RETRY, bind_freely};
use crate::node::Node;
use crate::socket::{OWNER_AND_GROUP, listen};

/// The sockets, from before the node starts: its first containers may already mount them.
pub struct Sockets {
    listeners: Vec<(UnixListener, Access)>,
    /// The files to remove when the daemon stops.
    files: Vec<PathBuf>,
    /// The socket that Docker's path may link to.
    full: PathBuf,
    servers: JoinSet<()>,
}

impl Sockets {
    /// Creates the sockets. A failure is logged: the node works without this API.
    pub fn open(config: &Settings) -> Self {
        let mut sockets = Self {
            listeners: Vec::new(),
            files: Vec::new(),
            full: ApiSocket::Full.on_node(&config.exec_root),
            servers: JoinSet::new(),
        };
        // Only the machine's main daemon offers its API at Docker's path.
        let link = config.docker_socket
            && config.exec_root == Path::new(DEFAULT_EXEC_ROOT)
            && !is_docker_installed();
        let opened = sockets.listen(&config.exec_root).and_then(|()| {
            link_docker_socket(&sockets.full, link)
                .with_context(|| format!("cannot link {DOCKER_SOCKET} to it"))
        });
        if let Err(error) = opened {
            tracing::error!(
                error = format!("{error:#}"),
                "cannot serve the Docker Engine API"
            );
        }
        sockets
    }

    /// Returns the sockets for the node's users. Those for containers keep group 0, which stack files name.
    pub fn on_node(&self) -> Vec<PathBuf> {
        let files = self
            .files
            .iter()
            .filter(|it| it.parent() == self.full.parent());
        files.cloned().collect()
    }

    fn listen(&mut self, exec_root: &Path) -> anyhow::Result<()> {
        let dockers = Path::new(DOCKER_SOCKET).parent().map(fs::canonicalize);
        if let (Some(Ok(dockers)), Ok(own)) = (dockers, fs::canonicalize(exec_root)) {
            anyhow::ensure!(
                dockers != own,
                "its socket would replace {DOCKER_SOCKET}; use another --exec-root"
            );
        }
        let private = ApiSocket::private_root(exec_root);
        let created = fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&private);
        created
            .and_then(|()| fs::set_permissions(&private, fs::Permissions::from_mode(0o700)))
            .with_context(|| format!("cannot create {}", private.display()))?;
        for socket in ApiSocket::ALL {
            let (access, in_containers) = match socket {
                ApiSocket::Full => (Access::Full, OWNER_AND_GROUP),
                // For any user of a container that mounts it.
                ApiSocket::ReadOnly => (Access::Discovery, 0o666),
            };
            for (path, mode) in [
                (socket.on_node(exec_root), OWNER_AND_GROUP),
                (socket.for_containers(exec_root), in_containers),
            ] {
                self.listeners.push((listen(&path, mode)?, access));
                self.files.push(path);
            }
            let link = socket.link(exec_root);
            set_link(&link, &socket.link_target(), true)
                .with_context(|| format!("cannot create {}", link.display()))?;
        }
        Ok(())
    }

    /// Serves the API in front of `routes`, until this value is dropped.
    pub fn serve(
        &mut self,
        routes: Routes,
        node: Arc<Node>,
        remote: EngineApiArgs,
    ) -> anyhow::Result<()> {
        let api = EngineApi::new(routes, node.clone());
        if let Some(address) = remote.engine_api_addr {
            let listener = bind_freely(address).with_context(|| {
                format!("cannot listen on {address}; choose another with --engine-api-addr")
            })?;
            tracing::info!(%address, "serving the Docker Engine API over TLS while this node is a manager");
            self.servers.spawn(tcp::accept(
                listener,
                remote.engine_api_name,
                api.clone(),
                node,
            ));
        }
        for (listener, access) in self.listeners.drain(..) {
            self.servers.spawn(accept(listener, api.clone(), access));
        }
        Ok(())
    }
}

impl Drop for Sockets {
    fn drop(&mut self) {
        if self.files.contains(&self.full) {
            drop(link_docker_socket(&self.full, false));
        }
        // The next daemon replaces what is left.
        self.files
            .iter()
            .for_each(|path| drop(fs::remove_file(path)));
    }
}

/// Creates or removes the link at Docker's path. It is relative where it can be, so that it also works in a container that
/// mounts the directory elsewhere.
pub(crate) fn link_docker_socket(socket: &Path, wanted: bool) -> io::Result<()> {
    let path = Path::new(DOCKER_SOCKET);
    let directory = path.parent().and_then(|it| fs::canonicalize(it).ok());
    let relative = directory.and_then(|it| socket.strip_prefix(it).ok());
    set_link(path, socket, wanted && relative.is_none())?;
    relative.map_or(Ok(()), |target| set_link(path, target, wanted))
}

/// Creates or removes a link to `target`. Anything else at `path` belongs to another program, and stays.
fn set_link(path: &Path, target: &Path, wanted: bool) -> io::Result<()> {
    let is_ours = fs::read_link(path).is_ok_and(|it| it == target);
    match (wanted, is_ours) {
        (false, true) => fs::remove_file(path),
        (true, false) => match symlink(target, path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                tracing::info!(path = %path.display(), "not replacing a file of another program");
                Ok(())
            }
            linked => linked,
        },
        _ => Ok(()),
    }
}

async fn accept(listener: UnixListener, api: EngineApi, access: Access) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => {
                    let mut identity = Extensions::new();
                    identity.insert(Caller::of(&stream, &hostname().into()));
                    connections.spawn(api.serve(stream, identity, access));
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot accept an Engine API connection");
                    tokio::time::sleep(ACCEPT_RETRY).await;
                }
            },
            Some(_) = connections.join_next() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_our_own_link_is_created_or_removed() {
        let directory = tempfile::tempdir().unwrap();
        let (path, ours) = (directory.path().join("docker.sock"), Path::new("/ours"));
        for wanted in [true, true, false, false] {
            set_link(&path, ours, wanted).unwrap();
            assert_eq!(fs::read_link(&path).ok().as_deref(), wanted.then_some(ours));
        }
        symlink("/theirs", &path).unwrap();
        for wanted in [true, false] {
            set_link(&path, ours, wanted).unwrap();
            assert_eq!(fs::read_link(&path).unwrap(), Path::new("/theirs"));
        }
    }
}
