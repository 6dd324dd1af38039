//! A stack token stays in its stack, with skep's client and with Docker's.

use skep_harness::cluster::{Cluster, CommandOutput};
use skep_harness::packages;

use crate::SKEP;
use crate::images::distribution::given;
use crate::support::archive::shell_root;

const BLOG: &str = "services:
  web: {image: skep/hello, secrets: [key], networks: [default], x-skep: {routes: ['http://blog.test,port=80']}}
secrets: {key: {file: blog.yml}}";

/// The keys of a service, other top-level keys, and what the refusal says.
const REFUSED: &[(&str, &str, &str)] = &[
    ("volumes: ['/tmp:/d']", "", "bind=/tmp"),
    (
        "volumes: ['data:/d']",
        "volumes: {data: {name: blog_data}}",
        "volume=blog_data",
    ),
    (
        "volumes: ['data:/d']",
        "volumes: {data: {driver_opts: {type: none, o: bind, device: /tmp}}}",
        "setting=driver_opts",
    ),
    ("cap_add: [NET_ADMIN]", "", "setting=cap_add:NET_ADMIN"),
    (
        "networks: [net]",
        "networks: {net: {name: host, external: true}}",
        "network=host",
    ),
    (
        "networks: [net]",
        "networks: {net: {name: blog_default, external: true}}",
        "blog_default",
    ),
    (
        "networks: [net]",
        "networks: {net: {name: blog_new}}",
        "not for",
    ),
    (
        "networks: {net: {aliases: [api.example.com]}}",
        "networks: {net: {name: shared, external: true}}",
        "alias=api.example.com",
    ),
    (
        "secrets: [s]",
        "secrets: {s: {name: blog_key, external: true}}",
        "blog_key",
    ),
    (
        "secrets: [s]",
        "secrets: {s: {name: blog_key, file: blog.yml}}",
        "not for",
    ),
    ("ports: ['8080:80']", "", "port=8080"),
    (
        "deploy: {labels: {skep.route: 'http://blog.test/admin,port=80'}}",
        "",
        "host=blog.test",
    ),
    (
        "deploy: {labels: {skep.route: 'http://shop.internal,port=80'}}",
        "",
        "host=shop.internal",
    ),
];

/// Runs scripts on a manager, in which `ci` and `docker` have the rights of the stack `shop`.
pub(super) struct Shell {
    pub(super) cluster: Cluster,
    prelude: String,
}

