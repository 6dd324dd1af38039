//! A node's own images, volumes and containers, and the sockets in containers.

use serde_json::json;
use skep_harness::packages;

use super::Swarm;

const CONTAINER: &str = "c=$(docker ps -q -f label=com.docker.swarm.service.name=box)\n";

pub fn images_and_volumes(swarm: &Swarm) {
    let tree = packages::tree(&["busybox-static", "netcat-openbsd"]);
    let config = json!({ "Cmd": ["/bin/busybox", "sh", "-c", "echo out; echo err >&2; exec busybox sleep 9999"] });
    let archive = swarm.cluster.lab.file("node-1", "/tmp/box.tar".as_ref());
    std::fs::write(archive.unwrap(), packages::image("box:1", &tree, config)).unwrap();
    swarm.prints("docker load -i box.tar", "Loaded image: box:1");
    swarm.run(
        "docker tag box:1 me/box:2; docker save -o saved.tar me/box:2; docker history me/box:2",
    );
    swarm.prints("docker rmi me/box:2", "Untagged: me/box:2");
    swarm.refuses("docker image inspect me/box:2", "No such image");
    swarm.prints(
        "docker load -q -i saved.tar; docker images 'me/*' --format '{{.Tag}}'",
        "me/box:2\n2",
    );

    swarm.run("docker volume create --label keep=1 kept");
    assert_eq!(swarm.run("docker volume ls -q -f label=keep"), "kept");
    swarm.prints("docker system df -v", "kept");
    swarm.refuses("docker volume rm kept; docker volume inspect kept", "kept");
}

pub fn containers(swarm: &Swarm) {
    swarm.run(
        "(exec > events 2>&1; docker events -f event=pause --format '{{.Actor.Attributes.name}}') &
         docker service create -q --name box --constraint node.hostname==node-1 --update-monitor 10ms \
             --stop-signal KILL -e PASSWORD=hunter2 \
             --mount type=bind,src=/var/run/docker.sock,dst=/var/run/docker.sock \
             --mount type=bind,src=/run/skep/docker-ro.sock,dst=/ro.sock,readonly --read-only \
             box:1",
    );
    let with = |script: &str| format!("{CONTAINER}{script}");
    swarm.prints(
        "docker ps --format '{{.Names}} {{.Status}}' -f name=^box",
        "box.1.",
    );
    swarm.prints(
        &with("docker inspect -f '{{.Config.Env}}' $c"),
        "PASSWORD=hunter2",
    );
    assert_eq!(
        swarm.run(&with("docker logs $c 2>err; echo -; cat err")),
        "out\n-\nerr"
    );
    swarm.prints(&with("docker top $c"), "sleep 9999");
    swarm.prints(
        &with("docker stats --no-stream --format '{{.Name}} {{.MemUsage}}' $c"),
        "iB / ",
    );
    assert_eq!(
        swarm.run(&with(
            "echo in | docker exec -i -e A=b $c busybox sh -c 'busybox cat; echo $A'"
        )),
        "in\nb"
    );
    swarm.prints(&with("docker exec -t $c busybox tty"), "/dev/pts/");
    assert_eq!(
        swarm
            .attempt("node-1", &with("docker exec $c busybox sh -c 'exit 7'"))
            .code,
        7
    );
    assert_eq!(
        swarm
            .attempt("node-1", &with("docker exec $c missing"))
            .code,
        127
    );
    swarm.prints(&with("docker pause $c; docker ps"), "(Paused)");
    swarm.until("cut -c-6 events", "box.1.");
    swarm.run(&with("docker unpause $c"));
    swarm.run(&with("docker kill -s CONT $c"));
}

pub fn discovery_hides_secrets(swarm: &Swarm) {
    let container = swarm.run(&format!("{CONTAINER}echo $c"));
    for path in [
        "services",
        "services/box",
        "tasks",
        "containers/json",
        &format!("containers/{container}/json"),
    ] {
        let get = |options| {
            swarm
                .request("node-1", options, &format!("GET /{path}"), "")
                .1
                .to_string()
        };
        let (full, limited) = (get(""), get("--read-only"));
        assert!(full.contains("hunter2") || full.contains("sleep"), "{full}");
        assert!(
            limited.contains("box") && !limited.contains("hunter2") && !limited.contains("sleep"),
            "{limited}"
        );
    }
    swarm.prints(
        "discover node ls; discover service ps box; discover network ls",
        "box.1",
    );
    discovery_hides_health_check_output(swarm);
    for command in [
        "service rm box",
        "service logs box",
        "swarm join-token worker",
        "config ls",
        "swarm unlock-key",
    ] {
        swarm.refuses(&format!("discover {command}"), "serves only discovery");
    }
    swarm.refuses(
        &format!("discover exec {container} busybox true"),
        "serves only discovery",
    );
}

fn discovery_hides_health_check_output(swarm: &Swarm) {
    let test = ["CMD", "/bin/busybox", "sh", "-c", "echo hunter2; exit 1"];
    let sick = json!({ "Name": "sick", "TaskTemplate": {
        "ContainerSpec": {
            "Image": "box:1",
            "StopSignal": "KILL",
            "Healthcheck": { "Test": test, "Interval": 100_000_000, "Retries": 1 },
        },
        "RestartPolicy": { "Condition": "none" },
    } });
    let created = swarm.request("node-1", "", "POST /services/create", &sick.to_string());
    assert_eq!(created.0, 201, "{created:?}");
    swarm.until("docker service ps --no-trunc sick | grep -c hunter2", "1");
    for command in [
        "service ps --no-trunc sick",
        "events --since 10m --until $(($(date +%s) + 1))",
    ] {
        let seen = swarm.run(&format!("discover {command}"));
        assert!(seen.contains("sick") && !seen.contains("hunter2"), "{seen}");
    }
    swarm.run("docker service rm sick");
}

/// The manager is locked, so this also unlocks it.
pub fn mounted_sockets_survive_a_restart(swarm: &Swarm) {
    let statuses = format!(
        "{CONTAINER}echo $c
         ask() {{ printf 'GET %s HTTP/1.0\\r\\n\\r\\n' $3 | docker exec -i -u $1 $c nc.openbsd -U $2 | head -1 | cut -c10-12; }}
         ask 0 /var/run/docker.sock /secrets; ask 65534 /ro.sock /services; ask 0 /ro.sock /secrets"
    );
    let before = swarm.run(&statuses);
    assert!(before.ends_with("\n200\n200\n403"), "{before}");
    swarm.cluster.lab.kill_daemon("node-1").unwrap();
    swarm
        .cluster
        .until("the daemon is gone", || !swarm.cluster.listens("node-1"));
    swarm.cluster.start("node-1");
    swarm.until("docker info -f '{{.Swarm.LocalNodeState}}'", "locked");
    swarm.refuses("docker swarm unlock < old", "key");
    swarm.run("docker swarm unlock < key");
    swarm.until(&statuses, &before);
}
