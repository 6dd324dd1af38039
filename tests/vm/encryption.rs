//! Encrypted networks, in a lab of three nodes on one emulated machine, whose kernel has WireGuard.
//!
//! Every node has a task on the networks `plain` and `secret`. The plain one shows that each check can see cleartext.

mod all_traffic;

use std::cell::OnceCell;
use std::net::Ipv4Addr;

use skep_netd::names::Mac;

use crate::machine::Machine;
use crate::{disk, package};

/// Shell functions for the commands in a node. `task` and `tunnel` run a command in those network namespaces.
const FUNCTIONS: &str = r#"task() { nsenter --net="$(echo /run/skep/netns/task-*)" "$@"; }
tunnel() { nsenter --net=/run/skep/netns/wireguard "$@"; }
capture() {
    rm -f /root/capture /root/capture.log
    $1 setsid sh -c 'echo $$ >/root/capture.pid; exec tcpdump -Z root -i $0 --immediate-mode -U -w /root/capture' $2 \
        </dev/null >/root/capture.log 2>&1 &
    until grep -qs listening /root/capture.log; do sleep 0.2; done
}"#;

/// A network, with the prefix of its subnet and 16 bytes that mark its packets.
struct Network {
    name: &'static str,
    prefix: &'static str,
    marker: &'static str,
}

const PLAIN: Network = Network {
    name: "plain",
    prefix: "10.50.0.",
    marker: "plain-net-marker",
};
const SECRET: Network = Network {
    name: "secret",
    prefix: "10.60.0.",
    marker: "secret-net-mark!",
};

/// The machine, and the address list of the task on each node.
struct Lab(Machine, [OnceCell<String>; 3]);

#[test]
fn an_encrypted_network_never_uses_cleartext() {
    let _turn = crate::take_turn();
    let lab = Lab::start();
    deploy(&lab);
    only_the_plain_network_is_readable(&lab);
    without_daemon_and_firewall_cleartext_is_dropped(&lab);
    a_deleted_device_is_repaired(&lab);
    a_rotation_waits_for_a_stopped_daemon_and_loses_nothing(&lab);
    the_doctor_finds_a_blocked_port(&lab);
    a_removed_node_is_locked_out(&lab);
    lab.run(1, "skep service rm web");
    lab.until(
        2,
        "! ss -Huln | grep -E ':479[78] ' && ! ls /run/skep/netns/wireguard",
    );
}

fn deploy(lab: &Lab) {
    // A node whose daemon is stopped keeps its task.
    lab.run(1, "skep swarm update --heartbeat-period 5s --down-after 1h");
    lab.run(1, "skep network create --subnet 10.50.0.0/24 plain");
    let created = lab.run(
        1,
        "skep network create --subnet 10.60.0.0/24 --opt encrypted --attachable secret",
    );
    assert!(!created.contains("WireGuard"), "{created}");
    lab.run(1, "! ss -Huln | grep -E ':479[78] '");
    standalone_containers_get_their_own_tunnel(lab);
    lab.run(1, "skep service create -d --name web --mode global --network plain --network secret skep/hello");
    lab.until(
        1,
        "[ $(skep service ps web --format '{{.CurrentState}}' | grep -c ^Running) = 3 ]",
    );
    lab.run(
        1,
        "skep network inspect -f '{{json .Options}}' secret | grep encrypted",
    );
    for (from, to) in [(1, 2), (1, 3), (2, 3)] {
        lab.until(from, &lab.ping(&SECRET, to));
    }
}

/// Neither node has a task on the network, or a key.
fn standalone_containers_get_their_own_tunnel(lab: &Lab) {
    for node in [2, 3] {
        lab.run(
            node,
            &format!("skep run -d --name alone --network secret --ip 10.60.0.20{node} skep/hello"),
        );
    }
    lab.until(2, "task ping -c 1 -W 10 -M do -s 1362 10.60.0.203");
    lab.run(2, "tunnel wg show wg0 latest-handshakes | grep -vw 0");
    for node in [2, 3] {
        lab.run(node, "skep rm -f alone");
        lab.until(node, "! ls /run/skep/netns/wireguard");
    }
    println!("standalone containers reach each other through WireGuard");
}

