//! Certificates and records through Debian's bind9, in the lab's machine `outside`.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde_json::Value;
use skep_harness::cluster::{Cluster, node};
use skep_harness::packages;

use super::client::{Client, connect};
use super::{CREATE, ON, ends, put, start_pebble};
use crate::SKEP;

const SECRET: &str = "c2VjcmV0LW9mLXRoZS1sYWItMDEyMzQ1Njc4OWFiY2Q=";
pub const PROVIDER: &str =
    "route config --dns-provider rfc2136 --dns-domain example.test --dns-credentials /run/dns.env";

/// The zone `example.test`, whose primary is the resolver of all machines, and `other.test`, which takes no updates.
pub struct Zone<'a> {
    cluster: &'a Cluster,
    /// Sets the paths for bind9's programs.
    prelude: String,
}

impl<'a> Zone<'a> {
    /// The secondary is in the same machine, and gets a change only from [`Self::transfer`].
    pub fn start(cluster: &'a Cluster, has_secondary: bool) -> Self {
        let tools = packages::tools(&["bind9", "bind9-dnsutils", "bind9-libs"]);
        let prelude = format!(
            "export PATH={0}/usr/sbin:{0}/usr/bin:$PATH LD_LIBRARY_PATH=$(echo {0}/usr/lib/*-gnu {0}/lib/*-gnu | tr ' ' :)\n",
            tools.display()
        );
        let primary = cluster.lab.address("outside").unwrap();
        let [a, b, c, _] = primary.octets();
        let secondary = format!("{a}.{b}.{c}.253");
        let head =
            "$TTL 2\n@ SOA ns1.example.test. root 1 3600 3600 86400 1\n@ NS ns1.example.test.\n";
        let second = if has_secondary {
            format!("@ NS ns2\nns2 A {secondary}\n")
        } else {
            String::new()
        };
        let own = format!(
            "{head}{second}ns1 A {primary}\n*.lan A {primary}\nold A {}\n",
            cluster.lab.address("node-2").unwrap_or(primary)
        );
        put(cluster, "outside", "/run/example.zone", own);
        // With its own root zone, bind9 follows a CNAME and asks no other server.
        put(
            cluster,
            "outside",
            "/run/root.zone",
            format!("{head}ns1.example.test. A {primary}\n"),
        );
        put(
            cluster,
            "outside",
            "/run/other.zone",
            format!("{head}_acme-challenge.www CNAME delegated.example.test.\n"),
        );

        let options = |address: &str| {
            format!(
                "options {{ directory \"/run\"; pid-file \"{address}.pid\"; session-keyfile none; listen-on {{ {address}; }}; \
             listen-on-v6 {{ none; }}; allow-recursion {{ any; }}; dnssec-validation no; notify no; allow-transfer {{ any; }}; }}; controls {{ }};\n\
             zone \".\" {{ type primary; file \"root.zone\"; }};\n"
            )
        };
        put(
            cluster,
            "outside",
            "/run/primary.conf",
            format!(
                "{}key skep {{ algorithm hmac-sha256; secret \"{SECRET}\"; }};\n\
             zone example.test {{ type primary; file \"example.zone\"; allow-update {{ key skep; }}; }};\n\
             zone other.test {{ type primary; file \"other.zone\"; }};",
                options(&primary.to_string())
            ),
        );
        put(
            cluster,
            "outside",
            "/run/secondary.conf",
            format!(
                "{}zone example.test {{ type primary; file \"copy.zone\"; }};",
                options(&secondary)
            ),
        );
        let zone = Self { cluster, prelude };
        zone.shell(&format!(
            "ip address add {secondary}/32 dev lo; cp /run/example.zone /run/copy.zone; exec </dev/null >/run/named.log 2>&1
            for role in primary secondary; do setsid -f named -g -n 1 -c /run/$role.conf; done"
        ));
        cluster.until("bind9 listens", || connect(cluster, "outside", 53).is_ok());

        let credentials = format!(
            "RFC2136_NAMESERVER={primary}\nRFC2136_TSIG_KEY=skep\nRFC2136_TSIG_SECRET={SECRET}\n"
        );
        put(cluster, ON, "/run/dns.env", &credentials);
        put(
            cluster,
            ON,
            "/run/wrong.env",
            credentials.replace("=c2Vj", "=AAAA"),
        );
        cluster.skep_ok(ON, &format!("route config --dns-resolver {primary}"));
        zone
    }

    fn shell(&self, script: &str) -> String {
        self.cluster
            .shell("outside", &format!("{}{script}", self.prelude))
    }

    pub fn dig(&self, query: &str) -> BTreeSet<String> {
        let primary = self.cluster.lab.address("outside").unwrap();
        let found = self.shell(&format!("set -f; dig @{primary} +short {query}"));
        found.lines().map(str::to_owned).collect()
    }

