//! The standby process itself.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use skep_proto::ids::{NetworkId, TaskId};
use socket2::{SockFilter, Socket};
use tokio::io::{AsyncBufReadExt, AsyncRead, BufReader};
use tokio::net::UnixStream;
use tokio::net::unix::pipe;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until, timeout};

use super::learning::{self, Learners};
use super::{Message, Supervisors};
use crate::config::Config;
use crate::dns::{self, Directory, Forwarder, Upstream};
use crate::kernel::{Kernel, LinuxKernel};
use crate::names::{network_ns, task_ns};
use crate::peers::beacon::{self, Beacons};
use crate::peers::frame::LEN;
use crate::record::{self, Record};

/// The silence of the daemon after which this process answers. Clients repeat a query only after 5 s.
const TAKEOVER_AFTER: Duration = Duration::from_secs(1);
/// How early or late a beacon may be.
const BEACON_MARGIN: Duration = Duration::from_millis(200);
/// How long queries that were forwarded may still be answered once the daemon is back.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a new daemon has to start a standby process of its own.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(10);
/// The file, beside the records, with the PID of the newest standby process.
const OWNER: &str = "standby.pid";
/// A socket filter that keeps no byte of any frame.
const RECEIVE_NOTHING: [SockFilter; 1] = [SockFilter::new(0x06, 0, 0, 0)];

/// What the resolvers share.
struct Node {
    kernel: Arc<LinuxKernel>,
    forwarder: Arc<Forwarder<LinuxKernel>>,
    supervisors: Box<dyn Supervisors>,
    records: PathBuf,
    directory: watch::Sender<Arc<Directory>>,
}

