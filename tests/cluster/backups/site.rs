//! A lab with restic on its nodes, and a repository in a directory or on an S3 server.

use std::fs;
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

use serde_json::{Value, json};
use skep_harness::cluster::Cluster;
use skep_harness::packages;

pub(super) const ON: &str = "node-1";
pub(super) const BOX: &str = "localhost/box:1";
pub(super) const PASSWORD: &str = "open-sesame";
pub(super) const S3_SECRET: &str = "s3-sesame";
pub(crate) const VOLUMES: &str = "/run/lab/store/data/volumes";
const S3_PORT: u16 = 8333;

/// Appends to `/rows/count` for as long as it runs. It ignores SIGTERM.
const COUNTER: &str = "while :; do echo . >>/rows/count; usleep 20000; done";

/// restic 0.14.
pub(super) fn debian_restic() -> PathBuf {
    packages::tree(&["restic"]).join("usr/bin/restic")
}

/// restic 0.18 or later.
pub(super) fn conda_restic() -> PathBuf {
    packages::conda("restic", "restic").join("restic")
}

pub(super) struct Site {
    /// It ends before its lab.
    server: Option<Child>,
    pub(super) cluster: Cluster,
    pub(super) repository: String,
    /// All machines see it.
    files: tempfile::TempDir,
}

impl Site {
    /// Installs restic on all machines, and imports [`BOX`] on the first.
    pub(super) fn new(cluster: Cluster, restic: &Path) -> Self {
        let files = tempfile::tempdir_in(packages::cache()).unwrap();
        fs::create_dir(files.path().join("out")).unwrap();
        fs::set_permissions(files.path().join("out"), fs::Permissions::from_mode(0o777)).unwrap();
        let site = Self {
            server: None,
            cluster,
            repository: files.path().join("repository").display().to_string(),
            files,
        };
        for machine in site.cluster.lab.nodes().unwrap() {
            site.cluster.shell(
                &machine.name,
                &format!("ln -s {} /run/lab/bin/restic", restic.display()),
            );
        }

        site.write("key", format!("{PASSWORD}\n"));
        site.write(
            "s3.env",
            format!("AWS_ACCESS_KEY_ID=anna\nAWS_SECRET_ACCESS_KEY={S3_SECRET}\n"),
        );
        let config = json!({"Cmd": ["/bin/busybox", "sh", "-c", COUNTER]});
        site.write(
            "box.tar",
            packages::image(BOX, &packages::tree(&["busybox-static"]), config),
        );
        site.load(ON, "box.tar");
        site
    }

    pub(super) fn path(&self, name: &str) -> String {
        self.files.path().join(name).display().to_string()
    }

