//! Gives a lab IPv6 as a provider does. The machine `outside` runs radvd, and has a web server beyond the nodes' link.

use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv6Addr, TcpListener};

use crate::cluster::{Cluster, node};
use crate::packages;

const ROUTER: &str = "outside";
/// An address of `outside` that only the default route leads to.
pub const SERVER: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 9, 0, 0, 0, 0, 1);
/// The web server, which responds with the address of its client.
pub const URL: &str = "http://[2001:db8:9::1]:8000/";
const PORT: u16 = 8000;
/// The seconds after which a node that ignores advertisements has lost its default route.
pub const ROUTE_LIFETIME: u64 = 12;

/// Advertises a prefix and a default route, and returns the addresses that the nodes take.
///
/// # Panics
/// If a node takes none.
pub fn advertise(cluster: &Cluster, nodes: usize) -> Vec<Ipv6Addr> {
    let radvd = packages::tools(&["radvd"]);
    let script = format!(
        "echo 1 >/proc/sys/net/ipv6/conf/all/forwarding
        ip address add 2001:db8:1::1/64 dev eth0 nodad; ip address add {SERVER}/128 dev lo
        echo 'interface eth0 {{ AdvSendAdvert on; MinRtrAdvInterval 3; MaxRtrAdvInterval 4;
            AdvDefaultLifetime {ROUTE_LIFETIME}; prefix 2001:db8:1::/64 {{}}; }};' >/run/radvd.conf
        cd '{}'; export LD_LIBRARY_PATH=$(echo $PWD/usr/lib/*-linux-* $PWD/lib/*-linux-* | tr ' ' :)
        setsid -f usr/sbin/radvd -n -C /run/radvd.conf -p /run/radvd.pid -m stderr </dev/null >/run/radvd.log 2>&1",
        radvd.display()
    );
    cluster.shell(ROUTER, &script);
    serve(cluster);

    let address_of = |number| {
        let show = "ip -6 -o address show dev eth0 scope global -tentative";
        let mut address = None;
        cluster.until("the node has an IPv6 address", || {
            let shown = cluster.shell(&node(number), show);
            address = shown.split([' ', '/']).find_map(|word| word.parse().ok());
            address.is_some()
        });
        address.expect("an address")
    };
    (1..=nodes).map(address_of).collect()
}

/// Starts the web server. Its thread ends with the test process.
fn serve(cluster: &Cluster) {
    let listen = || TcpListener::bind((Ipv6Addr::UNSPECIFIED, PORT));
    let listener = cluster.lab.in_network(ROUTER, listen).expect("the router");
    let listener = listener.expect("a free port");
    std::thread::spawn(move || {
        while let Ok((mut stream, client)) = listener.accept() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            lines.take_while(|line| !line.is_empty()).for_each(drop);
            // A client that is gone fails its own test.
            drop(write!(stream, "HTTP/1.0 200 OK\r\n\r\n{}\n", client.ip()));
        }
    });
}
