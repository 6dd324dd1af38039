//! Installs, joins, upgrades and uninstalls machines that have only sshd, sudo and systemd.

mod ipv6_only;
mod providers;
mod records;
mod standby;
mod tutorial;

use std::collections::BTreeSet;
use std::net::SocketAddr;

use skep_harness::cluster::{Cluster, CommandOutput, node};
use skep_harness::load::Stop;
use skep_harness::packages;
use tempfile::TempDir;

use crate::SKEP;

/// The administrator's machine.
const CLIENT: &str = "outside";
const BOOTSTRAP: &str = "skep swarm bootstrap node-1 root@node-2 ssh://admin@node-3:22";
const DROP_IN: &str = "/run/units/skep.service.d/fail.conf";
/// Prints what skep adds to the kernel's state.
const KERNEL_STATE: &str = "ls /sys/class/net; ip rule; nft list tables; cat /proc/sys/net/ipv4/ip_forward /proc/mounts; \
                            find /sys/fs/cgroup/ /run -maxdepth 2 -name skep -o -name docker.sock";

struct Servers(Cluster);

impl Servers {
    fn attempt(&self, on: &str, script: &str) -> CommandOutput {
        let script = format!(
            "unset SKEP_HOST; export XDG_CONFIG_HOME=/tmp/config PATH=/usr/local/bin:$PATH; cd /tmp; {script}"
        );
        self.0.run(on, &["sh", "-ec", &script])
    }

    #[track_caller]
    fn run(&self, on: &str, script: &str) -> String {
        let CommandOutput { code, out, err } = self.attempt(on, script);
        assert_eq!(code, 0, "{script}: {out}{err}\n{}", self.0.logs());
        out + &err
    }

    #[track_caller]
    fn says(&self, on: &str, script: &str, expected: &str) {
        let text = self.run(on, script);
        assert!(text.contains(expected), "{script}: {text}");
    }

    #[track_caller]
    fn fails(&self, on: &str, script: &str, expected: &str) {
        let output = self.attempt(on, script);
        assert!(
            output.code == 1 && output.err.contains(expected),
            "{script}: {output:?}"
        );
    }

    /// Gives the administrator the client-only binary, with the full one beside it as in a release.
    fn use_client_only(&self) {
        let client = env!("CARGO_BIN_EXE_skep-remote-tested");
        let full = format!(
            "skep-{}-linux-{}",
            env!("CARGO_PKG_VERSION"),
            std::env::consts::ARCH
        );
        self.run(
            CLIENT,
            &format!("cd /usr/local/bin; mv skep full; strip -o skep {client}"),
        );

        self.fails(CLIENT, "skep check", "needs the full skep binary");
        self.fails(CLIENT, "skep swarm bootstrap node-1", &full);
        self.run(CLIENT, &format!("cd /usr/local/bin; mv full {full}"));
    }

    fn assert_bare(&self, on: &str) {
        let files = "find /usr/local/bin /etc/systemd/system /var/lib /etc/skep -name '*skep*' 2>/dev/null || true";
        assert_eq!(self.run(on, files), "", "{on}");
    }

    /// Lets the daemon start only if `condition` succeeds.
    fn start_only_if(&self, on: &str, condition: &str) {
        self.run(
            on,
            &format!(
                "printf '[Service]\nExecStartPre={condition}\n' >{DROP_IN}; systemctl daemon-reload"
            ),
        );
    }

    fn daemon(&self, on: &str) -> String {
        self.run(on, "systemctl show -p MainPID skep")
    }

    fn tasks(&self) -> BTreeSet<String> {
        let tasks = self.0.running("node-1", "app_hello");
        tasks.iter().map(|it| it["id"].to_string()).collect()
    }
}

/// Starts machines with sshd, sudo and systemd, and a client that has skep. Also returns the directory of their SSH keys.
fn bare_servers(count: usize) -> (Servers, TempDir) {
    let tree = packages::host_tree(&["openssh-client", "openssh-server", "sudo", "systemd"]);
    let key_directory = tempfile::tempdir_in(packages::cache()).unwrap();
    let (tree, keys) = (tree.display(), key_directory.path().display());
    let servers = Servers(Cluster::bare(SKEP, count));
    servers.run(
        CLIENT,
        &format!("{tree}/usr/bin/ssh-keygen -q -t ed25519 -N '' -f {keys}/key"),
    );
    let prepare = format!(
        "sh {}/cluster/nodes/servers/machine.sh {tree} {keys}",
        env!("CARGO_MANIFEST_DIR")
    );
    servers.run(
        CLIENT,
        &format!("{prepare}; strip -o /usr/local/bin/skep /run/lab/lab"),
    );
    for name in (1..=count).map(node) {
        servers.0.lab.stop_daemon(&name).unwrap();
        servers.run(
            &name,
            &format!("{prepare}; find /sys/fs/cgroup -depth -type d -path '*/skep*' -delete"),
        );
        servers.0.until("systemd runs", || {
            servers
                .attempt(&name, "systemctl is-active multi-user.target")
                .code
                == 0
        });
    }
    (servers, key_directory)
}

