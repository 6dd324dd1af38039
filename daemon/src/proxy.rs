//! The `NodeProxy` gRPC service: starts this node's proxy for routes, and passes the leader's table on to it.
//!
//! The proxy outlives the daemon. The table is only in memory, here too, to restart the proxy without a leader.

mod access_log;

use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use skep_proto::channel;
use skep_proto::ids::NodeId;
use skep_proto::node::Role;
use skep_proto::wire;
use skep_proto::wire::node_proxy_server::NodeProxy;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;
use tokio::sync::Mutex;
use tonic::{Request, Response, Status};

/// The proxy's directory in the exec root.
pub(crate) const DIRECTORY: &str = "proxy";
/// The interval of checks, and of attempts to start.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const START_TIMEOUT: Duration = Duration::from_secs(15);

fn socket(exec_root: &Path) -> PathBuf {
    exec_root.join(DIRECTORY).join(skep_proxy::SOCKET)
}

/// Returns the proxy's metrics, if it runs.
pub(crate) async fn metrics(exec_root: &Path) -> Option<String> {
    let command = wire::ProxyCommand {
        metrics: true,
        ..Default::default()
    };
    Some(
        skep_proxy::call(&socket(exec_root), &command)
            .await
            .ok()??
            .metrics,
    )
}

/// Makes a proxy that nothing supervises stop within a second.
pub(crate) fn dismiss(exec_root: &Path) -> io::Result<()> {
    match std::fs::remove_file(socket(exec_root)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// The proxy of a cluster member. Clones share it.
#[derive(Clone)]
pub(crate) struct ProxyService {
    node: NodeId,
    supervisor: Arc<Mutex<Supervisor>>,
}

#[derive(Default)]
struct Supervisor {
    exec_root: PathBuf,
    /// The incarnation and log index of the newest request.
    generation: (u64, u64),
    table: Option<wire::ProxyTable>,
    /// When and why the proxy last failed to start with this table.
    failure: Option<(Instant, String)>,
    is_closed: bool,
    forwarder: Option<access_log::Forwarder>,
}

impl ProxyService {
    pub fn new(node: NodeId, exec_root: PathBuf) -> Self {
        Self {
            node,
            supervisor: Arc::new(Mutex::new(Supervisor {
                exec_root,
                ..Supervisor::default()
            })),
        }
    }

    /// Restarts the proxy if it exits, and stops it while the node `is_removed` from its cluster. A restore may bring the
    /// node back.
    pub async fn supervise(self, is_removed: impl Fn() -> bool) {
        loop {
            skep_proto::tick::wait(CHECK_INTERVAL).await;
            let mut supervisor = self.supervisor.lock().await;
            let is_removed = is_removed();
            supervisor.table.take_if(|_| is_removed);
            if (is_removed || supervisor.table.is_some())
                && let Err(error) = supervisor.converge(wire::ProxyCommand::default()).await
            {
                tracing::warn!(%error, "the proxy does not respond");
            }
        }
    }

    /// Stops the proxy for good.
    pub async fn close(&self) {
        let mut supervisor = self.supervisor.lock().await;
        (supervisor.table, supervisor.is_closed) = (None, true);
        if let Err(error) = supervisor.converge(wire::ProxyCommand::default()).await {
            tracing::warn!(%error, "cannot stop the proxy");
        }
    }
}

#[tonic::async_trait]
impl NodeProxy for ProxyService {
    async fn sync_proxy(
        &self,
        request: Request<wire::SyncProxyRequest>,
    ) -> Result<Response<wire::ProxyStatus>, Status> {
        channel::required(&request, Role::Manager)?;
        let request = request.into_inner();
        let mut supervisor = self.supervisor.clone().lock_owned().await;
        if request.node != self.node.to_string() || supervisor.is_closed {
            return Err(Status::not_found("the node is no longer at this address"));
        }
        let generation = (request.incarnation, request.index);
        if generation < supervisor.generation {
            return Err(Status::aborted("the node has a newer table"));
        }
        supervisor.update(request.table.clone())?;
        supervisor.generation = generation;
        let command = wire::ProxyCommand {
            table: request.table,
            sampled: request.sampled,
            probe: true,
            check: true,
            ..Default::default()
        };
        // The leader may give up while a proxy starts. Its next call would then start a second, and report the port as taken.
        let status = tokio::spawn(async move { supervisor.converge(command).await });
        status
            .await
            .unwrap_or_else(|error| Err(error.into()))
            .map(Response::new)
            .map_err(|error| Status::unavailable(format!("the proxy does not respond: {error}")))
    }

    async fn read_access_log(
        &self,
        request: Request<wire::AccessLogQuery>,
    ) -> Result<Response<wire::AccessLogPage>, Status> {
        channel::required(&request, Role::Manager)?;
        let socket = socket(&self.supervisor.lock().await.exec_root);
        let page = access_log::read(&socket, request.into_inner()).await;
        page.map(Response::new)
            .map_err(|error| Status::unavailable(format!("the proxy does not respond: {error}")))
    }
}

impl Supervisor {
    fn update(&mut self, mut change: Option<wire::ProxyTable>) -> Result<(), Status> {
        if change.as_ref().is_none_or(|it| it.base != it.version) {
            self.failure = None;
        }
        if let Some(new) = change.as_mut().filter(|it| it.base != 0) {
            let old = self.table.take_if(|it| it.version == new.base);
            let mut old = old.ok_or_else(|| Status::aborted("the node needs the whole table"))?;
            for url in new.removed_routes.drain(..) {
                old.routes.remove(&url);
            }
            for host in new.removed_certificates.drain(..) {
                old.certificates.remove(&host);
            }
            old.routes.append(&mut new.routes);
            old.certificates.append(&mut new.certificates);
            (new.base, new.routes, new.certificates) = (0, old.routes, old.certificates);
        }
        self.table = change;
        Ok(())
    }

    fn follow_log_settings(&mut self) {
        let settings = self
            .table
            .as_ref()
            .and_then(|table| table.access_log.as_ref());
        let wanted = settings.filter(|settings| !settings.driver.is_empty());
        if self.forwarder.as_ref().map(|forwarder| &forwarder.settings) != wanted {
            let start = |settings| access_log::Forwarder::start(socket(&self.exec_root), settings);
            self.forwarder = wanted.cloned().map(start);
        }
    }

    /// Sends a command, and then does whatever else the proxy needs to serve the table.
    async fn converge(&mut self, mut command: wire::ProxyCommand) -> io::Result<wire::ProxyStatus> {
        self.follow_log_settings();
        let socket = socket(&self.exec_root);
        let Some(table) = &self.table else {
            return Ok(skep_proxy::stop(&socket).await?.unwrap_or_default());
        };
        let ports = [table.http_port, table.https_port];
        let status = skep_proxy::call(&socket, &command)
            .await?
            .unwrap_or_default();
        if status.ports != ports || status.release != skep_proto::version::full() {
            if self
                .failure
                .as_ref()
                .is_none_or(|(at, _)| at.elapsed() >= CHECK_INTERVAL)
            {
                let error = start(&self.exec_root, ports).await.err();
                if let Some(error) = error.as_ref().filter(|_| self.failure.is_none()) {
                    tracing::error!(%error, "cannot start the proxy for routes; retrying");
                }
                self.failure = error.map(|it| (Instant::now(), it.to_string()));
            }
            if let Some((_, error)) = &self.failure {
                return Ok(wire::ProxyStatus {
                    error: error.clone(),
                    ..Default::default()
                });
            }
        } else if status.version == table.version {
            return Ok(status);
        }
        command.table = Some(table.clone());
        skep_proxy::call(&socket, &command)
            .await?
            .ok_or_else(|| io::Error::other("it has exited"))
    }
}

/// Starts a proxy, which replaces the one that runs.
async fn start(exec_root: &Path, ports: [u32; 2]) -> io::Result<()> {
    let mut child = Command::new("/proc/self/exe")
        .arg0("skep")
        .arg(skep_proxy::SUBCOMMAND)
        .arg(exec_root.join(DIRECTORY))
        .arg(skep_netd::names::GATEWAY)
        .args(ports.map(|it| it.to_string()))
        .env_clear()
        // Requests come in batches, whose blocks overflow the seven of each size that glibc keeps for a thread.
        .env("GLIBC_TUNABLES", "glibc.malloc.tcache_count=128")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()?;
    let mut lines = BufReader::new(child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?).lines();
    let Ok(line) = tokio::time::timeout(START_TIMEOUT, lines.next_line()).await else {
        // It has the ports already, and would keep them from the next attempt.
        child.kill().await?;
        let message = format!("it was not ready after {START_TIMEOUT:?}");
        return Err(io::Error::new(io::ErrorKind::TimedOut, message));
    };
    let line = line?;
    if line.as_deref() != Some(skep_proxy::READY) {
        let status = child.wait().await?;
        return Err(io::Error::other(line.unwrap_or_else(|| status.to_string())));
    }
    tracing::info!(?ports, "started the proxy for routes");
    tokio::spawn(async move {
        if let Some(status) = child.wait().await.ok().filter(|it| !it.success()) {
            tracing::error!(%status, "the proxy for routes failed");
        }
    });
    Ok(())
}
