//! Published ports: every node accepts, any task responds, and the task sees the real client address.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use skep_netd::names::{EGRESS_BRIDGE, GATEWAY, Mac, Ns, TABLE, task_ns};
use skep_netd::nft::{Datum, Edit, Family, Table};
use skep_netd::step::Step;
use skep_netd::{HostPort, Kernel, NetError};
use skep_proto::spec::Protocol;
use skep_proto::view::EndpointState;

use crate::world::*;

#[test]
fn every_node_accepts_and_the_task_sees_the_client() {
    run_on_shared_ports_too(|place| async {
        let world = published(place, &[(1, 0), (2, 1)]).await;
        for node in 0..3 {
            let to = port_of(&world, node);
            let mut who = BTreeSet::new();
            for _ in 0..30 {
                let response = request_from(&world.router, &client_ns(), to).await.unwrap();
                let (task, seen) = response.split_once(' ').unwrap();
                assert_eq!(seen, client_address().to_string(), "through node {node}");
                who.insert(task.to_owned());
                let response = udp_from(&world.router, &client_ns(), to, b"?")
                    .await
                    .unwrap();
                let response = String::from_utf8(response).unwrap();
                assert!(
                    response.ends_with(&format!(" {}", client_address())),
                    "{response}"
                );
            }
            assert_eq!(who.len(), 2, "through node {node}");
            let mut stream = open_from(&world.router, &client_ns(), to).await.unwrap();
            line(&mut stream).unwrap();
            assert!(tokio::task::block_in_place(|| carries_bulk(stream)));
        }
    });
}

#[test]
fn equal_connections_through_two_nodes_are_distinguished() {
    run(|place| async {
        let world = published(place, &[(1, 0)]).await;
        // The rest passes without this on recent kernels.
        let (kernel, key) = (&world.nodes[0].kernel, "ipv4/ip_early_demux".to_owned());
        let demux = kernel
            .settings(&task_ns(&task_id(1).to_string()), vec![key])
            .await
            .unwrap();
        assert_eq!(demux, [Some("0".to_owned())]);
        // From one port of the client to two nodes: the task sees the same addresses and ports twice.
        let at = SocketAddr::from((client_address(), 40_000));
        let socket = world.router.udp(&client_ns(), at).await.unwrap().unwrap();
        let socket = tokio::net::UdpSocket::from_std(socket).unwrap();
        for _ in 0..3 {
            for node in [1, 2, 0] {
                socket.send_to(b"?", port_of(&world, node)).await.unwrap();
                let mut buffer = [0; 64];
                let response = tokio::time::timeout(TIMEOUT, socket.recv_from(&mut buffer)).await;
                let (length, from) = response.expect("no answer").unwrap();
                assert_eq!(from, port_of(&world, node));
                assert_eq!(
                    &buffer[..length],
                    format!("1 {}", client_address()).as_bytes()
                );
            }
        }
        let connect = |node| open_from_port(&world, &client_ns(), 40_001, port_of(&world, node));
        tokio::task::block_in_place(|| {
            let mut streams = [0, 1, 2].map(connect);
            for stream in &mut streams {
                assert_eq!(line(stream).unwrap(), format!("1 {}", client_address()));
            }
            assert!(streams.iter_mut().rev().all(echoes));
        });
    });
}

#[test]
fn the_node_connects_by_its_address_and_by_loopback() {
    run(|place| async {
        let world = published(place, &[(1, 0), (2, 1)]).await;
        for node in [0, 2] {
            let loopback = SocketAddr::from(([127, 0, 0, 1], 8080));
            // Debian's address for the host's own name.
            let own_name = SocketAddr::from(([127, 0, 1, 1], 8080));
            for to in [port_of(&world, node), loopback, own_name] {
                let kernel = &world.nodes[node].kernel;
                request_from(kernel, &Ns::Host, to).await.unwrap();
                let response = udp_from(kernel, &Ns::Host, to, b"?").await;
                response.unwrap_or_else(|error| panic!("UDP to {to}: {error}"));
            }
        }
    });
}

#[test]
fn loopback_requests_from_many_ports_are_all_answered() {
    run(|place| async {
        let world = published(place, &[(1, 0)]).await;
        let loopback = SocketAddr::from(([127, 0, 0, 1], 8080));
        // As for names.
        for number in 0..300 {
            let response = udp_from(&world.nodes[0].kernel, &Ns::Host, loopback, b"?").await;
            response.unwrap_or_else(|error| panic!("question {number}: {error}"));
        }
    });
}

