//! Machines as providers deliver them: behind a one-to-one NAT, from one image, and with a password for sudo.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use skep_cli::demo::client;
use skep_harness::skip;

use super::{CLIENT, Servers, bare_servers};

const PASSWORD: &str = "it's a s3cret";
const PROMPT: &str = "Password for sudo on";

/// Makes the client the provider's router. Node N has only 172.30.N.2, which nobody else reaches. The router maps
/// 203.0.113.N to it, except for the node itself.
fn put_behind_nat(servers: &Servers, count: usize) {
    let mut rules = String::new();
    for number in 1..=count {
        let (public, private) = (format!("203.0.113.{number}"), format!("172.30.{number}"));
        servers.run(
            &format!("node-{number}"),
            &format!(
                "ip address flush dev eth0; ip address add {private}.2/24 dev eth0; \
                 ip route replace default via {private}.1"
            ),
        );
        servers.run(
            CLIENT,
            &format!("ip address add {private}.1/24 dev eth0; ip address add {public}/32 dev lo"),
        );
        rules += &format!(
            "add rule ip cloud in ip daddr {public} dnat to {private}.2
             add rule ip cloud own ip daddr {public} dnat to {private}.2
             add rule ip cloud out ip saddr {private}.2 snat to {public}
             add rule ip cloud pass ip saddr {private}.2 ip daddr {private}.2 drop\n"
        );
    }
    servers.run(
        CLIENT,
        &format!(
            "cd /proc/sys/net/ipv4; echo 1 >ip_forward; echo 0 | tee conf/all/send_redirects >conf/eth0/send_redirects
             sed -i 's/^node-\\*/203.0.113.*/' /etc/ssh/ssh_known_hosts
             nft 'add table ip cloud
             add chain ip cloud in {{ type nat hook prerouting priority -100; }}
             add chain ip cloud own {{ type nat hook output priority -100; }}
             add chain ip cloud out {{ type nat hook postrouting priority 100; }}
             add chain ip cloud pass {{ type filter hook forward priority 0; }}
             add rule ip cloud pass ct original ip daddr 172.30.0.0/16 drop
             {rules}'"
        ),
    );
}

#[test]
#[ignore = "slow tier"]
fn cloned_machines_behind_one_to_one_nat_become_an_encrypted_cluster() {
    if !skip::has_wireguard() {
        return skip::because("the kernel lacks WireGuard");
    }
    bootstrap_behind_nat(true);
}

#[test]
#[ignore = "slow tier"]
fn cloned_machines_behind_one_to_one_nat_need_consent_to_cleartext_without_wireguard() {
    if skip::has_wireguard() {
        return skip::because("the kernel has WireGuard");
    }
    bootstrap_behind_nat(false);
}

fn bootstrap_behind_nat(encrypts: bool) {
    let (servers, _keys) = bare_servers(3);
    put_behind_nat(&servers, 3);
    for name in ["node-1", "node-2"] {
        servers.run(
            name,
            "rm -f /etc/machine-id; echo 0123456789abcdef0123456789abcdef >/etc/machine-id",
        );
    }
    let bootstrap = "skep swarm bootstrap --managers 2 203.0.113.1 203.0.113.2";
    servers.fails(CLIENT, bootstrap, "seems to be behind a NAT");
    let mut bootstrap = format!("{bootstrap} --advertise-addr ssh");
    if !encrypts {
        let reason = "its kernel lacks WireGuard; install the module wireguard, or allow cleartext";
        servers.fails(CLIENT, &bootstrap, reason);
        servers.assert_bare("node-1");
        bootstrap += " --encrypt=false";
    }

    let text = servers.run(CLIENT, &bootstrap);
    for expected in [
        "ready, as a manager at 203.0.113.2",
        "203.0.113.2: warning: it has the same machine ID as 203.0.113.1",
    ] {
        assert!(text.contains(expected), "{text}");
    }
    assert_eq!(
        text.contains("turning on the encryption"),
        encrypts,
        "{text}"
    );
    servers.run("node-3", "echo node-2 >/proc/sys/kernel/hostname");
    servers.says(
        CLIENT,
        "skep node add --advertise-addr ssh 203.0.113.3",
        "a node of the cluster has the host name node-2 too",
    );

    servers.run(
        CLIENT,
        "skep service create --name web --mode global -p 8080:80 --update-monitor 1ms skep/hello; skep network doctor",
    );
    for number in 1..=3 {
        let port = SocketAddr::from(([203, 0, 113, number], 8080));
        let ask = || Vec::from_iter((0..40).map(|_| client::get(port).unwrap()));
        let bodies = servers.0.lab.in_network(CLIENT, ask).unwrap();
        let lines = bodies.iter().flat_map(|body| body.lines());
        let hosts = BTreeSet::from_iter(lines.filter(|line| line.starts_with("hostname: ")));
        assert_eq!(hosts.len(), 3, "{port}: {hosts:?}");
    }
    let status = servers.attempt(CLIENT, "skep status").out;
    assert_eq!(
        status.contains("encrypted between nodes"),
        encrypts,
        "{status}"
    );
    // Cleartext that the user has asked for is no problem.
    assert!(!status.contains("traffic-unencrypted"), "{status}");
    if !encrypts {
        let reason = "node-1: its kernel lacks WireGuard";
        servers.fails(CLIENT, "skep swarm update --encrypt", reason);
    }
}