#[test]
#[ignore = "slow tier"]
fn a_context_never_acts_on_another_cluster() {
    let (servers, _keys) = bare_servers(2);
    servers.run(CLIENT, "skep swarm bootstrap --managers 2 node-1 node-2");
    // These contexts know the other manager only by its address.
    servers.run(CLIENT, "sed -i 's/^node-//' /etc/ssh/ssh_known_hosts");
    for (name, command) in [("learnt", "node ls"), ("local", "ps"), ("mover", "node ls")] {
        servers.run(
            CLIENT,
            &format!(
                "skep context create {name} --host ssh://node-2; skep --context {name} {command}"
            ),
        );
    }
    servers.run(CLIENT, "skep node demote node-2");
    servers.0.until("node-2 has left", || {
        servers
            .attempt(CLIENT, "skep --context mover swarm leave")
            .code
            == 0
    });

    // The context that moves its host follows it.
    servers.run(
        CLIENT,
        "skep --context mover swarm init; skep --context mover network create -d overlay other",
    );
    servers.says("node-2", "skep network ls", "other");

    servers.fails(
        CLIENT,
        "skep --context learnt network rm other",
        "it is now in another cluster",
    );
    for line in ["learnt swarm leave --force", "local network rm other"] {
        let output = servers.attempt(CLIENT, &format!("skep --context {line}"));
        assert!(
            output.code == 15 && output.err.contains("skep context update"),
            "{line}: {output:?}"
        );
    }
    servers.run(
        CLIENT,
        "skep context update local --host ssh://node-2; skep --context local network rm other",
    );
}

#[test]
#[ignore = "slow tier"]
fn a_command_reconnects_only_to_its_own_cluster() {
    let (servers, _keys) = bare_servers(1);
    servers.run(CLIENT, "skep swarm bootstrap node-1");

    // The command connects before it reads its input, which is larger than a pipe's buffer.
    let create = "(head -c 100000 /dev/zero; touch connected; timeout 120 sh -c 'until rm go; do sleep 0.1; done' 2>/dev/null) \
                  | skep secret create key -";
    for (change, is_created) in [
        ("true", true),
        ("skep swarm leave --force; skep swarm init", false),
    ] {
        let output = std::thread::scope(|scope| {
            let command = scope.spawn(|| servers.attempt(CLIENT, create));
            servers.0.until("it has connected", || {
                servers.attempt(CLIENT, "rm connected").code == 0
            });
            servers.run("node-1", &format!("{change}; systemctl restart skep"));
            servers.run(CLIENT, "touch go");
            command.join().unwrap()
        });

        assert_eq!(output.code == 0, is_created, "{output:?}");
        assert_eq!(output.err.contains("has moved"), !is_created, "{output:?}");
        assert_eq!(
            servers.run("node-1", "skep secret ls").contains("key"),
            is_created
        );
    }
}

#[test]
#[ignore = "slow tier"]
fn the_client_only_binary_builds_and_backs_up() {
    let (servers, _keys) = bare_servers(1);
    servers.use_client_only();
    servers.run(CLIENT, "skep swarm bootstrap node-1");

    servers.run(
        CLIENT,
        r"mkdir app; cd app; echo content >file; printf 'FROM skep/hello\nCOPY file /\n' >Dockerfile
          echo 'services: {web: {image: localhost/app, build: ., platform: linux/'$(uname -m)'}}' >compose.yaml
          skep build -t localhost/copy .; skep stack deploy --build -c compose.yaml app
          skep create --name copy localhost/copy; skep cp copy:/file copied; cmp file copied",
    );
    servers.says(CLIENT, "skep service ls", "1/1");
    servers.says(CLIENT, "skep swarm backup -o state", "1 nodes, 1 services");
}

