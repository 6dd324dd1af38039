//! Servers that have no IPv4 address. The client's machine is their router, resolver, registry and CA.

use std::net::Ipv6Addr;
use std::path::Path;

use serde_json::json;
use skep_harness::cluster::node;
use skep_harness::images::OciImage;
use skep_harness::ipv6::{self, SERVER};
use skep_harness::packages;
use skep_harness::registry::{Kind, Registry};

use super::{CLIENT, Servers, bare_servers};

const NODES: usize = 2;
/// The web server of [`ipv6::advertise`], by a name that only the resolver knows. It also has an IPv4 address, and busybox
/// would try only that.
const WGET: &str = "/bin/busybox wget -q -O - http://web.test:8000/";

/// Leaves the machines only their IPv6 addresses, under the same names.
fn remove_ipv4(servers: &Servers, addresses: &[Ipv6Addr]) {
    let mut hosts = format!("127.0.0.1 localhost\n::1 localhost\n{SERVER} {CLIENT}\n");
    for (index, address) in addresses.iter().enumerate() {
        hosts += &format!("{address} {}\n", node(index + 1));
    }
    let script = format!(
        "ip -4 address flush dev eth0; printf '{hosts}' >/etc/hosts; echo 'hosts: files dns' >>/etc/nsswitch.conf
        sed -i '/^hosts: files$/d' /etc/nsswitch.conf; rm -f /etc/resolv.conf; echo 'nameserver {SERVER}' >/etc/resolv.conf"
    );
    for machine in (1..=NODES).map(node).chain([CLIENT.to_owned()]) {
        servers.run(&machine, &script);
    }
}

/// Starts pebble, and a resolver that gives `shop.test` the address `shop` and every other name that of the client.
fn start_ca(servers: &Servers, shop: Ipv6Addr) {
    let own = rcgen::generate_simple_self_signed(["ca.test".to_owned()]).unwrap();
    let config = json!({"pebble": {
        "listenAddress": ":14000", "managementListenAddress": ":15000", "httpPort": 80, "tlsPort": 443,
        "certificate": "/run/ca.pem", "privateKey": "/run/ca.key",
    }});
    for (path, content) in [
        ("/run/ca.pem", own.cert.pem()),
        ("/run/ca.key", own.signing_key.serialize_pem()),
        ("/run/pebble.json", config.to_string()),
    ] {
        let file = servers.0.lab.file(CLIENT, Path::new(path)).unwrap();
        std::fs::write(file, content).unwrap();
    }

    let start = format!(
        "command -v pebble; exec </dev/null >/run/pebble.log 2>&1; export PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0
        setsid -f pebble-challtestsrv -http01= -https01= -tlsalpn01= -dns01 '[{SERVER}]:53' -defaultIPv4= -defaultIPv6 {SERVER}
        setsid -f pebble -config /run/pebble.json -dnsserver '[{SERVER}]:53'"
    );
    servers.run(CLIENT, &start);
    let record = json!({"host": "shop.test", "addresses": [shop]});
    let unreachable = json!({"host": "web.test", "addresses": ["198.51.100.9"]});
    let prepare = format!(
        "curl -fsS --noproxy '*' --cacert /run/ca.pem https://ca.test:15000/roots/0 -o /run/root.pem
        curl -fsS --noproxy '*' -d '{unreachable}' http://localhost:8055/add-a
        curl -fsS --noproxy '*' -d '{record}' http://localhost:8055/add-aaaa"
    );
    servers.0.until("the CA and the resolver listen", || {
        servers.attempt(CLIENT, &prepare).code == 0
    });
}

/// On such a server, the rules for IPv6 are the ones that decide.
fn firewall_is_checked(servers: &Servers) {
    let drops = "nft add table ip6 own
        for hook in input forward; do nft add chain ip6 own $hook \"{ type filter hook $hook priority 0; policy drop; }\"; done
        skep check || true; nft delete table ip6 own";
    let report = servers.run("node-1", drops);
    for fix in [
        "nft insert rule ip6 own input ip6 saddr RANGE tcp dport 2377 accept",
        "nft insert rule ip6 own forward iifname",
    ] {
        assert!(report.contains(fix), "{report}");
    }
}