fn only_the_plain_network_is_readable(lab: &Lab) {
    lab.run(3, "capture env eth0 && task ip link | grep 'mtu 1390'");
    lab.run(2, &lab.ping(&SECRET, 3));
    lab.run(2, &lab.ping(&PLAIN, 3));
    lab.assert_only_plain_was_captured(3);
    let count = |filter: &str| {
        lab.0.run(&format!(
            "tcpdump -nr /root/capture '{filter}' 2>/dev/null | wc -l"
        ))
    };
    assert_ne!(
        count("udp port 4797 and ip[2:2] = 1500").trim(),
        "0",
        "full packets fill the underlay"
    );
    assert_eq!(
        count("ip[6:2] & 0x3fff != 0").trim(),
        "0",
        "and are not fragmented"
    );
}

/// Nothing repairs node 3 here, so this is the state that it has for a moment after each such change.
fn without_daemon_and_firewall_cleartext_is_dropped(lab: &Lab) {
    lab.0.run("skep lab kill --daemon node-3");
    lab.run(3, "nft flush ruleset");
    lab.run(2, &lab.ping(&SECRET, 3));
    lab.run(3, "capture task any");
    for network in [&SECRET, &PLAIN] {
        let packet = lab.forged(network, 3);
        // The usual VXLAN port, and the one that is used inside WireGuard.
        let send = "for port in 4789 789; do cat /root/packet >/dev/udp/192.168.200.3/$port; done";
        lab.run(2, &format!("printf '{packet}' >/root/packet && {send}"));
    }
    lab.assert_only_plain_was_captured(3);
    lab.run(3, "tunnel ip link delete wg0 && capture env eth0");
    lab.run(3, &format!("! {}", lab.ping(&SECRET, 2)));
    lab.run(3, &lab.ping(&PLAIN, 2));
    lab.assert_only_plain_was_captured(3);
    lab.0.run("skep lab start node-3");
    lab.until(3, &lab.ping(&SECRET, 2));
}

fn a_deleted_device_is_repaired(lab: &Lab) {
    let key = lab.run(2, "tunnel wg show wg0 public-key");
    for damage in [
        "tunnel ip link delete wg0",
        "for peer in $(tunnel wg show wg0 peers); do tunnel wg set wg0 peer $peer remove; done",
    ] {
        lab.run(2, damage);
        lab.until(2, &lab.ping(&SECRET, 3));
    }
    assert_eq!(lab.run(2, "tunnel wg show wg0 public-key"), key);
    lab.0
        .run("skep lab logs node-2 | grep 'repaired the network.*create wg0'");
}

fn a_rotation_waits_for_a_stopped_daemon_and_loses_nothing(lab: &Lab) {
    const EXPIRE: &str = r#"sed -i 's/"created":[0-9]*/"created":1/' /run/skep/net/wireguard.keys"#;
    let old = [2, 3].map(|node| lab.run(node, "tunnel wg show wg0 public-key"));
    let ping = format!(
        "echo $$ >/root/ping.pid; exec ping -i 0.1 {}",
        lab.address(&SECRET, 3)
    );
    lab.run(
        2,
        &format!("task setsid sh -c '{ping}' </dev/null >/root/ping 2>&1 &"),
    );
    for node in [2, 3] {
        lab.0.run(&format!("skep lab kill --daemon node-{node}"));
        lab.run(node, EXPIRE);
    }
    lab.0.run("skep lab start node-2");
    lab.until(
        2,
        "[ $(tunnel wg show wg1 latest-handshakes | grep -cvw 0) = 1 ]",
    );
    lab.run(2, "tunnel ip route | grep 'default dev wg0'");
    lab.0.run("skep lab start node-3");
    for node in [2, 3] {
        lab.until(node, "[ \"$(tunnel wg show interfaces)\" = wg1 ] && [ $(tunnel wg show wg1 peers | wc -l) = 2 ]");
    }
    for key in old {
        lab.until(
            1,
            &format!("! tunnel wg show wg0 peers | grep -F '{}'", key.trim()),
        );
    }
    lab.run(
        2,
        &format!(
            "{} && kill -INT $(cat /root/ping.pid)",
            lab.ping(&SECRET, 1)
        ),
    );
    lab.0.until("ping has ended", "grep transmitted /root/ping");
    let replies = lab
        .0
        .run("sed -n 's/.*bytes from.*icmp_seq=\\([0-9]*\\).*/\\1/p' /root/ping | sort -nu");
    let replies: Vec<usize> = replies
        .split_whitespace()
        .map(|it| it.parse().unwrap())
        .collect();
    let summary = lab.0.run("grep transmitted /root/ping");
    println!("{summary}");
    let sent: usize = summary.split(' ').next().unwrap().parse().unwrap();
    assert_eq!(
        replies.last(),
        Some(&replies.len()),
        "a reply is missing: {summary}"
    );
    // The last requests may have been on their way.
    assert!(sent - replies.len() < 10, "{summary}");
}

