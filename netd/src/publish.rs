//! The daemon's own sockets on published ports. Packets from elsewhere never reach them: the node's rules send those to
//! tasks. They are there so that a clash with another program is seen, and to serve the node's loopback
//! addresses, whose packets cannot leave the node, through a small relay. Where no task answers, they hold the port and
//! hear nobody, so that the kernel refuses whoever asks.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::num::NonZeroU32;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use skep_proto::ids::{ServiceId, TaskId};
use skep_proto::spec::{Protocol, PublishMode};
use skep_proto::view::{EndpointState, PortView, View};
use socket2::SockRef;
use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;

use crate::backing::{self, Backing};
use crate::descriptors::{self, Grant, Group};
use crate::error::NetError;
use crate::kernel::{Kernel, KernelError};
use crate::names::Ns;
use crate::reconcile::{Attached, Current};
use crate::relay::{Relay, relay_tcp, relay_udp};
use crate::step::Forget;

/// From here on the kernel gives out ports by itself, to whoever connects somewhere: nobody need answer there.
const GIVEN_OUT: u16 = 32_768;
/// Number of the device that has the loopback addresses, in every namespace.
const LOOPBACK: Option<NonZeroU32> = NonZeroU32::new(1);
/// The last number that a device could have. They are given from below, so that nothing ever comes by this one.
const NOWHERE: Option<NonZeroU32> = NonZeroU32::new(0x7fff_ffff);

/// A port of the node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Door {
    pub(crate) udp: bool,
    pub(crate) port: u16,
}

impl Door {
    pub(crate) fn of(port: &PortView) -> Self {
        Self {
            udp: port.protocol == Protocol::Udp,
            port: port.published,
        }
    }

    fn protocol(self) -> &'static str {
        if self.udp { "udp" } else { "tcp" }
    }
}

/// Who answers behind it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Behind {
    /// Some live task of the service on ingress, at this port.
    Service(ServiceId, u16),
    /// The one task of this node that published it.
    Task(SocketAddr),
}

/// A port of this node that is held.
struct Held {
    behind: Behind,
    grant: Grant,
    /// The device by which its sockets hear. For what comes by another one the kernel finds no socket, and answers as
    /// where nothing is bound; no other program can have the port all the same.
    hears: Option<NonZeroU32>,
    sockets: Vec<Arc<dyn AsFd + Send + Sync>>,
    relays: JoinSet<()>,
}

impl Held {
    fn hear(&mut self, device: Option<NonZeroU32>) -> io::Result<()> {
        if self.hears != device {
            for socket in &self.sockets {
                // Its name says IPv4; Linux has one option for both.
                SockRef::from(socket).bind_device_by_index_v4(device)?;
            }
            self.hears = device;
        }
        Ok(())
    }

    /// Lets the port go.
    async fn close(mut self) {
        self.relays.shutdown().await;
    }
}

/// The wanted ports that are not open.
#[derive(Default)]
pub(crate) struct Closed {
    /// One error for each port that is taken, and one for the first port of each group that is refused.
    pub(crate) failures: Vec<(Door, NetError)>,
    /// Ports for which the daemon has no file descriptors.
    pub(crate) refused: BTreeSet<Door>,
}

/// How many sockets each port gets. The ports of a service, or of a task, are granted or refused together.
fn grants(
    wanted: &BTreeMap<Door, Behind>,
    open: &BTreeMap<Door, Held>,
    closed: &mut Closed,
) -> BTreeMap<Door, Grant> {
    let mut groups: BTreeMap<_, Vec<Door>> = BTreeMap::new();
    for (door, behind) in wanted {
        let owner = match behind {
            Behind::Service(service, _) => (Some(*service), None),
            Behind::Task(address) => (None, Some(address.ip())),
        };
        groups.entry(owner).or_default().push(*door);
    }
    let limit = descriptors::limit();
    let allowed = descriptors::for_ports(limit);
    let group = |doors: &Vec<Door>| Group {
        ports: doors.len(),
        open: doors.iter().any(|door| open.contains_key(door)),
    };
    let sizes: Vec<Group> = groups.values().map(group).collect();
    let mut grants = BTreeMap::new();
    for (doors, grant) in groups
        .into_values()
        .zip(descriptors::share(&sizes, allowed))
    {
        if grant != Grant::Refused {
            grants.extend(doors.into_iter().map(|door| (door, grant)));
        } else if let Some(first) = doors.first() {
            let error = NetError::PortLimit {
                port: first.port,
                protocol: first.protocol(),
                count: doors.len(),
                allowed,
                limit,
            };
            closed.failures.push((*first, error));
            closed.refused.extend(doors);
        }
    }
    grants
}

