//! netd on ordinary servers: other hosts in its subnets, a second interface, a small MTU, NAT and IPv6.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use skep_netd::names::{Ns, task_ns};
use skep_netd::{HostPort, Kernel, ProbePlan};
use skep_proto::spec::Protocol;

use crate::world::*;

const HOST_PORT: HostPort = HostPort {
    protocol: Protocol::Tcp,
    published: 8082,
    target: 80,
    address: None,
};

fn named(name: &str) -> Ns {
    Ns::Named(name.to_owned())
}

/// Adds tasks 7 and 8 on an overlay of the first node; 7 publishes port 8082 there.
async fn add_host_port(world: &mut World) {
    world.add_network(NET, 1, false);
    for task in [7, 8] {
        world.add_endpoint(NET, task, ASKER, 0);
    }
    world.apply().await;
    world.attach(7, &[HOST_PORT]).await;
    world.attach(8, &[]).await;
    for task in [7, 8] {
        world.serve(task, 80).await;
    }
}

#[test]
fn hosts_with_addresses_in_container_subnets_stay_reachable() {
    run(|place| async {
        let mut world = published(place, &[(1, 1)]).await;
        add_host_port(&mut world).await;
        let (client, node) = (client_ns(), &world.nodes[0]);
        serve_in(&node.kernel, &Ns::Host, 22, "node").await;
        serve_in(&world.router, &client, 9000, "client").await;
        // Unused addresses, and those of the node's gateway, of the task, and of a task's egress interface.
        for address in [
            "10.78.0.77",
            "10.78.0.11",
            "10.78.0.101",
            "10.213.9.9",
            "10.213.0.2",
        ] {
            let source = format!(
                "ip addr add {address}/32 dev up0; ip route replace default via 203.0.113.37 src {address}"
            );
            world.on("client", &source).await;
            world
                .on(
                    "hub",
                    &format!("ip route add {address} via {}", client_address()),
                )
                .await;
            let ask = |port| {
                request_from(
                    &world.router,
                    &client,
                    SocketAddr::from((node.address, port)),
                )
            };
            assert_eq!(ask(22).await.expect(address), format!("node {address}"));
            let seen = if address == "10.78.0.101" {
                "10.78.0.11"
            } else {
                address
            };
            assert_eq!(ask(8080).await.expect(address), format!("1 {seen}"));
            assert!(ask(8082).await.expect(address).starts_with("7 "));
            let to = SocketAddr::new(address.parse().unwrap(), 9000);
            let response = request_from(&node.kernel, &Ns::Host, to).await;
            assert_eq!(response.expect(address), format!("client {}", node.address));
        }
    });
}

#[test]
fn a_node_without_a_default_route_reaches_its_containers() {
    run(|place| async {
        let mut world = published(place, &[(1, 1)]).await;
        add_host_port(&mut world).await;
        world
            .on(
                "node-1",
                "ip route del default; ip route add 203.0.113.0/24 via 203.0.113.5",
            )
            .await;
        let node = &world.nodes[0];
        serve_in(&node.kernel, &Ns::Host, 22, "node").await;
        world.ask(8, node.address, 22).await.unwrap();
        serve_in(&world.nodes[1].kernel, &Ns::Host, 22, "node").await;
        world
            .ask(1, Ipv4Addr::new(10, 213, 0, 1), 22)
            .await
            .unwrap();
        for port in [8080, 8082] {
            let to = SocketAddr::from((node.address, port));
            request_from(&node.kernel, &Ns::Host, to).await.unwrap();
            request_from(&world.router, &client_ns(), to).await.unwrap();
        }
    });
}

#[test]
fn tunnel_packets_are_accepted_only_from_members() {
    run(|place| async {
        let mut world = World::of(2, place).await;
        world.add_network(NET, 1, false);
        world.network().internal = true;
        world.add_endpoint(NET, 1, WEB, 0);
        world.add_endpoint(NET, 2, WEB, 1);
        world.apply().await;
        world.attach(1, &[]).await;
        world.attach(2, &[]).await;
        let bind = async |task: u8| {
            let (ns, at) = (
                task_ns(&task_id(task).to_string()),
                SocketAddr::from(([0; 4], 99)),
            );
            let socket = world.kernel_of(task).udp(&ns, at).await.unwrap().unwrap();
            tokio::net::UdpSocket::from_std(socket).unwrap()
        };
        let (receiver, sender) = (bind(1).await, bind(2).await);
        // The second node keeps its tunnel, but only the first learns that it was removed.
        let mut without = world.view.clone();
        without.nodes.pop();
        without.networks[0].endpoints.pop();
        let mut buffer = [0; 16];
        for (view, arrives) in [
            (world.view.clone(), true),
            (without, false),
            (world.view.clone(), true),
        ] {
            world.nodes[0]
                .netd
                .apply(world.nodes[0].id, view.into())
                .await;
            sender.send_to(b"?", ("10.77.1.101", 99)).await.unwrap();
            let wait = if arrives {
                TIMEOUT
            } else {
                Duration::from_millis(500)
            };
            let received = tokio::time::timeout(wait, receiver.recv(&mut buffer)).await;
            assert_eq!(received.is_ok(), arrives);
        }
    });
}