#[test]
fn a_bare_server_is_installed_over_ssh() {
    let (servers, _keys) = bare_servers(1);
    servers.assert_bare("node-1");

    servers.says(CLIENT, "skep swarm bootstrap node-1", "ready, as a manager");

    servers.run("node-1", "systemctl is-active skep");
    servers.says(CLIENT, "skep node ls", "Leader");
}

#[test]
#[ignore = "slow tier"]
fn bare_servers_become_a_cluster_and_are_upgraded_over_ssh() {
    let (servers, _keys) = bare_servers(4);
    let before = servers.run("node-4", KERNEL_STATE);
    bootstrap(&servers);
    refusals(&servers);
    forwarding(&servers);
    add(&servers);
    group(&servers);
    upgrade(&servers);
    uninstall(&servers);
    assert_eq!(servers.run("node-4", KERNEL_STATE), before);
}

fn bootstrap(servers: &Servers) {
    servers.fails(
        CLIENT,
        "skep swarm bootstrap node-1 root@node-1",
        "the same machine as node-1",
    );
    servers.fails(
        CLIENT,
        "skep swarm bootstrap node-1 node-2:23",
        "node-2:23: SSH failed",
    );
    servers.assert_bare("node-1");
    servers.start_only_if("node-3", "false");
    servers.fails(CLIENT, BOOTSTRAP, "stopped at admin@node-3:22");
    servers.start_only_if("node-3", "true");
    let first = servers.daemon("node-1");
    for _ in 0..2 {
        let text = servers.run(CLIENT, BOOTSTRAP);
        assert_eq!(text.matches("ready, as a manager").count(), 3, "{text}");
        let token = servers.run(CLIENT, "skep swarm join-token -q manager");
        let logs = servers.run("node-3", "cat /var/log/sudo /run/lab/store/daemon.log");
        assert!(logs.contains("provision install") && !(text + &logs).contains(token.trim()));
    }
    assert_eq!(servers.daemon("node-1"), first);
    servers.says(
        CLIENT,
        "skep context ls; skep context inspect",
        "ssh://node-1",
    );
    servers.fails(CLIENT, "skep swarm bootstrap node-4", "--name");
    servers.fails(CLIENT, "skep swarm bootstrap node-1", "skep node add");
}

fn refusals(servers: &Servers) {
    let refused = |args: &str, expected| {
        servers.fails(CLIENT, &format!("skep node add {args}"), expected);
        servers.assert_bare("node-4");
        assert_eq!(servers.0.list("node-1", &["node", "ls"]).len(), 3);
    };
    refused("node-4:23", "Connection refused");
    // Only the names are known hosts.
    refused(
        &servers.0.lab.address("node-4").unwrap().to_string(),
        "Host key verification failed",
    );
    servers.run(
        "node-4",
        "ln -s /dev/null /run/units/skep.service; systemctl daemon-reload",
    );
    refused("node-4", "systemctl unmask skep");
    servers.run(
        "node-4",
        "rm /run/units/skep.service; systemctl daemon-reload",
    );
    refused("guest@node-4", "sudo without a password");
    let (other, machine) = if cfg!(target_arch = "x86_64") {
        ("is for aarch64", 183)
    } else {
        ("is for x86_64", 62)
    };
    servers.run(
        CLIENT,
        &format!("(head -c 18 /usr/local/bin/skep; printf '\\{machine:o}\\0') >other"),
    );
    refused("--binary other node-4", other);
    for (directory, expected) in [
        ("/usr/local/bin", "No space left on device"),
        ("/var/lib", "free up space on /var/lib"),
    ] {
        servers.run(
            "node-4",
            &format!("mount -t tmpfs -o size=1m tmpfs {directory}"),
        );
        refused("node-4", expected);
        servers.run("node-4", &format!("umount -l {directory}"));
    }
    for (hook, rule, expected) in [
        ("input", "udp dport 4789", "the manager: cannot reach"),
        ("output", "tcp dport 2377", ":2377/tcp"),
    ] {
        let chain =
            format!("type filter hook {hook} priority 0; iifname lo accept; {rule} reject;");
        servers.run(
            "node-4",
            &format!("nft 'table ip wall {{ chain c {{ {chain} }}; }}'"),
        );
        refused("node-4", expected);
        servers.run("node-4", "nft delete table ip wall");
    }
}

