//! A node avoids the backends on a peer that does not answer its probes, and its own that have exited.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use skep_netd::names::Ns;
use skep_proto::ids::NodeId;
use skep_proto::view::NodeView;

use crate::world::*;

const ASKING: u8 = 8;

/// Web tasks 2 and 3 on the nodes of these numbers, and a client on the first. No node's firewall passes ICMP.
async fn cluster(place: PathBuf) -> World {
    let mut world = World::of(3, place).await;
    world.machine("client", CLIENT).await;
    world.add_network(INGRESS, 0, true);
    world.add_network(NET, 1, false);
    world.publish(skep_proto::view::PortView {
        filtered: true,
        service: WEB,
        protocol: skep_proto::spec::Protocol::Tcp,
        published: 8080,
        target: 80,
        mode: skep_proto::spec::PublishMode::Ingress,
        address: None,
    });
    for (task, node) in [(2, 1), (3, 2)] {
        world.add_endpoint(NET, task, WEB, node);
        world.add_endpoint(INGRESS, task, WEB, node);
    }
    world.add_endpoint(NET, ASKING, ASKER, 0);
    world.apply().await;
    for task in [2, 3, ASKING] {
        world.attach(task, &[]).await;
        world.serve(task, 80).await;
    }
    let firewall = "nft 'add table inet fw; add chain inet fw in { type filter hook prerouting priority -400; }; \
                    add rule inet fw in meta l4proto icmp drop'";
    for node in ["node-1", "node-2", "node-3"] {
        world.on(node, firewall).await;
    }
    world
}

/// Runs `test` while the first node probes its peers.
async fn probing(world: &World, test: impl Future<Output = ()>) {
    tokio::select! {
        () = world.nodes[0].netd.watch_peers() => unreachable!(),
        () = test => {}
    }
}

/// Drops everything from the first node to another.
async fn cut(world: &World, node: usize) {
    let to = world.nodes[node].address;
    let chain = "add table ip cut; add chain ip cut pass { type filter hook forward priority 0; }";
    world
        .on(
            "hub",
            &format!("nft '{chain}; add rule ip cut pass iifname p1 ip daddr {to} drop'"),
        )
        .await;
}

/// Connects at once to the VIP, the published port and its relay. Returns the tasks that answer; none may fail.
async fn answering(world: &World) -> BTreeSet<String> {
    let (client, kernel) = (client_ns(), &world.nodes[0].kernel);
    let relay = SocketAddr::from((Ipv4Addr::LOCALHOST, 8080));
    let all = join_all((0..12).map(|_| async {
        let (vip, port, relayed) = tokio::join!(
            world.ask(ASKING, VIP, 80),
            request_from(&world.router, &client, port_of(world, 0)),
            async {
                // The read must not block the probes, which run on this thread.
                let mut stream = open_from(kernel, &Ns::Host, relay).await?;
                tokio::task::spawn_blocking(move || line(&mut stream)).await?
            },
        );
        [
            vip.expect("VIP"),
            port.expect("port"),
            relayed.expect("relay"),
        ]
    }));
    let all = all.await.into_iter().flatten();
    all.map(|line| line[..1].to_owned()).collect()
}

async fn avoids(world: &World, nodes: &[usize]) {
    let expected: BTreeSet<NodeId> = nodes.iter().map(|it| world.nodes[*it].id).collect();
    let netd = &world.nodes[0].netd;
    until("the probes find the unreachable nodes", async || {
        netd.unreachable_peers() == expected
    })
    .await;
}

async fn until_both_answer(world: &World) {
    until("both tasks answer", async || {
        answering(world).await.len() == 2
    })
    .await;
}

#[test]
fn a_cut_costs_no_new_connection() {
    run(async |place| {
        let world = cluster(place).await;
        world.check_all(0).await;
        let scenario = async {
            until_both_answer(&world).await;
            cut(&world, 2).await;
            assert_eq!(answering(&world).await, ["2".to_owned()].into());
            avoids(&world, &[2]).await;
            assert_eq!(world.check_all(0).await.repaired, [""; 0]);
            world.apply().await;
            assert_eq!(answering(&world).await, ["2".to_owned()].into());

            cut(&world, 1).await;
            avoids(&world, &[1, 2]).await;
            let path = world.task_path(ASKING);
            until("all backends are used", async || {
                let targets = world.inside(&path, "nft list map ip skep targets").await;
                targets.contains("10.77.1.102") && targets.contains("10.77.1.103")
            })
            .await;
            world.on("hub", "nft delete table ip cut").await;
            avoids(&world, &[]).await;
            until_both_answer(&world).await;
            cut(&world, 2).await;
            assert_eq!(answering(&world).await, ["2".to_owned()].into());
        };
        probing(&world, scenario).await;
        world.on("hub", "nft delete table ip cut").await;
        world.nodes[0].netd.lift_exclusions().await;
        until_both_answer(&world).await;

        // A new daemon has never had a reply from the peer.
        cut(&world, 2).await;
        probing(&world, avoids(&world, &[2])).await;
    });
}