    fn add(&self, record: &str) {
        let primary = self.cluster.lab.address("outside").unwrap();
        self.shell(&format!("printf 'server {primary}\\nupdate add {record}\\nsend\\n' | nsupdate -y hmac-sha256:skep:{SECRET}"));
    }

    /// Adds the mark that the last warning asks for.
    fn mark(&self) {
        let warnings = self.cluster.skep_output(ON, "route ls").err;
        let (_, mark) = warnings.trim().rsplit_once("add this record: ").unwrap();
        self.add(&mark.replace(" TXT", " 2 TXT"));
    }

    fn transfer(&self) {
        let primary = self.cluster.lab.address("outside").unwrap();
        self.shell(&format!(
            "dig @{primary} +onesoa example.test AXFR >/run/copy.zone; kill -HUP $(cat /run/*.253.pid)"
        ));
    }

    fn addresses(&self, nodes: &[&str]) -> BTreeSet<String> {
        nodes
            .iter()
            .map(|node| self.cluster.lab.address(node).unwrap().to_string())
            .collect()
    }
}

fn create(name: &str, replicas: u32, route: &str) -> String {
    format!("{CREATE} {name} --replicas {replicas} --route {route},port=80 skep/hello")
}

/// Waits as a user does, also for certificates and records.
#[track_caller]
fn deploy(cluster: &Cluster, line: &str) {
    ends(cluster, line, 0, "");
}

fn problems(cluster: &Cluster, on: &str) -> String {
    cluster.skep_output(on, "status --format json").out
}

#[test]
#[ignore = "slow tier"]
fn a_wildcard_is_issued_and_renewed_with_a_slow_secondary_and_a_lost_leader() {
    let cluster = Cluster::up(SKEP, 3, 0);
    let zone = Zone::start(&cluster, true);
    // The CA asks the secondary, so it refuses a validation that comes too early.
    let [a, b, c, _] = cluster.lab.address("outside").unwrap().octets();
    let root = start_pebble(&cluster, Some(&format!("{a}.{b}.{c}.253:53")));
    let client = |node: &str, host| Client::new(&cluster, (node, 443), host, &root);
    let orders = || cluster.shell("outside", "grep -c 'Added order' /run/pebble.log");
    let challenge = "_acme-challenge.preview.example.test TXT";

    ends(
        &cluster,
        &create("all", 0, "https://*.example.test,tls=acme"),
        1,
        "needs a DNS provider",
    );
    ends(
        &cluster,
        &PROVIDER.replace("dns.env", "wrong.env"),
        1,
        "refuses the TSIG key",
    );
    cluster.skep_ok(
        ON,
        &format!("{PROVIDER} --acme on --wildcard *.preview.example.test"),
    );
    cluster.until("the primary has the challenge", || {
        !zone.dig(challenge).is_empty()
    });
    let asked = || cluster.shell("outside", "grep -c 'Pulled a task' /run/pebble.log || true");
    skep_harness::cluster::pause(Duration::from_secs(3));
    assert_eq!(asked().trim(), "0");
    zone.transfer();

    for name in ["a", "b"] {
        deploy(
            &cluster,
            &create(
                name,
                1,
                &format!("https://{name}.preview.example.test,tls=acme"),
            ),
        );
    }
    let mut first = client("node-2", "b.preview.example.test");
    assert_eq!((first.request("GET /").0, orders().trim()), (200, "1"));
    cluster.until("the challenge is removed", || {
        zone.dig(challenge).is_empty()
    });

    cluster.skep_ok(ON, "route renew a.preview.example.test");
    cluster.until("the renewal has its challenge", || {
        !zone.dig(challenge).is_empty()
    });
    let leader = cluster.leader(ON).unwrap();
    let other = (1..=3).map(node).find(|other| *other != leader).unwrap();
    cluster.lab.kill(&leader).unwrap();
    zone.transfer();
    cluster.until("the next leader finishes the order", || {
        client(&other, "a.preview.example.test").certificate() != first.certificate()
    });
    cluster.until("the challenge is removed", || {
        zone.dig(challenge).is_empty()
    });
    assert_eq!(orders().trim(), "2");

    cluster.start(&leader);
    cluster.until("all nodes are ready", || cluster.ready() == 3);
    let shown = [
        "route config",
        "audit --tail all",
        "events --since 1h --until 0s",
    ]
    .map(|line| cluster.skep_output(&other, line).out);
    assert!(!shown.concat().contains(&SECRET[4..]) && cluster.logged(&other, &SECRET[4..]) == 0);
}

