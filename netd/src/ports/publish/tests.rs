//! Tests published ports on real sockets, in a network namespace of their own.

use std::path::Path;

use nix::sched::{CloneFlags, unshare};
use tokio::net::TcpSocket;

use super::*;
use crate::LinuxKernel;
use crate::step::Step;

fn ports_in_a_new_namespace(directory: &Path) -> PublishedPorts<LinuxKernel> {
    let namespace = std::thread::spawn(|| {
        unshare(CloneFlags::CLONE_NEWNET).expect("this test needs root");
        std::fs::File::open("/proc/thread-self/ns/net").unwrap()
    });
    let kernel = LinuxKernel::in_namespace(namespace.join().unwrap().into(), directory);
    let (_sender, view) = watch::channel(None);
    PublishedPorts::new(Arc::new(kernel.unwrap()), view)
}

#[tokio::test]
async fn a_port_is_reopened_while_a_child_process_holds_its_old_socket() {
    let directory = tempfile::tempdir().unwrap();
    let ports = ports_in_a_new_namespace(directory.path());
    for (udp, closes_first) in [(false, false), (true, false), (false, true)] {
        let port = NodePort { udp, port: 8080 };
        let wanted = |service| {
            let (behind, address) = (PortBackend::Service(ServiceId::new(service)), None);
            BTreeMap::from([(port, WantedPort { behind, address })])
        };
        assert!(ports.open(&wanted(1)).await.failures.is_empty());
        let copies = ports.open.lock().await[&port].sockets.clone();
        if closes_first {
            ports.open(&BTreeMap::new()).await;
        }
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_millis(50)).await;
            drop(copies);
        });
        let failures = ports.open(&wanted(2)).await.failures;
        assert!(failures.is_empty(), "{failures:?}");
    }
}

#[tokio::test]
async fn a_closed_port_refuses_connections_while_a_child_process_holds_its_socket() {
    let directory = tempfile::tempdir().unwrap();
    let ports = ports_in_a_new_namespace(directory.path());
    let port = NodePort {
        udp: false,
        port: 8080,
    };
    let wanted = WantedPort {
        behind: PortBackend::Task(SocketAddr::from(([10, 0, 0, 2], 80))),
        address: None,
    };
    let connect = async || {
        let socket = ports.kernel.socket(&Ns::Host, Domain::IPV4, Type::STREAM);
        let socket = TcpSocket::from_std_stream(socket.await.unwrap().unwrap().into());
        let connected = socket
            .connect((Ipv4Addr::LOCALHOST, port.port).into())
            .await;
        connected.map(drop).map_err(|error| error.kind())
    };

    let name = "lo".to_owned();
    let set_up = ports.kernel.run(&Ns::Host, vec![Step::SetUp { name }]);
    set_up.await.unwrap();

    ports.open(&BTreeMap::from([(port, wanted)])).await;
    assert_eq!(connect().await, Ok(()));

    let _copies = ports.open.lock().await[&port].sockets.clone();
    ports.open(&BTreeMap::new()).await;
    assert_eq!(connect().await, Err(io::ErrorKind::ConnectionRefused));
}
