//! `node reboot` in a cluster whose DNS records follow its nodes.

use super::{CLIENT, FAKE_REBOOT, bare_servers};
use crate::networks::routes::dns::{PROVIDER, Zone, visits_lost};

/// The proxy outlives the daemon, so the reboot closes its port for a while.
const OUTAGE: &str = r#"nft "table ip off { chain input { type filter hook input priority 0; tcp dport 443 reject; }; }"
    sleep 3; nft delete table ip off; date"#;

#[test]
#[ignore = "slow tier"]
fn a_visitor_by_name_loses_no_request_during_node_reboot() {
    let (servers, _keys) = bare_servers(2);
    let cluster = &servers.0;
    servers.run(CLIENT, "skep swarm bootstrap --managers 1 node-1 node-2");
    servers.run("node-2", &FAKE_REBOOT.replace("date", OUTAGE));
    let zone = Zone::start(cluster, false);
    for name in ["node-1", "node-2"] {
        let address = cluster.lab.address(name).unwrap();
        let label = format!("skep node update --label-add skep.public-address={address} {name}");
        servers.run(CLIENT, &label);
    }
    let site = format!(
        "skep service create --name shop --update-monitor 1ms --constraint node.hostname==node-1 \
         --route https://shop.example.test,port=80 skep/hello; skep {PROVIDER} --dns-records on --dns-ttl 5"
    );
    servers.run("node-1", &site);
    cluster.until("both nodes are listed", || {
        zone.dig("shop.example.test").len() == 2
    });

    let before = servers.daemon("node-2");
    let lost = visits_lost(&zone, "shop", || {
        servers.run(CLIENT, "skep node reboot node-2");
    });
    assert_eq!(lost, "");
    assert_ne!(servers.daemon("node-2"), before);
}
