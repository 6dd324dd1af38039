//! Three servers with only public addresses: their traffic is encrypted, one is replaced, and all reboot.

use super::{SETTINGS, Site, TIMEOUTS};
use crate::machine::Machine;
use crate::reboots::{PORT, request, start_load, stop_load};
use crate::{MACHINES, disk, package};

/// What the requests through a route, a published port and the overlay carry.
const MARKERS: [&str; 3] = ["routed-payload", "published-payload", "overlay-payload"];
/// Ends a capture. It is sent to a port that nothing encrypts.
const END: &str = "end-of-capture";
/// With three backends, this many requests all stay on their node once in three billion times.
const REQUESTS: usize = 20;

#[test]
fn rented_servers_encrypt_their_traffic_and_outlive_their_first_manager() {
    let _turn = crate::take_turn();
    let (base, archive) = (disk::debian(), package::binary());
    let machine = |number| {
        Machine::new(number, &base, &archive)
            .with_public_address()
            .with_slow_clock()
    };
    let mut site = Site::of(&machine);
    for server in &site.servers {
        server.run(SETTINGS);
    }

    let output = site
        .client
        .run(&format!("skep swarm bootstrap {}", site.hosts()));
    assert_eq!(output.matches("ready, as a manager").count(), MACHINES);
    site.client.run(TIMEOUTS);
    deploy(&site);
    assert_eq!(readable_payloads(&site), [""; 0]);

    site.client.run("skep swarm update --encrypt=false");
    assert_eq!(readable_payloads(&site), MARKERS);
    site.client.run("skep swarm update --encrypt");

    replace_first_manager(&mut site, machine(1));
    reboot_all(&site);
    assert_eq!(readable_payloads(&site), [""; 0]);
    site.client.run("skep status | grep 'Traffic: *encrypted'");

    join_by_hand(&site);
    assert_eq!(readable_payloads(&site), [""; 0]);
}

/// Makes a new cluster of the servers with plain `swarm init` and `swarm join`.
fn join_by_hand(site: &Site) {
    for server in &site.servers {
        server.run("skep swarm leave --force");
    }
    let first = &site.servers[0];
    let manager = first.address();
    first.run(&format!("skep swarm init --advertise-addr {manager}"));
    first.run(TIMEOUTS);
    let token = first.run("skep swarm join-token -q worker");
    for server in &site.servers[1..] {
        server.run(&format!(
            "skep swarm join --token {} {manager}",
            token.trim()
        ));
    }

    first.run(&deployment());
    for server in &site.servers {
        site.client.until("the port responds", &request(server));
        site.client.until("the route responds", &routed(server, ""));
    }
}

fn deployment() -> String {
    format!(
        "skep network create inner && skep service create --name web --mode global --network inner \
         --publish {PORT}:80 --route http://web.test,port=80 skep/hello"
    )
}

fn deploy(site: &Site) {
    site.client.run(&deployment());
    all_serve(site);
}

fn routed(to: &Machine, path: &str) -> String {
    let address = to.address();
    format!("timeout 20 wget -t 1 -qO- --header Host:web.test http://{address}/{path}")
}

fn all_serve(site: &Site) {
    let running = "skep service ps web --format '{{.CurrentState}}' --filter desired-state=running | grep -c ^Running";
    site.client
        .until("all tasks run", &format!("[ $({running}) = {MACHINES} ]"));
    for server in &site.servers {
        site.client.until("the port responds", &request(server));
        site.client.until("the route responds", &routed(server, ""));
    }
}

