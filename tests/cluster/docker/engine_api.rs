//! The Docker Engine API, with the `docker` client: Debian's, or the one that `SKEP_DOCKER` names.

mod differential;
mod filters;
mod networks;
mod node;
mod objects;
mod standalone;
mod tasks;

use std::panic::{AssertUnwindSafe, catch_unwind};

use serde_json::{Value, json};
use skep_harness::cluster::{Cluster, CommandOutput};
use skep_harness::packages;
use skep_proto::channel;
use skep_proto::wire::{self, control_client::ControlClient};

use crate::SKEP;

/// A lab whose nodes are driven by `docker`.
struct Swarm {
    cluster: Cluster,
    /// Defines the shell functions `docker`, `discover` and `skep`.
    prelude: String,
}

impl Swarm {
    fn new() -> Self {
        Self::with_nodes(3)
    }

    fn with_nodes(nodes: usize) -> Self {
        let program = std::env::var("SKEP_DOCKER").unwrap_or_else(|_| {
            let tree = packages::tools(&["docker.io", "containerd", "runc"]);
            tree.join("usr/bin/docker").display().to_string()
        });
        let client = format!("DOCKER_CONFIG=/tmp/docker {program} -H unix:///run/skep");
        let skep = SKEP.rsplit('/').next().unwrap();
        Self {
            cluster: Cluster::bare(SKEP, nodes),
            prelude: format!(
                "cd /tmp\ndocker() {{ {client}/docker.sock \"$@\"; }}\n\
                 discover() {{ {client}/docker-ro.sock \"$@\"; }}\nskep() {{ {skep} \"$@\"; }}\n"
            ),
        }
    }

    fn attempt(&self, node: &str, script: &str) -> CommandOutput {
        let script = format!("{}{script}", self.prelude);
        self.cluster.run(node, &["sh", "-ec", &script])
    }

    /// Runs a script that must succeed, and returns its trimmed output.
    #[track_caller]
    fn on(&self, node: &str, script: &str) -> String {
        let output = self.attempt(node, script);
        assert_eq!(
            output.code,
            0,
            "{script}: {output:?}\n{}",
            self.cluster.logs()
        );
        output.out.trim().to_owned()
    }

    #[track_caller]
    fn run(&self, script: &str) -> String {
        self.on("node-1", script)
    }

    #[track_caller]
    fn prints(&self, script: &str, part: &str) {
        let output = self.run(script);
        assert!(output.contains(part), "{script}: {output}");
    }

    #[track_caller]
    fn refuses(&self, script: &str, reason: &str) {
        let output = self.attempt("node-1", script);
        assert!(
            output.code != 0 && output.err.contains(reason),
            "{script}: {output:?}"
        );
    }

    /// Runs a scenario, and returns its name if it fails. Its panic is printed, and the next scenario can use the same lab.
    fn failure_of(&self, scenario: impl FnOnce(&Self)) -> Option<&'static str> {
        let name = std::any::type_name_of_val(&scenario);
        let result = catch_unwind(AssertUnwindSafe(|| scenario(self)));
        result.is_err().then_some(name)
    }

    /// Waits until a script prints exactly `expected`.
    fn until(&self, script: &str, expected: &str) {
        let what = format!("{script} prints {expected}");
        self.cluster.until(&what, || {
            self.attempt("node-1", script).out.trim() == expected
        });
    }

    /// Runs `docker node COMMAND`, again if a report of the node came between the client's read and its write.
    fn change_node(&self, command: &str) {
        self.cluster.until(command, || {
            let output = self.attempt("node-1", &format!("docker node {command}"));
            let is_conflict = output.err.contains("out of sequence");
            assert!(output.code == 0 || is_conflict, "{command}: {output:?}");
            !is_conflict
        });
    }

    /// Sends one request through `dial-stdio`, and returns the status and the body.
    fn request(&self, node: &str, options: &str, line: &str, body: &str) -> (u16, Value) {
        use std::io::{Read, Write};
        let script = format!("{}skep system dial-stdio {options}", self.prelude);
        let mut command = self
            .cluster
            .lab
            .command(node, &["sh", "-ec", &script])
            .unwrap();
        let piped = std::process::Stdio::piped;
        let mut child = command.stdin(piped()).stdout(piped()).spawn().unwrap();
        let request = format!(
            "{line} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        // The daemon may refuse the request before it has read all of it.
        drop(child.stdin.as_mut().unwrap().write_all(request.as_bytes()));
        let mut response = String::new();
        child
            .stdout
            .take()
            .unwrap()
            .read_to_string(&mut response)
            .unwrap();
        child.wait().unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        let status = head.split(' ').nth(1).unwrap().parse().unwrap();
        (status, serde_json::from_str(body).unwrap_or_default())
    }
}

