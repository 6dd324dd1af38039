//! Tasks on two nodes reach each other by address, VIP and name, and reach external hosts through the node.

use std::io::Read;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use skep_netd::Kernel;
use skep_netd::names::{Ns, TABLE, task_ns};
use skep_netd::nft::{Datum, Edit, Family, Table};
use skep_netd::step::{ConntrackFilter, Step};
use skep_proto::view::EndpointState;

use crate::world::*;

/// Two nodes; web tasks 1 and 2 on the first and second; task 9 asks, on the first.
async fn web_on_two_nodes(place: std::path::PathBuf) -> World {
    let mut world = World::of(2, place).await;
    world.add_network(NET, 1, false);
    world.add_endpoint(NET, 1, WEB, 0);
    world.add_endpoint(NET, 2, WEB, 1);
    world.add_endpoint(NET, 9, ASKER, 0);
    world.apply().await;
    for task in [1, 2, 9] {
        world.attach(task, &[]).await;
    }
    for task in [1, 2] {
        world.serve(task, 80).await;
    }
    world
}

fn address(task: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 1, 100 + task)
}

#[test]
fn tasks_reach_each_other_across_nodes() {
    run_on_shared_ports_too(|place| async {
        let world = web_on_two_nodes(place).await;
        assert_eq!(world.ask(9, address(1), 80).await.unwrap(), "1 10.77.1.109");
        assert_eq!(world.ask(9, address(2), 80).await.unwrap(), "2 10.77.1.109");
        // The tunnel's packets leave by the underlay, whole segments too.
        let ns = task_ns(&task_id(9).to_string());
        let to = SocketAddr::from((address(2), 80));
        let before = world.crossed().await;
        let mut stream = open_from(world.kernel_of(9), &ns, to).await.unwrap();
        line(&mut stream).unwrap();
        assert!(tokio::task::block_in_place(|| carries_bulk(stream)));
        assert!(world.crossed().await > before + (1 << 20));
    });
}

#[test]
fn a_server_keeps_asking_for_a_client_that_its_node_does_not_know_yet() {
    run_on_shared_ports_too(|place| async {
        let mut world = web_on_two_nodes(place).await;
        world.add_endpoint(NET, 8, ASKER, 0);
        let first = &world.nodes[0];
        first.netd.apply(first.id, world.view.clone().into()).await;
        world.attach(8, &[]).await;
        let sent = async || {
            let script = "awk '/eth0:/ { print $11 }' /proc/net/dev";
            let packets = world.inside(&world.task_path(2), script).await;
            packets.trim().parse::<u32>().unwrap()
        };
        let before = sent().await;

        let ns = task_ns(&task_id(8).to_string());
        let any = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        let socket = world.kernel_of(8).udp(&ns, any).await.unwrap().unwrap();
        socket.send_to(b"?", (address(2), 80)).unwrap();
        // By default, one reply causes three requests, a second apart.
        until("ARP requests are repeated", async || {
            sent().await >= before + 15
        })
        .await;

        world.apply().await;
        assert_eq!(world.ask(8, address(2), 80).await.unwrap(), "2 10.77.1.108");
    });
}

#[test]
fn a_vip_is_balanced_and_supports_hairpin() {
    run_on_shared_ports_too(|place| async {
        let world = web_on_two_nodes(place).await;
        let spread = world.spread(9, VIP, 60).await;
        assert_eq!(spread.len(), 2, "{spread:?}");
        assert!(spread.values().all(|count| *count >= 12), "{spread:?}");
        let own = world.spread(1, VIP, 40).await;
        assert_eq!(own.len(), 2, "{own:?}");
        let ns = task_ns(&task_id(9).to_string());
        let to = SocketAddr::from((VIP, 80));
        let response = udp_from(world.kernel_of(9), &ns, to, b"?").await.unwrap();
        assert!(response.ends_with(b" 10.77.1.109"));
    });
}

#[test]
fn a_draining_task_keeps_its_connections_and_gets_no_new_one() {
    run(|place| async {
        let mut world = web_on_two_nodes(place).await;
        let ns = task_ns(&task_id(9).to_string());
        let to = SocketAddr::from((VIP, 80));
        let mut kept = loop {
            let mut stream = open_from(world.kernel_of(9), &ns, to).await.unwrap();
            if line(&mut stream).unwrap().starts_with("2 ") {
                break stream;
            }
        };
        world.set_state(2, EndpointState::Draining);
        world.apply().await;
        assert!(tokio::task::block_in_place(|| echoes(&mut kept)));
        let spread = world.spread(9, VIP, 20).await;
        assert_eq!(spread.keys().collect::<Vec<_>>(), ["1"]);

        world
            .network()
            .endpoints
            .retain(|one| one.task != task_id(2));
        world.network().revision += 1;
        world.apply().await;
        assert!(
            !tokio::task::block_in_place(|| echoes(&mut kept)),
            "a gone task still answers"
        );
    });
}

