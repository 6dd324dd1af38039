//! Sets up and upgrades three machines over SSH, from a fourth.

mod rented;

use std::path::Path;
use std::thread;

use skep_proto::level::KNOWN;

use crate::machine::Machine;
use crate::reboots::{PORT, request, start_load, stop_load};
use crate::{MACHINES, disk, package, take_turn};

/// Emulated processors stand still for long.
const SETTINGS: &str =
    "mkdir -p /etc/skep && echo 'election-timeout = \"2s\"' >/etc/skep/skep.toml";
const TIMEOUTS: &str = "skep swarm update --heartbeat-period 3s --down-after 120s";

struct Site {
    client: Machine,
    servers: Vec<Machine>,
}

impl Site {
    /// Starts servers that have only sshd and sudo, and a client that has the binary from the archive.
    fn start(archive: &Path) -> Self {
        let base = disk::debian();
        Self::of(&|number| Machine::new(number, &base, archive))
    }

    /// Like [`Self::start`], with the machines that `machine` returns for their numbers.
    fn of(machine: &dyn Fn(usize) -> Machine) -> Self {
        let (client, servers) = (
            machine(MACHINES + 1),
            Vec::from_iter((1..=MACHINES).map(machine)),
        );
        thread::scope(|scope| {
            for machine in servers.iter().chain([&client]) {
                scope.spawn(|| machine.power_on());
            }
        });
        client.run("tar -xf /dev/vdb -C /usr/bin skep && ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519");
        // The default key exchange takes seconds on an emulated processor.
        client.run("echo KexAlgorithms curve25519-sha256 >~/.ssh/config");
        let site = Self { client, servers };
        site.servers.iter().for_each(|server| site.admit(server));
        site
    }

    /// Lets the client log in to a new server.
    fn admit(&self, server: &Machine) {
        let key = self.client.run("cat ~/.ssh/id_ed25519.pub");
        server.run(&format!(
            "for user in admin guest; do useradd -m $user && mkdir /home/$user/.ssh && \
             echo {} >/home/$user/.ssh/authorized_keys; done && echo 127.0.1.1 $(hostname) >>/etc/hosts && \
             echo 'admin ALL=NOPASSWD: ALL' >/etc/sudoers.d/admin",
            key.trim()
        ));
        let host_key = server.run("cat /etc/ssh/ssh_host_ed25519_key.pub");
        self.client.run(&format!(
            "echo {} {} >>~/.ssh/known_hosts",
            server.address(),
            host_key.trim()
        ));
    }

    fn hosts(&self) -> String {
        String::from_iter(
            self.servers
                .iter()
                .map(|it| format!(" admin@{}", it.address())),
        )
    }

    #[track_caller]
    fn refuses(&self, command: &str, reason: &str) {
        let output = self.client.run(&format!("{command}; [ $? = 1 ]"));
        assert!(output.contains(reason), "{command}: {output}");
    }

    /// Deploys a stack from this machine, and waits until all servers serve it.
    fn deploy(&self, from: &Machine) {
        from.run(&format!(
            "echo 'services: {{web: {{image: skep/hello, ports: [\"{PORT}:80\"], deploy: {{mode: global}}}}}}' >/root/stack.yaml && \
             skep stack deploy -c /root/stack.yaml app"
        ));
        for server in &self.servers {
            self.client.until("the port responds", &request(server));
        }
    }

    /// The ID and the process of each running task.
    fn containers(&self) -> Vec<String> {
        let listed = self.servers[0]
            .run("skep service ps --format json --filter desired-state=running app_web");
        let tasks = serde_json::Deserializer::from_str(&listed).into_iter::<serde_json::Value>();
        let tasks = tasks.map(Result::unwrap).map(|it| {
            format!(
                "{} {}",
                it["ID"].as_str().unwrap(),
                it["PID"].as_u64().unwrap()
            )
        });
        let mut tasks = Vec::from_iter(tasks);
        assert_eq!(tasks.len(), MACHINES, "{listed}");
        tasks.sort();
        tasks
    }
}

#[test]
fn bare_servers_become_a_cluster_by_one_command() {
    let (_turn, site) = (take_turn(), Site::start(&package::binary()));
    let output = site
        .client
        .run(&format!("skep swarm bootstrap {}", site.hosts()));
    println!("{output}");
    assert_eq!(output.matches("ready, as a manager").count(), MACHINES);
    site.client.run(TIMEOUTS);
    site.deploy(&site.client);
}

fn refuse_bad_hosts(site: &Site) {
    let last = &site.servers[MACHINES - 1];
    let address = last.address();
    site.refuses(
        &format!("skep swarm upgrade admin@{}", disk::address(9)),
        "SSH failed",
    );
    site.refuses(
        &format!("skep swarm upgrade guest@{address}"),
        "sudo without a password",
    );
    site.client
        .run("head -c 18 /usr/bin/skep >/root/arm64; printf '\\267\\0' >>/root/arm64");
    site.refuses(
        &format!("skep swarm upgrade --binary /root/arm64 admin@{address}"),
        "is for aarch64",
    );
    last.run("mount -t tmpfs -o size=1m tmpfs /usr/local/bin");
    site.refuses(
        &format!("skep swarm upgrade admin@{address}"),
        "No space left on device",
    );
    last.run("umount -l /usr/local/bin");
    last.until(
        "all nodes are ready",
        &format!("[ $(skep node ls | grep -c Ready) = {MACHINES} ]"),
    );
}

#[test]
fn the_last_release_is_upgraded_by_one_command_under_load() {
    let (_turn, site) = (take_turn(), Site::start(&package::with_last_release()));
    let first = &site.servers[0];
    for server in &site.servers {
        server.run(&format!(
            "{SETTINGS} && tar -xf /dev/vdb -C /root old old.service && mv /root/old /usr/local/bin/skep && \
             sed s,/usr/bin,/usr/local/bin, /root/old.service >/etc/systemd/system/skep.service && systemctl enable --now skep"
        ));
    }
    first.run(&format!("skep swarm init && {TIMEOUTS}"));
    let token = first.run("skep swarm join-token -q manager");
    for server in &site.servers[1..] {
        server.run(&format!(
            "skep swarm join --token {} {}",
            token.trim(),
            first.address()
        ));
    }
    first.until(
        "all are managers",
        "[ $(skep node ls | grep -c 'Ready.*Reachable') = 2 ]",
    );
    site.deploy(first);
    let before = site.containers();
    start_load(&site.client, &Vec::from_iter(&site.servers));
    let output = site
        .client
        .run(&format!("skep swarm upgrade {}", site.hosts()));
    println!("{output}");
    assert!(output.contains(&format!(
        "Upgraded 3 of 3 nodes. The cluster's feature level is {KNOWN}"
    )));
    stop_load(&site.client);
    assert_eq!(site.containers(), before);
    refuse_bad_hosts(&site);
    assert_eq!(site.containers(), before);
    first.run("skep service update --force app_web");
}
