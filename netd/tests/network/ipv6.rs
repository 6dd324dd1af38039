//! IPv6 egress: what containers reach, what reaches them, and what it changes on the node.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use skep_netd::ipv6::address_of;
use skep_netd::names::{Ns, task_ns};
use skep_netd::{Config, InterfaceOptions, Kernel, LinuxKernel, teardown};
use skep_proto::ids::TaskId;

use crate::world::*;

/// The task on the ingress network, and the one with an egress interface.
const PUBLISHED: u8 = 1;
const PLAIN: u8 = 2;
const NODE: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 1, 0, 0, 0, 0, 2);
const SERVER: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 9, 0, 0, 0, 0, 2);
const PORT: u16 = 9000;
const FORWARDING: &str = "ipv6/conf/all/forwarding";

fn named(name: &str) -> Ns {
    Ns::Named(name.to_owned())
}

fn ns_of(task: u8) -> Ns {
    task_ns(&task_id(task).to_string())
}

/// Makes the router advertise itself to the node, for this many seconds.
async fn advertise(world: &World, lifetime: u16) {
    let script = format!(
        r#"python3 -c 'import socket, struct
out = socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6)
out.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
out.sendto(struct.pack("!BBHBBHII", 134, 0, 0, 64, 0, {lifetime}, 0, 0), ("ff02::1", 0, 0, socket.if_nametoindex("p1")))'"#
    );
    world.on("hub", &script).await;
    until("the node follows the advertisement", async || {
        has_default_route(world).await == (lifetime > 0)
    })
    .await;
}

async fn has_default_route(world: &World) -> bool {
    let routes = world.on("node-1", "ip -6 route show default").await;
    routes.contains("proto ra")
}

/// A node with an IPv6 address and no route yet, and a server behind its router that says who connects.
async fn without_route(place: PathBuf) -> World {
    let mut world = World::of(1, place).await;
    world.machine("client", CLIENT).await;
    let router = "echo 1 >/proc/sys/net/ipv6/conf/all/forwarding
        for n in 1 9; do ip address add 2001:db8:$n::1/64 dev p$n nodad; ip address add fe80::$n/64 dev p$n nodad; done";
    world.on("hub", router).await;
    let node =
        format!("ip address add {NODE}/64 dev up0 nodad; ip address add fe80::2/64 dev up0 nodad");
    world.on("node-1", &node).await;
    let server =
        format!("ip address add {SERVER}/64 dev up0 nodad; ip route add default via 2001:db8:9::1");
    world.on("client", &server).await;
    serve_at(&world.router, &client_ns(), (SERVER, PORT).into(), "server").await;

    world.add_network(NET, 1, false);
    world.add_network(INGRESS, 0, true);
    world.add_endpoint(INGRESS, PUBLISHED, WEB, 0);
    world.add_endpoint(NET, PLAIN, ASKER, 0);
    world
}

async fn start_tasks(world: &World) {
    world.apply().await;
    for task in [PUBLISHED, PLAIN] {
        world.attach(task, &[]).await;
    }
}

async fn dual_stack(place: PathBuf) -> World {
    let world = without_route(place).await;
    advertise(&world, 600).await;
    start_tasks(&world).await;
    world
}

async fn request(world: &World, ns: &Ns) -> std::io::Result<String> {
    request_from(&world.nodes[0].kernel, ns, (SERVER, PORT).into()).await
}

async fn assert_egress(world: &World) {
    for task in [PUBLISHED, PLAIN] {
        let response = request(world, &ns_of(task)).await;
        assert_eq!(response.unwrap(), format!("server {NODE}"), "task {task}");
    }
}

async fn assert_no_route(world: &World, ns: &Ns) {
    let error = request(world, ns).await.unwrap_err().kind();
    let at_once = [ErrorKind::NetworkUnreachable, ErrorKind::AddrNotAvailable];
    assert!(at_once.contains(&error), "{ns}: {error}");
}

