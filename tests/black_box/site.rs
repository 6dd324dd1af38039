//! The cluster under test: gunicorn behind a route, with PostgreSQL, Redis, a global service and a scheduled job.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use serde_json::json;
use skep_harness::cluster::{Cluster, CommandOutput, pause};
use skep_harness::{packages, programs};

use crate::invariants::DETECTION;

/// The manager. Nothing happens to it.
pub const MANAGER: &str = "node-1";
pub const BYSTANDER: &str = "node-2";
/// The worker that has the fault.
pub const VICTIM: &str = "node-3";

pub const HOST: &str = "shop.test";
pub const WEB_PORT: u16 = 8080;
pub const AGENT_PORT: u16 = 8081;
pub const CACHE_PORT: u16 = 6379;

/// A command that takes longer has no verdict.
const COMMAND_SECONDS: &str = "150";
/// The exit code of `timeout`.
pub const NO_VERDICT: i32 = 124;

const APP: &str = "localhost/shop:1";
const DATABASE_WITH_VOLUME: &str = "localhost/postgres:volume";
/// The application finds Redis by this alias.
pub const AS_STORE: &str = "name=back,alias=store";
pub const SHARED_FLAGS: &str =
    "--restart-delay 1s --update-monitor 2s --rollback-monitor 1s --stop-grace-period 3s";
const HEALTH_FLAGS: &str = "--health-interval 2s --health-timeout 2s --health-retries 2 --health-start-period 60s \
                            --health-start-interval 500ms";
const START_DATABASE: &str = "bin=$(echo /usr/lib/postgresql/*/bin); \
    test -s /rows/PG_VERSION || $bin/initdb -D /rows --no-sync --auth=trust --no-locale -E UTF8; \
    echo 'host all all all trust' >/rows/pg_hba.conf; exec /start";

/// The archives of the application, Redis and PostgreSQL.
static IMAGES: LazyLock<[PathBuf; 3]> =
    LazyLock::new(|| [application(), programs::redis(), programs::postgres()]);

/// Each node has its own.
const DIRECTORY: &str = "/run/lab/store/rows";
/// Each node has its own too. The application does not start if it finds a file `broken` there.
pub const NODE_FILES: &str = "/run/lab/store/node";

/// Where the database keeps its files.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Storage {
    NamedVolume,
    BindMount,
    BoundDirectory,
    AnonymousVolume,
    ImageVolume,
}

impl Storage {
    /// Another service can name those before the last two.
    pub const ALL: [Self; 5] = [
        Self::NamedVolume,
        Self::BindMount,
        Self::BoundDirectory,
        Self::AnonymousVolume,
        Self::ImageVolume,
    ];

    /// Returns the mount and the image of `service create`.
    fn arguments(self) -> String {
        let source = match self {
            Self::NamedVolume => "source=rows".to_owned(),
            Self::BindMount => format!("type=bind,source={DIRECTORY}"),
            Self::BoundDirectory => format!(
                "source=rows,volume-opt=type=none,volume-opt=o=bind,volume-opt=device={DIRECTORY}"
            ),
            Self::AnonymousVolume => "type=volume".to_owned(),
            Self::ImageVolume => return DATABASE_WITH_VOLUME.to_owned(),
        };
        format!("--mount {source},target=/rows postgres:15")
    }
}

/// What the seed chooses.
#[derive(Clone, Copy, Debug)]
pub struct Layout {
    /// The service whose only task is on the victim: `db` or `cache`. The other is on the bystander.
    pub exposed: &'static str,
    pub starts_first: bool,
    pub storage: Storage,
}

pub struct Site {
    pub cluster: Cluster,
    pub layout: Layout,
    /// All machines see it.
    pub files: tempfile::TempDir,
}

