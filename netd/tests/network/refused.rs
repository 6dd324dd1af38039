//! Published ports without backends refuse connections like closed ports, but stay reserved.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use skep_netd::Kernel;
use skep_netd::names::Ns;
use skep_proto::view::EndpointState;

use crate::world::*;

/// How the second node's port is refused by TCP and UDP, from outside and by each of its addresses; `None`: it answers.
async fn refusals(world: &World) -> Vec<(IpAddr, [Option<ErrorKind>; 2])> {
    let (client, node) = (client_ns(), &world.nodes[1]);
    let mut ways = vec![
        (&world.router, &client, IpAddr::V4(node.address)),
        (&*node.kernel, &Ns::Host, IpAddr::V4(node.address)),
        (&*node.kernel, &Ns::Host, IpAddr::V4(Ipv4Addr::LOCALHOST)),
    ];
    // A machine without IPv6 has no such setting.
    if world.setting(1, "ipv6/conf/lo/disable_ipv6").await == "0" {
        ways.push((&*node.kernel, &Ns::Host, IpAddr::V6(Ipv6Addr::LOCALHOST)));
    } else {
        // The test runner does not capture this.
        let notice = b"SKIPPED the refusal over IPv6: this machine has no IPv6\n";
        std::io::Write::write_all(&mut std::io::stderr(), notice).unwrap();
    }
    let mut found = Vec::new();
    for (kernel, ns, address) in ways {
        let to = SocketAddr::new(address, 8080);
        let tcp = request_from(kernel, ns, to).await.err();
        let udp = udp_from(kernel, ns, to, b"?").await.err();
        found.push((address, [tcp, udp].map(|error| Some(error?.kind()))));
    }
    found
}

#[test]
fn a_port_without_a_live_task_is_refused_and_stays_taken() {
    run(|place| async {
        let mut world = published(place, &[(1, 0)]).await;
        let refused = Some(ErrorKind::ConnectionRefused);
        for (state, wanted) in [
            (EndpointState::Live, None),
            (EndpointState::Starting, refused),
            (EndpointState::Live, None),
        ] {
            world.set_state(1, state);
            world.apply().await;
            for (address, found) in refusals(&world).await {
                assert_eq!(found, [wanted; 2], "{state:?}, by {address}");
            }
            let kernel = &world.nodes[1].kernel;
            for address in [Ipv4Addr::UNSPECIFIED, world.nodes[1].address] {
                let at = SocketAddr::from((address, 8080));
                let tcp = kernel.tcp(&Ns::Host, at).await.unwrap_err();
                let udp = kernel.udp(&Ns::Host, at).await.unwrap_err();
                let kinds = [tcp, udp].map(|error| error.source.kind());
                assert_eq!(kinds, [ErrorKind::AddrInUse; 2], "{state:?}, {address}");
            }
        }
    });
}

#[test]
fn connections_to_the_only_task_survive_its_drain() {
    run(|place| async {
        let mut world = published(place, &[(1, 0)]).await;
        let kernel = Arc::clone(&world.nodes[1].kernel);
        let loopback = SocketAddr::from(([127, 0, 0, 1], 8080));
        let outside = open_from(&world.router, &client_ns(), port_of(&world, 1)).await;
        let inside = open_from(&kernel, &Ns::Host, loopback).await;
        let mut kept = [outside.unwrap(), inside.unwrap()];
        tokio::task::block_in_place(|| kept.each_mut().map(|stream| line(stream).unwrap()));
        let at = SocketAddr::from(([127, 0, 0, 1], 0));
        let socket = kernel.udp(&Ns::Host, at).await.unwrap().unwrap();
        let socket = tokio::net::UdpSocket::from_std(socket).unwrap();
        for state in [EndpointState::Live, EndpointState::Draining] {
            world.set_state(1, state);
            world.apply().await;
            assert!(tokio::task::block_in_place(|| kept.iter_mut().all(echoes)));
            socket.send_to(b"?", loopback).await.unwrap();
            let mut buffer = [0; 64];
            let response = tokio::time::timeout(TIMEOUT, socket.recv_from(&mut buffer)).await;
            response.expect("no answer").unwrap();
        }
        let result = open_from(&kernel, &Ns::Host, loopback).await;
        assert_eq!(result.unwrap_err().kind(), ErrorKind::ConnectionRefused);
    });
}