/// Runs the repair until nothing is left to do, and returns what it reported.
async fn settle(world: &World) -> Vec<String> {
    let mut repaired = Vec::new();
    for _ in 0..2 {
        let repairs = world.check_all(0).await;
        assert!(repairs.failures.is_empty(), "{:#?}", repairs.failures);
        repaired.extend(repairs.repaired);
    }
    assert_eq!(world.check_all(0).await.repaired, [""; 0]);
    repaired
}

async fn bind(kernel: &LinuxKernel, ns: &Ns, port: u16) -> UdpSocket {
    let at = SocketAddr::from((Ipv6Addr::UNSPECIFIED, port));
    kernel.udp(ns, at).await.unwrap().unwrap()
}

/// Returns whether a datagram to `address` arrives at the socket `to`.
async fn arrives(from: &UdpSocket, address: Ipv6Addr, to: &UdpSocket) -> bool {
    // A drop in the sender's own namespace is an error.
    drop(from.send_to(b"?", (address, to.local_addr().unwrap().port())));
    tokio::time::sleep(Duration::from_millis(200)).await;
    to.recv(&mut [0; 8]).is_ok()
}

async fn start_standalone(world: &World, number: u8) -> Ns {
    let id = TaskId::standalone(number.into());
    let options = InterfaceOptions {
        default_bridge: true,
        ..InterfaceOptions::default()
    };
    let spec = skep_proto::spec::ContainerSpec::new("any");
    let netd = &world.nodes[0].netd;
    let attached = netd.attach_standalone(id, &[], &options, (&[], &spec));
    attached.await.unwrap();
    task_ns(&id.to_string())
}

#[test]
fn containers_connect_from_the_address_of_their_node() {
    run_on_shared_ports_too(|place| async {
        let mut world = dual_stack(place).await;
        assert_egress(&world).await;
        let standalone = start_standalone(&world, 7).await;
        let kernel = &world.nodes[0].kernel;
        for ns in [ns_of(PUBLISHED), ns_of(PLAIN), standalone] {
            let stream = open_from(kernel, &ns, (SERVER, PORT).into()).await;
            let mut stream = stream.unwrap();
            line(&mut stream).unwrap();
            assert!(tokio::task::block_in_place(|| carries_bulk(stream)), "{ns}");
        }
        assert_eq!(settle(&world).await, [""; 0]);

        world.lose(PUBLISHED).await;
        world.lose(PLAIN).await;
        let entries = world.on("node-1", "ip -6 neigh show nud permanent").await;
        assert_eq!(entries.lines().count(), 1, "{entries}");
    });
}

#[test]
fn a_narrow_path_is_reported_to_the_container() {
    run(|place| async {
        let world = dual_stack(place).await;
        let narrow = format!("ip route add {SERVER} via 2001:db8:1::1 mtu 1300");
        world.on("node-1", &narrow).await;
        for task in [PUBLISHED, PLAIN] {
            let stream =
                open_from(world.kernel_of(task), &ns_of(task), (SERVER, PORT).into()).await;
            let mut stream = stream.unwrap();
            line(&mut stream).unwrap();
            assert!(tokio::task::block_in_place(|| carries_bulk(stream)));
        }
    });
}

#[test]
fn a_container_asks_for_no_larger_segments_than_the_route_of_its_node_carries() {
    run(|place| async {
        let world = dual_stack(place).await;
        let narrow = format!("ip route add {SERVER} via 2001:db8:1::1 mtu 1300");
        world.on("node-1", &narrow).await;
        let only_small = "nft 'table ip6 own { chain input { type filter hook input priority 0; tcp option maxseg size != 1240 drop; }; }'";
        world.on("client", only_small).await;
        assert_egress(&world).await;
    });
}

