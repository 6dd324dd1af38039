//! A large service on the real kernel: a container has a sample of its backends until it uses it.

use std::net::Ipv4Addr;

use skep_netd::Kernel;
use skep_netd::names::{Ns, task_ns};
use skep_proto::view::EndpointState;

use crate::world::*;

const BACKENDS: u8 = 70;
const SAMPLE: usize = 32;
/// Clients, by when they connect.
const EARLY: u8 = 91;
const ONCE: u8 = 92;
const UNWATCHED: u8 = 93;
const WATCHED: u8 = 94;

fn ns_of(task: u8) -> Ns {
    task_ns(&task_id(task).to_string())
}

async fn targets(world: &World, task: u8) -> usize {
    let listed = world
        .inside(&world.task_path(task), "nft list map ip skep targets")
        .await;
    listed.matches(&format!("{VIP} .")).count()
}

async fn start(world: &mut World, tasks: std::ops::RangeInclusive<u8>) {
    for task in tasks.clone() {
        world.add_endpoint(
            NET,
            task,
            if task < EARLY { WEB } else { ASKER },
            usize::from(task < EARLY && task % 2 == 0),
        );
        world.set_state(task, EndpointState::Starting);
    }
    world.apply().await;
    for task in tasks {
        world.attach(task, &[]).await;
        world.serve(task, 80).await;
        world.set_state(task, EndpointState::Live);
    }
    world.apply().await;
}

/// A UDP flow moves to another backend when its own goes.
async fn lose_backend_of(world: &mut World, socket: &tokio::net::UdpSocket) {
    let backend = async || {
        let response = first_answer(socket, (VIP, 80).into()).await;
        response.split(' ').next().unwrap().parse::<u8>().unwrap()
    };
    let lost = backend().await;
    world.set_state(lost, EndpointState::Draining);
    world.apply().await;
    assert_eq!(backend().await, lost);
    world.lose(lost).await;
    world.apply().await;
    until("the flow has another backend", async || {
        backend().await != lost
    })
    .await;
}

#[test]
fn a_client_gets_all_backends_and_keeps_its_connections() {
    run(|place| async {
        let mut world = World::of(2, place).await;
        world.add_network(NET, 1, false);
        start(&mut world, EARLY..=WATCHED).await;
        start(&mut world, 1..=3).await;
        let mut streams = Vec::new();
        for _ in 0..20 {
            let mut stream = open_from(world.kernel_of(EARLY), &ns_of(EARLY), (VIP, 80).into())
                .await
                .unwrap();
            line(&mut stream).unwrap();
            streams.push(stream);
        }
        start(&mut world, 4..=BACKENDS).await;
        assert_eq!(targets(&world, EARLY).await, SAMPLE);
        assert!(streams.iter_mut().all(echoes));

        let uses = async {
            world.spread(WATCHED, VIP, 30).await;
            until("a client has all backends", async || {
                targets(&world, WATCHED).await == usize::from(BACKENDS)
            })
            .await;
        };
        tokio::select! {
            () = world.nodes[0].netd.watch_peers() => unreachable!(),
            () = uses => {}
        }
        world.nodes[0].netd.lift_exclusions().await;
        world.apply().await;
        assert!(world.spread(WATCHED, VIP, 200).await.len() > SAMPLE);

        // As while no daemon runs.
        assert!(
            world
                .ask(UNWATCHED, VIP, 80)
                .await
                .unwrap()
                .ends_with(" 10.77.1.193")
        );
        assert!((SAMPLE / 2..=SAMPLE).contains(&world.spread(UNWATCHED, VIP, 200).await.len()));
        let repairs = world.check_all(0).await;
        assert!(
            repairs.repaired.is_empty() && repairs.failures.is_empty(),
            "{repairs:?}"
        );
        assert_eq!(targets(&world, UNWATCHED).await, usize::from(BACKENDS));

        // Connections outlast their ARP entries.
        for _ in 0..20 {
            let mut stream = open_from(world.kernel_of(WATCHED), &ns_of(WATCHED), (VIP, 80).into())
                .await
                .unwrap();
            line(&mut stream).unwrap();
            streams.push(stream);
        }
        world
            .inside(&world.task_path(WATCHED), "ip neigh flush dev eth0")
            .await;
        world.restart(0).await;
        world.take_up(0).await;
        assert!(streams.iter_mut().all(echoes));
        assert_eq!(targets(&world, ONCE).await, SAMPLE);

        // In a container that the daemon has adopted, and in one that it has attached.
        start(&mut world, WATCHED + 1..=WATCHED + 1).await;
        for task in [ONCE, WATCHED + 1] {
            let socket = world
                .kernel_of(task)
                .udp(&ns_of(task), (Ipv4Addr::UNSPECIFIED, 0).into())
                .await;
            let socket = tokio::net::UdpSocket::from_std(socket.unwrap().unwrap()).unwrap();
            lose_backend_of(&mut world, &socket).await;
        }
    });
}
