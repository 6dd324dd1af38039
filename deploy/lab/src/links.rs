//! The lab's network: a bridge in the switch's namespace, and a veth pair for each machine.
//!
//! Every netlink request is sent from a thread inside the target namespace, so the host's network is never touched.

use std::fs::File;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::AsRawFd;
use std::time::Duration;

use futures_util::TryStreamExt;
use nix::sched::{CloneFlags, setns};
use rtnetlink::packet_route::link::{InfoData, InfoVeth};
use rtnetlink::packet_route::neighbour::NeighbourState;
use rtnetlink::{
    Handle, LinkBridge, LinkMessageBuilder, LinkUnspec, LinkVeth, NeighbourMessageBuilder,
    RouteMessageBuilder,
};

use super::error::LabError;
use super::procs::Proc;

const BRIDGE: &str = "switch";
const PORT: &str = "eth0";
/// Netlink responds in microseconds, unless it has to wait for the kernel's RTNL lock.
const NETLINK_TIMEOUT: Duration = Duration::from_secs(20);

/// A veth pair with one end in a machine and the other in the switch.
#[derive(Debug)]
pub(crate) struct LinkSpec<'a> {
    /// Interface name of the switch end, which is the machine's name.
    pub(crate) name: &'a str,
    pub(crate) address: Ipv4Addr,
    /// The machine's default gateway.
    pub(crate) gateway: Ipv4Addr,
}

/// Creates the bridge in the switch's namespace.
pub(crate) fn create_switch(switch: Proc) -> Result<(), LabError> {
    within(switch, "create the switch", async |net: Net| {
        net.up("lo").await?;
        let bridge = LinkBridge::new(BRIDGE).mcast_snooping(false).up().build();
        net.0.link().add(bridge).execute().await
    })
}

/// Connects a machine to the switch: creates `eth0` in its namespace, assigns the address and brings it up.
pub(crate) fn attach(switch: Proc, machine: Proc, spec: &LinkSpec<'_>) -> Result<(), LabError> {
    let act = format!("create the link of {}", spec.name);
    let target = namespace(machine, &act)?;
    let mac = mac(spec.address);
    within(switch, &act, async move |net: Net| {
        let bridge = net.index(BRIDGE).await?;
        let peer = LinkMessageBuilder::<LinkUnspec>::new()
            .name(PORT)
            .address(mac)
            .setns_by_fd(target.as_raw_fd())
            .build();
        let link = LinkMessageBuilder::<LinkVeth>::new(spec.name, PORT)
            .set_info_data(InfoData::Veth(vec![InfoVeth::Peer(peer)]))
            .controller(bridge)
            .up()
            .build();
        net.0.link().add(link).execute().await
    })?;
    let (address, gateway) = (spec.address, spec.gateway);
    within(machine, &act, async move |net: Net| {
        net.up("lo").await?;
        let port = net.index(PORT).await?;
        net.0
            .address()
            .add_ip(port, IpAddr::V4(address), 24)
            .execute()
            .await?;
        net.up(PORT).await?;
        if address == gateway {
            return Ok(());
        }
        let route = RouteMessageBuilder::<Ipv4Addr>::new_static()
            .gateway(gateway)
            .build();
        net.0.route().add(route).execute().await
    })
}

/// Deletes a machine's veth pair, if it exists.
pub(crate) fn detach(switch: Proc, name: &str) -> Result<(), LabError> {
    within(
        switch,
        &format!("remove the link of {name}"),
        async |net: Net| match net.find(name).await? {
            Some(index) => net.0.link().del_ifindex(index).execute().await,
            None => Ok(()),
        },
    )
}

/// Detaches the switch end from the bridge. The machine keeps its carrier but receives nothing.
pub(crate) fn cut(switch: Proc, name: &str) -> Result<(), LabError> {
    within(switch, &format!("disconnect {name}"), async |net: Net| {
        let index = net.index(name).await?;
        let link = LinkUnspec::new_with_ifindex(index).nocontroller().build();
        net.0.link().set(link).execute().await
    })
}

/// Reattaches the switch end to the bridge.
pub(crate) fn heal(switch: Proc, name: &str) -> Result<(), LabError> {
    within(switch, &format!("reconnect {name}"), async |net: Net| {
        let bridge = net.index(BRIDGE).await?;
        let index = net.index(name).await?;
        let link = LinkUnspec::new_with_ifindex(index)
            .controller(bridge)
            .build();
        net.0.link().set(link).execute().await
    })
}