#[test]
fn the_node_keeps_its_advertised_route_and_follows_later_advertisements() {
    run(|place| async {
        let world = dual_stack(place).await;
        assert_eq!(world.setting(0, FORWARDING).await, "1");
        assert!(has_default_route(&world).await);
        for device in ["up0", "default"] {
            for (name, value) in [("accept_ra", "1"), ("forwarding", "0")] {
                let key = format!("ipv6/conf/{device}/{name}");
                assert_eq!(world.setting(0, &key).await, value, "{key}");
            }
        }

        advertise(&world, 0).await;
        assert_eq!(settle(&world).await, [""; 0]);
        assert_no_route(&world, &ns_of(PLAIN)).await;
        advertise(&world, 600).await;
        assert_egress(&world).await;
    });
}

#[test]
fn nothing_opens_a_connection_to_a_container() {
    run_on_shared_ports_too(|place| async {
        let world = dual_stack(place).await;
        let route = format!("ip route add fd00::/8 via {NODE}");
        world.on("hub", &route).await;
        let kernel = &world.nodes[0].kernel;
        let outside = bind(&world.router, &client_ns(), 0).await;
        let node = bind(kernel, &Ns::Host, 0).await;
        let neighbour = bind(kernel, &start_standalone(&world, 7).await, 0).await;
        assert!(arrives(&outside, NODE, &node).await);
        assert!(arrives(&neighbour, NODE, &node).await);

        for (task, address) in [
            (PUBLISHED, Ipv4Addr::new(10, 78, 0, 101)),
            (PLAIN, world.egress_of(PLAIN).await.addr()),
        ] {
            let server = bind(kernel, &ns_of(task), 80).await;
            assert!(arrives(&server, address_of(address), &server).await);
            for (name, client) in [
                ("outside", &outside),
                ("node", &node),
                ("neighbour", &neighbour),
            ] {
                let is_open = arrives(client, address_of(address), &server).await;
                assert!(!is_open, "{name} reaches task {task}");
            }
        }
    });
}

#[test]
fn a_container_sends_no_tunnel_packet_and_no_other_source() {
    run(|place| async {
        let world = dual_stack(place).await;
        let tunnel = bind(&world.router, &client_ns(), 4789).await;
        let other = bind(&world.router, &client_ns(), 4790).await;
        for (task, device) in [(PUBLISHED, "eth0"), (PLAIN, "eth1")] {
            let kernel = world.kernel_of(task);
            let own = bind(kernel, &ns_of(task), 0).await;
            until("a datagram arrives", async || {
                arrives(&own, SERVER, &other).await
            })
            .await;
            assert!(!arrives(&own, SERVER, &tunnel).await);

            let claim = format!("ip address add 2001:db8:1::77/128 dev {device} nodad");
            world.inside(&world.task_path(task), &claim).await;
            let at = "[2001:db8:1::77]:0".parse().unwrap();
            let claimed = kernel.udp(&ns_of(task), at).await.unwrap().unwrap();
            while other.recv(&mut [0; 8]).is_ok() {}
            assert!(!arrives(&claimed, SERVER, &other).await);
        }

        for device in ["skep0", "skep-in0"] {
            let key = format!("ipv6/conf/{device}/accept_ra");
            assert_eq!(world.setting(0, &key).await, "0");
            let addresses = format!("ip -6 address show dev {device}");
            assert_eq!(world.on("node-1", &addresses).await, "");
        }
    });
}

#[test]
fn a_task_on_an_internal_network_has_no_egress() {
    run(|place| async {
        let mut world = without_route(place).await;
        world.network().internal = true;
        world.add_endpoint(NET, 3, ASKER, 0);
        advertise(&world, 600).await;
        start_tasks(&world).await;
        let port = skep_netd::HostPort {
            protocol: skep_proto::spec::Protocol::Tcp,
            published: 8080,
            target: 80,
            address: None,
        };
        world.attach(3, &[port]).await;
        settle(&world).await;

        request(&world, &ns_of(PUBLISHED)).await.unwrap();
        for task in [PLAIN, 3] {
            assert_no_route(&world, &ns_of(task)).await;
        }
    });
}