/// The ports of this node that are open.
pub(crate) struct Published<K> {
    kernel: Arc<K>,
    view: watch::Receiver<Option<Current>>,
    open: Mutex<BTreeMap<Door, Held>>,
}

impl<K: Kernel> Published<K> {
    pub(crate) fn new(kernel: Arc<K>, view: watch::Receiver<Option<Current>>) -> Self {
        Self {
            kernel,
            view,
            open: Mutex::default(),
        }
    }

    /// Opens and closes ports until exactly those of `wanted` are open; says which are not to be had.
    pub(crate) async fn open(&self, wanted: &BTreeMap<Door, Behind>) -> Closed {
        let mut not_open = Closed::default();
        let mut open = self.open.lock().await;
        let grants = grants(wanted, &open, &mut not_open);
        let all = std::mem::take(&mut *open).into_iter();
        let (kept, closed): (BTreeMap<_, _>, BTreeMap<_, _>) = all.partition(|(door, held)| {
            wanted.get(door) == Some(&held.behind) && grants.get(door) == Some(&held.grant)
        });
        *open = kept;
        for held in closed.into_values() {
            // One that leads elsewhere from now on is bound again at once.
            held.close().await;
        }
        for (door, behind) in wanted {
            let Some(grant) = grants.get(door).filter(|_| !open.contains_key(door)) else {
                continue;
            };
            match self.bind(*door, *behind, *grant).await {
                Ok(held) => {
                    open.insert(*door, held);
                }
                Err(source) => {
                    let error = NetError::PortTaken {
                        port: door.port,
                        protocol: door.protocol(),
                        source,
                    };
                    not_open.failures.push((*door, error));
                }
            }
        }
        self.tune(&mut open);
        not_open
    }

    /// Serves the loopback addresses on ports where tasks answer, and refuses whoever asks on others. To be called when
    /// relays have a new view.
    pub(crate) async fn follow_tasks(&self) {
        let mut open = self.open.lock().await;
        self.tune(&mut open);
    }

    fn tune(&self, open: &mut BTreeMap<Door, Held>) {
        let current = self.view.borrow().clone().unwrap_or_default();
        let answering = backing::answering(&current.view);
        for (door, held) in open {
            let answered = match held.behind {
                Behind::Task(_) => true,
                Behind::Service(service, _) => match answering.get(&service) {
                    // Who is connected stays so without the port, whereas all datagrams come by its one socket.
                    Some(EndpointState::Draining) => door.udp,
                    answers => answers.is_some(),
                },
            };
            if let Err(error) = held.hear(if answered { LOOPBACK } else { NOWHERE }) {
                let port = door.port;
                tracing::warn!(port, %error, "a published port does not follow its tasks");
            }
        }
    }

    /// Of ports that are not to be had, those where another program answers who calls this node at `own`. Led to tasks, its
    /// clients would be taken from it: on port 22 those who administer the node.
    pub(crate) async fn of_others(
        &self,
        taken: &[(Door, NetError)],
        own: IpAddr,
    ) -> BTreeSet<Door> {
        let mut found = BTreeSet::new();
        for (door, _) in taken {
            let at = SocketAddr::new(own, door.port);
            let bound = if door.udp {
                self.kernel.udp(&Ns::Host, at).await.map(drop)
            } else {
                self.kernel.tcp(&Ns::Host, at).await.map(drop)
            };
            let held = bound.is_err_and(|it| it.source.raw_os_error() == Some(libc::EADDRINUSE));
            if held && door.port < GIVEN_OUT {
                found.insert(*door);
            }
        }
        found
    }