fn forwarding(servers: &Servers) {
    servers.run("node-4", "nft 'table ip filter { chain FORWARD { type filter hook forward priority 0; policy drop; }; }'");
    servers.fails(
        CLIENT,
        "skep node add --fix-firewall node-4",
        "run there: iptables -I FORWARD",
    );
    servers.run("node-4", "nft add chain ip filter DOCKER-USER");
    servers.fails(
        CLIENT,
        "skep swarm bootstrap --name other node-4",
        "add --fix-firewall",
    );
    servers.assert_bare("node-4");
    servers.run("node-4", "nft delete table ip filter");
}

/// No check before the join covers the path to the tunnel of a member.
fn blocked_overlay(servers: &Servers) {
    let from = servers.0.lab.address("node-4").unwrap();
    let chain = format!("type filter hook input priority 0; ip saddr {from} udp dport 4789 drop;");
    servers.run(
        "node-2",
        &format!("nft 'table ip wall {{ chain c {{ {chain} }}; }}'"),
    );
    servers.fails(
        CLIENT,
        "skep node add --role manager --timeout 8s node-4",
        "node-4: removed from the cluster again",
    );
    assert_eq!(servers.0.list("node-1", &["node", "ls"]).len(), 3);
    servers.run("node-2", "nft delete table ip wall");
}

fn add(servers: &Servers) {
    servers.says("node-4", "umask 077; skep-tested install", "Installed skep");
    let daemon = servers.daemon("node-4");
    servers.says(
        "node-4",
        "echo '# mine' >>/etc/skep/skep.toml; skep install",
        "already installed",
    );
    assert_eq!(servers.daemon("node-4"), daemon);
    servers.run(CLIENT, "skep -H ssh://node-4 swarm init");
    servers.fails(CLIENT, "skep node add node-4", "in another cluster");
    servers.run("node-4", "skep swarm leave --force");
    blocked_overlay(servers);
    servers.says(CLIENT, "skep node add node-4", "ready, as a worker");
    servers.run("node-4", "grep '# mine' /etc/skep/skep.toml; test -L /etc/systemd/system/multi-user.target.wants/skep.service");
}

fn group(servers: &Servers) {
    let commands = [
        "ssh guest@node-1 skep node ls",
        "skep --context guest node ls",
    ];
    servers.run(
        CLIENT,
        "skep context create guest --host ssh://guest@node-1",
    );
    for command in commands {
        servers.fails(CLIENT, command, "usermod -aG skep");
    }
    servers.run("node-1", "/usr/sbin/usermod -aG skep guest");
    for command in commands {
        servers.says(CLIENT, command, "node-4");
    }
    servers.run(CLIENT, "ssh guest@node-1 test -w /run/skep/docker.sock");
    let hold = "ssh root@node-2 'flock /run/skep-ssh.lock sh -c \"echo held; while echo; do sleep 1; done\"'";
    servers.fails(
        CLIENT,
        &format!("{hold} | (grep -q held; skep swarm upgrade)"),
        "wait for the other command",
    );
    servers.run("node-2", "rm /run/skep-ssh.lock");
}

fn upgrade(servers: &Servers) {
    let cluster = &servers.0;
    let stack =
        "services: {hello: {image: skep/hello, ports: ['8080:80'], deploy: {mode: global}}}";
    servers.run(
        CLIENT,
        &format!("echo \"{stack}\" >stack.yaml; skep stack deploy --detach -c stack.yaml app"),
    );
    // A loaded machine must not make a node count as down.
    servers.run(
        CLIENT,
        "skep swarm update --autolock=true --down-after 60s; (cat /usr/local/bin/skep; echo) >new",
    );
    cluster.until("the stack runs", || servers.tasks().len() == 4);
    let tasks = servers.tasks();
    let size = |on: &str| {
        servers
            .run(on, "wc -c </usr/local/bin/skep")
            .trim()
            .parse::<u64>()
            .unwrap()
    };
    let old = size("node-4");
    servers.start_only_if(
        "node-4",
        &format!("sh -c \"find /usr/local/bin/skep -size {old}c | grep -q .\""),
    );
    let address = |number| SocketAddr::from((cluster.lab.address(&node(number)).unwrap(), 8080));
    let load = cluster.load((1..=4).map(address), 20);
    std::thread::scope(|scope| {
        scope.spawn(|| cluster.lab.in_network(CLIENT, || load.run()));
        let _stop = Stop(&load);
        servers.fails(
            CLIENT,
            "skep swarm upgrade --binary new",
            "previous binary was restored",
        );
        assert_eq!([1, 2, 3, 4].map(|it| size(&node(it)) - old), [1, 1, 1, 0]);
        servers.start_only_if("node-4", "true");
        servers.says(
            CLIENT,
            "skep swarm upgrade --binary new --backup saved node-4 node-2",
            "Upgraded 1 of 2",
        );
    });
    let seen = load.seen();
    assert!(
        seen.lost.is_empty() && !seen.answers.is_empty(),
        "{:?}",
        seen.lost
    );
    assert_eq!((servers.tasks(), size("node-4")), (tasks, old + 1));
    servers.run(
        CLIENT,
        "test -s saved; test -s config/skep/backups/*.backup",
    );
    assert_eq!(servers.run("node-4", "ls -A /usr/local/bin"), "skep\n");
}