fn application() -> PathBuf {
    let tree = packages::tree(&[
        "python3-gunicorn",
        "python3-psycopg2",
        "python3-pkg-resources",
        "python3.11-minimal",
        "libpython3.11-stdlib",
        "busybox-static",
        "dash",
    ]);
    programs::write(&tree, "app.py", include_str!("app.py"));
    fs::create_dir_all(tree.join("tmp")).unwrap();

    // Without its bytecode, each task would spend seconds on compiling.
    let imports =
        "import gunicorn.app.wsgiapp, gunicorn.glogging, gunicorn.workers.gthread, psycopg2";
    let mut python = Command::new("chroot");
    python
        .arg(&tree)
        .args(["/usr/bin/python3.11", "-E", "-c", imports]);
    assert!(python.status().unwrap().success());

    let command = "/usr/bin/python3.11 -m gunicorn --preload --bind :80 --threads 32 app";
    let config = json!({"Cmd": Vec::from_iter(command.split(' ')), "Env": ["PATH=/usr/bin:/bin"]});
    let archive = packages::cache().join("shop.tar");
    fs::write(&archive, packages::image(APP, &tree, config)).unwrap();
    archive
}

impl Site {
    /// `prepare` runs before any task does.
    pub fn deploy(layout: Layout, prepare: impl FnOnce(&Cluster)) -> Self {
        let images = &*IMAGES;
        let program = std::env::var("SKEP_BENCH_PROGRAM");
        let program = program
            .as_deref()
            .unwrap_or(env!("CARGO_BIN_EXE_skep-tested"));
        let site = Self {
            cluster: Cluster::up(program, 1, 2),
            layout,
            files: tempfile::tempdir_in(packages::cache()).unwrap(),
        };
        prepare(&site.cluster);
        site.cluster.until("the cluster has no problem", || {
            site.skep("status").code == 0
        });

        for archive in images {
            site.require(&format!("image load -q -i {}", archive.display()));
        }
        site.prepare_storage();
        site.require("network create back");
        site.create_services();
        site
    }

    fn prepare_storage(&self) {
        for node in [MANAGER, BYSTANDER, VICTIM] {
            let create = format!("install -d -o 100 -g 100 -m 700 {DIRECTORY}; mkdir {NODE_FILES}");
            self.cluster.shell(node, &create);
        }
        if self.layout.storage == Storage::ImageVolume {
            let context = self.files.path();
            fs::write(context.join("Dockerfile"), "FROM postgres:15\nVOLUME /rows").unwrap();
            self.require(&format!(
                "build -q -t {DATABASE_WITH_VOLUME} {}",
                context.display()
            ));
        }
    }

    /// Returns the command that creates the database.
    pub fn database(&self, name: &str, flags: &str) -> String {
        let script = START_DATABASE.replace('\'', "\"");
        let storage = self.layout.storage.arguments();
        format!(
            "service create {flags} --name {name} {SHARED_FLAGS} --network name=back,alias=db {storage} /bin/sh -c '{script}'"
        )
    }

    fn create_services(&self) {
        let order = if self.layout.starts_first {
            "start-first"
        } else {
            "stop-first"
        };
        let create = |line: &str| self.require(&format!("service create -d {SHARED_FLAGS} {line}"));

        self.place("db", || self.require(&self.database("db", "-d")));
        self.place("cache", || {
            create(&format!(
                "--name cache --network {AS_STORE} --publish {CACHE_PORT}:{CACHE_PORT} --update-order {order} redis:7"
            ));
        });
        create(&format!(
            "--name agent --network back --mode global --publish {AGENT_PORT}:80 skep/hello"
        ));
        create(&format!(
            "--name web --network back --replicas 3 --publish {WEB_PORT}:80 --route http://{HOST},port=80 --env VERSION=1 \
             --env NODE={{{{.Node.Hostname}}}} --update-order {order} --mount type=bind,source={NODE_FILES},target=/node,readonly \
             {HEALTH_FLAGS} --health-cmd 'busybox wget -qO- http://127.0.0.1/health' {APP}"
        ));
        for service in ["db", "cache", "agent", "web"] {
            self.require(&format!("rollout status {service}"));
        }
        self.require(
            "service create -d --name report --network back --mode replicated-job --schedule '* * * * *' \
             skep/hello get http://agent/",
        );
    }

