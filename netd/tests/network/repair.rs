//! netd restores what other programs change, and reports what it cannot restore.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use skep_netd::names::{Mac, Ns, TABLE, egress_port_of_task, port_of_task, task_ns};
use skep_netd::nft::{Edit, Family, Table};
use skep_netd::step::Step;
use skep_netd::{Kernel, Limits, LinuxKernel};

use crate::world::*;

/// Task 1 is behind the published port. Task 8 has egress, and shares an overlay with task 2 of the second node.
async fn busy_node(place: PathBuf) -> World {
    let mut world = published(place, &[(1, 0)]).await;
    world.add_network(NET, 1, false);
    world.add_endpoint(NET, 2, WEB, 1);
    world.add_endpoint(NET, 8, ASKER, 0);
    world.apply().await;
    world.attach(2, &[]).await;
    world.attach(8, &[]).await;
    world.serve(2, 80).await;
    serve_in(&world.router, &client_ns(), 9000, "client").await;
    world.check_all(0).await;
    world
}

/// Returns whether every path through the first node works.
async fn works(world: &World) -> bool {
    let client = client_ns();
    request_from(&world.router, &client, port_of(world, 0))
        .await
        .is_ok()
        && request_from(&world.router, &client, port_of(world, 2))
            .await
            .is_ok()
        && world.ask(8, VIP, 80).await.is_ok()
        && world.ask(8, client_address(), 9000).await.is_ok()
        && world.ask(1, client_address(), 9000).await.is_ok()
}

fn namespaces(world: &World) -> [PathBuf; 5] {
    let node = world.router.path_of(&Ns::Named("node-1".to_owned()));
    [
        node,
        world.network_path(0, NET),
        world.network_path(0, INGRESS),
        world.task_path(8),
        world.task_path(1),
    ]
}

/// The state of the first node as the administrator's tools show it, without the numbers that the kernel assigns.
async fn state(world: &World) -> BTreeSet<String> {
    let script = r"(ip -o link | sed -E 's/^[0-9]+: ([^:@]+).*(mtu [0-9]+) qdisc [a-z]+ (master [^ ]+)?.*/\1 \2 \3/'
        ip -4 route show table all; ip rule; ip neigh show nud permanent; bridge fdb | grep 02:73: | grep -v permanent
        nft list ruleset | grep comment; cat /proc/sys/net/ipv4/ip_forward) | sed s/linkdown//";
    let mut lines = BTreeSet::new();
    for (index, path) in namespaces(world).iter().enumerate() {
        let text = world.inside(path, &format!("set +e; {script}")).await;
        lines.extend(text.lines().map(|line| format!("{index}: {}", line.trim())));
    }
    lines
}

/// Scripts that each break one object, with the index of their namespace in [`namespaces`].
fn damages() -> Vec<(usize, String)> {
    let [overlay, ingress] = [8, 1].map(|task| port_of_task(&task_id(task).to_string()));
    let egress = egress_port_of_task(&task_id(8).to_string());
    let far = Mac::of_address(Ipv4Addr::new(10, 77, 1, 102));
    let mut all: Vec<(usize, String)> = (0..5)
        .map(|ns| (ns, "nft flush ruleset".to_owned()))
        .collect();
    let links = [
        (0, "skep0"),
        (0, "skep-in0"),
        (0, &egress),
        (1, "br0"),
        (1, "vxlan0"),
        (1, &overlay),
    ];
    let more = [
        (2, "br0"),
        (2, "gw0"),
        (2, &ingress),
        (3, "eth0"),
        (3, "eth1"),
        (4, "eth0"),
    ];
    for (ns, link) in links.into_iter().chain(more) {
        all.extend([
            (ns, format!("ip link del {link}")),
            (ns, format!("ip link set {link} down")),
        ]);
    }
    let others = [
        (0, "nft flush chain ip skep leave"),
        (0, "nft flush map ip skep targets"),
        (0, "nft insert rule ip skep through drop"),
        (0, "nft 'add chain ip skep through { policy drop; }'"),
        (0, "nft 'add table ip skep { flags dormant; }'"),
        (0, "nft 'add element ip skep peers { 192.0.2.1 : accept }'"),
        (0, "ip rule del pref 100"),
        (0, "ip route flush table 1936418160"),
        (0, "ip addr flush dev skep0"),
        (0, "ip addr flush dev skep-in0"),
        (0, "ip link set skep-in0 address 02:00:00:00:00:01"),
        (0, "ip neigh flush dev skep0 nud permanent"),
        (0, "echo 0 >/proc/sys/net/ipv4/ip_forward"),
        (0, "echo 1 >/proc/sys/net/ipv4/conf/skep0/rp_filter"),
        (0, &format!("ip link set {egress} nomaster")),
        (0, &format!("bridge link set dev {egress} isolated off")),
        (1, &format!("bridge fdb del {far} dev vxlan0 self")),
        (1, &format!("bridge fdb del {far} dev vxlan0 master")),
        (
            1,
            "bridge fdb add 02:73:00:00:00:01 dev vxlan0 dst 192.0.2.1",
        ),
        (1, "ip neigh flush dev vxlan0 nud permanent"),
        (1, "ip link set vxlan0 mtu 600"),
        (2, "ip link set vxlan0 nomaster"),
        (3, "ip route del default"),
        (3, "ip addr flush dev eth0"),
        (3, "ip link set eth0 mtu 1300"),
        (3, "nft flush map ip skep choices"),
        (4, "nft delete table netdev skep"),
        (4, "ip neigh flush dev eth0 nud permanent"),
    ];
    all.extend(others.map(|(ns, script)| (ns, script.to_owned())));
    all
}