#[test]
fn the_docker_client_creates_updates_and_removes_a_service() {
    let swarm = Swarm::with_nodes(1);
    let replicas = "docker service ls --format '{{.Name}} {{.Replicas}}'";
    swarm.prints("docker swarm init", "is now a manager");

    swarm.run("docker service create --detach --name web skep/hello");
    swarm.until(replicas, "web 1/1");

    swarm.run("docker service update --detach --replicas 2 web");
    swarm.until(replicas, "web 2/2");

    swarm.run("docker service rm web");
    swarm.is(replicas, "");
    swarm.until("docker ps -q | wc -l", "0");
}

#[test]
#[ignore = "slow tier"]
fn a_manager_without_a_leader_answers_in_dockers_words() {
    let swarm = Swarm::with_nodes(2);
    swarm.run("docker swarm init");
    swarm.cluster.join("node-2", "manager");
    swarm.cluster.signal("node-2", "STOP");

    let phrase = "The swarm does not have a leader";
    swarm.until(
        &format!("docker info --format '{{{{.Swarm.Error}}}}' | grep -c '{phrase}'"),
        "1",
    );
    swarm.refuses("docker service ls", phrase);
    swarm.cluster.signal("node-2", "CONT");
}

#[test]
#[ignore = "slow tier"]
fn the_docker_client_forms_and_runs_a_cluster() {
    let swarm = Swarm::new();
    form(&swarm);

    let failed: Vec<&str> = [
        swarm.failure_of(statuses),
        swarm.failure_of(objects::large_configs),
        swarm.failure_of(objects::services),
        swarm.failure_of(objects::skep_settings_survive),
        swarm.failure_of(objects::specs_are_shown_as_written),
        swarm.failure_of(objects::stacks),
        swarm.failure_of(node::images_and_volumes),
        swarm.failure_of(node::builds),
        swarm.failure_of(node::containers),
        swarm.failure_of(objects::tools_see_what_docker_shows),
        swarm.failure_of(objects::unchanged_updates),
        swarm.failure_of(objects::parameters),
        swarm.failure_of(tasks::containers),
        swarm.failure_of(node::logs),
        swarm.failure_of(node::predefined_networks),
        swarm.failure_of(networks::overlays),
        swarm.failure_of(node::discovery_hides_secrets),
        swarm.failure_of(credentials),
        swarm.failure_of(node::mounted_sockets_survive_an_upgrade),
        swarm.failure_of(dissolve),
    ]
    .into_iter()
    .flatten()
    .collect();
    assert!(
        failed.is_empty(),
        "these scenarios failed; one may have left objects that disturb the next: {failed:#?}"
    );
}

fn form(swarm: &Swarm) {
    swarm.prints("docker version", "skep");
    swarm.prints("docker info", "Swarm: inactive");
    swarm.refuses("docker node ls", "not in a cluster");
    swarm.prints(
        "docker swarm init --task-history-limit 3 --default-addr-pool 10.64.0.0/16 --default-addr-pool 10.65.0.0/16",
        "is now a manager",
    );
    let address = swarm.cluster.lab.address("node-1").unwrap();
    let [a, b, c, _] = address.octets();
    let second = std::net::Ipv4Addr::new(a, b, c, 200);
    crate::networks::addresses::configure(
        &swarm.cluster,
        "node-3",
        &format!("ip address add {second}/24 dev eth0"),
    );
    for (node, more) in [
        ("node-2", String::new()),
        ("node-3", format!("--data-path-addr {second}")),
    ] {
        let token = swarm.run("docker swarm join-token -q --rotate worker");
        let joined = swarm.on(
            node,
            &format!("docker swarm join --token {token} {more} {address}"),
        );
        assert!(joined.contains("as a worker"), "{joined}");
    }
    swarm.until(
        "docker node ls --format '{{.Status}}' | xargs",
        "Ready Ready Ready",
    );
    swarm.cluster.until("the data path is reported", || {
        data_path(swarm, "node-3") == Some(second.octets().into())
    });
    swarm.change_node("promote node-2");
    let managers = "docker node ls -f role=manager --format '{{.ManagerStatus}}' | xargs";
    swarm.until(managers, "Leader Reachable");
    swarm.change_node("demote node-2");
    swarm.until(managers, "Leader");
    swarm.change_node("update --label-add zone=a --availability pause node-3");
    swarm.prints("docker node inspect --pretty node-3", "Pause");
    assert_eq!(
        swarm.run("docker node ls -f node.label=zone=a --format '{{.Hostname}}'"),
        "node-3"
    );
    swarm.change_node("update --availability active node-3");
    swarm.prints("docker info", "Task History Retention Limit: 3");
    // No node of a loaded machine should count as down.
    swarm.prints(
        "docker swarm update --dispatcher-heartbeat 5s; docker info",
        "Heartbeat Period: 5 seconds",
    );
    settings(swarm);
}

