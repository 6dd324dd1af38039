//! A test network: nodes as network namespaces around a router, each with a real netd, and containers as plain
//! namespaces.
//!
//! Everything lives in network namespaces and a mount namespace of the test's thread, and is removed with it.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ipnet::Ipv4Net;
use skep_netd::names::{Mac, Ns, task_ns};
use skep_netd::step::{Peer, Port, Route, Step};
use skep_netd::{Config, HostPort, Kernel, LinuxKernel, Netd};
use skep_proto::assignment::AssignedAttachment;
use skep_proto::ids::{NetworkId, NodeId, ServiceId, TaskId};
use skep_proto::spec::{Protocol, PublishMode};
use skep_proto::view::{
    EndpointState, EndpointView, NetworkView, NodeView, PortView, ServiceView, View,
};

mod commands;
mod runner;
mod spoof;
mod traffic;

pub use runner::*;
pub use traffic::*;

pub const TIMEOUT: Duration = Duration::from_secs(10);
pub const NET: NetworkId = NetworkId::new(40);
pub const INGRESS: NetworkId = NetworkId::new(41);
pub const WEB: ServiceId = ServiceId::new(50);
pub const ASKER: ServiceId = ServiceId::new(51);
/// The number of a machine that is no node.
pub const CLIENT: u8 = 9;
pub const VIP: Ipv4Addr = Ipv4Addr::new(10, 77, 1, 200);

pub struct World {
    pub router: LinuxKernel,
    pub nodes: Vec<Node>,
    pub view: View,
    pub place: PathBuf,
}

pub struct Node {
    pub id: NodeId,
    pub address: Ipv4Addr,
    pub kernel: Arc<LinuxKernel>,
    pub netd: Netd<LinuxKernel>,
}

pub fn set(key: &str, value: &'static str) -> Step {
    Step::Sysctl {
        key: key.to_owned(),
        value,
    }
}

impl World {
    pub async fn of(nodes: u8, path: PathBuf) -> Self {
        let router = LinuxKernel::open(&path.join("router")).unwrap();
        let hub = Ns::Named("hub".to_owned());
        router.make_namespace(&hub).await.unwrap();
        router
            .run(&hub, vec![set("ipv4/ip_forward", "1")])
            .await
            .unwrap();
        let mut world = Self {
            router,
            nodes: Vec::new(),
            view: View::default(),
            place: path,
        };
        world.view.data_path_port = 4789;
        for number in 1..=nodes {
            let address = world.machine(&format!("node-{number}"), number).await;
            let id = NodeId::new(u128::from(number));
            let (kernel, netd) = world.daemon(number).await;
            world.nodes.push(Node {
                id,
                address,
                kernel,
                netd,
            });
            world.view.nodes.push(NodeView {
                id,
                address: IpAddr::V4(address),
                number: 256 + u16::from(number),
                ingress: Some(Ipv4Addr::new(10, 78, 0, 10 + number)),
                keys: Vec::new(),
            });
        }
        world
    }

    /// A namespace on the router: 203.0.113.(4n+2)/30.
    pub async fn machine(&self, name: &str, number: u8) -> Ipv4Addr {
        let (hub, ns) = (Ns::Named("hub".to_owned()), Ns::Named(name.to_owned()));
        self.router.make_namespace(&ns).await.unwrap();
        let near = Ipv4Addr::new(203, 0, 113, 4 * number + 1);
        let far = Ipv4Addr::new(203, 0, 113, 4 * number + 2);
        let net = |address| Ipv4Net::new(address, 30).unwrap();
        let port = format!("p{number}");
        let peer = Peer {
            ns: ns.clone(),
            name: "up0".to_owned(),
            mac: Mac::of_address(far),
        };
        let veth = Step::AddVeth {
            name: port.clone(),
            port: Port::None,
            mtu: 1500,
            mac: None,
            peer,
        };
        let steps = vec![
            veth,
            Step::AddAddress {
                dev: port,
                address: net(near),
            },
        ];
        self.router.run(&hub, steps).await.unwrap();
        let dev = || "up0".to_owned();
        let to = Ipv4Net::default();
        let steps = vec![
            // A new namespace inherits these from the machine.
            set("ipv4/ip_forward", "0"),
            set("ipv4/conf/all/rp_filter", "1"),
            Step::AddAddress {
                dev: dev(),
                address: net(far),
            },
            Step::SetUp { name: dev() },
            Step::AddRoute(Route {
                dev: dev(),
                to,
                via: Some(near),
            }),
        ];
        self.router.run(&ns, steps).await.unwrap();
        far
    }