#[test]
fn a_node_routes_for_other_hosts_only_if_it_did_before() {
    for (before, configured, routes) in [
        ("0", "", false),
        ("1", "", true),
        ("0", "net.ipv4.ip_forward = 1", true),
    ] {
        run(|place| async {
            let mut world = World::of(1, place).await;
            world
                .router
                .make_namespace(&named("private"))
                .await
                .unwrap();
            let private = world.router.path_of(&named("private"));
            let link = format!(
                "ip link add up1 type veth peer name up0 netns {}; ip addr add 192.0.2.1/24 dev up1; \
                 ip link set up1 up; echo {before} >/proc/sys/net/ipv4/ip_forward",
                private.display()
            );
            world.on("node-1", &link).await;
            world.on("private", "ip addr add 192.0.2.2/24 dev up0; ip link set up0 up; ip route add default via 192.0.2.1").await;
            world
                .on("hub", "ip route add 192.0.2.0/24 via 203.0.113.6")
                .await;
            std::fs::write(world.place.join("run-1/sysctl.conf"), configured).unwrap();
            serve_in(&world.router, &named("private"), 80, "private").await;
            add_host_port(&mut world).await;
            // The next daemon finds forwarding on.
            world.restart(0).await;
            world.take_up(0).await;
            let address = Ipv4Addr::new(192, 0, 2, 2);
            world.ask(8, address, 80).await.unwrap();
            let response = request_from(
                &world.router,
                &named("hub"),
                SocketAddr::from((address, 80)),
            )
            .await;
            assert_eq!(response.is_ok(), routes, "{before} {configured}");
        });
    }
}

#[test]
fn tasks_reach_a_host_port_of_their_own_node_but_not_each_other() {
    run_on_shared_ports_too(|place| async {
        let mut world = World::of(1, place).await;
        add_host_port(&mut world).await;
        for value in ["0", "1"] {
            let steps = vec![set("bridge/bridge-nf-call-iptables", value)];
            world.nodes[0].kernel.run(&Ns::Host, steps).await.unwrap();
            for task in [7, 8] {
                let response = world.ask(task, world.nodes[0].address, 8082).await;
                assert!(response.expect(value).starts_with("7 "));
            }
            world
                .ask(8, world.egress_of(7).await.addr(), 80)
                .await
                .unwrap_err();
        }
    });
}

#[test]
fn the_mtu_follows_the_underlay() {
    run_on_shared_ports_too(|place| async {
        let world = published(place, &[(1, 0)]).await;
        world.check_all(0).await;
        world.check_all(1).await;
        // The router drops larger packets, and the client ignores ICMP.
        let deaf = "nft 'add table ip t; add chain ip t c { type filter hook input priority 0; }; add rule ip t c ip protocol icmp drop'";
        world.on("client", deaf).await;
        for node in 0..2 {
            world
                .on(&format!("node-{}", node + 1), "ip link set up0 mtu 1400")
                .await;
            world
                .on("hub", &format!("ip link set p{} mtu 1400", node + 1))
                .await;
            let repairs = world.check_all(node).await;
            assert_eq!((repairs.mtu, repairs.repaired), (Some(1350), Vec::new()));
        }
        assert!(
            world
                .inside(&world.task_path(1), "ip link show eth0")
                .await
                .contains("mtu 1350")
        );
        let mut stream = open_from(&world.router, &client_ns(), port_of(&world, 1))
            .await
            .unwrap();
        line(&mut stream).unwrap();
        assert!(tokio::task::block_in_place(|| carries_bulk(stream)));
    });
}

#[test]
fn a_node_behind_nat_has_tunnels_and_keeps_its_own_ports() {
    run(|place| async {
        let mut world = published(place, &[(1, 0)]).await;
        let nat = "ip route add 198.51.100.1 via 203.0.113.6; nft 'add table ip t; \
            add chain ip t in { type nat hook prerouting priority -100; }; \
            add chain ip t out { type nat hook postrouting priority 100; }; \
            add rule ip t in ip daddr 198.51.100.1 dnat to 203.0.113.6; \
            add rule ip t out ip saddr 203.0.113.6 snat to 198.51.100.1'";
        world.on("hub", nat).await;
        world.view.nodes[0].address = "198.51.100.1".parse().unwrap();
        world.apply().await;
        request_from(&world.router, &client_ns(), port_of(&world, 1))
            .await
            .unwrap();
        let node = &world.nodes[0];
        serve_in(&node.kernel, &Ns::Host, 22, "node").await;
        let mut view = world.view.clone();
        view.ports[0].published = 22;
        node.netd.apply(node.id, view.into()).await;
        let response = request_from(
            &world.router,
            &client_ns(),
            "198.51.100.1:22".parse().unwrap(),
        )
        .await;
        assert!(response.unwrap().starts_with("node "));
    });
}

