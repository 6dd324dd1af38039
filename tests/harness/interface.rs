//! Lists what scripts can depend on: commands, flags, JSON keys, configuration keys, metric names and the
//! routes of the Engine API.
//!
//! The list of a release is kept with its fixture, and every later release must still have each line.

mod engine_api;

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;

use serde_json::Value;

use crate::cluster::Cluster;
use crate::packages;

/// One of everything that can be listed.
const SET_UP: &str = "
    network create front
    node update --label-add disk=ssd node-1
    service create --name web --replicas 2 --network front --secret key --config motd -p 8080:80 -e A=1 \
        --mount source=rows,target=/rows --label com.docker.stack.namespace=shop --limit-memory 64m \
        --update-monitor 100ms --restart-delay 0s skep/hello
    service update --env-add A=2 web
    service create --name site --route https://site.internal,port=80 --update-monitor 100ms skep/hello
    service create --name nightly --mode replicated-job --schedule @yearly --detach skep/hello exit 0
    job run nightly
    network create -d bridge app
    run -d --name solo --network app -p 8081:80 skep/hello
    token create ci
    drill task web --max-recovery 100s
    notify add --after 1h pager http://127.0.0.1:1/
    backup config --repository /tmp/repository --password-secret key
    stack deploy -c /tmp/stack.yaml --reason first --commit 1a2b3c blog
    token create --stack blog --allow host=blog.test writer
    service create --name saved --mount source=notes,target=/notes --update-monitor 100ms skep/hello
    backup now saved
    service create --detach --name unplaced --constraint node.labels.disk==none skep/hello";

/// Commands that print JSON with `--format json` and with `--format array`. A name in capitals stands for an id.
const LISTS: &str = "service ls, service ps web, service inspect web, node ls, node ps self, node inspect self, \
    task inspect TASK, network ls, network inspect front, secret ls, secret inspect key, config ls, \
    config inspect motd, volume ls, volume inspect rows, image ls, image inspect skep/hello, container ls, \
    container inspect TASK, container stats --no-stream, stack ls, stack ps shop, stack services shop, token ls, \
    context ls, rollout history web, drill ls, drill inspect DRILL, system info, system df, \
    container inspect solo, network inspect app, image history skep/hello, route ls, job ls, \
    job history nightly, volume ls --cluster, backup ls, notify ls, audit, stack history blog, \
    token inspect writer, context inspect default, image df, service stats --no-stream web, task ls";
/// Commands that print JSON as they are.
const OTHERS: &str = "events --since rev:0 --until 0s --format json, drill plan task web --output json, status --format json, \
    task why unplaced --format json";

/// Every command, alias, flag and enumerated value of this build.
pub fn commands() -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    let mut open = vec![("skep".to_owned(), skep_cli::commands::grammar::command())];
    while let Some((path, command)) = open.pop() {
        lines.insert(format!("command {path}"));
        lines.extend(
            command
                .get_all_aliases()
                .map(|it| format!("command {path} alias {it}")),
        );
        for flag in command.get_arguments().filter(|it| !it.is_positional()) {
            let long = flag
                .get_long()
                .into_iter()
                .chain(flag.get_all_aliases().unwrap_or_default());
            let names = long
                .map(|it| format!("--{it}"))
                .chain(flag.get_short().map(|it| format!("-{it}")));
            let values = flag.get_possible_values();
            for name in names {
                lines.insert(format!("flag {path} {name}"));
                let values = values.iter().filter(|_| flag.get_action().takes_values());
                lines.extend(values.map(|it| format!("flag {path} {name} {}", it.get_name())));
            }
        }
        open.extend(
            command
                .get_subcommands()
                .map(|it| (format!("{path} {}", it.get_name()), it.clone())),
        );
    }
    lines
}

