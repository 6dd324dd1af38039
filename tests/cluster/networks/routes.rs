//! Routes on real daemons. The CA is Debian's pebble, in the lab's machine `outside`.

pub mod client;
pub mod dns;

use std::io::{Read, Write};
use std::path::Path;

use serde_json::json;
use skep_harness::cluster::{Cluster, node};
use skep_harness::packages;

use crate::SKEP;
use client::{Client, connect, failures};

const ON: &str = "node-1";
const CREATE: &str =
    "service create --update-monitor 100ms --rollback-monitor 100ms --stop-signal KILL --name";
/// Prints the inode of the socket, which a proxy takes over from the one that it replaces.
const LISTENER_ON_80: &str =
    r#"awk '$2 ~ /:0050$/ && $4 == "0A" { print $10 }' /proc/net/tcp* | grep ."#;

#[track_caller]
fn ends(cluster: &Cluster, line: &str, code: i32, words: &str) {
    let output = cluster.skep_output(ON, line);
    let has_words = output.out.contains(words) || output.err.contains(words);
    assert!(
        output.code == code && has_words,
        "{line}: {output:?}\n{}",
        cluster.logs()
    );
}

fn put(cluster: &Cluster, on: &str, path: &str, content: impl AsRef<[u8]>) {
    std::fs::write(cluster.lab.file(on, Path::new(path)).unwrap(), content).unwrap();
}

/// Returns a certificate and its key.
fn self_signed(names: &[&str]) -> (String, String) {
    let new =
        rcgen::generate_simple_self_signed(Vec::from_iter(names.iter().map(|it| it.to_string())))
            .unwrap();
    (new.cert.pem(), new.signing_key.serialize_pem())
}