fn the_doctor_finds_a_blocked_port(lab: &Lab) {
    lab.until(1, "skep network doctor");
    let chain = "chain in { type filter hook input priority 0; udp dport 4797-4798 drop; }";
    lab.run(
        3,
        &format!("echo 'table ip block {{ {chain}; }}' | nft -f -"),
    );
    lab.until(
        1,
        "skep network doctor | grep 'node-3 .*failed .*4798/udp is blocked.*node-2'",
    );
    lab.run(3, "nft delete table ip block");
}

/// The node keeps its devices and keys, because its daemon is stopped.
fn a_removed_node_is_locked_out(lab: &Lab) {
    let (to_second, to_third) = (lab.ping(&SECRET, 2), lab.ping(&SECRET, 3));
    lab.0.run("skep lab kill --daemon node-3");
    lab.until(3, &to_second);
    lab.run(1, "skep node rm --force node-3");
    lab.until(2, "[ $(tunnel wg show wg1 peers | wc -l) = 1 ]");
    lab.run(2, &format!("! {to_third}"));
    lab.run(2, "capture task any");
    lab.run(3, &format!("! {to_second}"));
    lab.run(1, &lab.ping(&PLAIN, 2));
    lab.assert_only_plain_was_captured(2);
}

fn in_node(node: u8, command: &str) -> String {
    let quoted = command.replace('\'', r"'\''");
    format!("skep lab exec node-{node} -- bash -c '. /root/functions; {quoted}'")
}

impl Lab {
    fn start() -> Self {
        let mut machine = Machine::new(1, &disk::debian(), &package::binary());
        machine.memory = 2048;
        machine.power_on();
        machine.run("tar -xf /dev/vdb -C /usr/bin");
        machine.run(&format!("cat >/root/functions <<'END'\n{FUNCTIONS}\nEND"));
        machine.run("skep lab up --managers 1 --workers 2");
        Self(machine, Default::default())
    }

    fn run(&self, node: u8, command: &str) -> String {
        self.0.run(&in_node(node, command))
    }

    fn until(&self, node: u8, command: &str) {
        self.0.until(command, &in_node(node, command));
    }

    fn address(&self, network: &Network, node: u8) -> Ipv4Addr {
        let read = || self.run(node, "task ip -brief -4 address");
        let addresses = self.1[usize::from(node) - 1].get_or_init(read);
        let found = addresses
            .split([' ', '/'])
            .find(|word| word.starts_with(network.prefix));
        found.unwrap().parse().unwrap()
    }

    /// Returns a command that sends a marked packet of 1390 bytes to a node's task, and fails without a reply.
    fn ping(&self, network: &Network, to: u8) -> String {
        let pattern: Vec<String> = network
            .marker
            .bytes()
            .map(|byte| format!("{byte:02x}"))
            .collect();
        format!(
            "task ping -c 1 -W 10 -M do -s 1362 -p {} {}",
            pattern.concat(),
            self.address(network, to)
        )
    }

    /// Returns a VXLAN packet with a marked frame for a node's task, as a format of `printf`.
    fn forged(&self, network: &Network, to: u8) -> String {
        let vni = self.run(
            1,
            &format!(
                "skep network inspect -f '{{{{json .Options}}}}' {}",
                network.name
            ),
        );
        let vni: u32 = vni.split('"').find_map(|word| word.parse().ok()).unwrap();
        let mac = Mac::of_address(self.address(network, to)).0;
        let header = [[8, 0, 0, 0], (vni << 8).to_be_bytes()].concat();
        let frame = [
            &mac[..],
            &[2, 0, 0, 0, 0, 1],
            &[8, 0],
            network.marker.repeat(4).as_bytes(),
        ]
        .concat();
        let bytes: Vec<String> = header
            .iter()
            .chain(&frame)
            .map(|byte| format!("\\x{byte:02x}"))
            .collect();
        bytes.concat()
    }

    /// Ends a node's capture once it has the plain marker, which is sent last.
    fn assert_only_plain_was_captured(&self, node: u8) {
        self.0.until(
            "the plain marker is captured",
            &format!("grep -qaF '{}' /root/capture", PLAIN.marker),
        );
        self.run(node, "kill $(cat /root/capture.pid)");
        self.0
            .run(&format!("! grep -qaF '{}' /root/capture", SECRET.marker));
    }
}
