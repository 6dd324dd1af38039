//! What keeps the cost of a change low on a node with many containers.

use std::net::{Ipv4Addr, UdpSocket};
use std::os::fd::AsRawFd;
use std::path::PathBuf;

use skep_netd::names::{Ns, SHARED_PARENT, SHARED_PORT, task_ns};
use skep_netd::step::ConntrackFilter;
use skep_netd::{Kernel, LinuxKernel};

use crate::world::*;

const CALLER: u8 = 9;

fn address(task: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 1, 100 + task)
}

/// One node with the web tasks 1 to 3 and a caller.
async fn node(place: PathBuf) -> World {
    let mut world = World::of(1, place).await;
    world.machine("client", CLIENT).await;
    serve_in(&world.router, &client_ns(), 9000, "client").await;
    world.add_network(NET, 1, false);
    let tasks = [(1, WEB), (2, WEB), (3, WEB), (CALLER, ASKER)];
    for (task, service) in tasks {
        world.add_endpoint(NET, task, service, 0);
    }
    world.apply().await;
    for (task, _) in tasks {
        world.attach(task, &[]).await;
        world.serve(task, 80).await;
    }
    world
}

/// The caller's kernel and namespace, and a socket there.
async fn caller(world: &World) -> (&LinuxKernel, Ns, UdpSocket) {
    let (kernel, ns) = (world.kernel_of(CALLER), ns_of(CALLER));
    let socket = kernel.udp(&ns, (address(CALLER), 0).into()).await;
    (kernel, ns, socket.unwrap().unwrap())
}

fn ns_of(task: u8) -> Ns {
    task_ns(&task_id(task).to_string())
}

#[test]
fn the_index_of_contacted_addresses_misses_no_connection() {
    run(|place| async {
        let world = node(place).await;
        let (kernel, ns, socket) = caller(&world).await;
        let send = |task| socket.send_to(b"?", (address(task), 80)).unwrap();
        let forgets = async |task| {
            let (to, from) = (None, address(task));
            kernel
                .forget(&ns, vec![ConntrackFilter::Led { to, from }])
                .await
                .unwrap()
        };
        let path = world.task_path(CALLER);
        let indexed = async || {
            let listed = world
                .inside(&path, "nft list table ip skep-contacted")
                .await;
            [1, 2, 3].map(|task| listed.contains(&format!("0.0.1.{} :", 100 + task)))
        };

        send(1);
        assert_eq!(forgets(3).await, 0);
        assert_eq!(indexed().await, [true, false, false], "from the first scan");
        send(2);
        send(3);
        assert_eq!(indexed().await, [true; 3], "from the rule");
        assert_eq!(
            [forgets(1).await, forgets(2).await, forgets(2).await],
            [1, 1, 0]
        );
        assert_eq!(indexed().await, [false, false, true]);

        // As after a daemon was killed during a scan.
        world
            .inside(&path, "nft flush map ip skep-contacted addresses")
            .await;
        assert_eq!(forgets(3).await, 1);
    });
}

#[test]
fn an_index_that_another_program_has_outdated_hides_no_connection_of_the_node() {
    run(|place| async {
        let world = published(place, &[(1, 0)]).await;
        let kernel = &world.nodes[0].kernel;
        let notice = async || {
            kernel
                .changes(std::time::Duration::from_millis(200))
                .await
                .unwrap()
        };
        let forgets = async || {
            let filter = ConntrackFilter::Led {
                to: None,
                from: client_address(),
            };
            kernel.forget(&Ns::Host, vec![filter]).await.unwrap()
        };
        let socket = kernel
            .udp(&Ns::Host, ([0; 4], 0).into())
            .await
            .unwrap()
            .unwrap();
        notice().await;
        socket.send_to(b"?", (client_address(), 9)).unwrap();
        assert_eq!(forgets().await, 1);

        socket.send_to(b"?", (client_address(), 9)).unwrap();
        let outdate = "nft 'flush map ip skep-contacted addresses; \
                       add element ip skep-contacted addresses { 255.255.255.255 : 255.255.255.255 }'";
        world.on("node-1", outdate).await;
        notice().await;
        assert_eq!(forgets().await, 1);
    });
}

#[test]
fn an_arp_request_reaches_only_the_container_that_it_asks_for() {
    run_on_shared_ports_too(|place| async {
        let world = node(place).await;
        let watch = "nft 'add table netdev seen; add chain netdev seen frames { type filter hook ingress device eth0 \
                     priority 0; }; add rule netdev seen frames ether type arp counter'";
        for task in [1, 2] {
            world.inside(&world.task_path(task), watch).await;
        }
        world.ask(CALLER, address(1), 80).await.unwrap();
        for (task, is_asked) in [(1, true), (2, false)] {
            let seen = world
                .inside(&world.task_path(task), "nft list table netdev seen")
                .await;
            assert_eq!(!seen.contains("packets 0 "), is_asked, "{seen}");
        }
    });
}

