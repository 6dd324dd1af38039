//! The `docker` client over TCP with mutual TLS.

use skep_harness::cluster::{Cluster, CommandOutput};
use skep_harness::packages;

use crate::SKEP;
use crate::images::distribution::given;
use crate::support::archive::shell_root;

/// A manager and a worker. Scripts run on the manager, and `docker NAME` uses the certificate of that name.
struct Remote {
    cluster: Cluster,
    prelude: String,
}

impl Remote {
    fn new() -> Self {
        let tree = packages::tools(&["docker.io", "containerd", "runc"]);
        let cluster = Cluster::up_with(SKEP, 1, 1, &["--engine-api-addr=0.0.0.0:2376"]);
        let [host, worker] = ["node-1", "node-2"].map(|it| cluster.lab.address(it).unwrap());
        let prelude = format!(
            "cd /tmp; host={host} worker={worker} program={:?}; export DOCKER_CONFIG=/tmp/docker NO_PROXY='*'
             docker() {{ certs=$1; shift; DOCKER_CERT_PATH=$certs \"$program\" --tlsverify -H tcp://$host:2376 \"$@\"; }}
             token() {{ skep-tested token create --docker-certs $1 \"$@\"; }}\n",
            tree.join("usr/bin/docker")
        );
        Self { cluster, prelude }
    }

    fn attempt(&self, script: &str) -> CommandOutput {
        self.cluster.run(
            "node-1",
            &["sh", "-ec", &format!("{}{script}", self.prelude)],
        )
    }

    #[track_caller]
    fn prints(&self, script: &str, part: &str) {
        let output = self.attempt(script);
        assert!(
            output.code == 0 && output.out.contains(part),
            "{script}: {output:?}"
        );
    }

    #[track_caller]
    fn refuses(&self, script: &str, reason: &str) {
        let output = self.attempt(script);
        assert!(
            output.code != 0 && output.err.contains(reason),
            "{script}: {output:?}"
        );
    }

    fn until(&self, script: &str) {
        self.cluster
            .until(script, || self.attempt(script).code == 0);
    }
}

#[test]
fn a_certificate_gives_its_access_until_it_expires_or_is_revoked() {
    let remote = Remote::new();
    let import = ["image", "import", "-", "localhost/box"];
    assert_eq!(
        given(&remote.cluster, "node-1", &import, &shell_root("box")).code,
        0
    );
    remote.prints(
        "token brief --expires 1s; token view; token ci --role admin; stat -c %a ci ci/key.pem",
        "700\n600\n",
    );
    remote.prints(
        "docker ci network create -d overlay back; skep-tested events --since 10m --until 0s",
        "token:ci@",
    );
    remote.prints(
        "head -c 3000000 /dev/zero | docker ci run -i --rm localhost/box cat | wc -c",
        "3000000",
    );
    remote.prints("host=localhost; docker view network ls", "back");
    remote.refuses("docker view network rm back", "only discovery");
    remote.until("docker brief node ls 2>&1 | grep 'has expired'");
    for script in [
        "mkdir none; cp ci/ca.pem none; docker none ps",
        "\"$program\" -H tcp://$host:2376 ps",
        "host=$worker; docker ci ps",
    ] {
        assert_eq!(remote.attempt(script).code, 1, "{script}");
    }

    remote.refuses("token job --role deploy --service web", "--role admin");
    remote.refuses("token ci", "no token was created");
    remote.refuses("skep-tested token create --docker-certs again ci", "\"ci\"");
    remote.prints("ls again | wc -l", "0");

    remote.cluster.skep_ok("node-1", "swarm ca --rotate");
    remote.refuses("docker ci ps", "unknown authority");
    remote.prints(
        "skep-tested swarm ca | tee view/ca.pem >ci/ca.pem; docker ci run -d --name box localhost/box sleep 999
         (docker ci exec box sh -c 'echo open; sleep 999' || echo closed) >log 2>&1 &
         docker view ps",
        "box",
    );
    remote.until("grep -x open log");
    remote.cluster.skep_ok("node-1", "token rm ci");
    remote.until("grep -x closed log");
    remote.refuses("docker ci ps", "revoked");
    remote.prints("docker view ps", "box");
}