#[test]
fn closed_connections_of_a_removed_task_expire_on_their_own() {
    run(|place| async {
        let world = web_on_two_nodes(place).await;
        let ns = task_ns(&task_id(9).to_string());
        let kernel = world.kernel_of(9);
        let to = SocketAddr::from((VIP, 80));
        let gone = || {
            let which = ConntrackFilter::Led {
                to: Some(VIP),
                from: address(2),
            };
            kernel.forget(&ns, vec![which])
        };
        let mut open = Vec::new();
        let mut stream = loop {
            let mut stream = open_from(kernel, &ns, to).await.unwrap();
            if line(&mut stream).unwrap().starts_with("2 ") {
                break stream;
            }
            open.push(stream);
        };
        stream.shutdown(std::net::Shutdown::Write).unwrap();
        let rest = tokio::task::block_in_place(|| stream.read_to_end(&mut Vec::new()));
        assert_eq!(rest.unwrap(), 0);
        assert_eq!(
            gone().await.unwrap(),
            0,
            "its client may have opened it again"
        );
        while !line(&mut stream).unwrap_or_default().starts_with("2 ") {
            open.push(stream);
            stream = open_from(kernel, &ns, to).await.unwrap();
        }
        assert_eq!(gone().await.unwrap(), 1);
    });
}

/// Returns the edits that remove a VIP's verdict element from a container, and restore it.
fn choice(of_targets: usize) -> (Edit, Edit) {
    let map = "choices";
    let table = Table {
        family: Family::Ip,
        name: TABLE,
    };
    let key = VIP.octets().to_vec();
    let drop = Edit::DropElement {
        table,
        map,
        key: key.clone(),
    };
    let put = Edit::PutElement {
        table,
        map,
        key,
        value: Datum::Goto(format!("of{of_targets}")),
    };
    (drop, put)
}

#[test]
fn a_client_retries_when_there_is_briefly_no_backend() {
    run(|place| async {
        let world = web_on_two_nodes(place).await;
        let (kernel, ns) = (world.kernel_of(9), task_ns(&task_id(9).to_string()));
        let change = async |edit| kernel.run(&ns, vec![Step::Rules(vec![edit])]).await;
        let (drop, put) = choice(2);
        change(drop).await.unwrap();
        let to = SocketAddr::from((VIP, 80));
        // Long enough for several packets, whatever else the machine does.
        let result = kernel.connect(&ns, to, 3 * TIMEOUT);
        tokio::pin!(result);
        let early = tokio::time::timeout(Duration::from_millis(300), &mut result).await;
        assert!(early.is_err(), "{early:?}");
        change(put).await.unwrap();
        let mut stream = result.await.unwrap().unwrap();
        stream.set_nonblocking(false).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let response = tokio::task::block_in_place(|| line(&mut stream)).unwrap();
        assert!(response.ends_with(" 10.77.1.109"), "{response}");
    });
}

#[test]
fn datagrams_without_a_backend_are_dropped_silently_and_answered_later() {
    run(|place| async {
        let mut world = web_on_two_nodes(place).await;
        let ns = task_ns(&task_id(9).to_string());
        let at = SocketAddr::from(([0, 0, 0, 0], 0));
        let socket = world.kernel_of(9).udp(&ns, at).await.unwrap().unwrap();
        let socket = tokio::net::UdpSocket::from_std(socket).unwrap();
        let (drop, put) = choice(2);
        let change = |edit| vec![Step::Rules(vec![edit])];
        world.kernel_of(9).run(&ns, change(drop)).await.unwrap();
        let to = SocketAddr::from((VIP, 80));
        socket.send_to(b"?", to).await.unwrap();
        world.kernel_of(9).run(&ns, change(put)).await.unwrap();
        // As in an update: one drains, and is gone.
        world.set_state(2, EndpointState::Draining);
        world.apply().await;
        world
            .network()
            .endpoints
            .retain(|one| one.task != task_id(2));
        world.network().revision += 1;
        world.apply().await;
        assert_eq!(first_answer(&socket, to).await, "1 10.77.1.109");
    });
}