#[test]
#[ignore = "slow tier"]
fn a_cname_delegates_the_challenge_of_a_domain_without_a_provider() {
    let cluster = Cluster::up(SKEP, 1, 0);
    let zone = Zone::start(&cluster, false);
    let resolver = format!("{}:53", cluster.lab.address("outside").unwrap());
    let root = start_pebble(&cluster, Some(&resolver));
    cluster.skep_ok(ON, &format!("{PROVIDER} --acme on"));

    // Both names have their challenge at one name, at the same time.
    let routes =
        "https://www.other.test,port=80,tls=acme --route https://*.www.other.test,tls=acme";
    deploy(&cluster, &create("www", 1, routes));
    for host in ["www.other.test", "a.www.other.test"] {
        assert_eq!(
            Client::new(&cluster, (ON, 443), host, &root)
                .request("GET /")
                .0,
            200
        );
    }
    ends(
        &cluster,
        &create("astray", 0, "https://*.other.test,tls=acme"),
        11,
        "not below a --dns-domain",
    );

    // A challenge below this host would keep the wildcard record from resolving it.
    deploy(
        &cluster,
        &create("wiki", 0, "https://wiki.lan.example.test,tls=acme"),
    );
    let certificate =
        || Client::new(&cluster, (ON, 443), "wiki.lan.example.test", &root).certificate();
    let first = certificate();
    assert!(
        !cluster
            .shell("outside", "cat /run/named.log")
            .contains("_acme-challenge.wiki.lan.example.test' TXT")
    );
    cluster.skep_ok(ON, "route renew wiki.lan.example.test");
    cluster.until("the certificate is renewed", || {
        assert!(!zone.dig("wiki.lan.example.test").is_empty());
        certificate() != first
    });

    put(&cluster, ON, "/run/idle.env", "EXEC_PATH=/bin/true");
    ends(
        &cluster,
        "route config --dns-provider exec --dns-credentials /run/idle.env",
        1,
        "no name server had",
    );
}

#[test]
#[ignore = "slow tier"]
fn records_follow_a_reboot_and_the_loss_of_the_leader() {
    let cluster = Cluster::alone(SKEP, 3, 0);
    let zone = Zone::start(&cluster, false);
    let all = ["node-1", "node-2", "node-3"];
    deploy(
        &cluster,
        &create(
            "shop",
            3,
            "https://shop.example.test,port=80 --constraint node.hostname!=node-3 --route https://old.example.test",
        ),
    );
    let enable = format!("{PROVIDER} --dns-records on --dns-ttl 2");
    ends(&cluster, &enable, 1, "skep.public-address=ADDRESS");
    for node in all {
        let address = cluster.lab.address(node).unwrap();
        cluster.skep_ok(
            ON,
            &format!("node update --label-add skep.public-address={address} {node}"),
        );
    }
    ends(
        &cluster,
        &enable,
        0,
        "the DNS records of old.example.test are not skep's",
    );
    deploy(&cluster, &create("new", 2, "http://new.example.test"));
    assert!(!zone.dig("new.example.test").is_empty());
    hand_over_a_host_of_a_wildcard_record(&zone);
    let has = |nodes: &[&str]| zone.dig("shop.example.test") == zone.addresses(nodes);
    cluster.until("all nodes are listed", || has(&all));

    // This drill harms another service.
    let script =
        "skep drill task new --probe https://shop.example.test/ --output json >/run/report.json";
    cluster.shell(ON, script);
    let report: Value = serde_json::from_str(&cluster.shell(ON, "cat /run/report.json")).unwrap();
    assert_eq!(report["requests"]["doors"][0]["affected_ms"], 0, "{report}");
    assert_eq!(
        visits_lost(&zone, "shop", || cut_power_in_a_turn(&cluster)),
        ""
    );
    reboot_after_the_handover_of_a_long_ttl(&zone);
    cluster.until("the node is listed again", || has(&all));

    let leader = cluster.leader(ON).unwrap();
    let others = Vec::from_iter(all.into_iter().filter(|node| *node != leader));
    cluster.lab.kill(&leader).unwrap();
    let killed = Instant::now();
    cluster.until("the leader is withdrawn", || has(&others));
    let taken = killed.elapsed();
    println!("the records were changed {taken:?} after the power loss");
    assert!(taken < Duration::from_secs(15));

    cluster.start(&leader);
    cluster.until("all nodes are ready", || cluster.ready() == 3);
    cluster.lab.kill("node-2").unwrap();
    cluster.until("the foreign record is a problem", || {
        problems(&cluster, ON).contains("visitors of old.example.test are")
    });
    assert_eq!(zone.dig("old.example.test"), zone.addresses(&["node-2"]));
}

