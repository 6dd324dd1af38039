//! The cluster setting that encrypts all traffic, turned on and off under load.
//!
//! The only task runs on node 3. Node 2 accepts the requests from outside, and has a standalone container on the overlay.

use std::net::Ipv4Addr;

use super::{Lab, PLAIN};

/// What the requests through a route, a published port and the overlay carry.
const MARKERS: [&str; 3] = ["routed-payload", "published-payload", "overlay-payload"];
const ENTRY: &str = "192.168.200.2";
/// Drops the WireGuard packets that a node receives.
const BLOCK: &str = "nft 'table ip block { chain in { type filter hook input priority 0; udp dport 4797-4798 drop; }; }'";

#[test]
fn all_traffic_is_encrypted_without_a_restart_or_a_lost_request() {
    let _turn = crate::take_turn();
    let lab = Lab::start();
    let server = deploy(&lab);
    let process = || {
        lab.run(
            1,
            "skep service ps --format '{{.ID}} {{.CurrentState}}' web | cut -d ' ' -f 1,2",
        )
    };
    let before = process();
    assert_eq!(readable_payloads(&lab, server), MARKERS);

    under_load(&lab, server, || {
        a_blocked_port_only_delays_the_change(&lab);
        lab.run(1, "skep swarm update --encrypt");
    });
    lab.run(1, "skep status | grep 'Traffic: *encrypted'");
    assert_eq!(readable_payloads(&lab, server), [""; 0]);
    for node in [2, 3] {
        lab.run(
            node,
            "task ip link | grep 'mtu 1390' && ! task ip link | grep 'mtu 1450'",
        );
    }
    lab.run(
        3,
        "tunnel unshare --mount sh -c 'mount -t sysfs sysfs /sys && grep -x 50000 /sys/class/net/wg0/gro_flush_timeout'",
    );
    cleartext_is_dropped(&lab);
    lab.until(
        1,
        "[ $(skep network doctor | grep -c 'encrypted overlay packets of 1390 bytes arrive from 2 of 2') = 3 ]",
    );

    under_load(&lab, server, || {
        lab.run(1, "skep swarm update --encrypt=false");
    });
    assert_eq!(readable_payloads(&lab, server), MARKERS);
    lab.until(
        3,
        "! ls /run/skep/netns/wireguard && task ip link | grep 'mtu 1450'",
    );
    assert_eq!(process(), before);
}

/// Returns the address of the task on the overlay.
fn deploy(lab: &Lab) -> Ipv4Addr {
    lab.run(1, "skep swarm update --heartbeat-period 2s --down-after 1h");
    lab.run(
        1,
        "skep network create --subnet 10.50.0.0/24 --attachable plain",
    );
    lab.run(
        1,
        "skep service create -d --name web --network plain --publish 8080:80 --route http://web.test,port=80 \
         --constraint node.hostname==node-3 skep/hello",
    );
    lab.until(
        1,
        "skep service ps web --format '{{.CurrentState}}' | grep ^Running",
    );
    lab.run(2, "skep run -d --name alone --network plain skep/hello");
    for request in outside_requests() {
        lab.0.until("the task responds", &outside(&request));
    }
    lab.address(&PLAIN, 3)
}

fn outside(command: &str) -> String {
    format!("skep lab exec outside -- sh -c '{command}'")
}

fn outside_requests() -> [String; 2] {
    let get = "timeout 30 wget -t 1 -qO-";
    [
        format!("{get} --header Host:web.test http://{ENTRY}/{}", MARKERS[0]),
        format!("{get} http://{ENTRY}:8080/{}", MARKERS[1]),
    ]
}