#[test]
fn shared_ports_are_repaired_and_their_addresses_are_reusable() {
    run_on_shared_ports_too(|place| async {
        let mut world = node(place).await;
        let works = async |world: &World| {
            assert_eq!(world.spread(CALLER, VIP, 60).await.len(), 3);
            world.ask(CALLER, client_address(), 9000).await.unwrap();
        };
        let damages = [
            format!("ip link del {SHARED_PORT}"),
            format!("ip link set {SHARED_PARENT} down"),
            format!("ip link set {SHARED_PORT} nomaster"),
        ];
        for damage in damages.map(|damage| format!("{damage} || true")) {
            world.on("node-1", &damage).await;
            world.inside(&world.network_path(0, NET), &damage).await;
            let repairs = world.check_all(0).await;
            assert!(repairs.failures.is_empty(), "{damage}: {repairs:?}");
            works(&world).await;
            assert_eq!(world.check_all(0).await.repaired, [""; 0], "{damage}");
        }
        world.add_endpoint(NET, CALLER + 1, ASKER, 0);
        world.network().endpoints.last_mut().unwrap().address = address(4);
        world.apply().await;
        world.attach(CALLER + 1, &[]).await;
        // The next task with this address comes before the kernel has freed the namespace.
        world.lose(CALLER + 1).await;
        world.add_endpoint(NET, 4, ASKER, 0);
        world.apply().await;
        world.attach(4, &[]).await;
        world.ask(4, VIP, 80).await.unwrap();
    });
}

#[test]
fn an_answered_udp_flow_to_an_unreachable_backend_is_balanced_again() {
    run(|place| async {
        let world = node(place).await;
        let (kernel, ns, socket) = caller(&world).await;
        socket.send_to(b"?", (VIP, 80)).unwrap();
        until("the answer arrives", async || {
            socket.recv(&mut [0; 64]).is_ok()
        })
        .await;
        let backends = [1, 2, 3].map(address).into();
        let forgotten = kernel
            .forget(&ns, vec![ConntrackFilter::Unanswered { backends }])
            .await;
        assert_eq!(forgotten.unwrap(), 1);
    });
}

#[test]
fn a_connection_that_outlives_its_task_keeps_no_device() {
    run_on_shared_ports_too(|place| async {
        let mut world = node(place).await;
        let switch = world.network_path(0, NET);
        let ports = async |world: &World| world.inside(&switch, "ip -o link | wc -l").await;
        let before = ports(&world).await;
        let mut orphans = Vec::new();
        for task in [4, 5] {
            world.add_endpoint(NET, task, ASKER, 0);
            world.network().endpoints.last_mut().unwrap().address = address(4);
            world.apply().await;
            world.attach(task, &[]).await;
            let (kernel, ns) = (world.kernel_of(task), ns_of(task));
            assert_eq!(kernel.tcp_sockets(&ns).await.unwrap(), 1, "the resolver");
            orphans.push(open_from(kernel, &ns, (VIP, 80).into()).await.unwrap());
            world.lose(task).await;
            assert_eq!(ports(&world).await, before);
        }
    });
}

#[test]
fn tasks_with_connections_are_detached_together() {
    run_on_shared_ports_too(|place| async {
        let mut world = node(place).await;
        let mut orphans = Vec::new();
        for task in 10..17 {
            world.add_endpoint(NET, task, ASKER, 0);
            world.apply().await;
            world.attach(task, &[]).await;
            let connection = open_from(world.kernel_of(task), &ns_of(task), (VIP, 80).into()).await;
            let namespace = std::fs::File::open(world.task_path(task)).unwrap();
            orphans.push((namespace, connection.unwrap()));
        }
        let show = async |namespace: &std::fs::File| {
            let path = format!("/proc/{}/fd/{}", std::process::id(), namespace.as_raw_fd());
            world.inside(path.as_ref(), "ip address").await
        };
        let before = show(&orphans[0].0).await;
        assert!(
            before.contains("eth0") && !before.contains("fe80"),
            "{before}"
        );
        let detached = (10..17).map(|it| world.nodes[0].netd.detach(task_id(it)));
        futures_util::future::try_join_all(detached).await.unwrap();
        for (namespace, _) in &orphans {
            assert!(!show(namespace).await.contains("eth0"));
        }
    });
}