    /// Writes a stack with these versions of `web` and of a service that follows it, and returns the command that deploys it.
    pub fn release(&self, web: &str, worker: &str) -> String {
        let order = if self.layout.starts_first {
            "start-first"
        } else {
            "stop-first"
        };
        let directory = self.files.path();
        fs::write(directory.join("stack.yaml"), include_str!("stack.yaml")).unwrap();
        let variables = format!(
            "APP={APP}\nHOST={HOST}\nPORT={WEB_PORT}\nORDER={order}\nWEB={web}\nWORKER={worker}\nNODE_FILES={NODE_FILES}\n"
        );
        fs::write(directory.join("stack.env"), variables).unwrap();
        format!(
            "stack deploy -c {0}/stack.yaml --env-file {0}/stack.env shop",
            directory.display()
        )
    }

    /// Deploys a second stack. Its database is on the node of production's.
    pub fn deploy_staging(&self) {
        let node = if self.layout.exposed == "db" {
            VICTIM
        } else {
            BYSTANDER
        };
        let file = self.files.path().join("staging.yaml");
        let text = include_str!("staging.yaml")
            .replace("$NODE", node)
            .replace("$START", &START_DATABASE.replace('$', "$$"));
        fs::write(&file, text).unwrap();
        self.require(&format!("stack deploy -c {} staging", file.display()));
    }

    /// Gives a service its node without a constraint, so that it may move later.
    fn place(&self, service: &str, create: impl FnOnce()) {
        let avoided = if service == self.layout.exposed {
            BYSTANDER
        } else {
            VICTIM
        };
        let set = |availability: &str| {
            for node in [MANAGER, avoided] {
                self.require(&format!("node update --availability {availability} {node}"));
            }
        };

        set("pause");
        create();
        self.cluster.until("the task has a node", || {
            let listed = self.skep(&format!("service ps --format {{{{.Node}}}} {service}"));
            listed.out.starts_with("node-")
        });
        set("active");
    }

    /// Gives the victim a floating address, whose hook only notes the holder.
    pub fn float_on_victim(&self) {
        let hook = "/run/lab/bin/float";
        let script = format!("printf '#!/bin/sh\\necho $2 >/run/holder' >{hook}; chmod +x {hook}");
        self.cluster.shell(MANAGER, &script);
        self.require(&format!(
            "route config --constraint node.hostname=={VICTIM} --floating-address 192.0.2.9 --floating-hook {hook}"
        ));
        self.require("route config --constraint ''");
    }

    /// Whether the floating address stays on a node that is down.
    pub fn strands_visitors(&self) -> bool {
        let deadline = Instant::now() + DETECTION;
        loop {
            let holder = self.cluster.shell(MANAGER, "cat /run/holder");
            let listed = self.skep(&format!("node ls --filter name={}", holder.trim()));
            if !listed.out.contains("Down") || Instant::now() >= deadline {
                return listed.out.contains("Down");
            }
            pause(Duration::from_millis(500));
        }
    }

    /// Runs `skep` on the manager. The shell splits the arguments.
    pub fn skep(&self, arguments: &str) -> CommandOutput {
        let program = self.cluster.lab.program().unwrap();
        let line = format!(
            "exec timeout {COMMAND_SECONDS} {} {arguments}",
            program.display()
        );
        self.cluster.run(MANAGER, &["sh", "-c", &line])
    }

    pub fn require(&self, arguments: &str) {
        let output = self.skep(arguments);
        assert_eq!(output.code, 0, "{arguments}: {output:?}");
    }

    pub fn address(&self, node: &str, port: u16) -> SocketAddr {
        (self.cluster.lab.address(node).unwrap(), port).into()
    }

    /// Returns the process of a service's task, as its node numbers it.
    pub fn pid(&self, service: &str, node: &str) -> u32 {
        let names = [service.to_owned(), format!("shop_{service}")];
        let tasks = names
            .map(|name| self.cluster.running(MANAGER, &name))
            .concat();
        let task = tasks.iter().find(|task| task["node"] == node).unwrap();
        task["pid"].as_u64().unwrap().try_into().unwrap()
    }
}