#[test]
fn a_task_added_later_is_reachable() {
    run(|place| async {
        let mut world = web_on_two_nodes(place).await;
        world.add_endpoint(NET, 3, WEB, 1);
        world.apply().await;
        world.attach(3, &[]).await;
        world.serve(3, 80).await;
        assert_eq!(world.spread(9, VIP, 60).await.len(), 3);
        world.nodes[1].netd.detach(task_id(3)).await.unwrap();
        world
            .network()
            .endpoints
            .retain(|one| one.task != task_id(3));
        world.apply().await;
        assert_eq!(world.spread(9, VIP, 40).await.len(), 2);
    });
}

#[test]
fn a_deleted_table_is_restored() {
    run(|place| async {
        let mut world = web_on_two_nodes(place).await;
        let table = Table {
            family: Family::Ip,
            name: TABLE,
        };
        let ns = task_ns(&task_id(9).to_string());
        let steps = vec![Step::Rules(vec![Edit::DropTable(table)])];
        world.kernel_of(9).run(&ns, steps).await.unwrap();
        world.set_state(2, EndpointState::Draining);
        world.apply().await;
        assert_eq!(world.spread(9, VIP, 5).await.len(), 1);
        assert_eq!(
            resolve(&world, "web.", RecordType::A).await.answers.len(),
            1
        );
    });
}

fn dns_query(name: &str, kind: RecordType) -> Vec<u8> {
    let mut message = Message::query();
    message.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
    message.to_vec().unwrap()
}

async fn resolve(world: &World, name: &str, kind: RecordType) -> Message {
    let ns = task_ns(&task_id(9).to_string());
    let to = SocketAddr::from(([127, 0, 0, 11], 53));
    let bytes = udp_from(world.kernel_of(9), &ns, to, &dns_query(name, kind))
        .await
        .unwrap();
    Message::from_vec(&bytes).unwrap()
}

#[test]
fn names_resolve_inside_the_container() {
    run(|place| async {
        let world = web_on_two_nodes(place).await;
        let web = resolve(&world, "web.", RecordType::A).await;
        assert_eq!(web.answers[0].data.to_string(), VIP.to_string());
        assert_eq!(
            resolve(&world, "tasks.Web.", RecordType::A)
                .await
                .answers
                .len(),
            2
        );
        assert!(
            resolve(&world, "web.", RecordType::AAAA)
                .await
                .answers
                .is_empty()
        );
        let unknown = resolve(&world, "example.org.", RecordType::A).await;
        assert_eq!(unknown.metadata.response_code, ResponseCode::ServFail);
        // By TCP as well.
        let ns = task_ns(&task_id(9).to_string());
        let to = SocketAddr::from(([127, 0, 0, 11], 53));
        let mut stream = open_from(world.kernel_of(9), &ns, to).await.unwrap();
        let response = tokio::task::block_in_place(|| {
            use std::io::{Read, Write};
            let bytes = dns_query("web.", RecordType::A);
            stream
                .write_all(&u16::try_from(bytes.len()).unwrap().to_be_bytes())
                .unwrap();
            stream.write_all(&bytes).unwrap();
            let mut length = [0; 2];
            stream.read_exact(&mut length).unwrap();
            let mut bytes = vec![0; usize::from(u16::from_be_bytes(length))];
            stream.read_exact(&mut bytes).unwrap();
            Message::from_vec(&bytes).unwrap()
        });
        assert_eq!(response.answers.len(), 1);
    });
}

#[test]
fn other_names_are_forwarded_to_the_node_resolvers() {
    run(|place| async {
        let world = web_on_two_nodes(place).await;
        // The router is the node's second and third resolver; the first does not answer at all.
        let file = world.place.join("run-1/resolv.conf");
        let resolvers = "nameserver 203.0.113.6\nnameserver 203.0.113.5\nnameserver 203.0.113.9\n";
        std::fs::write(file, resolvers).unwrap();
        let hub = Ns::Named("hub".into());
        for (last, code) in [(5, ResponseCode::Refused), (9, ResponseCode::NXDomain)] {
            let at = SocketAddr::from(([203, 0, 113, last], 53));
            let socket = world.router.udp(&hub, at).await.unwrap().unwrap();
            let socket = tokio::net::UdpSocket::from_std(socket).unwrap();
            tokio::spawn(async move {
                let mut buffer = [0; 512];
                let (length, from) = socket.recv_from(&mut buffer).await.unwrap();
                let asked = Message::from_vec(&buffer[..length]).unwrap();
                let mut response = asked.into_response();
                response.metadata.response_code = code;
                let response = response.to_vec().unwrap();
                socket.send_to(&response, from).await.unwrap();
            });
        }
        let response = resolve(&world, "example.org.", RecordType::A).await;
        assert_eq!(response.metadata.response_code, ResponseCode::NXDomain);
    });
}