#[test]
fn the_node_routes_for_other_hosts_only_if_it_did_before() {
    for (before, routes) in [
        ("true", false),
        (
            "cd /proc/sys/net/ipv6/conf; echo 2 >up0/accept_ra; echo 1 >all/forwarding",
            true,
        ),
    ] {
        run(|place| async move {
            let mut world = without_route(place).await;
            world.on("node-1", before).await;
            advertise(&world, 600).await;
            start_tasks(&world).await;
            assert_egress(&world).await;

            // The node's second network leads back to the router.
            let second = format!(
                "ip link add lan0 type veth peer name lan1 netns {}; ip link set lan0 up
                ip address add 2001:db8:5::1/64 dev lan0 nodad",
                world.router.path_of(&client_ns()).display()
            );
            world.on("node-1", &second).await;
            let host = "ip link set lan1 up; ip address add 2001:db8:5::2/64 dev lan1 nodad";
            world.on("client", host).await;
            let route = format!("ip route add 2001:db8:5::/64 via {NODE}");
            world.on("hub", &route).await;
            world.restart(0).await;
            world.take_up(0).await;

            let host = "2001:db8:5::2".parse().unwrap();
            let server = bind(&world.router, &client_ns(), 80).await;
            let node = bind(&world.nodes[0].kernel, &Ns::Host, 0).await;
            until("the node reaches the host", async || {
                arrives(&node, host, &server).await
            })
            .await;
            while server.recv(&mut [0; 8]).is_ok() {}
            let stranger = bind(&world.router, &named("hub"), 0).await;
            assert_eq!(arrives(&stranger, host, &server).await, routes);

            let config = Config::new(world.place.join("run-1/tasks"));
            let config = Config {
                sysctl_files: Vec::new(),
                ..config
            };
            let kernel = world.nodes[0].kernel.as_ref();
            teardown::remove_all(kernel, &config).await.unwrap();
            assert_eq!(world.setting(0, FORWARDING).await == "1", routes);
            assert!(has_default_route(&world).await);
            assert_eq!(world.on("node-1", "nft list tables").await, "");
        });
    }
}

#[test]
fn running_containers_get_ipv6_when_their_node_does() {
    run(|place| async {
        let world = without_route(place).await;
        start_tasks(&world).await;
        let standalone = start_standalone(&world, 7).await;
        let with_vpn = start_standalone(&world, 8).await;
        let path = world.nodes[0].kernel.path_of(&with_vpn);
        world.inside(&path, "ip link add vpn0 up type veth").await;
        settle(&world).await;
        assert_eq!(world.setting(0, FORWARDING).await, "0");
        assert!(!world.on("node-1", "nft list tables").await.contains("ip6"));
        assert_no_route(&world, &ns_of(PLAIN)).await;

        advertise(&world, 600).await;
        assert_eq!(settle(&world).await, [""; 0]);
        assert_egress(&world).await;
        request(&world, &standalone).await.unwrap();
        assert_no_route(&world, &with_vpn).await;
    });
}

#[test]
fn containers_get_no_ipv6_while_a_firewall_would_drop_it() {
    run(|place| async {
        let world = without_route(place).await;
        let drops = "nft 'add table ip6 filter; add chain ip6 filter FORWARD { type filter hook forward priority 0; policy drop; }'";
        // As with iptables, a table of the same name comes first.
        world.on("node-1", "nft add table ip filter").await;
        world.on("node-1", drops).await;
        advertise(&world, 600).await;
        start_tasks(&world).await;
        settle(&world).await;
        assert_no_route(&world, &ns_of(PLAIN)).await;

        // A reload of the firewall.
        world.on("node-1", "nft delete table ip6 filter").await;
        settle(&world).await;
        world.on("node-1", drops).await;
        settle(&world).await;
        assert_no_route(&world, &ns_of(PLAIN)).await;

        let allows = r#"for side in iifname oifname; do nft add rule ip6 filter FORWARD $side '"skep*"' accept; done"#;
        world.on("node-1", allows).await;
        until("the node routes IPv6", async || {
            world.check_all(0).await;
            world.setting(0, FORWARDING).await == "1"
        })
        .await;
        settle(&world).await;
        assert_egress(&world).await;
    });
}

