//! Builds the same Dockerfiles with skep and with the BuildKit of Debian's Docker. Docker pulls what skep has pushed,
//! runs it, and finds the same files and configuration in both. skopeo pulls it into Podman's storage.
#![cfg(test)]

use std::collections::BTreeSet;
use std::io::Read;
use std::path::Path;

use serde_json::Value;
use skep_harness::cluster::Cluster;
use skep_harness::docker::Docker;
use skep_harness::images::hex;
use skep_harness::packages;
use skep_harness::registry::{Kind, Registry};

const SKEP: &str = env!("CARGO_BIN_EXE_skep-tested");
const NODE: &str = "node-1";
const REGISTRY: &str = "127.0.0.1:5000";
const CONTEXT: &str = "/run/lab/store/context";

const FILES: &str = r"
mkdir -p app/lib app/empty root/etc root/usr/bin skip/deep && echo main > app/main && echo lib > app/lib/a.so
echo log > app/x.log && echo one > one.txt && echo two > two.txt && echo é > 'with space é' && echo conf > root/etc/conf
echo tool > root/usr/bin/tool && echo no > skip/no && echo yes > skip/deep/yes
chmod 4751 app/main && chmod 700 app/lib && chown -R 12:13 app one.txt && ln -s ../one.txt app/link && ln -s app/lib short
tar -cf app.tar app && tar -czf app.tgz app && gzip -nc one.txt > plain.gz
printf '**/*.log\nskip\n!skip/deep/yes\n' > .dockerignore
";

/// /bin is a link, as in Debian.
const BASE: &str = r#"FROM scratch AS base
COPY busybox /usr/bin/
RUN ["/usr/bin/busybox", "sh", "-c", "busybox --install -s /usr/bin && ln -s usr/bin /bin && mkdir -m 1777 /tmp"]
RUN printf 'root:x:0:0::/root:/bin/sh\nweb:x:33:34::/srv:\n' > /etc/passwd && printf 'web:x:34:\nlog:x:40:web\n' > /etc/group
"#;

const CASES: [(&str, &str); 9] = [
    (
        "repeats",
        "FROM base
COPY one.txt one* *.txt /app/
COPY app app root /twice/
ADD app.tar app.tgz /unpacked/",
    ),
    (
        "copy",
        r#"FROM base
COPY . /all
COPY *.txt app/ /mixed/
COPY one.txt /renamed
COPY one.txt /tmp
COPY ["with space é", "/a b/"]
COPY short /followed
COPY root /
COPY two.txt /bin/
COPY app/lib /bin
COPY app/lib skip /merged
COPY ../two.txt /clamped
COPY none* /nothing/"#,
    ),
    (
        "owners",
        "FROM base
COPY --chown=web:log app /new/deep/app
COPY --chown=5 one.txt /numbered/file
COPY --chown=web one.txt /named/
COPY --chown=7:8 --chmod=640 app /etc/app
COPY --chown=7:8 root /
USER web
WORKDIR /srv/site
COPY two.txt sub/
WORKDIR ../other",
    ),
    (
        "archives",
        "FROM base
ADD app.tar /plain
ADD app.tgz /usr/
ADD plain.gz one.txt /files/
COPY app.tar /kept/",
    ),
    (
        "run",
        "FROM base
RUN mkdir -p /d/old /e && echo 1 > /d/old/f && echo 2 > /e/f && ln /e/f /e/hard && mkfifo /e/pipe && chmod 2750 /e
RUN rm -r /d /usr/bin/vi && mkdir /d && echo 3 > /d/new && chown 9:9 /e/f && mv /etc/group /etc/group-
# This version of BuildKit would leave missing mount points behind.
RUN mkdir /cache /fast /src
RUN --mount=type=cache,target=/cache --mount=type=tmpfs,target=/fast --mount=source=app,target=/src cp /src/main /main
USER 33:40
RUN echo $(id -u) $(id -G) $HOME $PWD $(umask) > /tmp/who",
    ),
    (
        "stages",
        "FROM base AS first
RUN mkdir /out && echo a > /out/a && echo b > /out/b && chown -R 3:4 /out && ln -s a /out/link
FROM first AS second
RUN rm /out/b
ONBUILD RUN echo triggered > /trigger
FROM second
COPY --from=first /out /copied
COPY --from=1 /out/b /out/link /files/",
    ),
    (
        "variables",
        r#"FROM base
ARG GIVEN UNSET
ARG DEFAULT="d e"
ENV A=1 B="two words" C=$GIVEN
ENV OLD form with spaces
ENV A=${A}2 D=$A E=${UNSET:-fallback} F=${GIVEN:+set} G='$A' H=\$A
LABEL "a.b"="c d" arg=$DEFAULT
RUN echo "$A|$D|$DEFAULT|$GIVEN|${UNSET-none}" > /seen
ARG B=later
ENV I=$B
RUN echo $B > /overridden"#,
    ),
    (
        "settings",
        r#"FROM base
EXPOSE 80 53/udp 8000-8002
VOLUME /data /logs
VOLUME ["/a", "/b"]
STOPSIGNAL SIGINT
HEALTHCHECK --interval=5s --timeout=2s --start-period=1m --retries=4 CMD true
SHELL ["/bin/sh", "-ec"]
CMD echo hello
ONBUILD COPY . /later
USER web:log"#,
    ),
    (
        "entrypoint",
        r#"FROM base AS parent
CMD ["unused"]
HEALTHCHECK CMD ["true"]
FROM parent
ENTRYPOINT echo shell form
HEALTHCHECK NONE"#,
    ),
];

