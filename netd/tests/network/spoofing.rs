//! Spoofing another task's address does not attract that task's traffic.
//!
//! The tests spoof with interfaces; containers can do so with raw sockets, which are allowed by default.

use std::net::{Ipv4Addr, SocketAddr};

use ipnet::Ipv4Net;
use skep_netd::Kernel;
use skep_netd::names::{Ns, task_ns};
use skep_netd::step::Step;
use skep_proto::spec::{Protocol, PublishMode};
use skep_proto::view::PortView;

use crate::world::*;

const PRETENDER: u8 = 3;

/// Gives the pretender's interface another address besides its own.
async fn claim(world: &World, address: Ipv4Addr) {
    let ns = task_ns(&task_id(PRETENDER).to_string());
    let claim = Step::AddAddress {
        dev: "eth0".to_owned(),
        address: Ipv4Net::from(address),
    };
    let kernel = world.kernel_of(PRETENDER);
    kernel.run(&ns, vec![claim]).await.unwrap();
}

#[test]
fn a_task_cannot_spoof_another_on_its_network() {
    run_on_shared_ports_too(|place| async {
        let mut world = World::of(2, place).await;
        world.add_network(NET, 1, false);
        for (task, node) in [(1, 0), (2, 1), (PRETENDER, 0), (9, 0)] {
            world.add_endpoint(NET, task, WEB, node);
        }
        world.apply().await;
        for task in [1, 2, PRETENDER, 9] {
            world.attach(task, &[]).await;
            world.serve(task, 80).await;
        }
        let address = |task: u8| Ipv4Addr::new(10, 77, 1, 100 + task);
        let ns = task_ns(&task_id(PRETENDER).to_string());
        // One beside it, and one on another node.
        for taken in [1, 2] {
            claim(&world, address(taken)).await;
            let from = SocketAddr::from((address(taken), 0));
            let socket = world.kernel_of(PRETENDER).udp(&ns, from).await.unwrap();
            // It must ask for the other's MAC first, and says who asks.
            socket.unwrap().send_to(b"?", (address(9), 9)).unwrap();
            for _ in 0..3 {
                let response = world.ask(9, address(taken), 80).await.unwrap();
                assert_eq!(response, format!("{taken} 10.77.1.109"));
            }
        }
    });
}

#[test]
fn a_task_cannot_spoof_another_behind_a_published_port() {
    run(|place| async {
        let mut world = World::of(1, place).await;
        world.machine("client", 9).await;
        world.add_network(INGRESS, 0, true);
        world.publish(PortView {
            filtered: true,
            service: WEB,
            protocol: Protocol::Tcp,
            published: 8080,
            target: 80,
            mode: PublishMode::Ingress,
            address: None,
        });
        world.add_endpoint(INGRESS, 1, WEB, 0);
        world.add_endpoint(INGRESS, PRETENDER, ASKER, 0);
        world.apply().await;
        world.attach(PRETENDER, &[]).await;
        world.serve(PRETENDER, 80).await;
        claim(&world, Ipv4Addr::new(10, 78, 0, 101)).await;
        // No other task answers the node's ARP request for the address.
        let (client, to) = (
            Ns::Named("client".to_owned()),
            SocketAddr::from((world.nodes[0].address, 8080)),
        );
        request_from(&world.router, &client, to).await.unwrap_err();
        world.attach(1, &[]).await;
        world.serve(1, 80).await;
        let response = request_from(&world.router, &client, to).await.unwrap();
        assert!(response.starts_with("1 "), "{response}");
    });
}