#[test]
fn egress_traffic_uses_the_node_address() {
    run_on_shared_ports_too(|place| async {
        let world = web_on_two_nodes(place).await;
        let hub = Ns::Named("hub".into());
        serve_in(&world.router, &hub, 8080, "hub").await;
        let response = world
            .ask(9, Ipv4Addr::new(203, 0, 113, 5), 8080)
            .await
            .unwrap();
        assert_eq!(response, format!("hub {}", world.nodes[0].address));
    });
}

#[test]
fn egress_packets_respect_the_node_mtu() {
    run(|place| async {
        let mut world = World::of(1, place).await;
        let (name, mtu) = ("up0".to_owned(), 1420);
        let narrow = vec![Step::SetMtu { name, mtu }];
        world.nodes[0].kernel.run(&Ns::Host, narrow).await.unwrap();
        world.add_network(NET, 1, false);
        world.add_endpoint(NET, 1, WEB, 0);
        world.apply().await;
        world.attach(1, &[]).await;
        let ns = task_ns(&task_id(1).to_string());
        let seen = world.kernel_of(1).look(&ns).await.unwrap();
        assert_eq!(seen.links["eth1"].mtu, mtu);
    });
}

#[test]
fn a_container_sends_nothing_into_the_tunnels_of_other_networks() {
    run(|place| async {
        let world = web_on_two_nodes(place).await;
        let (hub, ns) = (Ns::Named("hub".into()), task_ns(&task_id(9).to_string()));
        let answered = async |port: u16| {
            serve_in(&world.router, &hub, port, "hub").await;
            let to = SocketAddr::from(([203, 0, 113, 5], port));
            udp_from(world.kernel_of(9), &ns, to, b"?").await.is_ok()
        };
        assert!(answered(4790).await);
        assert!(!answered(world.view.data_path_port).await);
    });
}

#[test]
fn a_restarted_daemon_adopts_existing_state() {
    run_on_shared_ports_too(|place| async {
        let mut world = web_on_two_nodes(place).await;
        let ns = task_ns(&task_id(9).to_string());
        let to = SocketAddr::from((VIP, 80));
        let mut kept = open_from(world.kernel_of(9), &ns, to).await.unwrap();
        line(&mut kept).unwrap();
        world.restart(0).await;
        assert!(tokio::task::block_in_place(|| echoes(&mut kept)));
        assert_eq!(world.nodes[0].netd.attached().await.len(), 2);
        world.apply().await;
        assert!(tokio::task::block_in_place(|| echoes(&mut kept)));
        assert_eq!(world.spread(9, VIP, 40).await.len(), 2);
        assert_eq!(
            resolve(&world, "web.", RecordType::A).await.answers.len(),
            1
        );
    });
}

#[test]
fn datagrams_reach_a_live_task_after_one_exits_while_the_daemon_is_down() {
    run(|place| async {
        let mut world = web_on_two_nodes(place).await;
        let ns = task_ns(&task_id(9).to_string());
        let to = SocketAddr::from((VIP, 80));
        let socket = socket_led_to(2, world.kernel_of(9), &ns, to).await;
        world.lose(2).await;
        world.restart(0).await;
        world.apply().await;
        assert_eq!(first_answer(&socket, to).await, "1 10.77.1.109");
    });
}

#[test]
fn a_removed_network_leaves_nothing_and_its_number_is_reusable() {
    run(|place| async {
        let mut world = web_on_two_nodes(place).await;
        let full = world.view.clone();
        world.view.networks.clear();
        for task in [1, 9] {
            world.nodes[0].netd.detach(task_id(task)).await.unwrap();
        }
        world.nodes[1].netd.detach(task_id(2)).await.unwrap();
        for node in &world.nodes {
            node.netd.apply(node.id, world.view.clone().into()).await;
            assert!(node.kernel.namespaces().await.unwrap().is_empty());
        }
        world.view = full;
        world.apply().await;
    });
}