#[test]
fn tasks_on_ingress_reach_external_hosts_but_not_each_other() {
    run_on_shared_ports_too(|place| async {
        let world = published(place, &[(1, 0), (2, 1), (3, 0)]).await;
        let client = client_ns();
        serve_in(&world.router, &client, 9000, "client").await;
        let response = world.ask(1, client_address(), 9000).await.unwrap();
        assert_eq!(response, format!("client {}", world.nodes[0].address));
        let network = &world.view.networks[0];
        let address = |task| {
            network
                .endpoints
                .iter()
                .find(|one| one.task == task_id(task))
                .unwrap()
                .address
        };
        for other in [2, 3] {
            let refused = world.ask(1, address(other), 80).await;
            let frames = refused
                .as_ref()
                .is_ok_and(|response| response.contains(&address(1).to_string()));
            assert!(!frames, "task 1 reached task {other} directly");
        }
        // By a published port it does, as everybody.
        for node in [0, 1, 2] {
            let mut who = BTreeSet::new();
            for _ in 0..40 {
                let response = world.ask(1, world.nodes[node].address, 8080).await.unwrap();
                who.extend(response.split(' ').next().map(str::to_owned));
            }
            assert_eq!(who.len(), 3, "through node {node}, itself among them");
        }
    });
}

#[test]
fn no_container_can_be_its_nodes_router() {
    run_on_shared_ports_too(|place| async {
        let mut world = published(place, &[(1, 0)]).await;
        world.add_network(NET, 1, false);
        world.add_endpoint(NET, 2, ASKER, 0);
        world.apply().await;
        world.attach(2, &[]).await;
        for device in [GATEWAY, EGRESS_BRIDGE] {
            let key = format!("ipv6/conf/{device}/disable_ipv6");
            // A machine without IPv6 has no such setting.
            assert_ne!(world.setting(0, &key).await, "0", "{device}");
        }
        assert_eq!(world.setting(0, "ipv4/ip_forward").await, "1");
    });
}

#[test]
fn a_client_whose_address_overlaps_a_task_network_is_served() {
    run(|place| async {
        let mut world = published(place, &[]).await;
        world.add_network(NET, 1, false);
        world.network().subnet = "203.0.113.0/24".parse().unwrap();
        for network in [NET, INGRESS] {
            world.add_endpoint(network, 1, WEB, 0);
        }
        world.apply().await;
        world.attach(1, &[]).await;
        world.serve(1, 80).await;
        for node in [0, 1] {
            let to = port_of(&world, node);
            let response = request_from(&world.router, &client_ns(), to).await.unwrap();
            assert_eq!(response, format!("1 {}", client_address()));
        }
        // A transparent proxy in the container wants that one for itself.
        let routes = world.routes_of(1).await;
        assert!(routes.contains("Main:"), "{routes}");
        assert!(!routes.contains("Id 100:"), "{routes}");
    });
}

#[test]
fn a_draining_task_is_sent_no_new_client() {
    run(|place| async {
        let mut world = published(place, &[(1, 0), (2, 1)]).await;
        let to = port_of(&world, 2);
        let mut kept = loop {
            let mut stream = open_from(&world.router, &client_ns(), to).await.unwrap();
            if line(&mut stream).unwrap().starts_with("2 ") {
                break stream;
            }
        };
        world.set_state(2, EndpointState::Draining);
        world.apply().await;
        for _ in 0..20 {
            let response = request_from(&world.router, &client_ns(), to).await.unwrap();
            assert!(response.starts_with("1 "), "{response}");
        }
        assert!(tokio::task::block_in_place(|| echoes(&mut kept)));
    });
}

#[test]
fn a_udp_client_is_answered_once_a_task_is_live() {
    run(|place| async {
        let mut world = published(place, &[(1, 0)]).await;
        // As in an update of its only task: one has ended, and the next has not begun.
        world.set_state(1, EndpointState::Starting);
        world.apply().await;
        let at = SocketAddr::from((client_address(), 40_002));
        let socket = world.router.udp(&client_ns(), at).await.unwrap().unwrap();
        let socket = tokio::net::UdpSocket::from_std(socket).unwrap();
        let to = port_of(&world, 1);
        socket.send_to(b"?", to).await.unwrap();
        world.set_state(1, EndpointState::Live);
        world.apply().await;
        let response = first_answer(&socket, to).await;
        assert!(response.starts_with("1 "), "{response}");
    });
}

