//! Long-lived clients during updates, and DNS with external resolvers.

use std::io::Read;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::rdata::A;
use hickory_proto::rr::{Name, RData, Record, RecordType};
use skep_netd::names::{Ns, task_ns};
use skep_netd::{Kernel, LinuxKernel};
use skep_proto::assignment::AssignedAttachment;
use skep_proto::spec::{DnsConfig, Protocol};
use skep_proto::view::{EndpointState, PortTarget};

use crate::world::*;

const LOOPBACK: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 8080);
const DATABASE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 7);

#[test]
fn each_task_is_reached_at_its_own_target_port() {
    run(|place| async {
        let mut world = published(place, &[(1, 0)]).await;
        world
            .view
            .ports
            .iter_mut()
            .for_each(|port| port.target = 81);
        let old = |protocol| PortTarget {
            protocol,
            published: 8080,
            target: 80,
        };
        world.view.networks[0].endpoints[0].targets = vec![old(Protocol::Tcp), old(Protocol::Udp)];
        world.add_endpoint(INGRESS, 2, WEB, 1);
        world.apply().await;
        world.attach(2, &[]).await;
        world.serve(2, 81).await;
        for _ in 0..20 {
            request_from(&world.router, &client_ns(), port_of(&world, 2))
                .await
                .unwrap();
            request_from(&world.nodes[2].kernel, &Ns::Host, LOOPBACK)
                .await
                .unwrap();
        }
    });
}

#[test]
fn udp_clients_follow_a_new_target_port_and_a_new_task() {
    run(|place| async {
        let mut world = published(place, &[(1, 0)]).await;
        let (to, kernel) = (
            port_of(&world, 2),
            std::sync::Arc::clone(&world.nodes[2].kernel),
        );
        let clients = [
            (socket_led_to(1, &world.router, &client_ns(), to).await, to),
            (socket_led_to(1, &kernel, &Ns::Host, to).await, to),
            (
                socket_led_to(1, &kernel, &Ns::Host, LOOPBACK).await,
                LOOPBACK,
            ),
        ];
        let reach = async |name: &str| {
            for (socket, to) in &clients {
                until(name, async || {
                    first_answer(socket, *to).await.starts_with(name)
                })
                .await;
            }
        };
        serve_in(
            world.kernel_of(1),
            &task_ns(&task_id(1).to_string()),
            81,
            "moved",
        )
        .await;
        world
            .view
            .ports
            .iter_mut()
            .for_each(|port| port.target = 81);
        world.apply().await;
        reach("moved ").await;
        world.add_endpoint(INGRESS, 2, WEB, 1);
        world.apply().await;
        world.attach(2, &[]).await;
        world.serve(2, 81).await;
        world.lose(1).await;
        world.apply().await;
        reach("2 ").await;
    });
}

#[test]
fn a_relayed_connection_is_reset_when_its_task_is_lost() {
    run(|place| async {
        let mut world = published(place, &[(1, 0)]).await;
        let mut stream = open_from(&world.nodes[2].kernel, &Ns::Host, LOOPBACK)
            .await
            .unwrap();
        line(&mut stream).unwrap();
        world.lose(1).await;
        world.apply().await;
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let error = tokio::task::block_in_place(|| stream.read(&mut [0])).unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
    });
}

#[test]
fn half_closed_connections_stay_tracked_for_an_hour() {
    run(|place| async {
        let world = published(place, &[(1, 0)]).await;
        let read = "cat /proc/sys/net/netfilter/nf_conntrack_tcp_timeout_close_wait";
        assert_eq!(world.on("node-1", read).await, "3600\n");
        assert_eq!(world.inside(&world.task_path(1), read).await, "3600\n");
    });
}

/// A resolver that knows only db.corp.test, and responds after `delay`.
async fn serve_dns(kernel: &LinuxKernel, ns: &Ns, address: Ipv4Addr, delay: Duration) {
    let socket = kernel
        .udp(ns, SocketAddr::from((address, 53)))
        .await
        .unwrap()
        .unwrap();
    let socket = tokio::net::UdpSocket::from_std(socket).unwrap();
    tokio::spawn(async move {
        let mut buffer = [0; 512];
        while let Ok((length, from)) = socket.recv_from(&mut buffer).await {
            let mut response = Message::from_vec(&buffer[..length])
                .unwrap()
                .into_response();
            let name = response.queries[0].name().clone();
            if name.to_ascii() == "db.corp.test." {
                response.add_answer(Record::from_rdata(name, 5, RData::A(A(DATABASE))));
            } else {
                response.metadata.response_code = ResponseCode::NXDomain;
            }
            tokio::time::sleep(delay).await;
            socket
                .send_to(&response.to_vec().unwrap(), from)
                .await
                .unwrap();
        }
    });
}

/// Task 9 uses the resolver on task 1 of another node, on an internal network.
async fn with_resolver(place: PathBuf, delay: Duration) -> World {
    let mut world = World::of(2, place).await;
    world.add_network(NET, 1, false);
    world.network().internal = true;
    world.add_endpoint(NET, 1, WEB, 1);
    world.add_endpoint(NET, 9, ASKER, 0);
    world.apply().await;
    world.attach(1, &[]).await;
    let resolver = Ipv4Addr::new(10, 77, 1, 101);
    serve_dns(
        world.kernel_of(1),
        &task_ns(&task_id(1).to_string()),
        resolver,
        delay,
    )
    .await;
    let attachment = AssignedAttachment {
        network: NET,
        address: Ipv4Addr::new(10, 77, 1, 109),
        subnet: world.network().subnet,
        aliases: Vec::new(),
        ingress: false,
    };
    let own = std::net::IpAddr::from(attachment.address);
    let search = vec!["other.test".to_owned(), "corp.test".to_owned()];
    let dns = DnsConfig {
        // Nothing listens at the first three.
        servers: [[own; 3].as_slice(), &[resolver.into()]].concat(),
        search,
        ..DnsConfig::default()
    };
    let netd = &world.nodes[0].netd;
    netd.attach(task_id(9), None, &[attachment], &[], &dns)
        .await
        .unwrap();
    world
}