/// Sends requests of each kind through every server, and returns the markers that can be read on the links between them.
fn readable_payloads(site: &Site) -> Vec<&'static str> {
    let client = site.client.address();
    for server in &site.servers {
        // What the client itself sends and receives is not between nodes.
        server.run(&format!(
            "rm -f /root/capture; device=$(ip -brief address | grep -F ' {}/' | cut -d ' ' -f 1); \
             systemd-run --collect --unit capture tcpdump -Z root -i $device --immediate-mode -U -w /root/capture \
             not host {client}",
            server.address()
        ));
        server.until("the capture runs", "test -s /root/capture");
    }

    let repeated =
        |command: &str| format!("(for _ in $(seq {REQUESTS}); do {command} || exit 1; done)");
    for server in &site.servers {
        let [through_route, published, overlay] = MARKERS;
        let address = server.address();
        site.client.run(&repeated(&format!(
            "{} | grep -q {through_route}",
            routed(server, through_route)
        )));
        site.client.run(&repeated(&format!(
            "timeout 20 wget -t 1 -qO- http://{address}:{PORT}/{published} | grep -qx 'client: {client}'"
        )));
        server.run(&repeated(&format!(
            "skep exec $(skep ps -q) /hello get http://web/{overlay} | grep -q {overlay}"
        )));
    }

    let mut found = String::new();
    for (server, next) in site.servers.iter().zip(site.servers.iter().cycle().skip(1)) {
        next.run(&format!(
            "bash -c 'echo {END} >/dev/udp/{}/9'",
            server.address()
        ));
        server.until(
            "the capture is complete",
            &format!("grep -qaF {END} /root/capture"),
        );
        found += &server
            .run("systemctl stop capture && grep -aoE '[a-z]+-payload' /root/capture | sort -u");
    }
    let readable = MARKERS.into_iter().filter(|marker| found.contains(marker));
    readable.collect()
}

/// The machine is switched off and loses its disk. The context, which points to it, then adds a fresh one at its address.
fn replace_first_manager(site: &mut Site, fresh: Machine) {
    let old = site.client.run("skep node ls -q --filter name=node-1");
    start_load(&site.client, &Vec::from_iter(&site.servers[1..]));
    site.servers[0].power_off();
    site.servers[0] = fresh;

    let first = &site.servers[0];
    first.power_on();
    site.admit(first);
    first.run(SETTINGS);
    // The slow clocks of the others are behind the real time, with which it has started.
    first.run(&format!("date -s @{}", site.client.run("date +%s").trim()));
    site.client.until(
        "the context uses another manager",
        "skep node ls | grep 'node-1 .*Down.*Unreachable'",
    );
    let add = format!("skep node add --role manager admin@{}", first.address());
    let added = site.client.run(&add);
    assert!(added.contains("demoted the former manager"), "{added}");
    site.client.run(&format!("skep node rm {}", old.trim()));

    all_serve(site);
    stop_load(&site.client);
    let managers = site
        .client
        .run("skep node ls | grep -c 'Leader\\|Reachable'");
    assert_eq!(managers.trim(), MACHINES.to_string());
}

/// Makes a server send requests to its own published port, except during its own reboot: the unit stops before skep does,
/// and starts to count once the server has its task again.
fn start_own_load(server: &Machine) {
    let request = request(server);
    server.run(&format!(
        "cat >/root/load.sh <<'END'
until [ -n \"$(skep ps -q)\" ] && {request}; do sleep 1; done
while true; do if {request}; then echo ok; else echo lost; date; fi; sleep 1; done >>/root/load 2>&1
END
cat >/etc/systemd/system/own-load.service <<'END'
[Unit]
After=skep.service
[Service]
ExecStart=/bin/sh /root/load.sh
KillMode=mixed
[Install]
WantedBy=multi-user.target
END
systemctl enable --now own-load"
    ));
    server.until("requests are sent", "grep -q ok /root/load");
}

fn reboot_all(site: &Site) {
    let boot_id = |server: &Machine| server.run("cat /proc/sys/kernel/random/boot_id");
    let before = Vec::from_iter(site.servers.iter().map(boot_id));
    site.servers.iter().for_each(start_own_load);

    // Three emulated reboots may take longer than one command may be silent.
    site.client.run(
        "systemd-run --unit reboot-all --remain-after-exit --setenv HOME=/root skep node reboot --all",
    );
    let state = "systemctl show -P SubState reboot-all";
    for count in 1..=MACHINES {
        let done = "journalctl -u reboot-all -o cat | grep -cx 'node-[0-9]'";
        // Without a pause, these queries would take a core from the servers.
        let reached = format!("sleep 3; [ $({done}) -ge {count} ] || [ $({state}) = failed ]");
        site.client.until("the next node is back", &reached);
    }
    site.client.until(
        "the command has ended",
        &format!("[ $({state}) != running ]"),
    );
    site.client.run(&format!(
        "journalctl -u reboot-all -o cat; [ $({state}) = exited ]"
    ));

    for (server, before) in site.servers.iter().zip(before) {
        assert_ne!(boot_id(server), before);
        server.run("systemctl disable --now own-load && ! grep -vx ok /root/load");
    }
    all_serve(site);
}