#[test]
fn a_client_retries_when_there_is_briefly_no_backend() {
    run(|place| async {
        let world = published(place, &[(1, 0)]).await;
        let node = &world.nodes[1].kernel;
        let table = Table {
            family: Family::Ip,
            name: TABLE,
        };
        // TCP and the port, each in a register of its own.
        let key = vec![6, 0, 0, 0, 0x1f, 0x90, 0, 0];
        let drop = Edit::DropElement {
            table,
            map: "choices",
            key: key.clone(),
        };
        let put = Edit::PutElement {
            table,
            map: "choices",
            key,
            value: Datum::Goto("of1".to_owned()),
        };
        let change = async |edit| node.run(&Ns::Host, vec![Step::Rules(vec![edit])]).await;
        change(drop).await.unwrap();
        let to = port_of(&world, 1);
        let ns = client_ns();
        let response = request_from(&world.router, &ns, to);
        tokio::pin!(response);
        // The first packet gets no response, in particular none from the socket that holds the port.
        let early = tokio::time::timeout(Duration::from_millis(300), &mut response).await;
        assert!(early.is_err(), "{early:?}");
        change(put).await.unwrap();
        assert!(response.await.unwrap().starts_with("1 "));
    });
}

#[test]
fn a_task_on_an_overlay_reaches_what_its_own_node_publishes() {
    run(|place| async {
        let mut world = published(place, &[(1, 0), (2, 1)]).await;
        world.add_network(NET, 1, false);
        world.add_endpoint(NET, 8, ASKER, 0);
        world.apply().await;
        world.attach(8, &[]).await;
        for node in [0, 1, 2] {
            for _ in 0..10 {
                world.ask(8, world.nodes[node].address, 8080).await.unwrap();
            }
        }
        // And not by the task's own address, though its node could forward there.
        let ingress = world
            .view
            .networks
            .iter()
            .find(|one| one.id == INGRESS)
            .unwrap();
        world
            .ask(8, ingress.endpoints[0].address, 80)
            .await
            .unwrap_err();
    });
}

#[test]
fn a_port_in_use_by_another_program_is_reported_and_left_alone() {
    run(|place| async {
        let world = published(place, &[(1, 0)]).await;
        let node = &world.nodes[0];
        let at = SocketAddr::from(([0, 0, 0, 0], 8081));
        let other = node.kernel.tcp(&Ns::Host, at).await.unwrap().unwrap();
        let mut view = world.view.clone();
        view.ports[0].published = 8081;
        let acks = node.netd.apply(node.id, view.clone().into()).await;
        assert!(matches!(
            acks.failures[..],
            [NetError::PortTaken { port: 8081, .. }]
        ));
        let to = SocketAddr::from((node.address, 8081));
        let result = open_from(&world.router, &client_ns(), to).await.unwrap();
        until("its client reaches it", async || other.accept().is_ok()).await;
        drop((result, other));
        // A child of another test holds the listener until its exec.
        until("the port is published", async || {
            let acks = node.netd.apply(node.id, view.clone().into()).await;
            acks.failures.is_empty()
        })
        .await;
        let response = request_from(&world.router, &client_ns(), to).await.unwrap();
        assert!(response.starts_with("1 "), "{response}");
    });
}

#[test]
fn a_proxy_on_the_node_keeps_many_connections_by_loopback() {
    let files = Resource::RLIMIT_NOFILE;
    let (_, max) = getrlimit(files).unwrap();
    setrlimit(files, max, max).unwrap();
    run(|place| async {
        let world = published(place, &[(1, 0)]).await;
        let loopback = SocketAddr::from(([127, 0, 0, 1], 8080));
        let mut kept = Vec::new();
        for _ in 0..300 {
            let stream = open_from(&world.nodes[0].kernel, &Ns::Host, loopback).await;
            let mut stream = stream.unwrap();
            tokio::task::block_in_place(|| line(&mut stream)).unwrap();
            kept.push(stream);
        }
        assert!(tokio::task::block_in_place(|| kept.iter_mut().all(echoes)));
    });
}