fn hand_over_a_host_of_a_wildcard_record(zone: &Zone<'_>) {
    let cluster = zone.cluster;
    deploy(cluster, &create("wiki", 0, "http://wiki.lan.example.test"));
    zone.mark();
    assert_eq!(
        zone.dig("wiki.lan.example.test"),
        zone.addresses(&["outside"])
    );

    cluster.skep_ok(ON, "route config --dns-records on");
    assert!(
        zone.dig("wiki.lan.example.test")
            .is_superset(&zone.addresses(&[ON]))
    );
}

fn reboot_after_the_handover_of_a_long_ttl(zone: &Zone<'_>) {
    let cluster = zone.cluster;
    let address = cluster.lab.address("node-3").unwrap();
    cluster.until("all nodes are ready", || cluster.ready() == 3);
    zone.add(&format!("tools.example.test 25 A {address}"));
    let route = "--route https://tools.example.test,port=80";
    let create = format!("{CREATE} tools --constraint node.hostname!=node-3 {route} skep/hello");
    deploy(cluster, &create);

    let lost = visits_lost(zone, "tools", || {
        zone.mark();
        cluster.skep_ok(ON, "route config --dns-records on");
        cut_power_in_a_turn(cluster);
    });
    assert_eq!(lost, "");
}

/// Runs `action` while a client keeps each DNS response for its whole TTL, and requests all its addresses.
pub fn visits_lost(zone: &Zone<'_>, name: &str, action: impl FnOnce()) -> String {
    let cluster = zone.cluster;
    let primary = cluster.lab.address("outside").unwrap();
    let host = format!("{name}.example.test");
    let visit = format!(
        "until [ -e /run/stop ]; do
            dig @{primary} +noall +answer {host} >/run/resolved
            addresses=$(awk '{{ print $5 }}' /run/resolved); ttl=$(awk 'END {{ print $2 + 0 }}' /run/resolved)
            [ -n \"$addresses\" ] || echo no address
            end=$(($(date +%s%3N) + ttl * 1000))
            while [ $(date +%s%3N) -lt $end ]; do for address in $addresses; do
                env -u LD_LIBRARY_PATH curl -fsk -m 5 -o /dev/null --resolve {host}:443:$address https://{host}/ || echo $address
            done; sleep 0.1; done
        done >/run/lost; touch /run/stopped"
    );
    zone.shell("rm -f /run/resolved /run/stop /run/stopped");
    put(cluster, "outside", "/run/visit", visit);
    zone.shell("setsid -f sh /run/visit </dev/null >/dev/null 2>&1");

    zone.shell("until [ -s /run/resolved ]; do sleep 0.1; done");
    action();
    zone.shell("touch /run/stop; until [ -e /run/stopped ]; do sleep 0.1; done; cat /run/lost")
}

fn cut_power_in_a_turn(cluster: &Cluster) {
    cluster.shell(ON, "rm -f /run/granted /run/rebooted");
    std::thread::scope(|scope| {
        let program = "touch /run/granted; until [ -e /run/rebooted ]; do sleep 0.1; done";
        scope.spawn(move || {
            cluster.skep(
                ON,
                &["node", "maintain", "node-3", "--", "sh", "-c", program],
            )
        });
        cluster.until("the turn is granted", || {
            cluster.run(ON, &["ls", "/run/granted"]).code == 0
        });
        cluster.lab.kill("node-3").unwrap();
        cluster.until("the node is down", || cluster.ready() == 2);
        cluster.start("node-3");
        cluster.shell(ON, "touch /run/rebooted");
    });
}

#[test]
#[ignore = "slow tier"]
fn a_floating_address_moves_to_a_node_that_serves() {
    let cluster = Cluster::up(SKEP, 1, 2);
    let hook = "#!/bin/sh\n[ ! -e /run/refuse ] || { echo quota exceeded; exit 1; }\necho \"$@\" >/run/holder";
    cluster.shell(ON, &format!("mkdir -p /run/lab/bin; cat >/run/lab/bin/float <<'END'\n{hook}\nEND\nchmod +x /run/lab/bin/float; touch /run/refuse"));
    cluster.skep_ok(ON, "route config --constraint node.role==worker");
    deploy(&cluster, &create("shop", 1, "http://shop.test"));

    let enable = "route config --floating-address 192.0.2.9 --floating-hook /run/lab/bin/float";
    ends(&cluster, enable, 1, "quota exceeded");
    assert!(problems(&cluster, ON).contains("dns-failing"));
    cluster.shell(ON, "rm /run/refuse");
    cluster.skep_ok(ON, enable);
    let holder = || cluster.shell(ON, "cat /run/holder");
    assert!(holder().starts_with("192.0.2.9 node-2 "));

    cluster.lab.kill("node-2").unwrap();
    cluster.until("the address moves", || {
        holder().starts_with("192.0.2.9 node-3 ")
    });
    assert!(!problems(&cluster, ON).contains("dns-failing"));
}
