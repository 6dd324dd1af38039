//! The stack in `deploy/examples/postgres-ha`, unmodified, while nodes fail and clients write.
//!
//! A client on each node inserts numbered rows through HAProxy, and appends each committed one to `$OUT/NODE`.

use std::collections::BTreeSet;
use std::fs;
use std::time::{Duration, Instant};

use serde_json::Value;
use skep_harness::cluster::Cluster;
use skep_harness::examples;
use tempfile::TempDir;

use crate::SKEP;
use crate::services::programs::load_image;
use crate::volumes::shared_disk::{lines, reporting, reports};

const STACK: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../deploy/examples/postgres-ha/compose.yaml"
);
const MANAGERS: [&str; 3] = ["node-1", "node-2", "node-3"];
/// The last one is a spare, to which members can move.
const NODES: [&str; 4] = ["node-1", "node-2", "node-3", "node-4"];

/// A former primary recovers, is rewound and syncs all its files before it follows again.
const REJOIN: Duration = Duration::from_secs(300);

const PSQL: &str = "/usr/lib/postgresql/15/bin/psql";
const CLIENT: &str = r#"insert="insert into kept (node) values ('$NODE') returning *;"
while :; do
  while echo "$insert"; do sleep 0.05; done | $0 -h pg_db -Atq -v ON_ERROR_STOP=1 >>$OUT/$NODE || sleep 0.3
done"#;

/// Replaces the tasks of all three services.
const UPDATE: &str = "services:
  etcd: {environment: {RELEASE: '2'}}
  patroni: {environment: {RELEASE: '2'}}
  db: {environment: {RELEASE: '2'}}";

struct Scene {
    cluster: Cluster,
    out: TempDir,
    /// The node that is off, cut off or drained.
    away: Option<String>,
}

impl Scene {
    fn deploy() -> Self {
        let image = examples::postgres_ha();
        let scene = Self {
            cluster: Cluster::up(SKEP, 3, 1),
            out: reports(),
            away: None,
        };
        load_image(&scene.cluster, &image);

        let deploy = format!("stack deploy -c {STACK} pg");
        let refused = scene.cluster.skep_output("node-1", &deploy);
        assert!(refused.err.contains("db-password"), "{refused:?}");
        for name in ["db-password", "db-replication-password"] {
            let file = scene.out.path().join(name);
            fs::write(&file, format!("{name}/1+\n")).unwrap();
            scene.ok(&format!("secret create {name} {}", file.display()));
        }

        scene.ok("node update --availability pause node-4");
        scene.ok(&deploy);
        scene.ok("node update --availability active node-4");
        scene.sql("create table kept (id bigserial primary key, node text)");

        let create = format!(
            "service create --name client --mode global --network pg_default --stop-signal KILL --env PGCONNECT_TIMEOUT=2 \
             --env NODE={{{{.Node.Hostname}}}} --secret source=db-password,env=PGPASSWORD {} localhost/postgres-ha sh -c",
            reporting(scene.out.path())
        );
        let create = Vec::from_iter(create.split_whitespace().chain([CLIENT, PSQL]));
        scene.cluster.skep("node-1", &create);
        scene.is_redundant();
        scene.writes_and_keeps_all("the deploy");
        scene
    }

    fn is_away(&self, node: &str) -> bool {
        self.away.as_deref() == Some(node)
    }

