//! IPv6 egress on nodes that also have IPv4.

use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use skep_harness::cluster::{Cluster, node, pause};
use skep_harness::ipv6::{self, ROUTE_LIFETIME, URL};
use skep_harness::packages;

use crate::SKEP;

const ON: &str = "node-1";

#[test]
#[ignore = "slow tier"]
fn tasks_containers_and_builds_use_the_ipv6_of_a_dual_stack_node() {
    let cluster = Cluster::up(SKEP, 1, 1);
    cluster.skep_ok(ON, "network create front");
    cluster.skep_ok(ON, "network create --internal back");
    let create = |name: &str, options: &str| {
        let line = format!(
            "service create --name {name} --update-monitor 100ms --constraint node.hostname==node-2 {options} skep/hello"
        );
        cluster.skep_ok(ON, &line);
    };
    let get = |name: &str| cluster.skep_output(ON, &format!("task exec {name} /hello get {URL}"));
    create("early", "--network front");
    assert_ne!(get("early").code, 0);

    let addresses = ipv6::advertise(&cluster, 2);
    let [first, second] = [0, 1].map(|index| format!("{}\n", addresses[index]));
    cluster.until("a running task gets IPv6", || get("early").out == second);
    create("published", "--network front --publish 8080:80");
    create("internal", "--network back");
    assert_eq!(get("published").out, second);
    create("vpn", "--network front --cap-add NET_ADMIN");
    for name in ["internal", "vpn"] {
        assert!(get(name).err.contains("failed"), "{name}");
    }

    cluster.skep_ok(ON, "network create -d bridge local");
    cluster.skep_ok(ON, "network create -d bridge --internal closed");
    let run =
        |options| cluster.skep_output(ON, &format!("run --rm {options} skep/hello get {URL}"));
    for network in [
        "--network bridge",
        "--network local",
        "--cap-add NET_ADMIN --sysctl net.ipv6.conf.all.disable_ipv6=0",
    ] {
        assert_eq!(run(network).out, first, "{network}");
    }
    for options in [
        "--network closed",
        "--cap-add NET_ADMIN",
        "--sysctl net.ipv6.conf.all.disable_ipv6=1",
    ] {
        let refused = run(options);
        assert!(refused.err.contains("failed"), "{options}: {refused:?}");
    }
    cluster.skep_ok(ON, "run -d --name moved --network closed skep/hello");
    cluster.skep_ok(ON, "network connect local moved");
    assert_eq!(
        cluster.skep_ok(ON, &format!("exec moved /hello get {URL}")),
        first
    );
    let build =
        format!(r#"printf 'FROM skep/hello\nRUN ["/hello", "get", "{URL}"]' | skep build - 2>&1"#);
    assert!(cluster.shell(ON, &build).contains(first.trim()));

    cluster.lab.kill_daemon("node-2").unwrap();
    cluster.start("node-2");
    pause(Duration::from_secs(ROUTE_LIFETIME));
    for name in (1..=2).map(node) {
        let routes = cluster.shell(&name, "ip -6 route show default");
        assert!(routes.contains("proto ra"), "{name}: {routes}");
    }
    for name in ["early", "published"] {
        assert_eq!(get(name).out, second, "{name}");
    }

    let drops = "nft 'table ip6 own { chain forward { type filter hook forward priority 0; policy drop; }; }'";
    cluster.shell("node-2", drops);
    cluster.until("a later firewall is a problem", || {
        let status = cluster.skep_output(ON, "status").out;
        status.contains("blocks IPv6 egress")
    });
}

#[test]
#[ignore = "slow tier"]
fn a_port_that_only_the_ipv6_rules_close_is_named_with_the_command_that_opens_it() {
    let cluster = Cluster::up(SKEP, 1, 0);
    let address = SocketAddr::from((ipv6::advertise(&cluster, 1)[0], 8080));
    let connects = || {
        let connect = || TcpStream::connect_timeout(&address, Duration::from_secs(2)).is_ok();
        cluster.lab.in_network("outside", connect).unwrap()
    };
    let create = |name: &str, port: u16| {
        let line = format!(
            "service create --name {name} --update-monitor 100ms --publish {port}:80 skep/hello"
        );
        cluster.skep_output(ON, &line).err
    };
    create("web", 8080);
    cluster.until("an IPv6 client connects", connects);

    let rules = "nft 'table ip6 own { chain input { type filter hook input priority 0; policy drop;
        iif lo accept; meta l4proto ipv6-icmp accept; tcp dport 22 accept; }; }'";
    cluster.shell(ON, rules);
    assert!(!connects());
    let open = "nft insert rule ip6 own input tcp dport 8080 accept";
    let is_named = || cluster.skep_output(ON, "status").out.contains(open);
    cluster.until("the port is a problem", is_named);
    cluster.shell(ON, open);
    assert!(connects());
    cluster.until("the problem is gone", || !is_named());

    let warned = create("shop", 8081);
    assert!(warned.contains("8081/tcp (IPv6) of shop"), "{warned}");

    cluster.until("the node reports its address", || {
        let label = &cluster.list(ON, &["node", "ls"])[0]["engine_labels"]["skep.addresses"];
        label.as_str() == Some(&address.ip().to_string())
    });
}