/// Describes each file of an image, and each setting that is not empty.
fn describe(cluster: &Cluster, docker: &Docker, image: &str) -> BTreeSet<String> {
    let archive = "/run/lab/store/exported.tar";
    let export = format!(
        "id=$(docker create {image} true) && docker export -o {archive} $id && docker rm -v $id"
    );
    docker.shell(cluster, &export).unwrap();
    let file = std::fs::File::open(cluster.lab.file(NODE, Path::new(archive)).unwrap());
    let mut lines = BTreeSet::new();
    for entry in tar::Archive::new(file.unwrap()).entries().unwrap() {
        let (mut entry, mut content) = (entry.unwrap(), Vec::new());
        entry.read_to_end(&mut content).unwrap();
        let (header, link) = (entry.header(), entry.link_name().unwrap());
        lines.insert(format!(
            "{} {:?} {:o} {}:{} {link:?} {:.8}",
            entry.path().unwrap().display(),
            header.entry_type(),
            header.mode().unwrap() & 0o7777,
            header.uid().unwrap(),
            header.gid().unwrap(),
            hex(&content),
        ));
    }
    let config = docker.call(cluster, &["inspect", "-f", "{{json .Config}}", image]);
    let config: Value = serde_json::from_str(&config.unwrap()).unwrap();
    let settings = config.as_object().unwrap().iter();
    // It matters only on Windows.
    let settings = settings.filter(|(name, value)| !value.is_null() && *name != "ArgsEscaped");
    lines.extend(settings.map(|(name, value)| format!("{name}={value}")));
    lines
}

/// Pulls an image with skopeo, which unpacks its layers as Podman does.
fn pull_with_skopeo(cluster: &Cluster, image: &str) {
    let tree = packages::tools(&["skopeo"]);
    let (tree, machine) = (tree.display(), std::env::consts::ARCH);
    let script = format!(
        "LD_LIBRARY_PATH={tree}/lib/{machine}-linux-gnu:{tree}/usr/lib/{machine}-linux-gnu {tree}/usr/bin/skopeo \
         --insecure-policy copy -q --src-tls-verify=false docker://{image} \
         'containers-storage:[vfs@/run/lab/store/podman+/run/podman]{image}'"
    );
    cluster.shell(NODE, &script);
}

#[test]
fn images_equal_those_that_docker_builds() {
    let cluster = Cluster::bare(SKEP, 1);
    let docker = Docker::start(&cluster, NODE, &[]).unwrap();
    let mut registry = Registry::new(5000, Kind::Plain);
    registry.start_on(&cluster, NODE);
    let busybox = packages::tree(&["busybox-static"]).join("bin/busybox");
    let prepare = format!(
        "set -e; mkdir {CONTEXT}; cd {CONTEXT}; cp {} .{FILES}",
        busybox.display()
    );
    cluster.shell(NODE, &prepare);
    let dockerfile = cluster
        .lab
        .file(NODE, Path::new(CONTEXT))
        .unwrap()
        .join("Dockerfile");
    let mut differences = Vec::new();
    for (name, text) in CASES {
        std::fs::write(&dockerfile, format!("{BASE}{text}\n")).unwrap();
        let (ours, options) = (
            format!("{REGISTRY}/{name}"),
            "-q --network none --build-arg GIVEN=g",
        );
        cluster.skep_ok(NODE, &format!("build {options} -t {ours} {CONTEXT}"));
        cluster.skep_ok(NODE, &format!("push {ours}"));
        pull_with_skopeo(&cluster, &ours);
        let script = format!(
            "DOCKER_BUILDKIT=1 docker build {options} -t {name} {CONTEXT} && docker pull {ours}"
        );
        docker.shell(&cluster, &script).unwrap();
        let run = ["run", "--rm", "--entrypoint", "/bin/echo", &ours, name];
        assert_eq!(docker.call(&cluster, &run).unwrap().trim(), name);
        let [ours, theirs] = [ours.as_str(), name].map(|it| describe(&cluster, &docker, it));
        differences.extend(
            ours.difference(&theirs)
                .map(|it| format!("{name}: skep:   {it}")),
        );
        differences.extend(
            theirs
                .difference(&ours)
                .map(|it| format!("{name}: Docker: {it}")),
        );
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