/// Runs `test` while the first node repairs itself. The test gets the repairs so far.
async fn while_repairing(world: &World, test: impl AsyncFnOnce(&RefCell<Vec<String>>)) {
    let (netd, repaired) = (&world.nodes[0].netd, RefCell::default());
    let repairing = async {
        loop {
            let repairs = netd.repair(netd.changes().await).await;
            RefCell::<Vec<String>>::borrow_mut(&repaired).extend(repairs.repaired);
        }
    };
    tokio::select! {
        () = repairing => {}
        () = test(&repaired) => {}
    }
}

/// `SKEP_SEED` chooses another order.
#[test]
fn randomly_damaged_objects_are_restored_under_traffic() {
    run(|place| async {
        let world = busy_node(place).await;
        let (intact, paths, mut damages) = (state(&world).await, namespaces(&world), damages());
        let seed: u64 = std::env::var("SKEP_SEED").map_or(20, |seed| seed.parse().unwrap());
        let any = SocketAddr::from(([0; 4], 0));
        let ns = task_ns(&task_id(8).to_string());
        let stream = world.kernel_of(8).udp(&ns, any).await.unwrap().unwrap();
        let stream = tokio::net::UdpSocket::from_std(stream).unwrap();
        let outside = SocketAddr::from((client_address(), 9000));
        let traffic = async {
            loop {
                stream.send_to(b"?", outside).await.ok();
                tokio::time::sleep(std::time::Duration::from_millis(10)).await;
            }
        };
        let damaging = while_repairing(&world, async |repaired| {
            let mut random = seed;
            while !damages.is_empty() {
                random = random
                    .wrapping_mul(6_364_136_223_846_793_005)
                    .wrapping_add(1_442_695_040_888_963_407);
                let (ns, script) =
                    damages.swap_remove(usize::try_from(random >> 33).unwrap() % damages.len());
                let what = format!("seed {seed}: {script} in namespace {ns}");
                repaired.borrow_mut().clear();
                world.inside(&paths[ns], &script).await;
                until(&format!("{what} is reported"), async || {
                    !repaired.borrow().is_empty()
                })
                .await;
                until(&format!("{what} is undone"), async || {
                    let now = state(&world).await;
                    let differing = now.symmetric_difference(&intact);
                    // Shown if the test fails.
                    differing.for_each(|line| println!("{what}: {line}"));
                    now == intact
                })
                .await;
                until(&format!("traffic flows after {what}"), async || {
                    works(&world).await
                })
                .await;
            }
        });
        tokio::select! {
            () = traffic => {}
            () = damaging => {}
        }
        while stream.try_recv(&mut [0; 64]).is_ok() {}
        first_answer(&stream, outside).await;
    });
}

#[test]
fn own_entries_and_arp_results_bring_no_check_but_the_entries_of_others_do() {
    run(|place| async {
        let mut world = busy_node(place).await;
        let path = world.network_path(0, NET);
        let has_changed = async |world: &World| {
            let changes = world.nodes[0]
                .kernel
                .changes(std::time::Duration::from_millis(300))
                .await;
            let ns = skep_netd::names::network_ns(&NET.to_string());
            changes.unwrap().namespaces.contains(&ns)
        };
        // The kernel reports the carrier of a new link up to a second later.
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        until("the node is at rest", async || !has_changed(&world).await).await;

        world.add_endpoint(NET, 3, WEB, 1);
        world.apply().await;
        assert!(!has_changed(&world).await);

        let entry = "192.0.2.1 dev br0 lladdr 02:00:00:00:00:01";
        for (script, is_change) in [
            (format!("ip neigh add {entry} nud stale"), false),
            (format!("ip neigh replace {entry} nud permanent"), true),
            (format!("ip neigh del {entry}"), true),
        ] {
            world.inside(&path, &script).await;
            assert_eq!(has_changed(&world).await, is_change, "{script}");
        }
    });
}