#[test]
#[ignore = "slow tier"]
fn the_rules_of_legacy_iptables_are_named_with_the_commands_that_open_them() {
    let cluster = Cluster::up(SKEP, 1, 0);
    let line = "service create --name web --update-monitor 100ms --publish 8080:80 skep/hello";
    cluster.skep_ok(ON, line);
    let status = || cluster.skep_output(ON, "status").out;

    let rule = "iptables-legacy -w -A INPUT -p tcp --dport 8080 -j REJECT";
    cluster.shell(ON, rule);
    let open = "iptables-legacy -I INPUT -p tcp --dport 8080 -j ACCEPT";
    cluster.until("the port is a problem", || status().contains(open));
    cluster.shell(ON, open);
    cluster.until("the problem is gone", || !status().contains(open));

    let is_blocked = || status().contains("drops forwarded packets");
    cluster.shell(ON, "iptables-legacy -w -P FORWARD DROP");
    cluster.until("forwarding is a problem", is_blocked);
    let open = "iptables-legacy -I FORWARD -i skep+ -j ACCEPT && iptables-legacy -I FORWARD -o skep+ -j ACCEPT";
    let check = cluster.skep_output(ON, "check").out;
    assert!(check.contains(open), "{check}");
    cluster.shell(ON, open);
    cluster.until("forwarding works", || !is_blocked());
}

/// Installs and enables Debian's ufw in the node's own mount namespace.
fn enable_ufw(cluster: &Cluster) {
    let tree = packages::host_tree(&["iptables", "ufw"]);
    let script = format!(
        "test -e /run/lab/lab; cd '{}'
        for path in /etc /usr/sbin /usr/lib /usr/share; do
            layers=$path; for layer in .$path .${{path#/usr}}; do
                case $layers in *$PWD/$layer*) ;; *) [ ! -d $layer ] || layers=$layers:$PWD/$layer;; esac
            done
            mkdir -p /run/ufw-files$path/upper /run/ufw-files$path/work
            mount -t overlay -o lowerdir=$layers,upperdir=/run/ufw-files$path/upper,workdir=/run/ufw-files$path/work overlay $path
        done
        for name in iptables ip6tables; do for suffix in '' -restore -save; do
            ln -sf xtables-nft-multi /usr/sbin/$name$suffix
        done; done
        cp /usr/share/ufw/iptables/*.rules /usr/share/ufw/ufw.conf /etc/ufw/
        sed -i '/^IPT_SYSCTL=/d' /etc/default/ufw
        ufw logging off; ufw --force enable",
        tree.display()
    );
    cluster.shell(ON, &script);
}

#[test]
#[ignore = "slow tier"]
fn containers_behind_ufw_get_ipv6_after_the_fix() {
    let cluster = Cluster::up(SKEP, 1, 0);
    enable_ufw(&cluster);
    let address = format!("{}\n", ipv6::advertise(&cluster, 1)[0]);
    cluster.skep_ok(
        ON,
        "service create --name web --update-monitor 100ms skep/hello",
    );
    let get = || cluster.skep_output(ON, &format!("task exec web /hello get {URL}"));
    let check = || {
        cluster
            .skep_output(ON, "check --data-root /run/lab/store/checked")
            .out
    };
    let refused = get();
    assert!(refused.err.contains("os error"), "not at once: {refused:?}");
    assert!(check().contains("table ip6 filter (ufw)"), "{}", check());

    cluster.skep_ok(ON, "check --fix");
    cluster.until("the task has IPv6", || get().out == address);
    assert!(check().contains("containers can use it"), "{}", check());
}
