//! `node reboot` of a node whose volume has a standby copy.

use super::{CLIENT, FAKE_REBOOT, bare_servers};

#[test]
#[ignore = "slow tier"]
fn node_reboot_switches_a_service_to_its_standby_copy() {
    let (servers, _keys) = bare_servers(2);
    let cluster = &servers.0;
    servers.run(CLIENT, "skep swarm bootstrap --managers 1 node-1 node-2");
    servers.run("node-2", FAKE_REBOOT);
    servers.run(
        "node-1",
        "skep node update --availability pause node-1
         skep service create --name db --update-monitor 1ms --mount source=rows,target=/rows --standby on skep/hello
         skep node update --availability active node-1",
    );
    let has_standby_on = |node: &str| {
        let copies = cluster.list("node-1", &["volume", "ls", "--cluster"]);
        let mut copies = copies.iter();
        copies.any(|copy| copy["node"] == node && copy["captured"].is_string())
    };
    cluster.until("node-1 has a standby copy", || has_standby_on("node-1"));

    let file = "$(skep volume inspect --format '{{.Mountpoint}}' rows)/last";
    let before = servers.daemon("node-2");
    servers.run("node-2", &format!("echo row >{file}"));
    servers.run(CLIENT, "skep node reboot node-2");
    assert_ne!(servers.daemon("node-2"), before);

    assert_eq!(cluster.running("node-1", "db")[0]["node"], "node-1");
    assert_eq!(servers.run("node-1", &format!("cat {file}")), "row\n");
    cluster.until("the direction has reversed", || has_standby_on("node-2"));
}