    fn manager(&self) -> &'static str {
        let mut managers = MANAGERS.into_iter();
        managers.find(|node| !self.is_away(node)).unwrap()
    }

    fn ok(&self, line: &str) -> String {
        self.cluster.skep_ok(self.manager(), line)
    }

    /// Returns the members as Patroni lists them.
    fn members(&self) -> Option<Vec<Value>> {
        let tasks = self.cluster.running(self.manager(), "pg_patroni");
        let mut reachable = tasks
            .iter()
            .filter(|task| !self.is_away(text(task, "node")));
        let task = text(reachable.next()?, "id");
        let list = format!("task exec {task} curl -s http://127.0.0.1:8008/cluster");
        let output = self.cluster.skep_output(self.manager(), &list);
        let cluster: Value = serde_json::from_str(&output.out).ok()?;
        cluster["members"].as_array().cloned()
    }

    /// Returns the slot and the task of the primary.
    fn primary(&self) -> (String, Value) {
        let mut found = None;
        self.cluster.until("a member is the primary", || {
            let members = self.members().unwrap_or_default();
            let Some(primary) = members.iter().find(|member| member["role"] == "leader") else {
                return false;
            };
            let slot = text(primary, "name").trim_start_matches("patroni-");
            let tasks = self.cluster.running(self.manager(), "pg_patroni");
            let name = format!("pg_patroni.{slot}");
            let task = tasks.into_iter().find(|task| task["name"] == *name);
            found = task.map(|task| (slot.to_owned(), task));
            found.is_some()
        });
        found.unwrap()
    }

    fn primary_node(&self) -> String {
        text(&self.primary().1, "node").to_owned()
    }

    fn sql(&self, statement: &str) -> String {
        let (_, task) = self.primary();
        let psql = ["task", "exec", text(&task, "id"), PSQL, "-Atc", statement];
        self.cluster.skep(self.manager(), &psql)
    }

    fn committed(&self, node: &str) -> Vec<String> {
        lines(&self.out.path().join(node))
    }

    /// Waits until the client on each node commits, and checks that the primary has all rows.
    fn writes_and_keeps_all(&self, event: &str) {
        let started = Instant::now();
        for node in NODES.into_iter().filter(|node| !self.is_away(node)) {
            let before = self.committed(node).len();
            let what = format!("the client on {node} commits after {event}");
            self.cluster
                .until(&what, || self.committed(node).len() > before + 5);
        }
        println!("all clients commit {:.1?} after {event}", started.elapsed());

        let mut committed = NODES.map(|node| self.committed(node)).concat();
        let rows = self.sql("select * from kept");
        let rows = BTreeSet::from_iter(rows.lines());
        committed.retain(|row| !rows.contains(row.as_str()));
        assert_eq!(committed, [""; 0], "missing after {event}");
    }

    /// Waits until both replicas follow the primary, and one of them may take over.
    fn is_redundant(&self) {
        self.cluster.until_within(REJOIN, "all members run", || {
            let runs = |service| self.cluster.running(self.manager(), service).len() == 3;
            runs("pg_etcd") && runs("pg_patroni")
        });
        self.cluster.until("both replicas follow", || {
            let query = "select count(*) from pg_stat_replication where state = 'streaming'";
            let members = self.members().unwrap_or_default();
            members
                .iter()
                .any(|member| member["role"] == "sync_standby")
                && self.sql(query) == "2\n"
        });
    }

    /// Takes a node away until the clients write again, and brings it back.
    fn survives(
        &mut self,
        event: &str,
        node: &str,
        fail: impl FnOnce(&Self),
        repair: impl FnOnce(&Self),
    ) {
        self.away = Some(node.to_owned());
        fail(self);
        self.writes_and_keeps_all(event);
        assert_ne!(self.primary_node(), node);

        repair(self);
        self.away = None;
        self.cluster
            .until("all nodes are up", || self.cluster.ready() == NODES.len());
        self.is_redundant();
        self.writes_and_keeps_all("the node's return");
    }

    fn survives_power_loss(&mut self, event: &str, node: &str) {
        self.survives(
            event,
            node,
            |scene| scene.cluster.lab.kill(node).unwrap(),
            |scene| scene.cluster.start(node),
        );
    }
}

impl Drop for Scene {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        for line in [
            "task ls --no-trunc",
            "stack logs -t --tail 40 pg",
            "service logs -t --tail 5 client",
        ] {
            let output = self.cluster.skep_output(self.manager(), line);
            println!("{}{}", output.out, output.err);
        }
    }
}

fn text<'a>(object: &'a Value, key: &str) -> &'a str {
    object[key].as_str().unwrap()
}

#[test]
#[ignore = "slow tier"]
fn patroni_keeps_every_commit_through_failures() {
    let mut scene = Scene::deploy();

    let node = scene.primary_node();
    scene.survives_power_loss("the primary's power loss", &node);

    // The client beside the old primary still reaches it, and must get no acknowledgement.
    let node = scene.primary_node();
    scene.survives(
        "the primary's cut",
        &node,
        |scene| scene.cluster.lab.cut(&node).unwrap(),
        |scene| scene.cluster.lab.heal(&node).unwrap(),
    );

    let node = scene.cluster.leader("node-1").unwrap();
    scene.survives_power_loss("the leader's power loss", &node);
}

#[test]
#[ignore = "slow tier"]
fn patroni_keeps_every_commit_through_planned_stops_and_a_replacement() {
    let mut scene = Scene::deploy();

    let update = scene.out.path().join("update.yaml");
    fs::write(&update, UPDATE).unwrap();
    scene.ok(&format!(
        "stack deploy -c {STACK} -c {} pg",
        update.display()
    ));
    scene.is_redundant();
    scene.writes_and_keeps_all("the update");

    let node = scene.primary_node();
    let drain = format!("node drain --move-volumes --wait {node}");
    let activate = format!("node update --availability active {node}");
    scene.survives(
        "the primary's drain",
        &node,
        |scene| drop(scene.ok(&drain)),
        |scene| drop(scene.ok(&activate)),
    );

    // The spare has members now, and is lost for good. The drained node replaces it.
    let copies = scene.cluster.list("node-1", &["volume", "ls", "--cluster"]);
    let moved = copies.iter().filter(|copy| copy["node"] == "node-4");
    let names = Vec::from_iter(moved.map(|copy| text(copy, "name")));
    scene.ok(&format!("volume rm {} --node {node}", names.join(" ")));
    scene.away = Some("node-4".to_owned());
    scene.cluster.lab.kill("node-4").unwrap();
    scene
        .cluster
        .until("it is down", || scene.cluster.ready() == 3);
    scene.ok("node rm node-4");
    for name in names {
        scene.ok(&format!("volume use {name} --empty"));
    }
    scene.is_redundant();
    scene.writes_and_keeps_all("the replacement of a node");
}