impl Shell {
    pub(super) fn new() -> Self {
        let tree = packages::tools(&["docker.io", "containerd", "runc"]);
        let cluster = Cluster::up_with(SKEP, 1, 0, &["--engine-api-addr=0.0.0.0:2376"]);
        for name in ["localhost/box", "blog_app"] {
            assert_eq!(
                given(
                    &cluster,
                    "node-1",
                    &["image", "import", "-", name],
                    &shell_root(name)
                )
                .code,
                0
            );
        }
        let prelude = format!(
            "exec 2>&1; cd /tmp; host={}; export DOCKER_CONFIG=/tmp/docker DOCKER_CERT_PATH=certs NO_PROXY='*'
docker() {{ {:?} --tlsverify -H tcp://$host:2376 \"$@\"; }}
ci() {{ SKEP_HOST=tcp://$host SKEP_TOKEN=$(cat token) skep-tested \"$@\"; }}\n",
            cluster.lab.address("node-1").unwrap(),
            tree.join("usr/bin/docker")
        );

        let shell = Self { cluster, prelude };
        let rights =
            "--stack shop --allow image=localhost/box --allow network=shared --allow 'host=*.test'";
        shell.succeeds(&format!(
            "echo \"{BLOG}\" >blog.yml; skep-tested stack deploy -d -c blog.yml blog; skep-tested network create shared
skep-tested token create {rights} -o token ci; skep-tested token create {rights} --docker-certs certs docker"
        ));
        shell
    }

    fn run(&self, script: &str) -> CommandOutput {
        self.cluster.run(
            "node-1",
            &["sh", "-ec", &format!("{}{script}", self.prelude)],
        )
    }

    #[track_caller]
    pub(super) fn succeeds(&self, script: &str) -> String {
        let output = self.run(script);
        assert_eq!(output.code, 0, "{script}: {}", output.out);
        output.out
    }

    #[track_caller]
    pub(super) fn refuses(&self, script: &str, reason: &str) {
        let output = self.run(script);
        assert!(
            output.code != 0 && output.out.contains(reason),
            "{script}: {}",
            output.out
        );
    }
}

fn deploy(client: &str, keys: &str, others: &str) -> String {
    format!(
        "echo \"version: '3.8'\nservices: {{web: {{image: skep/hello, {keys}}}}}\n{others}\" >shop.yml; {client} stack deploy -c shop.yml shop"
    )
}

#[test]
#[ignore = "slow tier"]
fn both_clients_are_confined_to_the_stack() {
    let shell = Shell::new();
    for client in ["ci", "docker"] {
        // First for a new service, and then for an update.
        for _ in 0..2 {
            for (keys, others, reason) in REFUSED {
                shell.refuses(&deploy(client, keys, others), reason);
            }
            let keys = "secrets: [s], volumes: ['data:/d'], deploy: {labels: {skep.route: 'http://shop.test,port=80'}}";
            shell.succeeds(&deploy(
                client,
                keys,
                "secrets: {s: {file: blog.yml}}\nvolumes: {data: {}}",
            ));
        }

        for list in [
            "stack ls",
            "service ls",
            "network ls",
            "secret ls",
            "stack ps shop",
        ] {
            let shown = shell.succeeds(&format!("{client} {list}"));
            assert!(
                shown.contains("shop") && !shown.contains("blog"),
                "{client} {list}: {shown}"
            );
        }
        for command in [
            "service inspect blog_web",
            "service scale blog_web=0",
            "service rm blog_web",
            "service logs blog_web",
            "secret rm blog_key",
            "network rm blog_default",
            "network rm shared",
            "service create -d --name loose skep/hello",
            "service update -d --label-rm com.docker.stack.namespace shop_web",
        ] {
            shell.refuses(&format!("{client} {command}"), "not for");
        }
        shell.refuses(
            &format!("{client} service update -d --image blog_app shop_web"),
            "image=blog_app",
        );
        shell.succeeds(&format!("{client} service rm shop_web"));
    }
    assert_other_commands_are_refused(&shell);
}

fn assert_other_commands_are_refused(shell: &Shell) {
    for command in [
        "ps",
        "node ls",
        "volume ls",
        "images",
        "run skep/hello",
        "network create plain",
        "swarm join-token worker",
    ] {
        shell.refuses(&format!("docker {command}"), "only for its stacks");
    }
    for command in ["node ls", "token create more", "events --until 0s"] {
        shell.refuses(&format!("ci {command}"), "the role stack");
    }
    for command in [
        "backup now blog_web",
        "job run blog_web",
        "stack rollback blog",
        "task exec blog_web true",
    ] {
        shell.refuses(&format!("ci {command}"), "not for");
    }
    shell.refuses("ci stack history blog", "releases=blog");
    shell.refuses("ci backup now --cluster", "not for");
}

#[test]
#[ignore = "slow tier"]
fn a_build_is_confined_to_the_stack() {
    let shell = Shell::new();
    let build = |client: &str, flags: &str, step: &str| {
        format!("printf 'FROM localhost/box\\n{step}\\n' | {client} build {flags} -")
    };
    for (flags, step, reason) in [
        ("-t blog_app", "", "build=blog_app"),
        (
            "-t shop_app",
            "COPY --from=blog_app /etc/mark /",
            "image=blog_app",
        ),
        ("-t shop_app --network host", "RUN :", "build.network:host"),
        (
            "-t shop_app",
            "ADD http://127.0.0.1:1/ /page",
            "build.network:host",
        ),
    ] {
        shell.refuses(&build("ci", flags, step), reason);
    }

    let step = "RUN --mount=type=cache,target=/c echo x >>/c/log; echo runs: $(cat /c/log).";
    for client in ["skep-tested", "ci"] {
        assert!(
            shell
                .succeeds(&build(client, "-t shop_app", step))
                .contains("runs: x."),
            "{client}"
        );
    }

    let shown = shell.succeeds(
        "mkdir app assets; echo logo >assets/logo; printf 'FROM localhost/box\\nRUN echo base >/base' >app/base
printf 'FROM base\\nCOPY --from=assets logo /\\nRUN echo has $(cat /base /logo)' >app/Dockerfile
echo 'services:
  app: {scale: 0, build: {context: app, additional_contexts: {base: \"service:base\", assets: assets}}}
  base: {scale: 0, build: {context: app, dockerfile: base}}' >shop.yml; ci stack deploy --build -c shop.yml shop",
    );
    assert!(shown.contains("has base logo"), "{shown}");
}