    async fn daemon(&self, number: u8) -> (Arc<LinuxKernel>, Netd<LinuxKernel>) {
        let file = self.router.path_of(&Ns::Named(format!("node-{number}")));
        let dir = self.place.join(format!("run-{number}"));
        let host = std::fs::File::open(file).unwrap().into();
        let mut kernel = LinuxKernel::in_namespace(host, &dir.join("netns")).unwrap();
        if !HAS_EGRESS_HOOK.get() {
            kernel = kernel.without_egress_hook();
        }
        let kernel = Arc::new(kernel);
        let mut config = Config::new(dir.join("tasks"));
        config.resolv_conf = dir.join("resolv.conf");
        config.sysctl_files = vec![dir.join("sysctl.conf")];
        config.dedicated_ports = DEDICATED_PORTS.get().unwrap_or(config.dedicated_ports);
        let netd = Netd::open(Arc::clone(&kernel), config).await.unwrap();
        (kernel, netd)
    }

    /// Ends a node's daemon and starts another on what it left.
    pub async fn restart(&mut self, node: usize) {
        let (kernel, netd) = self.daemon(u8::try_from(node + 1).unwrap()).await;
        self.nodes[node].kernel = kernel;
        self.nodes[node].netd = netd;
    }

    /// Applies the view on a node whose daemon was restarted: the former one's sockets close a moment after it is gone.
    pub async fn take_up(&self, node: usize) {
        let (node, view) = (&self.nodes[node], Arc::new(self.view.clone()));
        until("the new daemon has every port", async || {
            let acks = node.netd.apply(node.id, Arc::clone(&view)).await;
            acks.failures.is_empty()
        })
        .await;
    }

    /// Bytes that came to the router from the first node.
    pub async fn crossed(&self) -> u64 {
        let net = format!(
            "--net={}",
            self.router.path_of(&Ns::Named("hub".to_owned())).display()
        );
        let mut command = tokio::process::Command::new("nsenter");
        let out = command
            .args([&net, "cat", "/proc/net/dev"])
            .output()
            .await
            .unwrap();
        let text = String::from_utf8(out.stdout).unwrap();
        let line = text
            .lines()
            .find_map(|line| line.trim().strip_prefix("p1:"))
            .unwrap();
        line.split_whitespace().next().unwrap().parse().unwrap()
    }

    /// A setting of a node's own namespace, below `/proc/sys/net`; empty where the kernel does not know it.
    pub async fn setting(&self, node: usize, key: &str) -> String {
        let ns = Ns::Named(format!("node-{}", node + 1));
        let net = format!("--net={}", self.router.path_of(&ns).display());
        let path = format!("/proc/sys/net/{key}");
        let mut command = tokio::process::Command::new("nsenter");
        let read = command.args([net.as_str(), "cat", path.as_str()]);
        let out = read.output().await.unwrap();
        String::from_utf8(out.stdout).unwrap().trim().to_owned()
    }

    /// The routing tables in a task's namespace.
    pub async fn routes_of(&self, task: u8) -> String {
        let ns = task_ns(&task_id(task).to_string());
        let net = format!("--net={}", self.kernel_of(task).path_of(&ns).display());
        let mut command = tokio::process::Command::new("nsenter");
        let read = command.args([net.as_str(), "cat", "/proc/net/fib_trie"]);
        String::from_utf8(read.output().await.unwrap().stdout).unwrap()
    }

    pub fn network(&mut self) -> &mut NetworkView {
        self.view
            .networks
            .iter_mut()
            .find(|network| network.id == NET)
            .unwrap()
    }

    pub fn add_network(&mut self, id: NetworkId, third: u8, ingress: bool) {
        let second = if ingress { 78 } else { 77 };
        let web = ServiceView {
            id: WEB,
            name: "web".to_owned(),
            aliases: vec!["www".to_owned()],
            vip: (!ingress).then_some(VIP),
            stack: String::new(),
            reserved_names: Vec::new(),
        };
        self.view.networks.push(NetworkView {
            id,
            name: format!("net{second}{third}"),
            revision: 1,
            vni: 4096 + u32::from(second) * 256 + u32::from(third),
            subnet: format!("10.{second}.{third}.0/24").parse().unwrap(),
            gateway: Ipv4Addr::new(10, second, third, 1),
            mtu: 1450,
            internal: false,
            ingress,
            encrypted: false,
            endpoints: Vec::new(),
            services: vec![web],
        });
        self.view.networks.sort_by_key(|network| network.id);
    }

    pub fn add_endpoint(&mut self, network: NetworkId, task: u8, service: ServiceId, node: usize) {
        let node = self.nodes[node].id;
        let network = self
            .view
            .networks
            .iter_mut()
            .find(|one| one.id == network)
            .unwrap();
        let [a, b, c, _] = network.subnet.network().octets();
        network.revision += 1;
        network.endpoints.push(EndpointView {
            task: task_id(task),
            service,
            name: format!("c.{task}"),
            address: Ipv4Addr::new(a, b, c, 100 + task),
            node,
            state: EndpointState::Live,
            hostname: None,
            targets: Vec::new(),
        });
    }

