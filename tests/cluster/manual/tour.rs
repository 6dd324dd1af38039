//! The commands of the lab and recovery pages and of the tutorial's last section, typed as they stand there.

use std::path::Path;

use serde_json::json;
use skep_harness::cluster::Cluster;
use skep_harness::images::OciImage;
use skep_harness::registry::{Kind, Registry};

use crate::SKEP;
use crate::support::archive::shell_root;

const STACK: &str = "services:
  web:
    image: nginx:1.27
    stop_signal: SIGKILL
    deploy: {replicas: 2, update_config: {monitor: 1s}, rollback_config: {monitor: 1s}}
  app:
    image: outside:5443/app:1
    deploy: {update_config: {monitor: 1s}}
";

/// The lines of the tour with this beginning, without their comments.
fn lines(first: &str) -> Vec<&'static str> {
    let pages = [
        include_str!("../../../docs/getting-started.md"),
        include_str!("../../../docs/lab.md"),
        include_str!("../../../docs/recovery.md"),
    ];
    let all = pages.into_iter().flat_map(str::lines).map(str::trim);
    let tour = all.skip_while(|line| !line.starts_with(first));
    let lines = tour.take_while(|line| !line.is_empty());
    let typed = lines.map(|line| line.split(" #").next().unwrap_or(line));
    typed.map(str::trim).collect()
}

/// What differs from how a user would type it, who has another registry, reads on, and sits at a terminal.
fn here(line: &str, task: &str) -> String {
    let skep = Path::new(SKEP).file_name().unwrap().to_str().unwrap();
    let differs = [
        ("skep ", &*format!("{skep} ")),
        ("registry.example.com", "-u me -p sesame outside:5443"),
        ("logs -f", "logs"),
        ("-it TASK sh", &format!("{task} sh -c 'cat /etc/mark'")),
    ];
    let typed = differs.iter().fold(line.to_owned(), |line, (there, here)| {
        line.replacen(there, here, 1)
    });
    assert!(!typed.contains("TASK"), "{typed}");
    typed
}

#[test]
#[ignore = "slow tier"]
fn the_tour_with_a_registry_works_as_it_is_typed() {
    let mut registries =
        [(5443, Kind::Private), (5000, Kind::Plain)].map(|(port, kind)| Registry::new(port, kind));
    for (registry, name, tag) in [
        (0, "app", "1"),
        (1, "library/nginx", "1.27"),
        (1, "library/nginx", "1.28"),
    ] {
        let says = json!({"Cmd": ["/bin/sh", "-c", "cat /etc/mark; exec sleep 100000"]});
        let image = OciImage::new(vec![shell_root(&format!("{name} {tag}\n"))], says);
        image.put(&registries[registry].store(), name, tag);
    }
    let config = format!("--config={}", registries[0].config().display());
    let mirror = "--registry-mirror=http://outside:5000";
    let cluster = Cluster::up_with(SKEP, 1, 2, &[&config, mirror]);
    for registry in &mut registries {
        registry.start(&cluster);
    }
    let home = registries[0].path("");
    std::fs::write(home.join("compose.yaml"), STACK).unwrap();
    let mut task = String::new();
    let mut outputs = Vec::new();
    for line in lines("skep login ") {
        if line.contains("TASK") {
            task = cluster.running("node-1", "shop_web")[0]["id"]
                .as_str()
                .unwrap()
                .to_owned();
        }
        let script = format!("cd {0} && HOME={0} {1}", home.display(), here(line, &task));
        let output = cluster.run("node-1", &["sh", "-c", &script]);
        assert_eq!(output.code, 0, "{line}: {}{}", output.out, output.err);
        outputs.push(output.out);
    }
    assert_eq!(outputs.len(), 7, "a tour of another length");
    let [.., logs, inside] = &outputs[..] else {
        panic!()
    };
    assert!(logs.contains("library/nginx 1.28"), "{logs}");
    assert_eq!(inside, "library/nginx 1.27\n", "it went back");
    assert_eq!(cluster.running("node-1", "shop_app").len(), 1);
}

#[test]
#[ignore = "slow tier"]
fn the_first_tour_works_as_it_is_typed() {
    let cluster = Cluster::up(SKEP, 3, 0);
    let mut output = String::new();
    // With two spaces, because an earlier example of the page gives this command flags.
    for line in lines("skep lab up  ").iter().flat_map(|it| it.split("; ")) {
        match line.splitn(6, ' ').collect::<Vec<_>>()[2..] {
            ["up" | "down"] => {}
            ["kill", node] => cluster.lab.kill(node).unwrap(),
            ["start", node] => cluster.start(node),
            // Its image has no shell: the other tour shows that.
            ["exec", _, "--", command] if command.contains("TASK") => {}
            ["exec", node, "--", command] => {
                output += &cluster.shell(node, &here(command, "").replace("/var/tmp", "/tmp"))
            }
            _ => panic!("{line}"),
        }
    }
    assert!(output.contains("--label-add disk=ssd"), "{output}");
    cluster.until("all of it runs on the last one", || {
        let tasks = cluster.running("node-3", "web");
        tasks.iter().filter(|it| it["node"] == "node-3").count() == 3
    });
}

#[test]
fn the_recovery_page_works_as_it_is_typed() {
    let cluster = Cluster::up(SKEP, 2, 0);
    cluster.skep_ok("node-1", "service create --name web skep/hello");
    let scratch = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let typed = |first: &str| {
        let lines = lines(first).into_iter();
        let lines =
            lines.map(|line| here(line, "").replace("/var/tmp", scratch.path().to_str().unwrap()));
        lines
            .map(|line| cluster.shell("node-1", &format!("cd {:?}; {line}", scratch.path())))
            .collect::<String>()
    };
    typed("skep swarm backup ");
    cluster.lab.kill("node-2").unwrap();
    assert!(typed("skep swarm init --force-new-cluster").contains("Leader"));
    cluster.skep_ok("node-1", "swarm leave --force");
    assert!(typed("skep swarm restore ").contains("skep/hello"));
}