#[test]
fn an_exited_task_gets_no_connections_from_its_node() {
    run(async |place| {
        let mut world = cluster(place).await;
        world.add_endpoint(NET, 1, WEB, 0);
        world.add_endpoint(INGRESS, 1, WEB, 0);
        world.apply().await;
        world.attach(1, &[]).await;
        world.serve(1, 80).await;
        until("the local task answers", async || {
            answering(&world).await.contains("1")
        })
        .await;
        world.nodes[0].netd.detach(task_id(1)).await.unwrap();
        assert!(!answering(&world).await.contains("1"));
        world.restart(0).await;
        world.take_up(0).await;
        assert!(!answering(&world).await.contains("1"));
    });
}

fn cpu_time() -> Duration {
    let usage = getrusage(UsageWho::RUSAGE_SELF).unwrap();
    let micros = (usage.user_time() + usage.system_time()).num_microseconds();
    Duration::from_micros(micros.cast_unsigned())
}

/// The peers are tasks of one machine. Its kernel answers in the sender's system call, so the printed cost includes
/// the replies. `SKEP_SECONDS` sets the duration.
#[test]
fn a_hundred_peers_are_probed() {
    run(async |place| {
        let mut world = World::of(2, place).await;
        world.add_network(NET, 1, false);
        world.add_endpoint(NET, 0, ASKER, 0);
        (1..=100).for_each(|task| world.add_endpoint(NET, task, WEB, 1));
        world.network().services.clear();
        world.apply().await;
        for task in 0..=100 {
            world.attach(task, &[]).await;
        }
        let mut view = world.view.clone();
        for (number, endpoint) in (1000u16..).zip(&mut view.networks[0].endpoints[1..]) {
            let (id, template) = (NodeId::new(number.into()), world.view.nodes[1].clone());
            endpoint.node = id;
            view.nodes.push(NodeView {
                id,
                number,
                ..template
            });
        }
        let node = &world.nodes[0];
        assert!(
            node.netd
                .apply(node.id, Arc::new(view))
                .await
                .failures
                .is_empty()
        );
        let seconds = std::env::var("SKEP_SECONDS").map_or(1, |it| it.parse().unwrap());
        let scenario = async {
            let (start, cpu) = (Instant::now(), cpu_time());
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            let share = (cpu_time() - cpu).div_duration_f64(start.elapsed());
            println!("{:.2} % of a core", share * 100.0);
            assert!(node.netd.unreachable_peers().is_empty());
            cut(&world, 1).await;
            until("all are unreachable", async || {
                node.netd.unreachable_peers().len() == 100
            })
            .await;
        };
        probing(&world, scenario).await;
    });
}

#[test]
fn clients_that_only_wait_are_reset_when_their_backend_is_gone() {
    run(async |place| {
        let mut world = cluster(place).await;
        world.lose(2).await;
        world.apply().await;

        let container = skep_netd::names::task_ns(&task_id(ASKING).to_string());
        let endpoints = &world.network().endpoints;
        let direct = endpoints
            .iter()
            .find(|endpoint| endpoint.task == task_id(3))
            .unwrap()
            .address;
        let kernel = world.kernel_of(ASKING);
        let mut clients = [
            ("VIP", open_from(kernel, &container, (VIP, 80).into()).await),
            (
                "task",
                open_from(kernel, &container, (direct, 80).into()).await,
            ),
            (
                "node",
                open_from(kernel, &Ns::Host, port_of(&world, 0)).await,
            ),
            (
                "outside",
                open_from(&world.router, &client_ns(), port_of(&world, 0)).await,
            ),
        ]
        .map(|(name, stream)| (name, stream.unwrap()));
        for (name, stream) in &mut clients {
            line(stream).expect(name);
        }

        cut(&world, 2).await;
        world.lose(3).await;
        world.apply().await;
        for (name, stream) in &mut clients {
            use std::io::ErrorKind::{ConnectionAborted, ConnectionReset};
            let error = line(stream).unwrap_err();
            assert!(
                matches!(error.kind(), ConnectionAborted | ConnectionReset),
                "{name}: {error}"
            );
        }
    });
}