    pub fn set_state(&mut self, task: u8, state: EndpointState) {
        for network in &mut self.view.networks {
            network.revision += 1;
            for endpoint in network
                .endpoints
                .iter_mut()
                .filter(|one| one.task == task_id(task))
            {
                endpoint.state = state;
            }
        }
    }

    pub fn publish(&mut self, port: PortView) {
        self.view.ports.push(port);
    }

    /// Applies the view on every node; every network must be acknowledged.
    pub async fn apply(&self) {
        for node in &self.nodes {
            let acks = node.netd.apply(node.id, Arc::new(self.view.clone())).await;
            assert!(acks.failures.is_empty(), "{:#?}", acks.failures);
            assert_eq!(acks.revisions.len(), self.view.networks.len());
        }
    }

    pub async fn attach(&self, task: u8, ports: &[HostPort]) {
        let endpoints: Vec<(&NetworkView, &EndpointView)> = self
            .view
            .networks
            .iter()
            .flat_map(|network| network.endpoints.iter().map(move |one| (network, one)))
            .filter(|(_, one)| one.task == task_id(task))
            .collect();
        let attachments: Vec<AssignedAttachment> = endpoints
            .iter()
            .map(|(network, one)| AssignedAttachment {
                network: network.id,
                address: one.address,
                subnet: network.subnet,
                aliases: Vec::new(),
                ingress: network.ingress,
            })
            .collect();
        let node = self
            .nodes
            .iter()
            .find(|node| node.id == endpoints[0].1.node)
            .unwrap();
        node.netd
            .attach(
                task_id(task),
                None,
                &attachments,
                ports,
                &Default::default(),
            )
            .await
            .unwrap();
    }

    /// Ends a task: it is on no network any more, and in no view that is applied from now on.
    pub async fn lose(&mut self, task: u8) {
        self.node_of(task).netd.detach(task_id(task)).await.unwrap();
        for network in &mut self.view.networks {
            network.revision += 1;
            network.endpoints.retain(|one| one.task != task_id(task));
        }
    }

    pub fn kernel_of(&self, task: u8) -> &LinuxKernel {
        &self.node_of(task).kernel
    }

    fn node_of(&self, task: u8) -> &Node {
        let mut endpoints = self
            .view
            .networks
            .iter()
            .flat_map(|network| &network.endpoints);
        let node = endpoints
            .find(|one| one.task == task_id(task))
            .unwrap()
            .node;
        self.nodes.iter().find(|one| one.id == node).unwrap()
    }

    /// A server in a task's namespace that says its name and who asked, by TCP and UDP.
    pub async fn serve(&self, task: u8, port: u16) {
        let ns = task_ns(&task_id(task).to_string());
        serve_in(self.kernel_of(task), &ns, port, &format!("{task}")).await;
    }

    pub async fn ask(&self, task: u8, to: Ipv4Addr, port: u16) -> std::io::Result<String> {
        let ns = task_ns(&task_id(task).to_string());
        request_from(self.kernel_of(task), &ns, SocketAddr::from((to, port))).await
    }

    /// Who answered how often.
    pub async fn spread(&self, task: u8, to: Ipv4Addr, times: usize) -> BTreeMap<String, usize> {
        let mut answers = BTreeMap::new();
        for _ in 0..times {
            let response = self.ask(task, to, 80).await.unwrap();
            let name = response.split(' ').next().unwrap().to_owned();
            *answers.entry(name).or_default() += 1;
        }
        answers
    }
}

pub fn client_ns() -> Ns {
    Ns::Named("client".to_owned())
}

/// Three nodes, web tasks on the first two, and a client that is no node. Port 8080 is published for 80.
pub async fn published(path: PathBuf, tasks: &[(u8, usize)]) -> World {
    let mut world = World::of(3, path).await;
    world.machine("client", CLIENT).await;
    world.add_network(INGRESS, 0, true);
    for protocol in [Protocol::Tcp, Protocol::Udp] {
        let mode = PublishMode::Ingress;
        let port = PortView {
            filtered: true,
            service: WEB,
            protocol,
            published: 8080,
            target: 80,
            mode,
            address: None,
        };
        world.publish(port);
    }
    for (task, node) in tasks {
        world.add_endpoint(INGRESS, *task, WEB, *node);
    }
    world.apply().await;
    for (task, _) in tasks {
        world.attach(*task, &[]).await;
        world.serve(*task, 80).await;
    }
    world
}

pub fn client_address() -> Ipv4Addr {
    Ipv4Addr::new(203, 0, 113, 4 * CLIENT + 2)
}

pub fn port_of(world: &World, node: usize) -> SocketAddr {
    SocketAddr::from((world.nodes[node].address, 8080))
}

pub fn task_id(task: u8) -> TaskId {
    TaskId::new(1000 + u128::from(task))
}

pub async fn until<F: AsyncFnMut() -> bool>(what: &str, mut condition: F) {
    let started = Instant::now();
    while !condition().await {
        assert!(started.elapsed() < TIMEOUT, "waited in vain: {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
