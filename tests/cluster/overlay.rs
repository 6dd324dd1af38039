//! One service name for three containers on three machines, over an overlay network.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};

use serde_json::Value;
use skep_cli::demo::client;
use skep_harness::cluster::Cluster;

use crate::SKEP;

/// Runs `work` in the network of a task's container.
fn inside<T: Send>(cluster: &Cluster, task: &Value, work: impl FnOnce() -> T + Send) -> T {
    let node = task["node"].as_str().unwrap_or_default();
    let pid = u32::try_from(task["pid"].as_u64().unwrap_or_default()).unwrap_or_default();
    cluster
        .lab
        .in_network_of(node, pid, work)
        .unwrap_or_else(|error| panic!("{error}"))
}

/// Who answered, as a container of the built-in image says.
fn hostname(body: &str) -> String {
    let line = body
        .lines()
        .find_map(|line| line.strip_prefix("hostname: "));
    line.unwrap_or_default().to_owned()
}

fn web_and_client(cluster: &Cluster) -> Value {
    cluster.skep("node-1", &["network", "create", "front"]);
    let web = [
        "service",
        "create",
        "--name",
        "web",
        "--replicas",
        "3",
        "--network",
        "front",
    ];
    cluster.skep("node-1", &[&web[..], &["skep/hello"]].concat());
    let client = [
        "service",
        "create",
        "--name",
        "client",
        "--network",
        "front",
        "skep/hello",
    ];
    cluster.skep("node-1", &client);
    cluster.running("node-1", "client").remove(0)
}

fn ask_often(cluster: &Cluster, client: &Value, name: &str) -> BTreeSet<String> {
    let answers = inside(cluster, client, || {
        let address = client::resolve(name).map_err(|error| format!("{name}: {error:#}"))?;
        let at = SocketAddr::from((address, 80));
        let responses =
            (0..30).map(|_| client::get(at).map_err(|error| format!("{at}: {error:#}")));
        responses.collect::<Result<Vec<_>, String>>()
    });
    let answers = answers.unwrap_or_else(|error| panic!("{error}\n{}", cluster.logs()));
    answers.iter().map(|body| hostname(body)).collect()
}

#[test]
fn one_name_resolves_to_three_containers_on_three_nodes() {
    let cluster = Cluster::up(SKEP, 3, 0);
    let client = web_and_client(&cluster);
    assert_eq!(ask_often(&cluster, &client, "web").len(), 3);
    let all = inside(&cluster, &client, || client::resolve("tasks.web"));
    let addresses: BTreeSet<String> = cluster
        .running("node-1", "web")
        .iter()
        .filter_map(|task| task["addresses"][0].as_str().map(str::to_owned))
        .collect();
    assert!(
        addresses.contains(&all.unwrap().to_string()),
        "one of {addresses:?}"
    );
    assert!(inside(&cluster, &client, || client::resolve("no-such-name")).is_err());
}

#[test]
fn a_service_name_survives_node_loss() {
    let cluster = Cluster::up(SKEP, 3, 0);
    let client = web_and_client(&cluster);
    let home = client["node"].as_str().unwrap().to_owned();
    let on = if home == "node-1" { "node-2" } else { "node-1" };
    let victim = ["node-3", "node-2"]
        .into_iter()
        .find(|node| *node != home && *node != on)
        .unwrap();
    cluster.lab.kill(victim).unwrap();
    cluster.until("three run without the dead node", || {
        let tasks = cluster.running(on, "web");
        tasks.len() == 3 && tasks.iter().all(|task| task["node"] != victim)
    });
    cluster.until("the name resolves to the three live tasks only", || {
        let output = inside(&cluster, &client, || {
            let address = client::resolve("web")?;
            let at = SocketAddr::from((address, 80));
            (0..30)
                .map(|_| client::get(at))
                .collect::<anyhow::Result<Vec<_>>>()
        });
        output.is_ok_and(|bodies| {
            bodies
                .iter()
                .map(|body| hostname(body))
                .collect::<BTreeSet<_>>()
                .len()
                == 3
        })
    });
}