    /// A port whose sockets hear nobody yet.
    async fn bind(&self, door: Door, behind: Behind, grant: Grant) -> Result<Held, KernelError> {
        let mut held = Held {
            behind,
            grant,
            hears: NOWHERE,
            sockets: Vec::new(),
            relays: JoinSet::new(),
        };
        self.listen(&mut held, door, Ipv4Addr::UNSPECIFIED.into())
            .await?;
        if grant != Grant::Both {
            return Ok(held);
        }
        // A node without IPv6 has no ::1 to serve; another program there clashes as well.
        match self
            .listen(&mut held, door, Ipv6Addr::LOCALHOST.into())
            .await
        {
            Err(error) if error.source.raw_os_error() == Some(libc::EADDRINUSE) => {
                // Else the first socket might be taken for the other program's.
                held.close().await;
                Err(error)
            }
            _ => Ok(held),
        }
    }

    async fn listen(
        &self,
        held: &mut Held,
        door: Door,
        address: IpAddr,
    ) -> Result<(), KernelError> {
        let at = SocketAddr::new(address, door.port);
        let failed = |error| KernelError::new(format!("serve {at}"), error);
        let deafen = |socket: SockRef<'_>| socket.bind_device_by_index_v4(NOWHERE).map_err(failed);
        let (view, turn) = (self.view.clone(), Arc::new(AtomicUsize::new(0)));
        let behind = held.behind;
        let choose = move || target(&view, behind, &turn);
        let relay = Relay {
            kernel: Arc::clone(&self.kernel),
            choose: Arc::new(choose),
        };
        if door.udp {
            let Some(socket) = self.kernel.udp(&Ns::Host, at).await? else {
                return Ok(());
            };
            deafen(SockRef::from(&socket))?;
            let socket = Arc::new(tokio::net::UdpSocket::from_std(socket).map_err(failed)?);
            held.sockets.push(Arc::clone(&socket) as _);
            held.relays.spawn(relay_udp(socket, relay));
        } else {
            let Some(socket) = self.kernel.tcp(&Ns::Host, at).await? else {
                return Ok(());
            };
            deafen(SockRef::from(&socket))?;
            let socket = Arc::new(tokio::net::TcpListener::from_std(socket).map_err(failed)?);
            held.sockets.push(Arc::clone(&socket) as _);
            held.relays.spawn(relay_tcp(socket, relay));
        }
        Ok(())
    }
}

fn target(
    view: &watch::Receiver<Option<Current>>,
    behind: Behind,
    turn: &AtomicUsize,
) -> Option<SocketAddr> {
    match behind {
        Behind::Task(address) => Some(address),
        Behind::Service(service, port) => {
            let current = view.borrow().clone()?;
            let turn = turn.fetch_add(1, Ordering::Relaxed);
            let address = backing::target_of(&current.view, service, turn)?;
            Some(SocketAddr::from((address, port)))
        }
    }
}

/// Every port that is to be open on this node.
pub(crate) fn wanted(view: &View, tasks: &BTreeMap<TaskId, Attached>) -> BTreeMap<Door, Behind> {
    let mut wanted = BTreeMap::new();
    for attached in tasks.values() {
        let Some(address) = address_of(attached) else {
            continue;
        };
        for port in &attached.record.ports {
            let door = Door {
                udp: port.udp,
                port: port.published,
            };
            wanted.insert(door, Behind::Task(SocketAddr::from((address, port.target))));
        }
    }
    for port in view
        .ports
        .iter()
        .filter(|port| port.mode == PublishMode::Ingress)
    {
        wanted.insert(Door::of(port), Behind::Service(port.service, port.target));
    }
    wanted
}

/// Adds the ports that tasks of this node published on this node alone.
pub(crate) fn add_local(backing: &mut Backing, tasks: &BTreeMap<TaskId, Attached>) {
    for attached in tasks.values() {
        let Some(address) = address_of(attached) else {
            continue;
        };
        for port in &attached.record.ports {
            let protocol = if port.udp {
                Protocol::Udp
            } else {
                Protocol::Tcp
            };
            backing
                .balanced
                .add_port(protocol, port.published, [(address, port.target)]);
        }
        if !attached.record.ports.is_empty() {
            backing.kept.insert(Forget::Led {
                to: None,
                from: address,
            });
        }
    }
}

/// Where the node reaches a task.
fn address_of(attached: &Attached) -> Option<Ipv4Addr> {
    let ingress = attached.record.ingress().map(|plug| plug.address.addr());
    attached.record.way_out.or(ingress)
}