/// The JSON keys, configuration keys, metric names and Engine API routes that `program` shows in a lab.
///
/// # Panics
/// When the lab cannot be set up.
pub fn outputs(program: &str) -> BTreeSet<String> {
    let cluster = Cluster::up_with(program, 1, 0, &["--metrics-addr", "127.0.0.1:9323"]);
    cluster.shell(
        "node-1",
        "echo sesame >/tmp/text; echo 'unknown = 1' >/tmp/skep.toml
         echo 'services: {web: {image: skep/hello, deploy: {update_config: {monitor: 100ms}}}}' >/tmp/stack.yaml",
    );
    install_restic(&cluster, "node-1");
    let files = [
        "secret create key /tmp/text",
        "config create motd /tmp/text",
    ];
    for line in files
        .into_iter()
        .chain(SET_UP.lines().filter(|it| !it.is_empty()))
    {
        cluster.skep_ok("node-1", line);
    }
    cluster.until("the status has a problem to show", || {
        let status = cluster.skep_output("node-1", "status --format json");
        status.out.contains("unplaced")
    });
    let mut lines = json_keys(&cluster);
    // The refusal lists the keys that the file may have.
    let refused = cluster
        .skep_output("node-1", "daemon --config /tmp/skep.toml")
        .err;
    let (_, known) = refused
        .split_once("expected one of")
        .expect("a list of keys");
    lines.extend(
        known
            .split('`')
            .skip(1)
            .step_by(2)
            .map(|key| format!("config {key}")),
    );
    let metrics = cluster
        .lab
        .in_network("node-1", scrape)
        .expect("a node")
        .expect("metrics");
    let types = metrics
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE "));
    lines.extend(types.map(|name| format!("metric {name}")));
    lines.extend(engine_api::keys(&cluster));
    lines.extend(engine_api::routes(&cluster));
    lines
}

/// Puts Debian's restic into the `PATH` of a node.
pub fn install_restic(cluster: &Cluster, node: &str) {
    let restic = packages::tree(&["restic"]).join("usr/bin/restic");
    let link = format!("ln -s '{}' /run/lab/bin/restic", restic.display());
    cluster.shell(node, &link);
}

fn json_keys(cluster: &Cluster) -> BTreeSet<String> {
    let first = |rows: Vec<Value>| rows[0]["id"].as_str().expect("an id").to_owned();
    let task = first(cluster.running("node-1", "web"));
    let drill = first(cluster.list("node-1", &["drill", "ls"]));
    let lists = LISTS
        .split(", ")
        .flat_map(|it| ["json", "array"].map(|form| format!("{it} --format {form}")));
    let mut lines = BTreeSet::new();
    for command in lists.chain(OTHERS.split(", ").map(str::to_owned)) {
        let printed = cluster.skep_output(
            "node-1",
            &command.replace("TASK", &task).replace("DRILL", &drill),
        );
        let values = serde_json::Deserializer::from_str(&printed.out).into_iter::<Value>();
        for value in values.map_while(Result::ok) {
            paths(&value, &format!("json {command}: "), &mut lines);
        }
    }
    lines
}

fn paths(value: &Value, path: &str, lines: &mut BTreeSet<String>) {
    match value {
        Value::Array(items) => items
            .iter()
            .for_each(|it| paths(it, &format!("{path}[]"), lines)),
        // The keys of these maps are data, which differs from run to run.
        Value::Object(_)
            if [".vips", ".Networks", ".addresses", ".Containers"]
                .iter()
                .any(|it| path.ends_with(it)) => {}
        Value::Object(keys) => {
            for (key, inner) in keys {
                let path = format!("{path}.{key}");
                paths(inner, &path, lines);
                lines.insert(path);
            }
        }
        _ => {}
    }
}

/// The metrics of a daemon that serves them on this thread's loopback, port 9323.
///
/// # Errors
/// When it does not answer.
pub fn scrape() -> std::io::Result<String> {
    let mut stream = TcpStream::connect("127.0.0.1:9323")?;
    stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: skep\r\nConnection: close\r\n\r\n")?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    Ok(text)
}