fn uninstall(servers: &Servers) {
    let on = "node-4";
    servers.fails(on, "skep uninstall", "skep swarm leave");
    servers.run(on, "skep swarm leave; skep network create -d bridge own; skep run -d --name box --network own -p 81:80 -v rows:/rows skep/hello");
    servers.fails(on, "skep uninstall", "skep stop box");
    servers.fails(
        on,
        "systemctl stop skep; skep uninstall",
        "containers are still running",
    );
    servers.run(
        on,
        "skep install; skep stop box; skep uninstall; test ! -e /usr/local/bin/skep",
    );
    servers.says(
        on,
        "skep-tested install; skep start box; skep stop box; skep volume ls",
        "rows",
    );
    servers.fails(on, "skep uninstall --purge", "--force");
    let share = "/var/lib/skep/share";
    servers.fails(
        on,
        &format!("mkdir {share}; mount -t tmpfs tmpfs {share}; skep uninstall --purge -f"),
        share,
    );
    servers.run(
        on,
        &format!("umount {share}; skep uninstall --purge -f; skep-tested uninstall"),
    );
    servers.assert_bare(on);
}

/// A `systemctl` whose reboot restarts the daemon under a new boot ID. A lab machine cannot reboot by itself.
const FAKE_REBOOT: &str = r#"cat >/usr/local/bin/systemctl <<'END'
#!/bin/sh
[ "$1" = reboot ] || exec /usr/bin/systemctl "$@"
setsid -f sh -c '/usr/bin/systemctl stop skep; date +%s%N >/run/boot; mount --bind /run/boot /proc/sys/kernel/random/boot_id
    /usr/bin/systemctl start skep' >/dev/null 2>&1 </dev/null
END
chmod +x /usr/local/bin/systemctl"#;

#[test]
#[ignore = "slow tier"]
fn a_reboot_moves_services_first_and_stops_at_a_blocked_overlay() {
    let (servers, _keys) = bare_servers(2);
    servers.run(CLIENT, "skep swarm bootstrap node-1 node-2");
    servers.run("node-2", FAKE_REBOOT);
    let create = "skep service create --update-monitor 1ms";
    servers.run(
        CLIENT,
        &format!(
            "skep node update --availability pause node-1 && {create} --name single skep/hello && \
             {create} --name db --mount source=data,target=/data skep/hello && \
             {create} --name stuck --update-order start-first skep/hello && \
             skep service update --detach --constraint-add node.labels.no==where stuck && \
             skep node update --availability active node-1"
        ),
    );

    let before = servers.daemon("node-2");
    let refused = servers.attempt(CLIENT, "skep node reboot --timeout 5s node-2");
    assert_eq!(refused.code, 1, "{refused:?}");
    for text in [
        "moving a task of single",
        "warning: db runs only here",
        "stuck runs only here, and cannot move now: an update is not finished",
    ] {
        assert!(refused.err.contains(text), "{text}: {refused:?}");
    }
    assert_eq!(servers.daemon("node-2"), before);

    servers.run("node-2", "ip rule add ipproto udp dport 4789 blackhole");
    let forced = "skep node reboot --force --timeout 20s node-2";
    servers.fails(CLIENT, forced, "the overlay network fails its test");
    assert_ne!(servers.daemon("node-2"), before);
    assert_eq!(servers.0.running("node-1", "single")[0]["node"], "node-1");
}