#[test]
fn a_port_answers_at_every_ipv6_address() {
    run(|place| async {
        let world = published(place, &[(1, 1)]).await;
        world.on("hub", "ip addr add fd00::9/64 dev p1 nodad").await;
        for address in ["fd00::1", "fd00::2"] {
            world
                .on("node-1", &format!("ip addr add {address}/64 dev up0 nodad"))
                .await;
        }
        for address in ["fd00::1", "fd00::2"] {
            let (hub, to) = (
                named("hub"),
                SocketAddr::new(address.parse().unwrap(), 8080),
            );
            until(address, async || {
                request_from(&world.router, &hub, to).await.is_ok()
            })
            .await;
            assert!(
                udp_from(&world.router, &hub, to, b"?")
                    .await
                    .unwrap()
                    .starts_with(b"1 ")
            );
        }
    });
}

#[test]
fn overlays_work_over_an_ipv6_underlay() {
    run(|place| async {
        let mut world = World::of(2, place).await;
        world
            .on("hub", "echo 1 >/proc/sys/net/ipv6/conf/all/forwarding")
            .await;
        world.add_network(NET, 1, false);
        for task in [1, 2] {
            world
                .on(
                    "hub",
                    &format!("ip addr add fd0{task}::1/64 dev p{task} nodad"),
                )
                .await;
            let own = format!(
                "ip addr add fd0{task}::2/64 dev up0 nodad; ip -6 route add default via fd0{task}::1"
            );
            world.on(&format!("node-{task}"), &own).await;
            let node = usize::from(task) - 1;
            world.view.nodes[node].address = format!("fd0{task}::2").parse().unwrap();
            world.add_endpoint(NET, task, WEB, node);
        }
        world.apply().await;
        world.attach(1, &[]).await;
        world.attach(2, &[]).await;
        world.serve(2, 80).await;
        let to = Ipv4Addr::new(10, 77, 1, 102);
        until("the tunnel carries", async || {
            world.ask(1, to, 80).await.is_ok()
        })
        .await;
        assert!(
            world
                .on("node-1", "nft list table ip6 skep")
                .await
                .contains("fd02::2")
        );
        assert_eq!(world.check_all(0).await.repaired, [""; 0]);
    });
}

#[test]
fn a_port_on_one_address_is_closed_at_the_others() {
    run(|place| async {
        let mut world = published(place, &[(1, 1)]).await;
        world
            .on("node-1", "ip addr add 198.51.100.1/32 dev up0")
            .await;
        world
            .on("hub", "ip route add 198.51.100.1 via 203.0.113.6")
            .await;
        let all = ["203.0.113.6", "198.51.100.1", "127.0.0.1", "::1"];
        for only in all {
            world
                .view
                .ports
                .iter_mut()
                .for_each(|port| port.address = only.parse().ok());
            world.apply().await;
            for address in all {
                let to = SocketAddr::new(address.parse().unwrap(), 8080);
                let response = match to.ip().is_loopback() {
                    true => request_from(&world.nodes[0].kernel, &Ns::Host, to).await,
                    false => request_from(&world.router, &client_ns(), to).await,
                };
                let refused = (address != only).then_some(std::io::ErrorKind::ConnectionRefused);
                assert_eq!(
                    response.err().map(|it| it.kind()),
                    refused,
                    "{address} of {only}"
                );
            }
        }
    });
}

#[test]
fn probes_find_a_blocked_port_and_a_narrow_path() {
    run(|place| async {
        let world = World::of(3, place).await;
        let faults = "nft 'add table ip t; add chain ip t c { type filter hook forward priority 0; }; \
            add rule ip t c iifname p1 oifname p2 udp dport 4789 drop; \
            add rule ip t c oifname p3 meta length > 1400 drop'";
        world.on("hub", faults).await;
        let plan = ProbePlan {
            run: 1,
            nodes: world.view.nodes.clone(),
            port: 4789,
            mtu: 1450,
        };
        for node in &world.nodes {
            node.netd.listen_for_probes(node.id, &plan).await.unwrap();
            let other = ProbePlan {
                run: 2,
                ..plan.clone()
            };
            node.netd
                .listen_for_probes(node.id, &other)
                .await
                .unwrap_err();
        }
        for node in &world.nodes {
            node.netd.send_probes(1).await.unwrap();
        }
        let expected = [
            &[(258, 1450), (259, 1450)][..],
            &[(259, 1450)],
            &[(257, 1350), (258, 1350)],
        ];
        for (node, expected) in world.nodes.iter().zip(expected) {
            let results = node.netd.collect_probes(1).await.unwrap();
            assert_eq!(Vec::from_iter(results.received), expected);
            assert!(node.kernel.namespaces().await.unwrap().is_empty());
        }
    });
}