fn settings(swarm: &Swarm) {
    swarm.prints(
        "docker swarm update --snapshot-interval 500; docker info",
        "Snapshot Interval: 500",
    );
    swarm.prints(
        "skep swarm update --snapshot-interval 600; docker info",
        "Snapshot Interval: 600",
    );
    swarm.refuses(
        "docker swarm update --max-snapshots 5",
        "Raft.KeepOldSnapshots is not supported",
    );
    let pools = swarm.run("docker info -f '{{.Swarm.Cluster.DefaultAddrPool}}'");
    assert_eq!(pools, "[10.64.0.0/16 10.65.0.0/16]");
    let named = |name: &str| {
        let version = swarm.run("docker node inspect -f '{{.Version.Index}}' node-3");
        let spec = json!({ "Name": name, "Role": "worker", "Availability": "active" });
        let line = format!("POST /nodes/node-3/update?version={version}");
        swarm.request("node-1", "", &line, &spec.to_string()).0
    };
    // A report of the node can come between the read and the write.
    swarm
        .cluster
        .until("a name is taken", || named("node-2") == 409);
    swarm
        .cluster
        .until("it has a name", || named("node-c") == 200);
    assert_eq!(
        swarm.run("docker node inspect -f '{{.Spec.Name}} {{.Description.Hostname}}' node-c"),
        "node-c node-3"
    );
}

/// The address that a node has reported for its overlay traffic.
fn data_path(swarm: &Swarm, node: &str) -> Option<Vec<u8>> {
    let socket = swarm.cluster.lab.socket("node-1").unwrap();
    let request = wire::GetRequest {
        reference: node.into(),
        read: None,
    };
    let entry = tokio::runtime::Runtime::new().unwrap().block_on(async {
        let mut control = ControlClient::new(channel::connect_unix(&socket).await.unwrap());
        control.get_node(request).await.unwrap().into_inner()
    });
    entry.node?.description?.data_path
}

fn statuses(swarm: &Swarm) {
    let large = format!("{{\"Name\":\"{}\"}}", "x".repeat(4 << 20));
    let network = r#"{"Name":"twice","Driver":"overlay"}"#;
    for (node, line, body, expected) in [
        ("node-1", "GET /v1.24/services", "", 200),
        ("node-1", "GET /v1.23/services", "", 400),
        ("node-1", "GET /v1.99/services", "", 400),
        ("node-1", "GET /nothing", "", 404),
        ("node-1", "GET /services/none", "", 404),
        ("node-1", "GET /nodes?filters=%7B%22a%22:[]%7D", "", 400),
        ("node-1", r#"GET /tasks?filters={"node":["none"]}"#, "", 404),
        ("node-1", "GET /volumes/x", "", 404),
        ("node-1", "POST /services/create", "{", 400),
        ("node-1", "POST /services/create", large.as_str(), 413),
        ("node-1", "POST /networks/create", network, 201),
        ("node-1", "POST /networks/create", network, 409),
        ("node-1", "POST /nodes/node-3/update?version=1", "{}", 500),
        ("node-1", "POST /swarm/init", "{}", 503),
        ("node-1", "POST /containers/create", "{}", 400),
        ("node-3", "GET /services", "", 503),
        ("node-3", "GET /containers/json", "", 200),
    ] {
        let (status, response) = swarm.request(node, "", line, body);
        assert_eq!(status, expected, "{line}: {response}");
        assert_eq!(
            response["message"].is_string(),
            status >= 400,
            "{line}: {response}"
        );
    }
    swarm.prints("docker network prune -f", "twice");
}

fn credentials(swarm: &Swarm) {
    let before = swarm.run("docker swarm ca");
    assert_eq!(before, swarm.run("skep swarm ca"));
    swarm.run("docker swarm ca --rotate --quiet");
    assert_ne!(before, swarm.run("docker swarm ca"));
    assert_eq!(
        swarm.run("docker info -f '{{.Swarm.Cluster.Spec.CAConfig.ForceRotate}}'"),
        "1"
    );
    swarm.run("docker swarm update --autolock=true; docker swarm unlock-key -q > old");
    swarm.run("docker swarm unlock-key -q --rotate > key; ! cmp -s old key");
}

fn dissolve(swarm: &Swarm) {
    swarm.refuses("docker node rm node-3", "is up");
    swarm.on("node-3", "docker swarm leave");
    swarm.run("docker node rm --force node-3");
    networks::left(swarm);
    swarm.until("docker node ls -q | wc -l", "2");
    swarm.run("docker node promote node-2");
    swarm.until("docker info -f '{{.Swarm.Managers}}'", "2");
    swarm.refuses("docker swarm leave", "participating as a manager");
    swarm.prints("docker swarm leave --force; docker info", "Swarm: inactive");
}