/// Returns the addresses of a name for task 9; `None` if there is no response within `wait`.
async fn resolve(world: &World, name: &str, wait: Duration) -> Option<Vec<Ipv4Addr>> {
    let mut query = Message::query();
    query.add_query(Query::query(Name::from_ascii(name).unwrap(), RecordType::A));
    let (ns, any) = (
        task_ns(&task_id(9).to_string()),
        SocketAddr::from(([0; 4], 0)),
    );
    let socket = world.kernel_of(9).udp(&ns, any).await.unwrap().unwrap();
    socket.set_nonblocking(false).unwrap();
    socket.set_read_timeout(Some(wait)).unwrap();
    socket.connect("127.0.0.11:53").unwrap();
    socket.send(&query.to_vec().unwrap()).unwrap();
    let mut buffer = [0; 512];
    let length = match tokio::task::block_in_place(|| socket.recv(&mut buffer)) {
        Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => return None,
        received => received.unwrap(),
    };
    let answers = Message::from_vec(&buffer[..length])
        .unwrap()
        .answers
        .into_iter();
    let addresses = answers.filter_map(|record| match record.data {
        RData::A(A(address)) => Some(address),
        _ => None,
    });
    Some(addresses.collect())
}

#[test]
fn a_resolver_on_the_overlay_serves_full_and_short_names() {
    run(|place| async {
        let world = with_resolver(place, Duration::ZERO).await;
        for (name, found) in [
            ("db.corp.test.", &[DATABASE][..]),
            ("db.", &[DATABASE]),
            ("web.", &[VIP]),
            ("none.", &[]),
        ] {
            assert_eq!(
                resolve(&world, name, TIMEOUT).await.unwrap(),
                found,
                "{name}"
            );
        }
    });
}

#[test]
fn a_slow_resolver_is_waited_for() {
    run(|place| async {
        let world = with_resolver(place, Duration::from_millis(2200)).await;
        assert_eq!(
            resolve(&world, "db.corp.test.", TIMEOUT).await.unwrap(),
            [DATABASE]
        );
    });
}

#[test]
fn a_starting_task_has_its_host_name_but_is_not_in_its_service() {
    run(|place| async {
        let mut world = with_resolver(place, Duration::ZERO).await;
        world.set_state(1, EndpointState::Starting);
        world.network().endpoints[0].hostname = Some("zk-1".to_owned());
        world.apply().await;
        assert_eq!(
            resolve(&world, "zk-1.", TIMEOUT).await.unwrap(),
            [Ipv4Addr::new(10, 77, 1, 101)]
        );
        assert!(
            resolve(&world, "tasks.web.", TIMEOUT)
                .await
                .unwrap()
                .is_empty()
        );
    });
}

#[test]
fn a_query_is_not_refused_while_the_daemon_restarts() {
    run(|place| async {
        let mut world = with_resolver(place, Duration::ZERO).await;
        world.restart(0).await;
        until("the old resolver is gone", async || {
            resolve(&world, "web.", Duration::from_millis(300))
                .await
                .is_none()
        })
        .await;
        let error = world
            .ask(9, Ipv4Addr::new(127, 0, 0, 11), 53)
            .await
            .unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::TimedOut);
        world.take_up(0).await;
        assert_eq!(resolve(&world, "web.", TIMEOUT).await.unwrap(), [VIP]);
    });
}

#[test]
fn each_query_is_answered_across_a_restart_if_the_sockets_are_held() {
    run(|place| async {
        let mut world = with_resolver(place, Duration::from_millis(200)).await;
        let held = world.nodes[0].netd.take_dns_sockets(task_id(9));
        let (ns, any) = (task_ns(&task_id(9).to_string()), ([0; 4], 0).into());
        let client = world.kernel_of(9).udp(&ns, any).await.unwrap().unwrap();
        client.connect("127.0.0.11:53").unwrap();
        let client = tokio::net::UdpSocket::from_std(client).unwrap();
        let send = async |name: &str| {
            let mut query = Message::query();
            query.add_query(Query::query(Name::from_ascii(name).unwrap(), RecordType::A));
            client.send(&query.to_vec().unwrap()).await.unwrap();
        };
        let receive = async || {
            let mut buffer = [0; 512];
            let length = tokio::time::timeout(TIMEOUT, client.recv(&mut buffer)).await;
            let response = Message::from_vec(&buffer[..length.unwrap().unwrap()]).unwrap();
            response.answers[0].data.to_string()
        };
        // Queries are read in order, so the first is being forwarded when the second is answered.
        send("db.corp.test.").await;
        send("web.").await;
        let mut answers = vec![receive().await];
        world.nodes[0].netd.stop_dns().await;
        world.restart(0).await;
        answers.push(receive().await);
        answers.sort();
        assert_eq!(answers, [VIP.to_string(), DATABASE.to_string()]);
        send("web.").await;
        world.nodes[0].netd.reuse_dns_sockets(task_id(9), held);
        world.take_up(0).await;
        assert_eq!(receive().await, VIP.to_string());
    });
}