/// Runs the standby process. It ends once its daemon is gone, and either no task runs or another daemon has taken over.
/// `daemon_socket` is where a daemon accepts clients.
///
/// # Errors
/// Fails if its input cannot be read.
pub async fn run(
    kernel: LinuxKernel,
    config: Config,
    supervisors: Box<dyn Supervisors>,
    daemon_socket: &Path,
) -> io::Result<()> {
    let kernel = Arc::new(kernel);
    let mut succession = Succession::claim(&config.records, daemon_socket);
    let node = Arc::new(Node {
        forwarder: Arc::new(Forwarder::new(Arc::clone(&kernel), config.resolv_conf)),
        kernel,
        supervisors,
        records: config.records,
        directory: watch::Sender::default(),
    });
    let mut lines = BufReader::new(input()?).lines();
    let mut ticks = interval(beacon::INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    let mut sender = BeaconSender::default();
    let mut sent_at = Instant::now();
    let mut takeover: Option<Takeover> = None;
    let (mut takeover_at, mut has_daemon) = (Instant::now() + TAKEOVER_AFTER, true);
    let mut tunnels = Arc::default();
    let mut is_cut_off = false;
    let mut learners: Option<Learners> = None;
    loop {
        learners = (is_cut_off || takeover.is_some())
            .then(|| learners.unwrap_or_else(|| learning::start(&node.kernel, &tunnels)));
        sender.beacons.are_withheld = learners.as_ref().is_some_and(Learners::have_failed);
        tokio::select! {
            biased;
            line = lines.next_line(), if has_daemon => {
                let Some(line) = line? else {
                    (takeover_at, has_daemon) = (Instant::now(), false);
                    continue;
                };
                if let Some(takeover) = takeover.take() {
                    tokio::spawn(takeover.end());
                }
                takeover_at = Instant::now() + TAKEOVER_AFTER;
                match serde_json::from_str(&line) {
                    Ok(Message::Names(names)) => drop(node.directory.send_replace(Arc::new(names.into()))),
                    Ok(Message::Beacons(beacons)) => sender.set(beacons),
                    Ok(Message::Tunnels(new)) => (tunnels, learners) = (Arc::new(new), None),
                    Ok(Message::CutOff(new)) => is_cut_off = new,
                    // A heartbeat, or a line that a dying daemon did not finish.
                    Err(_) => {}
                }
                // While heartbeats come, the beacons share their wake-ups.
                if sent_at.elapsed() + BEACON_MARGIN >= beacon::INTERVAL {
                    sent_at = Instant::now();
                    ticks.reset_after(beacon::INTERVAL + BEACON_MARGIN);
                    let frames = sender.beacons.frames_in_turn();
                    sender.send(&node.kernel, frames).await;
                }
            }
            () = sleep_until(takeover_at), if takeover.is_none() => takeover = Some(Takeover::start(&node)),
            _ = ticks.tick() => {
                // Read first, so that the last exit is sent before this process ends.
                let is_idle = takeover.as_mut().is_some_and(Takeover::is_idle);
                let exited = takeover.as_ref().map(|takeover| takeover.exited.lock().clone());
                let frames = sender.beacons.frames(&exited.unwrap_or_default());
                sender.send(&node.kernel, frames).await;
                if !has_daemon && (is_idle || succession.has_happened().await) {
                    break;
                }
            }
        }
    }

    if let Some(takeover) = takeover {
        takeover.end().await;
    }
    Ok(())
}

/// `tokio::io::stdin` would wake a second thread for each heartbeat.
fn input() -> io::Result<Box<dyn AsyncRead + Send + Unpin>> {
    let input = pipe::Receiver::from_owned_fd(io::stdin().as_fd().try_clone_to_owned()?);
    Ok(match input {
        Ok(pipe) => Box::new(pipe),
        Err(_) => Box::new(tokio::io::stdin()),
    })
}

/// The work of this process while the daemon is silent.
struct Takeover {
    /// One for each container that runs.
    resolvers: JoinSet<()>,
    exited: Arc<Mutex<BTreeSet<TaskId>>>,
    stop: watch::Sender<()>,
}

impl Takeover {
    fn start(node: &Arc<Node>) -> Self {
        let mut takeover = Self {
            resolvers: JoinSet::new(),
            exited: Arc::default(),
            stop: watch::Sender::new(()),
        };
        let records = record::load_all(&node.records).unwrap_or_default();
        for (task, record) in records {
            if task.is_standalone() {
                continue;
            }
            let (node, exited) = (Arc::clone(node), Arc::clone(&takeover.exited));
            let mut stop = takeover.stop.subscribe();
            takeover.resolvers.spawn(async move {
                let resolver = node.start_resolver(task, &record).await;
                tokio::select! {
                    () = node.supervisors.exited(task) => drop(exited.lock().insert(task)),
                    _ = stop.changed() => {
                        if let Some(resolver) = resolver {
                            resolver.drain().await;
                        }
                    }
                }
                node.kernel.close_handle(&task_ns(&task.to_string()));
            });
        }
        takeover
    }

    /// Whether no container runs.
    fn is_idle(&mut self) -> bool {
        while self.resolvers.try_join_next().is_some() {}
        self.resolvers.is_empty()
    }

    async fn end(self) {
        self.stop.send_replace(());
        // A client repeats a query that gets no response.
        let _ = timeout(DRAIN_TIMEOUT, self.resolvers.join_all()).await;
    }
}

impl Node {
    async fn start_resolver(&self, task: TaskId, record: &Record) -> Option<dns::Resolver> {
        let sockets = self.supervisors.dns_sockets(task).await;
        // Without them the resolver would open new sockets, to which no rule leads.
        if sockets.len() != 2 {
            return None;
        }

        let ns = task_ns(&task.to_string());
        let upstream = Upstream::new(Arc::clone(&self.forwarder), &ns, record);
        let (kernel, names) = (self.kernel.as_ref(), self.directory.subscribe());
        let scope = dns::scope_of(task, record.scope());
        let resolver = dns::serve(kernel, &ns, scope, names, upstream, sockets);
        resolver.await.ok().flatten()
    }
}

/// The beacons, and the sockets on the bridges of their networks.
#[derive(Default)]
struct BeaconSender {
    beacons: Beacons,
    sockets: BTreeMap<NetworkId, Socket>,
}

impl BeaconSender {
    fn set(&mut self, beacons: Beacons) {
        // A socket keeps the namespace of a removed network alive.
        let used = beacons.networks();
        self.sockets.retain(|network, _| used.contains(network));
        self.beacons = beacons;
    }

    /// A beacon that cannot be sent is left out. Its socket is opened again for the next.
    async fn send(&mut self, kernel: &LinuxKernel, frames: Vec<(NetworkId, [u8; LEN])>) {
        for (network, frame) in frames {
            let socket = match self.sockets.remove(&network) {
                Some(socket) => Some(socket),
                None => open_socket(kernel, network).await,
            };
            let works = |socket: &Socket| match socket.send(&frame) {
                Ok(_) => true,
                Err(error) => error.kind() == io::ErrorKind::WouldBlock,
            };
            if let Some(socket) = socket.filter(works) {
                self.sockets.insert(network, socket);
            }
        }
    }
}

async fn open_socket(kernel: &LinuxKernel, network: NetworkId) -> Option<Socket> {
    let ns = network_ns(&network.to_string());
    let socket = kernel.probe_socket(&ns).await;
    kernel.close_handle(&ns);

    let socket = socket.ok()??;
    socket.attach_filter(&RECEIVE_NOTHING).ok()?;
    Some(socket)
}

/// Finds out whether another daemon looks after the tasks, once this one's is gone.
struct Succession<'a> {
    /// `None` if it could not be written.
    owner_file: Option<PathBuf>,
    daemon_socket: &'a Path,
    has_daemon_since: Option<Instant>,
}

impl<'a> Succession<'a> {
    fn claim(records: &Path, daemon_socket: &'a Path) -> Self {
        let path = records.join(OWNER);
        let written = std::fs::write(&path, std::process::id().to_string());
        Self {
            owner_file: written.ok().map(|()| path),
            daemon_socket,
            has_daemon_since: None,
        }
    }

    async fn has_happened(&mut self) -> bool {
        if let Some(path) = &self.owner_file
            && std::fs::read_to_string(path).ok() != Some(std::process::id().to_string())
        {
            return true;
        }

        if UnixStream::connect(self.daemon_socket).await.is_err() {
            self.has_daemon_since = None;
            return false;
        }
        let since = self.has_daemon_since.get_or_insert_with(Instant::now);
        since.elapsed() >= SUCCESSOR_TIMEOUT
    }
}
