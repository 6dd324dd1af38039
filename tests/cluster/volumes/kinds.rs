//! PostgreSQL under writes on each kind of mount, with no option of skep.

use skep_harness::cluster::Cluster;
use skep_harness::programs;
use tempfile::TempDir;

use super::shared_disk::{DATABASE, has_every_commit_in, lines, reporting, reports};
use crate::SKEP;
use crate::services::programs::load_image;

const ON: &str = "node-1";
const HOME: &str = "node-2";

/// The name of each service, and the end of its command line.
const KINDS: [(&str, &str); 4] = [
    ("declared", "declared:1"),
    ("anonymous", "--mount target=/rows postgres:15"),
    (
        "bind",
        "--mount type=bind,source=/run/lab/store/bind,target=/rows postgres:15",
    ),
    (
        "bound",
        "--mount source=bound,target=/rows,volume-opt=type=none,volume-opt=o=bind,volume-opt=device=/run/lab/store/bound postgres:15",
    ),
];

struct Databases {
    cluster: Cluster,
    reports: [TempDir; KINDS.len()],
}

impl Databases {
    /// Starts them on [`HOME`]. The other node has the same images and directories, and no task.
    fn new() -> Self {
        let cluster = Cluster::up(SKEP, 1, 1);
        load_image(&cluster, &programs::postgres());
        let context = reports();
        std::fs::write(
            context.path().join("Dockerfile"),
            "FROM postgres:15\nVOLUME /rows\n",
        )
        .unwrap();
        cluster.skep_ok(
            ON,
            &format!("build -q -t declared:1 {}", context.path().display()),
        );
        for node in [ON, HOME] {
            cluster.shell(
                node,
                "cd /run/lab/store; mkdir bind bound; chown 100:100 bind bound",
            );
        }

        cluster.skep_ok(ON, "node update --availability pause node-1");
        let reports = KINDS.map(|(name, mount)| {
            let out = reports();
            let create = format!(
                "service create -d --name {name} --update-order start-first --update-monitor 1s --restart-delay 1s {} {mount} sh -c",
                reporting(out.path())
            );
            cluster.skep(ON, &Vec::from_iter(create.split_whitespace().chain([DATABASE])));
            out
        });
        let databases = Self { cluster, reports };
        databases.keep_every_commit();
        databases
            .cluster
            .skep_ok(ON, "node update --availability active node-1");
        databases
    }

    fn task(&self, service: &str) -> String {
        let mut tasks = Vec::new();
        self.cluster.until(&format!("{service} runs"), || {
            tasks = self.cluster.running(ON, service);
            tasks.len() == 1
        });
        assert_eq!(tasks[0]["node"], HOME, "{service}");
        tasks[0]["id"].as_str().unwrap().to_owned()
    }

    fn keep_every_commit(&self) {
        for ((name, _), out) in KINDS.iter().zip(&self.reports) {
            let committed = || lines(&out.path().join("committed")).len();
            let before = committed();
            self.cluster
                .until(&format!("{name} commits"), || committed() > before + 10);
            has_every_commit_in(&self.cluster, HOME, &self.task(name), out.path());
        }
    }

    fn for_each(&self, command: &str) {
        for (name, _) in KINDS {
            self.cluster.skep_ok(ON, &command.replace("NAME", name));
        }
    }
}

#[test]
#[ignore = "slow tier"]
fn postgres_keeps_every_commit_on_each_kind_of_mount() {
    let databases = Databases::new();
    let cluster = &databases.cluster;

    databases.for_each("service update -q --force NAME");
    databases.keep_every_commit();

    let killed = KINDS.map(|(name, _)| databases.task(name));
    cluster.skep_ok(HOME, &format!("container kill {}", killed.join(" ")));
    cluster.until("they are replaced", || {
        KINDS
            .iter()
            .all(|(name, _)| !killed.contains(&databases.task(name)))
    });
    databases.keep_every_commit();

    databases.for_each("service scale -q NAME=0");
    databases.for_each("service scale -q NAME=1");
    databases.keep_every_commit();

    for name in ["bind", "bound"] {
        let refused = cluster.skep_output(ON, &format!("service scale {name}=2"));
        assert!(
            refused.code != 0 && refused.err.contains("only writer"),
            "{refused:?}"
        );
    }

    cluster.skep_ok(ON, "swarm update --stateful-lost-after 1s");
    cluster.lab.kill(HOME).unwrap();
    cluster.until("each wait is a problem", || {
        let status = cluster.skep_output(ON, "status").out;
        status.matches("volume-wait").count() == KINDS.len()
    });
    assert_eq!(cluster.skep_ok(ON, "container ls -q"), "");
    cluster.start(HOME);
    cluster.until("the node is back", || cluster.ready() == 2);
    databases.keep_every_commit();
}