/// Sends one request of each kind, and returns the markers that can be read on the link of node 3.
fn readable_payloads(lab: &Lab, server: Ipv4Addr) -> Vec<&'static str> {
    lab.run(3, "capture env eth0");
    let [routed, published] = outside_requests().map(|request| lab.0.run(&outside(&request)));
    assert!(routed.contains(MARKERS[0]), "{routed}");
    assert!(published.contains("client: 192.168.200.254"), "{published}");
    let get = format!(
        "task timeout 30 wget -t 1 -qO- http://{server}/{0} | grep {0}",
        MARKERS[2]
    );
    lab.run(2, &get);

    // What is sent last shows that the capture has everything before it.
    lab.run(2, "echo end-of-capture >/dev/udp/192.168.200.3/9");
    lab.0.until(
        "the capture is complete",
        "grep -qaF end-of-capture /root/capture",
    );
    lab.run(3, "kill $(cat /root/capture.pid)");
    let found = lab
        .0
        .run("grep -aoE '[a-z]+-payload' /root/capture | sort -u");
    let readable = MARKERS.into_iter().filter(|marker| found.contains(marker));
    readable.collect()
}

/// Runs `change` while requests, pings and one connection with full-sized packets cross from node 2 to node 3.
fn under_load(lab: &Lab, server: Ipv4Addr, change: impl FnOnce()) {
    let [routed, published] = outside_requests();
    let requests = format!("{routed} >/dev/null && {published} >/dev/null");
    let script = format!(
        "repeat() {{ until [ -e /root/stop ]; do if eval \"$1\"; then echo ok; else echo lost; fi; sleep 1; done; }}
         case $1 in
         requests) repeat '{requests}';;
         pings) repeat 'ping -c 1 -W 30 {server} >/dev/null';;
         stream) exec 3<>/dev/tcp/{server}/99; repeat 'head -c 8000 /dev/zero >&3';;
         esac >/root/load.$1 2>&1; touch /root/done.$1"
    );
    lab.0.run(&format!(
        "rm -f /root/stop /root/load.* /root/done.*; cat >/root/load <<'END'\n{script}\nEND"
    ));
    let background = "</dev/null >/dev/null 2>&1 &";
    lab.run(
        3,
        &format!(
            "task setsid sh -c 'sleep infinity | busybox nc -l -p 99 >/root/received' {background}"
        ),
    );
    lab.until(3, "task ss -Hltn | grep :99");
    lab.0.run(&outside(&format!(
        "setsid bash /root/load requests {background}"
    )));
    for kind in ["pings", "stream"] {
        lab.run(
            2,
            &format!("task setsid bash /root/load {kind} {background}"),
        );
    }
    lab.0.until(
        "all loads run",
        "[ $(grep -l ok /root/load.* | wc -l) = 3 ]",
    );

    change();

    lab.0.run("touch /root/stop");
    lab.0
        .until("all loads have ended", "[ $(ls /root/done.* | wc -l) = 3 ]");
    println!(
        "{}",
        lab.0
            .run("grep -c ok /root/load.* && ! grep -vx ok /root/load.*")
    );
    lab.0.until(
        "the whole stream has arrived",
        "[ $(wc -c </root/received) = $((8000 * $(wc -l </root/load.stream))) ]",
    );
}

fn a_blocked_port_only_delays_the_change(lab: &Lab) {
    lab.run(3, BLOCK);
    let refused = lab.run(1, "! skep swarm update --encrypt");
    let reason = "node-3: it has no WireGuard handshake with node-";
    assert!(refused.contains(reason), "{refused}");
    lab.run(
        1,
        "skep status | grep encryption-pending && ! skep status | grep Traffic:",
    );
    lab.run(3, "nft delete table ip block");
}

/// The forged packet comes from another node, so no filter by address stops it.
fn cleartext_is_dropped(lab: &Lab) {
    lab.run(3, "capture task any");
    let packet = lab.forged(&PLAIN, 3);
    let send = "for port in 4789 789; do cat /root/packet >/dev/udp/192.168.200.3/$port; done";
    lab.run(2, &format!("printf '{packet}' >/root/packet && {send}"));

    lab.run(
        2,
        &format!(
            "task bash -c 'echo end-of-capture >/dev/udp/{}/9'",
            lab.address(&PLAIN, 3)
        ),
    );
    lab.0.until(
        "the capture is complete",
        "grep -qaF end-of-capture /root/capture",
    );
    lab.run(
        3,
        "kill $(cat /root/capture.pid) && ! ss -Huln | grep ':4789 '",
    );
    lab.0
        .run(&format!("! grep -qaF '{}' /root/capture", PLAIN.marker));
}