#[test]
fn a_network_in_use_is_not_removed_and_an_unused_one_is() {
    let cluster = Cluster::up(SKEP, 1, 0);
    cluster.skep(
        "node-1",
        &["network", "create", "--subnet", "10.77.0.0/24", "front"],
    );
    let service = [
        "service",
        "create",
        "--name",
        "web",
        "--network",
        "front",
        "skep/hello",
    ];
    cluster.skep("node-1", &service);
    let output = cluster.attempt("node-1", &["network", "rm", "front"]);
    assert!(
        output.code != 0 && output.err.contains("web"),
        "{}",
        output.err
    );
    let overlapping = ["network", "create", "--subnet", "10.77.0.128/25", "other"];
    let output = cluster.attempt("node-1", &overlapping);
    assert!(
        output.code != 0 && output.err.contains("front"),
        "{}",
        output.err
    );
    let task = &cluster.running("node-1", "web")[0];
    let address: Ipv4Addr = task["addresses"][0].as_str().unwrap().parse().unwrap();
    assert_eq!(address.octets()[..3], [10, 77, 0]);
    cluster.skep("node-1", &["network", "create", "unused"]);
    let pruned = cluster.skep("node-1", &["network", "prune", "--force"]);
    assert_eq!(pruned, "unused\n");
    cluster.skep("node-1", &["service", "rm", "web"]);
    // Its task ends meanwhile.
    cluster.skep("node-1", &["network", "rm", "front"]);
    let left = cluster.list("node-1", &["network", "ls"]);
    assert!(left.iter().all(|network| network["name"] != "front"));
}

#[test]
fn a_network_has_the_requested_mtu() {
    let cluster = Cluster::up(SKEP, 1, 0);
    let create = |options: &[&str]| {
        let create = ["network", "create", "-d", "overlay"];
        cluster.attempt("node-1", &[&create[..], options, &["small"]].concat())
    };
    let sealed = create(&["--opt", "encrypted"]);
    assert!(sealed.err.contains("cannot encrypt"), "{}", sealed.err);
    let six = create(&["--ipv6"]);
    assert!(six.err.contains("only IPv4"), "{}", six.err);
    let mtu = "com.docker.network.driver.mtu";
    let made = create(&["--opt", &format!("{mtu}=1400")]);
    assert_eq!(made.code, 0, "{}", made.err);
    let form = format!("{{{{index .Options \"{mtu}\"}}}}");
    let shown = cluster.skep("node-1", &["network", "inspect", "-f", &form, "small"]);
    assert_eq!(shown, "1400\n");
    let gone = ["network", "rm", "--force", "none-such", "small"];
    assert_eq!(cluster.skep("node-1", &gone), "small\n");
}

#[test]
fn a_network_recreated_at_once_accepts_tasks() {
    let cluster = Cluster::up(SKEP, 1, 0);
    cluster.skep("node-1", &["network", "create", "front"]);
    for round in 0..12 {
        let name = format!("web-{round}");
        let args = [
            "service",
            "create",
            "--name",
            &name,
            "--network",
            "front",
            "skep/hello",
        ];
        cluster.skep("node-1", &args);
        let tasks = cluster.list("node-1", &["service", "ps", &name]);
        assert_eq!(tasks.len(), 1, "the first attempt runs: {tasks:?}");
        cluster.skep("node-1", &["service", "rm", &name]);
    }
}

#[test]
fn a_container_has_egress_through_its_host() {
    let cluster = Cluster::up(SKEP, 1, 0);
    let client = web_and_client(&cluster);
    let listener = cluster
        .lab
        .in_network("outside", || std::net::TcpListener::bind("0.0.0.0:7777"))
        .unwrap()
        .unwrap();
    let outside = cluster.lab.address("outside").unwrap();
    let connected = inside(&cluster, &client, || {
        let at = SocketAddr::from((outside, 7777));
        std::net::TcpStream::connect_timeout(&at, std::time::Duration::from_secs(5))
    });
    assert!(connected.is_ok(), "{connected:?}");
    let (_, from) = listener.accept().unwrap();
    assert_eq!(
        from.ip().to_string(),
        cluster.lab.address("node-1").unwrap().to_string()
    );
}