fn plain(cluster: &Cluster, (node, port): (&str, u16), line: &str, body: &str) -> String {
    let (mut stream, mut response) = (connect(cluster, node, port).unwrap(), String::new());
    let request = format!(
        "{line} HTTP/1.0\r\nhost: shop.test\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes()).unwrap();
    stream.read_to_string(&mut response).unwrap();
    response
}

/// Starts the CA, which ends with the lab, and makes it the cluster's directory. Returns its root.
/// Without a `resolver` it has its own; see [`resolve_to`].
fn start_pebble(cluster: &Cluster, resolver: Option<&str>) -> String {
    let address = cluster.lab.address("outside").unwrap().to_string();
    let (certificate, key) = self_signed(&[&address, "ca.test"]);
    let config = json!({"pebble": {
        "listenAddress": ":14000", "managementListenAddress": ":15000", "httpPort": 80, "tlsPort": 443,
        "certificate": "/run/ca.pem", "privateKey": "/run/ca.pem",
    }});
    put(
        cluster,
        "outside",
        "/run/ca.pem",
        certificate.clone() + &key,
    );
    put(cluster, "outside", "/run/pebble.json", config.to_string());
    put(cluster, ON, "/run/ca.pem", &certificate);
    let script = "command -v pebble; exec </dev/null >/run/pebble.log 2>&1
        export PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 PEBBLE_AUTHZREUSE=0
        setsid -f pebble-challtestsrv -http01= -https01= -tlsalpn01= -defaultIPv6=
        setsid -f pebble -config /run/pebble.json -dnsserver";
    let resolver = resolver.unwrap_or("127.0.0.1:8053");
    cluster.shell("outside", &format!("{script} {resolver}"));
    cluster.until("the CA listens", || {
        [8055, 14000]
            .iter()
            .all(|it| connect(cluster, "outside", *it).is_ok())
    });
    cluster.skep_ok(
        ON,
        &format!(
            "route config --acme-directory https://{address}:14000/dir --acme-root /run/ca.pem"
        ),
    );
    Client::new(cluster, ("outside", 15000), "ca.test", &certificate)
        .request("GET /roots/0")
        .1
}

/// Makes the CA send its challenges to this machine.
fn resolve_to(cluster: &Cluster, machine: &str) {
    let body = json!({"ip": cluster.lab.address(machine).unwrap()}).to_string();
    assert!(plain(cluster, ("outside", 8055), "POST /set-default-ipv4", &body).contains(" 200 "));
}

#[test]
#[ignore = "slow tier"]
fn acme_certificates_and_requests_survive_updates_and_the_loss_of_the_leader() {
    let cluster = Cluster::up(SKEP, 3, 0);
    // A loaded machine must not make a node count as lost.
    cluster.skep_ok(ON, "swarm update --down-after 30s");
    let root = start_pebble(&cluster, None);
    let client = |node: &str, host| Client::new(&cluster, (node, 443), host, &root);
    let create = |name: &str, replicas: u32| {
        format!(
            "{CREATE} {name} --replicas {replicas} --route https://{name}.test,port=80,tls=acme skep/hello"
        )
    };
    ends(&cluster, &create("shop", 3), 11, "ACME is off");
    assert!(
        !cluster
            .shell("outside", "cat /run/pebble.log")
            .contains("GET /dir")
    );
    resolve_to(&cluster, "node-3");
    cluster.skep_ok(ON, "route config --acme on");
    cluster.skep_ok(ON, "rollout status shop");
    assert!(plain(&cluster, ("node-2", 80), "GET /a", "").contains("https://shop.test/a"));

    let clients = Vec::from_iter((1..=3).map(|it| client(&node(it), "shop.test")));
    let first = clients[0].certificate();
    let lost = failures(clients, "POST /", || {
        for order in ["start-first", "stop-first"].repeat(5) {
            cluster.skep_ok(
                ON,
                &format!(
                    "service update --force --update-parallelism 2 --update-order {order} shop"
                ),
            );
        }
        cluster.lab.stop_daemon("node-2").unwrap();
        cluster.start("node-2");
        cluster.skep_ok(ON, "route renew shop.test");
        cluster.until("the certificate is renewed", || {
            client("node-2", "shop.test").certificate() != first
        });
    });
    assert_eq!(lost, []);

    resolve_to(&cluster, "outside");
    ends(&cluster, &create("astray", 0), 11, "connection refused");
    cluster.skep_ok(ON, "service rm astray");

    // The next challenge gets no response, so its order is open when the leader dies.
    let silent = cluster
        .lab
        .in_network("outside", || std::net::TcpListener::bind("0.0.0.0:80"))
        .unwrap()
        .unwrap();
    silent.set_nonblocking(true).unwrap();
    let leader = cluster.leader(ON).unwrap();
    let others = Vec::from_iter((1..=3).map(node).filter(|it| *it != leader));
    let lost = failures(
        others.iter().map(|it| client(it, "shop.test")).collect(),
        "GET /",
        || {
            cluster.skep_ok(ON, &create("late", 0));
            let mut challenge = None;
            cluster.until("the CA validates", || {
                challenge = silent.accept().ok();
                challenge.is_some()
            });
            resolve_to(&cluster, &others[1]);
            cluster.lab.kill(&leader).unwrap();
            drop((silent, challenge));
            assert_eq!(client(&others[0], "late.test").request("GET /").0, 503);
            // The proxies need neither a quorum nor their daemon.
            cluster.lab.kill_daemon(&others[0]).unwrap();
        },
    );
    assert_eq!(lost, []);
}

#[test]
fn routes_follow_their_services_and_settings() {
    let busybox = packages::image(
        "localhost/busybox:1",
        &packages::tree(&["busybox-static"]),
        json!({"Cmd": ["/bin/busybox", "httpd", "-f"]}),
    );
    let cluster = Cluster::up_with(SKEP, 1, 1, &["--metrics-addr", "{address}:9323"]);
    cluster.skep_ok(ON, "swarm update --down-after 30s");
    assert!(connect(&cluster, ON, 80).is_err());
    let rival = cluster
        .lab
        .in_network("node-2", || std::net::TcpListener::bind("0.0.0.0:443"))
        .unwrap()
        .unwrap();
    // The first route of a service replaces its tasks.
    cluster.skep_ok(ON, &format!("{CREATE} shop skep/hello"));
    ends(
        &cluster,
        "service update --route https://shop.test,port=80 shop",
        11,
        "node-2 does not run: cannot listen on port 443",
    );
    drop(rival);
    let root = cluster.skep_ok(ON, "route ca");
    let client = |node| Client::new(&cluster, (node, 443), "shop.test", &root);
    assert_eq!(client("node-2").request("GET /").0, 200);
    let status = cluster.shell(
        ON,
        "cat $(grep -ls '^Name:.skep-proxy' /proc/[0-9]*/status)",
    );
    assert!(
        status.contains("Uid:\t65533") && status.contains("CapPrm:\t0000000000000000"),
        "{status}"
    );
    for (flags, words) in [
        (
            "--route http://shop.test,port=1",
            "in use by service \"shop\"",
        ),
        ("--route http://b.test,port=1,auth=none", "does not exist"),
        ("--publish 443:80", "port 443 is used for routes"),
    ] {
        ends(
            &cluster,
            &format!("{CREATE} other {flags} skep/hello"),
            1,
            words,
        );
    }
    updates_change_ports_and_fail_on_errors(&cluster, &root, &busybox);
    stacks_have_own_certificates_and_traefik_labels(&cluster, &root);
    let socket = cluster.shell("node-2", LISTENER_ON_80);
    cluster.skep_ok(
        ON,
        "route config --constraint node.role==worker --https-port 8443",
    );
    assert_eq!(
        Client::new(&cluster, ("node-2", 8443), "shop.test", &root)
            .request("GET /")
            .0,
        200
    );
    assert_eq!(cluster.shell("node-2", LISTENER_ON_80), socket);
    cluster.until("the manager has no proxy", || {
        connect(&cluster, ON, 80).is_err()
    });
    cluster.skep_ok(ON, "service rm shop");
    cluster.until("nothing listens", || {
        connect(&cluster, "node-2", 80).is_err()
    });
}

fn updates_change_ports_and_fail_on_errors(cluster: &Cluster, root: &str, busybox: &[u8]) {
    let client = |node| Client::new(cluster, (node, 443), "shop.test", root);
    let lost = failures(vec![client(ON), client("node-2")], "POST /", || {
        cluster.skep_ok(
            ON,
            "service update --env-add PORT=81 --route https://shop.test,port=81 shop",
        );
    });
    assert_eq!(lost, []);

    // This server runs, but answers a POST to a file with 501.
    put(cluster, ON, "/run/busybox.tar", busybox);
    cluster.skep_ok(ON, "image load -q -i /run/busybox.tar");
    failures(vec![client("node-2")], "POST /a", || {
        let update = "service update --image localhost/busybox:1 --route https://shop.test,port=80 --update-monitor 2m \
                      --update-max-error-rate 0.1 --update-failure-action rollback shop";
        ends(cluster, update, 10, "requests with 5xx");
    });
    assert_eq!(client(ON).request("POST /").0, 200);
    let metrics = plain(cluster, (ON, 9323), "GET /metrics", "");
    for name in [
        "requests_total{route=\"https://shop.test\"",
        "certificate_expiry_timestamp_seconds{host=\"shop.test\"}",
    ] {
        assert!(metrics.contains(&format!("skep_route_{name}")), "{metrics}");
    }
}

const STACK: &str = r#"
services:
  own:
    image: skep/hello
    deploy: {update_config: {monitor: 100ms}}
    x-skep: {routes: ["https://own.test/api,port=80,strip,cert=tls"]}
  old:
    image: skep/hello
    deploy:
      update_config: {monitor: 100ms}
      labels:
        - traefik.enable=true
        - traefik.http.routers.old.rule=Host(`old.test`)
        - traefik.http.routers.old.entrypoints=websecure
        - traefik.http.services.old.loadbalancer.server.port=80
secrets:
  tls: {file: /run/tls.pem}
"#;

fn stacks_have_own_certificates_and_traefik_labels(cluster: &Cluster, root: &str) {
    cluster.skep_ok(ON, "route config --traefik-https websecure");
    put(cluster, ON, "/run/stack.yaml", STACK);
    for _ in 0..2 {
        let (certificate, key) = self_signed(&["own.test"]);
        put(cluster, ON, "/run/tls.pem", certificate.clone() + &key);
        cluster.skep_ok(ON, "stack deploy -c /run/stack.yaml app");
        let (_, body) =
            Client::new(cluster, (ON, 443), "own.test", &certificate).request("GET /api/a");
        assert!(body.contains("request: GET /a\n"), "{body}");
    }
    cluster.skep_ok(ON, "token create --role deploy --service app_own --service app_old --image skep/hello -o /run/ci.token ci");
    let remote = format!(
        "SKEP_TOKEN=$(cat /run/ci.token) skep-tested -H tcp://{}",
        cluster.lab.address(ON).unwrap()
    );
    cluster.shell(ON, &format!("{remote} stack deploy -c /run/stack.yaml app"));
    let refusal = cluster.shell(
        ON,
        &format!("! {remote} service update --route http://b.test,port=80 app_own 2>&1"),
    );
    assert!(refusal.contains("this changes --label"), "{refusal}");
    ends(
        cluster,
        "secret rotate app_tls /run/stack.yaml",
        1,
        "cannot use the new content: there is no certificate",
    );
    let (certificate, key) = self_signed(&["own.test"]);
    put(cluster, ON, "/run/tls.pem", certificate + &key);
    ends(
        cluster,
        "secret rotate app_tls /run/tls.pem",
        0,
        "used by: app_own",
    );
    ends(cluster, "secret rm app_tls", 1, "a route of service");
    let mut client = Client::new(cluster, (ON, 443), "old.test", root);
    assert_eq!(client.request("GET /").0, 200);
    ends(
        cluster,
        "service update --label-add traefik.http.routers.old.middlewares=auth app_old",
        15,
        "would withdraw https://old.test",
    );
    ends(
        cluster,
        "service update --label-add traefik.enable=false app_old",
        0,
        "withdraws https://old.test",
    );
    cluster.until("the router is withdrawn", || {
        client.request("GET /").0 == 404
    });
    assert_eq!(
        cluster.skep_ok(ON, "route ls -q"),
        "https://own.test/api\nhttps://shop.test\n"
    );
    cluster.skep_ok(ON, "stack rm app");
}

#[test]
#[ignore = "slow tier"]
fn a_rollback_leaves_the_proxy_its_port_and_a_restore_stops_it() {
    let cluster = Cluster::up(SKEP, 1, 1);
    cluster.skep_ok(ON, "swarm backup -o /run/before");
    cluster.skep_ok(
        ON,
        &format!("{CREATE} old --replicas 0 --publish 80:80 skep/hello"),
    );
    cluster.skep_ok(ON, "service update -d --publish-rm 80 old");
    cluster.skep_ok(
        ON,
        &format!("{CREATE} shop --route http://shop.test,port=80 skep/hello"),
    );
    cluster.until("the proxy listens", || {
        connect(&cluster, "node-2", 443).is_ok()
    });
    ends(
        &cluster,
        "rollout undo --to 1 old",
        15,
        "port 80 is used for routes",
    );
    a_deploy_moves_a_route_and_needs_its_port_open(&cluster);
    cluster.lab.kill_daemon("node-2").unwrap();
    cluster.until("the outdated proxy is named", || {
        cluster
            .skep_output(ON, "route ls")
            .err
            .contains("node-2 is down")
    });
    cluster.start("node-2");
    cluster.skep_ok(ON, "swarm leave --force");
    let restored = cluster.skep_output(ON, "swarm restore /run/before");
    assert_eq!(restored.code, 0, "{restored:?}");
    assert!(restored.err.contains("is not encrypted"), "{restored:?}");
    cluster.until("the proxy has stopped", || {
        connect(&cluster, "node-2", 443).is_err()
    });
}

fn a_deploy_moves_a_route_and_needs_its_port_open(cluster: &Cluster) {
    for (owner, port, code, words) in [
        ("b", 80, 0, "Creating"),
        ("a", 80, 0, "Updating"),
        ("a", 81, 10, "accepts connections on port 81"),
    ] {
        let service =
            json!({"image": "skep/hello", "deploy": {"update_config": {"monitor": "100ms"}}});
        let mut stack = json!({"services": {"a": service, "b": service}});
        stack["services"][owner]["x-skep"] =
            json!({"routes": [format!("http://moved.test,port={port},wait=1s")]});
        put(cluster, ON, "/run/stack.yaml", stack.to_string());
        ends(cluster, "stack deploy -c /run/stack.yaml app", code, words);
        assert_eq!(
            cluster.list(ON, &["route", "ls"])[0]["service"],
            format!("app_{owner}")
        );
    }
}