#[test]
fn a_container_that_disables_ipv6_and_a_small_ingress_network_do_without() {
    run(|place| async {
        let mut world = without_route(place).await;
        world.view.networks[1].mtu = 1200;
        advertise(&world, 600).await;
        start_tasks(&world).await;
        request(&world, &ns_of(PLAIN)).await.unwrap();

        let disable = "echo 1 >/proc/sys/net/ipv6/conf/all/disable_ipv6";
        world.inside(&world.task_path(PLAIN), disable).await;
        assert_eq!(settle(&world).await, [""; 0]);
        for task in [PUBLISHED, PLAIN] {
            assert_no_route(&world, &ns_of(task)).await;
        }

        world.view.networks[1].mtu = 1450;
        world.apply().await;
        settle(&world).await;
        request(&world, &ns_of(PUBLISHED)).await.unwrap();
    });
}

#[test]
fn ipv6_is_repaired() {
    run(|place| async {
        let world = dual_stack(place).await;
        settle(&world).await;
        let node = world.router.path_of(&named("node-1"));
        let task = world.task_path(PLAIN);
        for (path, damage) in [
            (&node, "nft delete table ip6 skep"),
            (&node, "echo 0 >/proc/sys/net/ipv6/conf/all/forwarding"),
            (&node, "echo 1 >/proc/sys/net/ipv6/conf/skep0/disable_ipv6"),
            (&node, "ip -6 neigh flush dev skep-in0 nud permanent"),
            (&node, "ip -6 route flush table local dev skep0"),
            (&node, "ip link delete skep0"),
            (&node, "ip link delete skep-in0"),
            (&task, "ip -6 route delete default"),
            (&task, "ip link set eth1 down"),
            (&task, "ip link delete eth1"),
        ] {
            world.inside(path, damage).await;
            assert_ne!(settle(&world).await, [""; 0], "{damage}");
            assert!(has_default_route(&world).await, "{damage}");
            for task in [PUBLISHED, PLAIN] {
                request(&world, &ns_of(task)).await.expect(damage);
            }
        }
    });
}

#[test]
fn a_flow_that_started_without_nat_is_translated_after_the_repair() {
    run(|place| async {
        let world = dual_stack(place).await;
        let tracks = "nft 'add table inet other; add chain inet other in { type filter hook input priority 0; }; \
                      add rule inet other in ct state new accept; delete table ip6 skep'";
        world.on("node-1", tracks).await;
        let socket = bind(world.kernel_of(PLAIN), &ns_of(PLAIN), 0).await;
        socket.send_to(b"?", (SERVER, PORT)).unwrap();

        settle(&world).await;
        let socket = tokio::net::UdpSocket::from_std(socket).unwrap();
        let response = first_answer(&socket, (SERVER, PORT).into()).await;
        assert_eq!(response, format!("server {NODE}"));
    });
}

#[test]
fn without_an_ipv4_route_each_connection_fails_at_once() {
    run(|place| async {
        let world = without_route(place).await;
        world.on("node-1", "ip -4 route delete default").await;
        serve_in(&world.router, &named("hub"), PORT, "router").await;
        advertise(&world, 600).await;
        start_tasks(&world).await;
        assert_egress(&world).await;

        for task in [PUBLISHED, PLAIN] {
            for _ in 0..20 {
                let started = Instant::now();
                world.ask(task, client_address(), PORT).await.unwrap_err();
                // A lost error would take a retransmission.
                assert!(started.elapsed() < Duration::from_secs(1));
            }
            let on_link = Ipv4Addr::new(203, 0, 113, 5);
            world.ask(task, on_link, PORT).await.unwrap();
        }
    });
}