#[test]
fn a_port_published_on_one_node_is_open_there_alone() {
    run_on_shared_ports_too(|place| async {
        let mut world = World::of(2, place).await;
        world.machine("client", CLIENT).await;
        world.add_network(NET, 1, false);
        world.add_endpoint(NET, 1, WEB, 0);
        world.apply().await;
        let port = HostPort {
            protocol: Protocol::Tcp,
            published: 8082,
            target: 80,
            address: None,
        };
        world.attach(1, &[port]).await;
        world.serve(1, 80).await;
        let to = SocketAddr::from((world.nodes[0].address, 8082));
        let response = request_from(&world.router, &client_ns(), to).await.unwrap();
        assert_eq!(response, format!("1 {}", client_address()));
        let loopback = SocketAddr::from(([127, 0, 0, 1], 8082));
        request_from(&world.nodes[0].kernel, &Ns::Host, loopback)
            .await
            .unwrap();
        let elsewhere = SocketAddr::from((world.nodes[1].address, 8082));
        request_from(&world.router, &client_ns(), elsewhere)
            .await
            .unwrap_err();
        world.nodes[0].netd.detach(task_id(1)).await.unwrap();
        request_from(&world.router, &client_ns(), to)
            .await
            .unwrap_err();
    });
}

#[test]
fn no_container_can_intercept_traffic_of_another() {
    run_on_shared_ports_too(|place| async {
        let mut world = World::of(1, place).await;
        world.machine("client", CLIENT).await;
        world.add_network(NET, 1, false);
        for task in [1, 2] {
            world.add_endpoint(NET, task, WEB, 0);
        }
        world.apply().await;
        let port = HostPort {
            protocol: Protocol::Tcp,
            published: 8082,
            target: 80,
            address: None,
        };
        world.attach(1, &[port]).await;
        world.serve(1, 80).await;
        world.attach(2, &[]).await;
        let address = world.egress_of(1).await;
        // By a MAC of its own, and by the one that belongs to the address.
        for mac in [Mac([2, 0, 0, 0, 0, 1]), Mac::of_address(address.addr())] {
            world.pretend(2, address, mac).await;
            let to = SocketAddr::from((world.nodes[0].address, port.published));
            let response = request_from(&world.router, &client_ns(), to).await.unwrap();
            assert_eq!(response, format!("1 {}", client_address()), "{mac}");
        }
    });
}

#[test]
fn a_restarted_daemon_continues_accepting() {
    run(|place| async {
        let mut world = published(place, &[(1, 0), (2, 1)]).await;
        let to = port_of(&world, 0);
        let mut kept = open_from(&world.router, &client_ns(), to).await.unwrap();
        line(&mut kept).unwrap();
        world.restart(0).await;
        assert!(tokio::task::block_in_place(|| echoes(&mut kept)));
        world.take_up(0).await;
        assert!(tokio::task::block_in_place(|| echoes(&mut kept)));
        for _ in 0..10 {
            let response = request_from(&world.router, &client_ns(), to).await.unwrap();
            assert!(response.ends_with(&client_address().to_string()));
        }
        world.view.ports.clear();
        world.apply().await;
        request_from(&world.router, &client_ns(), to)
            .await
            .unwrap_err();
    });
}

#[test]
fn a_restarted_daemon_routes_no_datagram_to_a_removed_task() {
    run(|place| async {
        let mut world = published(place, &[(1, 0), (2, 1)]).await;
        let to = port_of(&world, 2);
        let socket = socket_led_to(2, &world.router, &client_ns(), to).await;
        world.lose(2).await;
        world.restart(2).await;
        world.take_up(2).await;
        let response = first_answer(&socket, to).await;
        assert!(response.starts_with("1 "), "{response}");
    });
}

#[test]
fn ports_work_without_the_egress_hook() {
    without_egress_hook(|| {
        every_node_accepts_and_the_task_sees_the_client();
        equal_connections_through_two_nodes_are_distinguished();
        a_client_whose_address_overlaps_a_task_network_is_served();
        a_restarted_daemon_continues_accepting();
    });
}

#[test]
fn the_filter_that_replaces_the_egress_hook_is_repaired() {
    let test = |place| async {
        let world = published(place, &[(1, 0)]).await;
        let path = world.task_path(1);
        assert!(
            !world
                .inside(&path, "nft list tables")
                .await
                .contains("netdev")
        );
        for damage in [
            "tc filter del dev eth0 egress",
            "tc qdisc del dev eth0 clsact",
            "ip link del eth0",
        ] {
            assert_eq!(world.check_all(0).await.repaired, [""; 0]);
            world.inside(&path, damage).await;
            let repairs = world.check_all(0).await;
            assert!(
                repairs.failures.is_empty() && !repairs.repaired.is_empty(),
                "{repairs:?}"
            );
            until(damage, async || {
                request_from(&world.router, &client_ns(), port_of(&world, 2))
                    .await
                    .is_ok()
            })
            .await;
        }
    };
    without_egress_hook(|| run(test));
}