#[test]
fn an_intact_node_and_the_rules_of_others_are_left_alone() {
    run(|place| async {
        let mut world = busy_node(place).await;
        world
            .on(
                "node-1",
                "nft add table ip other; ip link add other0 type bridge",
            )
            .await;
        world.lose(8).await;
        world.add_endpoint(INGRESS, 3, WEB, 0);
        world.apply().await;
        world.attach(3, &[]).await;
        for _ in 0..2 {
            let repairs = world.check_all(0).await;
            assert!(
                repairs.repaired.is_empty() && repairs.failures.is_empty(),
                "{repairs:?}"
            );
        }
        assert!(
            world
                .on("node-1", "nft list ruleset")
                .await
                .contains("table ip other")
        );
    });
}

#[test]
fn a_flow_that_started_without_rules_is_masqueraded_afterwards() {
    run(|place| async {
        let world = busy_node(place).await;
        // As a firewall that is reloaded: conntrack stays on.
        let reload = "nft 'flush ruleset; add table ip fw; add chain ip fw c { type nat hook postrouting priority 100; }; \
            add rule ip fw c ct state invalid drop'";
        world.on("node-1", reload).await;
        let ns = task_ns(&task_id(8).to_string());
        let socket = world
            .kernel_of(8)
            .udp(&ns, SocketAddr::from(([0; 4], 0)))
            .await
            .unwrap()
            .unwrap();
        let socket = tokio::net::UdpSocket::from_std(socket).unwrap();
        let outside = SocketAddr::from((client_address(), 9000));
        socket.send_to(b"?", outside).await.unwrap();
        world.check_all(0).await;
        assert_eq!(
            first_answer(&socket, outside).await,
            format!("client {}", world.nodes[0].address)
        );
    });
}

#[test]
fn a_task_that_manages_its_own_routes_keeps_them() {
    run(|place| async {
        let world = busy_node(place).await;
        world.nodes[0].netd.set_limits(Limits {
            self_managed: [task_id(8)].into(),
        });
        world
            .inside(&world.task_path(8), "ip route del default")
            .await;
        assert_eq!(world.check_all(0).await.repaired, [""; 0]);
        assert!(
            !world
                .inside(&world.task_path(8), "ip route")
                .await
                .contains("default")
        );
    });
}

#[test]
fn an_unmounted_namespace_is_pinned_again() {
    run(|place| async {
        let world = busy_node(place).await;
        nix::mount::umount2(
            &world.network_path(0, NET),
            nix::mount::MntFlags::MNT_DETACH,
        )
        .unwrap();
        assert_eq!(world.check_all(0).await.repaired.len(), 1);
        assert!(
            world
                .inside(&world.network_path(0, NET), "ip link")
                .await
                .contains("vxlan0")
        );
    });
}

#[test]
fn a_node_that_cannot_repair_itself_reports_a_fault_until_it_can() {
    run(|place| async {
        let world = busy_node(place).await;
        let node = std::fs::File::open(&namespaces(&world)[0]).unwrap();
        let other = LinuxKernel::in_namespace(node.into(), &world.place.join("other")).unwrap();
        let table = Table {
            family: Family::Ip,
            name: TABLE,
        };
        let take = Step::Rules(vec![Edit::DropTable(table), Edit::HoldTable(table)]);
        other.run(&Ns::Host, vec![take]).await.unwrap();
        until("a fault", async || {
            world
                .check_all(0)
                .await
                .fault
                .is_some_and(|it| it.contains("nftables"))
        })
        .await;
        drop(other);
        let repairs = world.check_all(0).await;
        assert!(
            repairs.fault.is_none() && repairs.repaired.len() == 1,
            "{repairs:?}"
        );
        assert!(works(&world).await);
    });
}

#[test]
fn a_connection_to_a_published_port_survives_a_flush() {
    run(|place| async {
        use std::io::Write;
        let world = published(place, &[(1, 0)]).await;
        let mut stream = open_from(&world.router, &client_ns(), port_of(&world, 0))
            .await
            .unwrap();
        tokio::task::block_in_place(|| line(&mut stream)).unwrap();
        world.on("node-1", "nft flush ruleset").await;
        stream.write_all(b"sent without rules\n").unwrap();
        world.check_all(0).await;
        let echo = tokio::task::block_in_place(|| line(&mut stream)).unwrap();
        assert_eq!(echo.trim(), "sent without rules");
    });
}