/// Makes a machine send its packets for `to` to a MAC address that nobody has, or to the right one again. Unlike a
/// blackhole route, that gives the sender no error.
pub(crate) fn divert(machine: Proc, to: Ipv4Addr, lost: bool) -> Result<(), LabError> {
    within(
        machine,
        &format!("change the path to {to}"),
        async move |net: Net| {
            let port = net.index(PORT).await?;
            let (address, state) = match lost {
                true => (mac(Ipv4Addr::UNSPECIFIED), NeighbourState::Permanent),
                false => (mac(to), NeighbourState::Stale),
            };
            let entry = NeighbourMessageBuilder::new()
                .ifindex(port)
                .destination(IpAddr::V4(to))
                .link_layer_address(&address)
                .state(state);
            net.0.neighbour().replace(entry.build()).execute().await
        },
    )
}

/// Derives the MAC address from the IP address, so that it survives a power failure as on real hardware: neighbours
/// cache it.
fn mac(address: Ipv4Addr) -> Vec<u8> {
    let [_, _, third, last] = address.octets();
    vec![0x02, 0x5b, 0x4c, 0x00, third, last]
}

fn namespace(of: Proc, act: &str) -> Result<File, LabError> {
    let path = format!("/proc/{}/ns/net", of.pid);
    let file = File::open(&path).map_err(LabError::io(format!("{act}: open {path}")))?;
    if of.is_alive() {
        return Ok(file);
    }
    Err(LabError::Link {
        act: act.into(),
        why: "the machine has exited".into(),
    })
}

/// The netlink connection of one namespace.
struct Net(Handle);

impl Net {
    async fn find(&self, name: &str) -> Result<Option<u32>, rtnetlink::Error> {
        let mut found = self.0.link().dump().match_name(name).execute();
        match found.try_next().await {
            Ok(link) => Ok(link.map(|l| l.header.index)),
            Err(rtnetlink::Error::NetlinkError(e)) if e.code == -libc::ENODEV => Ok(None),
            Err(e) => Err(e),
        }
    }

    async fn index(&self, name: &str) -> Result<u32, rtnetlink::Error> {
        let missing = || rtnetlink::Error::NamespaceError(format!("there is no interface {name}"));
        self.find(name).await?.ok_or_else(missing)
    }

    async fn up(&self, name: &str) -> Result<(), rtnetlink::Error> {
        let index = self.index(name).await?;
        self.0
            .link()
            .set(LinkUnspec::new_with_ifindex(index).up().build())
            .execute()
            .await
    }
}

/// Opens a namespace by its path.
pub(crate) fn open(path: &str) -> Result<File, LabError> {
    File::open(path).map_err(LabError::io(format!("open the network namespace {path}")))
}

/// Runs `work` on a new thread in a network namespace, and waits for it. The thread exits there, so nothing else can
/// run in the wrong namespace.
pub(crate) fn inside<T: Send>(
    target: &File,
    whose: &str,
    work: impl FnOnce() -> T + Send,
) -> Result<T, LabError> {
    let failed = |why: String| LabError::Link {
        act: format!("run in the network namespace of {whose}"),
        why,
    };
    let attempt = || setns(target, CloneFlags::CLONE_NEWNET).map(|()| work());
    let ended = std::thread::scope(|scope| scope.spawn(attempt).join());
    let entered = ended.map_err(|_| failed("its thread panicked".into()))?;
    entered.map_err(|e| failed(format!("enter the namespace: {e}")))
}

/// Sends netlink requests from inside the network namespace of a machine's PID 1.
fn within<W>(of: Proc, act: &str, work: W) -> Result<(), LabError>
where
    W: AsyncFnOnce(Net) -> Result<(), rtnetlink::Error> + Send,
{
    let target = namespace(of, act)?;
    let attempt = || -> Result<(), String> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        let runtime = runtime.map_err(|e| format!("start a runtime: {e}"))?;
        runtime.block_on(async {
            let (connection, sender, _) =
                rtnetlink::new_connection().map_err(|e| format!("open netlink: {e}"))?;
            tokio::spawn(connection);
            match tokio::time::timeout(NETLINK_TIMEOUT, work(Net(sender))).await {
                Ok(done) => done.map_err(|e| e.to_string()),
                Err(_) => Err(format!("no answer in {} s", NETLINK_TIMEOUT.as_secs())),
            }
        })
    };
    inside(&target, act, attempt)?.map_err(|why| LabError::Link {
        act: act.into(),
        why,
    })
}