#[test]
#[ignore = "slow tier"]
fn one_context_replaces_reboots_and_uninstalls_its_machines() {
    let (servers, _keys) = bare_servers(3);
    servers.run(CLIENT, BOOTSTRAP);
    servers.run(
        CLIENT,
        "skep service create --name web --mode global --update-monitor 1ms skep/hello",
    );
    let old = servers.run(CLIENT, "skep node ls -q --filter name=node-1");

    // The context's host is reinstalled.
    servers.run(
        "node-1",
        "systemctl kill -s KILL skep; systemctl stop skep; umount -R /run/skep/* 2>/dev/null || true; mv /var/lib/skep /var/lib/old",
    );
    servers.0.until("its node is down", || {
        servers.attempt(CLIENT, "skep node ls").out.contains("Down")
    });
    servers.says(CLIENT, "skep node ls", "using the manager root@node-2");
    servers.says(CLIENT, "skep volume ls --cluster", "using the manager");
    servers.fails(CLIENT, "skep ps", "does not switch");
    servers.fails(CLIENT, "skep node drain self", "give the name of the node");
    servers.says(
        CLIENT,
        "skep node add --role manager node-1",
        "demoted the former manager",
    );
    servers.run(CLIENT, &format!("skep node rm {}", old.trim()));
    assert_eq!(
        servers.run(CLIENT, "skep node ls | grep -c 'Leader\\|Reachable'"),
        "3\n"
    );

    for name in (1..=3).map(node) {
        servers.run(&name, FAKE_REBOOT);
    }
    servers.run(CLIENT, "skep swarm update --autolock=true");
    let before = [1, 2, 3].map(|number| servers.daemon(&node(number)));
    servers.start_only_if("node-2", "false");
    servers.fails(
        CLIENT,
        "skep node reboot --timeout 20s node-1 node-2 node-3",
        "stopped at node-2, after 1 of 3",
    );
    assert_ne!(servers.daemon("node-1"), before[0]);
    assert_eq!(servers.daemon("node-3"), before[2]);
    servers.fails(CLIENT, "skep node reboot --all", "nothing was changed");
    servers.0.until("the leader misses node-2", || {
        let nodes = servers.attempt(CLIENT, "skep node ls").out;
        nodes.contains("Unreachable")
    });
    servers.fails(CLIENT, "skep node uninstall node-3", "which is no quorum");
    servers.start_only_if("node-2", "true");
    servers.run(
        "node-2",
        "systemctl reset-failed skep; systemctl start skep",
    );
    servers.run(
        CLIENT,
        "skep swarm unlock-key -q | skep -H ssh://node-2 swarm unlock",
    );
    servers.0.until("all managers work", || {
        let nodes = servers.attempt(CLIENT, "skep node ls").out;
        nodes.matches(" Ready ").count() == 3 && !nodes.contains("Unreachable")
    });

    servers.run("node-3", "skep run -d --name agent skep/hello");
    servers.fails(
        CLIENT,
        "skep node uninstall node-3",
        "skep stop on the node: agent",
    );
    servers.run(CLIENT, "! skep node ls | grep Drain");
    servers.run("node-3", "skep stop agent");
    servers.run(
        CLIENT,
        "skep service create --name pinned --constraint node.hostname==node-3 --update-monitor 1ms skep/hello",
    );
    servers.fails(CLIENT, "skep node uninstall node-3", "--force");
    servers.says(CLIENT, "skep node uninstall --force node-3", "Removed skep");
    servers.run(CLIENT, "skep service rm pinned");
    servers.run("node-3", "test ! -e /usr/local/bin/skep");
    assert_eq!(servers.run(CLIENT, "skep node ls -q").lines().count(), 2);
    servers.says(
        CLIENT,
        "skep context update swarm --host ssh://node-2; skep context ls",
        "ssh://node-2",
    );
    servers.says(
        CLIENT,
        "skep node uninstall node-2",
        "now points to ssh://node-1",
    );
    servers.fails(CLIENT, "skep node uninstall node-1", "the only manager");
}

#[test]
#[ignore = "slow tier"]
fn two_commands_replace_a_live_manager_with_its_data() {
    let (servers, _keys) = bare_servers(2);
    servers.run(
        CLIENT,
        "skep swarm bootstrap node-1
         skep service create --name db --mount source=rows,target=/rows --update-monitor 1ms skep/hello",
    );
    let file = "/var/lib/skep/volumes/rows/_data/file";
    servers.run("node-1", &format!("echo row >{file}"));

    servers.run(
        CLIENT,
        "skep node add --role manager node-2; skep node uninstall --move-volumes node-1",
    );
    assert_eq!(servers.run(CLIENT, "skep node ls -q").lines().count(), 1);
    servers.says(CLIENT, "skep service ls", "1/1");
    assert_eq!(servers.run("node-2", &format!("cat {file}")), "row\n");
}