/// Runs a command in a terminal, and enters one of `passwords` at each prompt. Returns what the terminal showed.
fn in_terminal(servers: &Servers, command: &str, passwords: &[&str]) -> String {
    let entries = String::from_iter(passwords.iter().zip(1..).map(|(password, count)| {
        format!(
            "until [ $(grep -c '{PROMPT}' screen) = {count} ] || [ -e done ]; do sleep 0.1; done; echo \"{password}\"; "
        )
    }));
    let script = format!(
        "rm -f done; : >screen; ({entries} until [ -e done ]; do sleep 0.1; done) | \
         (SHELL=/bin/sh timeout 200 script -qfec '{command}' screen || echo failed; touch done)"
    );
    let screen = servers.run(CLIENT, &script);
    assert_eq!(screen.matches(PROMPT).count(), passwords.len(), "{screen}");
    assert!(!screen.contains("s3cret"), "{screen}");
    screen
}

#[test]
#[ignore = "slow tier"]
fn sudo_asks_for_its_password_once() {
    let (servers, _keys) = bare_servers(2);
    let nodes = ["node-1", "node-2"];
    for name in nodes {
        servers.run(
            name,
            &format!(
                "echo \"admin:$(openssl passwd -6 \"{PASSWORD}\"):1::::::\" >/etc/shadow; \
                 sed -i 's/^admin:\\*/admin:x/' /etc/passwd; sed -i 's/NOPASSWD: //' /etc/sudoers; \
                 echo auth required pam_unix.so nodelay >/etc/pam.d/sudo"
            ),
        );
    }
    let bootstrap = "skep swarm bootstrap node-1 node-2";
    servers.fails(CLIENT, bootstrap, "run the command in a terminal");

    let screen = in_terminal(&servers, "skep swarm bootstrap node-1", &["a", "b", "c"]);
    assert!(screen.contains("cannot become root with sudo"), "{screen}");
    servers.assert_bare("node-1");

    let screen = in_terminal(&servers, bootstrap, &["wrong", PASSWORD]);
    assert!(screen.contains("The cluster is ready"), "{screen}");
    for name in nodes.into_iter().chain([CLIENT]) {
        let places = "/var/log /var/lib/skep /etc/skep /tmp/config /run/lab/store/daemon.log";
        let found = servers.run(name, &format!("grep -rls s3cret {places} || true"));
        assert_eq!(found, "", "{name}");
    }
    // Every command line that ran as root is in that log.
    servers.run("node-2", "grep 'provision install' /var/log/sudo");

    servers.fails(CLIENT, "skep node ls", "usermod -aG skep");
    let piped = "echo data | skep config create piped - && echo created";
    let screen = in_terminal(&servers, piped, &[PASSWORD]);
    assert!(screen.contains("\ncreated"), "{screen}");
    servers.says("node-1", "skep config inspect --pretty piped", "data");
}