    pub(super) fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::write(self.path(name), content).unwrap();
    }

    pub(super) fn load(&self, node: &str, archive: &str) {
        self.cluster
            .skep(node, &["image", "load", "-q", "-i", &self.path(archive)]);
    }

    pub(super) fn ok(&self, line: &str) -> String {
        self.cluster.skep_ok(ON, line)
    }

    /// Runs a command that must fail and say `expected`.
    pub(super) fn fails(&self, line: &str, expected: &str) {
        let ended = self.cluster.skep_output(ON, line);
        let said = format!("{}{}", ended.out, ended.err);
        assert!(
            ended.code != 0 && said.contains(expected),
            "{line}: {ended:?}"
        );
    }

    /// Starts seaweedfs outside the cluster, with the data that it had, and makes it the repository.
    pub(super) fn start_s3(&mut self) {
        let identity = json!({
            "name": "anna",
            "credentials": [{"accessKey": "anna", "secretKey": S3_SECRET}],
            "actions": ["Admin", "Read", "Write", "List"],
        });
        self.write("s3.json", json!({"identities": [identity]}).to_string());
        fs::create_dir_all(self.path("s3")).unwrap();

        let address = self.cluster.lab.address("outside").unwrap();
        let line = format!(
            "{} server -ip={address} -dir={} -s3 -s3.config={} -s3.port.iceberg=0 -master.telemetry=false \
             -master.raftHashicorp -master.electionTimeout=1s -master.volumeSizeLimitMB=512 -volume.max=64",
            packages::conda("seaweedfs", "weed").join("weed").display(),
            self.path("s3"),
            self.path("s3.json"),
        );
        let mut command = self
            .cluster
            .lab
            .command("outside", &Vec::from_iter(line.split_whitespace()))
            .unwrap();
        let log = fs::File::create(self.path("s3.log")).unwrap();
        self.server = Some(command.stdout(Stdio::null()).stderr(log).spawn().unwrap());

        self.cluster
            .until("the S3 server listens", || self.s3_listens());
        self.repository = format!("s3:http://{address}:{S3_PORT}/backups");
    }

    pub(super) fn s3_listens(&self) -> bool {
        let address = self.cluster.lab.address("outside").unwrap();
        let connects = || TcpStream::connect((address, S3_PORT)).is_ok();
        self.cluster.lab.in_network("outside", connects).unwrap()
    }

    pub(super) fn kill_s3(&mut self) {
        if let Some(mut server) = self.server.take() {
            server.kill().unwrap();
            server.wait().unwrap();
        }
    }

    /// Sets the repository. Returns the warnings.
    pub(super) fn configure(&self, flags: &str) -> String {
        self.ok(&format!("secret create backup-key {}", self.path("key")));
        self.ok(&format!("secret create s3-keys {}", self.path("s3.env")));
        let line = format!(
            "backup config --repository {} --password-secret backup-key --env-secret s3-keys {flags}",
            self.repository
        );
        let ended = self.cluster.skep_output(ON, &line);
        assert_eq!(ended.code, 0, "{ended:?}\n{}", self.cluster.logs());
        ended.err
    }

    /// Creates a service that counts in the volume `NAME-rows`, and may later run on any node.
    pub(super) fn create_counter(&self, name: &str, node: &str, flags: &str) {
        self.ok(&format!("node update --label-add {name}=yes {node}"));
        self.ok(&format!(
            "service create -q --name {name} --constraint node.labels.{name}==yes --update-monitor 100ms \
             --mount source={name}-rows,target=/rows {flags} {BOX}"
        ));
        for other in self.cluster.list(ON, &["node", "ls"]) {
            self.ok(&format!(
                "node update --label-add {name}=yes {}",
                other["name"].as_str().unwrap()
            ));
        }
    }

    /// Runs a script in the task of a service.
    pub(super) fn exec(&self, on: &str, service: &str, script: &str) -> String {
        let output = self.cluster.skep(
            on,
            &["task", "exec", service, "/bin/busybox", "sh", "-ec", script],
        );
        output.trim().to_owned()
    }

    /// Waits until a counter has written once more.
    pub(super) fn assert_counts(&self, service: &str) {
        self.cluster.until("the service runs", || {
            self.cluster.running(ON, service).len() == 1
        });
        let script = "before=$(wc -l </rows/count); until [ $(wc -l </rows/count) != $before ]; do usleep 20000; done";
        self.cluster.until("the service counts", || {
            let line = ["task", "exec", service, "/bin/busybox", "sh", "-ec", script];
            self.cluster.attempt(ON, &line).code == 0
        });
    }

    pub(super) fn task(&self, service: &str) -> Value {
        self.cluster.until("the service runs", || {
            self.cluster.running(ON, service).len() == 1
        });
        self.cluster.running(ON, service).remove(0)
    }

    /// Returns the ID of a new backup.
    pub(super) fn back_up(&self, service: &str) -> String {
        let said = self.ok(&format!("backup now {service}"));
        said.split_once(':').unwrap().0.to_owned()
    }

    pub(super) fn backups(&self, service: &str) -> Vec<String> {
        let listed = self.ok(&format!("backup ls -q {service}"));
        listed.lines().map(str::to_owned).collect()
    }

    /// Runs restic alone, outside the cluster.
    pub(super) fn restic(&self, line: &str) -> String {
        let (env, key) = (self.path("s3.env"), self.path("key"));
        let script = format!(
            "set -a; . {env}; restic --no-cache -r {} --password-file {key} {line}",
            self.repository
        );
        self.cluster.shell("outside", &script)
    }

    pub(super) fn mount_disk(&self, node: &str, kind: &str, size: &str) {
        mount_disk(&self.cluster, self.files.path(), node, kind, size);
    }
}

/// Puts the volumes of a node that has none on a new file system in the directory `files`. The mount goes with the node.
pub(crate) fn mount_disk(cluster: &Cluster, files: &Path, node: &str, kind: &str, size: &str) {
    let tools = packages::tools(&["xfsprogs"]);
    let make = match kind {
        "xfs" => format!(
            "LD_LIBRARY_PATH={0}/usr/lib/$(uname -m)-linux-gnu {0}/sbin/mkfs.xfs -m reflink=1",
            tools.display()
        ),
        _ => format!("mkfs.{kind}"),
    };
    let disk = format!("{}/{node}.disk", files.display());
    let script = format!("truncate -s {size} {disk}; {make} -q {disk}");
    assert!(
        std::process::Command::new("sh")
            .args(["-ec", &script])
            .status()
            .unwrap()
            .success()
    );

    cluster.lab.stop_daemon(node).unwrap();
    cluster.shell(
        node,
        &format!("mkdir -p {VOLUMES}; mount -o loop {disk} {VOLUMES}"),
    );
    cluster.start(node);
}

impl Drop for Site {
    fn drop(&mut self) {
        self.kill_s3();
    }
}