/// The bootstrap must not take it for a second address of the node. Connections keep coming from the other one.
fn add_temporary_address(servers: &Servers) {
    servers.run(
        "node-1",
        "echo 1 >/proc/sys/net/ipv6/conf/eth0/use_tempaddr",
    );
    servers.0.until("the node has a temporary address", || {
        let shown = servers.run("node-1", "ip -6 address show dev eth0 temporary");
        !shown.is_empty()
    });
}

#[test]
#[ignore = "slow tier"]
fn servers_without_ipv4_are_bootstrapped_and_pull_build_get_certificates_and_serve() {
    let (servers, _keys) = bare_servers(NODES);
    let cluster = &servers.0;
    let addresses = ipv6::advertise(cluster, NODES);
    remove_ipv4(&servers, &addresses);
    start_ca(&servers, addresses[1]);

    let mut registry = Registry::new(5000, Kind::Tls);
    let busybox = packages::layer(&packages::tree(&["busybox-static"]));
    let sleeps = json!({"Cmd": ["/bin/busybox", "sleep", "100000"]});
    OciImage::new(vec![busybox], sleeps).put(&registry.store(), "busybox", "1");
    registry.start(cluster);

    firewall_is_checked(&servers);
    add_temporary_address(&servers);
    // The addresses are public, so traffic is encrypted where the kernel can do that.
    let encrypt = skep_netd::kernel::has_wireguard();
    let bootstrap = format!("skep swarm bootstrap --managers 1 --encrypt={encrypt} node-1 node-2");
    servers.run(CLIENT, &bootstrap);
    servers.run(CLIENT, "skep network doctor");
    for name in (1..=NODES).map(node) {
        let trust = format!(
            "mkdir -p /etc/skep; cp -r {} /etc/skep/",
            registry.path("certs.d").display()
        );
        servers.run(&name, &trust);
        servers.says(&name, "skep check || true", "the resolver has DNS64");
    }

    let create =
        "skep service create --update-monitor 100ms --stop-signal KILL --network front --name";
    let pulled = format!(
        "skep network create front
        {create} pulled --constraint node.hostname==node-2 outside:5000/busybox:1
        skep task exec pulled {WGET}"
    );
    servers.says(CLIENT, &pulled, &format!("{}\n", addresses[1]));

    let site = format!(
        r#"mkdir site; cat >site/Dockerfile <<'END'
FROM outside:5000/busybox:1
RUN ["/bin/busybox", "sh", "-c", "{WGET} >/index.html"]
CMD ["/bin/busybox", "httpd", "-f"]
END
        skep build -t site:1 site
        skep route config --acme on --acme-directory https://ca.test:14000/dir --acme-root /run/ca.pem
        {create} shop --constraint node.hostname==node-1 --publish 8080:80 --route https://shop.test,port=80,tls=acme site:1"#
    );
    servers.run(CLIENT, &site);
    let first = format!("{}\n", addresses[0]);
    for url in ["https://shop.test/", "http://shop.test:8080/"] {
        let get = format!("curl -fsS --noproxy '*' --cacert /run/root.pem {url}");
        cluster.until(url, || servers.attempt(CLIENT, &get).out == first);
    }
    servers.says(CLIENT, &format!("skep task exec shop {WGET}"), &first);
    let overlay = "skep task exec pulled /bin/busybox wget -q -O - http://shop/";
    servers.says(CLIENT, overlay, &first);

    let closes = "nft 'table ip6 own { chain input { type filter hook input priority 0; tcp dport 8080 drop; }; }'";
    servers.run("node-2", closes);
    cluster.until("the blocked port is a problem", || {
        let status = servers.attempt(CLIENT, "skep status").out;
        status.contains("nft insert rule ip6 own input tcp dport 8080 accept")
    });
}
