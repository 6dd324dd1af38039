//! Tasks that spoof other tasks on their node's bridge.

use std::net::SocketAddr;

use ipnet::Ipv4Net;
use skep_netd::Kernel;
use skep_netd::names::{EGRESS_BRIDGE, Mac, Ns, egress_port_of_task, task_ns};
use skep_netd::step::{Peer, Port, Step};

use super::{World, task_id};

/// The interface to its node's bridge of a task that is on one network.
const EXIT: &str = "eth1";

impl World {
    /// The address of a task on its node's bridge, for one that is on one network besides.
    pub async fn egress_of(&self, task: u8) -> Ipv4Net {
        let ns = task_ns(&task_id(task).to_string());
        let seen = self.kernel_of(task).look(&ns).await.unwrap();
        let found = seen.addresses.iter().find(|(dev, _)| dev == EXIT);
        found.unwrap().1
    }

    /// Says on a node's bridge that a task has another's address, at a MAC. Its interface says so here; in a container
    /// raw packets can.
    pub async fn pretend(&self, task: u8, address: Ipv4Net, mac: Mac) {
        let (ns, kernel) = (task_ns(&task_id(task).to_string()), self.kernel_of(task));
        let port = egress_port_of_task(&task_id(task).to_string());
        let name = || EXIT.to_owned();
        let veth = Step::AddVeth {
            name: port.clone(),
            port: Port::Isolated {
                bridge: EGRESS_BRIDGE.to_owned(),
            },
            mtu: 1500,
            mac: None,
            peer: Peer {
                ns: ns.clone(),
                name: name(),
                mac,
            },
        };
        let old = vec![Step::DeleteLink { name: name() }];
        kernel.run(&ns, old).await.unwrap();
        kernel.run(&Ns::Host, vec![veth]).await.unwrap();
        let inside = vec![
            Step::AddAddress {
                dev: name(),
                address,
            },
            Step::SetUp { name: name() },
            Step::AwaitCarrier { name: name() },
        ];
        kernel.run(&ns, inside).await.unwrap();
        let carries = vec![Step::AwaitCarrier { name: port }];
        kernel.run(&Ns::Host, carries).await.unwrap();
        // It must ask for the gateway's MAC first, and says who asks.
        let from = SocketAddr::from((address.addr(), 0));
        let socket = kernel.udp(&ns, from).await.unwrap().unwrap();
        let gateway = address.hosts().next().unwrap();
        socket.send_to(b"?", (gateway, 9)).unwrap();
    }
}
