//! Operations on the containers of tasks that the differential test does not have.

use std::time::Duration;

use skep_harness::cluster::pause;
use skep_harness::packages;

use super::Swarm;

const RUNNING: &str = "docker ps -q --no-trunc -f name=^tick -f health=healthy";

/// Waits for the service's container.
fn running(swarm: &Swarm) -> String {
    swarm.until(&format!("{RUNNING} | wc -l"), "1");
    swarm.run(RUNNING)
}

pub fn containers(swarm: &Swarm) {
    let script = "echo kept > /note; while echo tick; do busybox sleep 0.1; done";
    let spec = serde_json::json!({ "Name": "tick", "TaskTemplate": {
        "ContainerSpec": {
            "Image": "box:1", "Command": ["busybox", "sh", "-c", script], "StopSignal": "KILL", "Env": ["SLOT={{.Task.Slot}}"],
            "Healthcheck": { "Test": ["CMD", "busybox", "test", "-s", "/note"], "Interval": 200_000_000, "Retries": 99 },
        },
        "Networks": [{ "Target": "clock" }],
        "Placement": { "Constraints": ["node.hostname==node-1"] },
        "RestartPolicy": { "Delay": 0 },
    } });
    swarm.run("docker network create -d overlay clock");
    let created = swarm.request("node-1", "", "POST /services/create", &spec.to_string());
    assert_eq!(created.0, 201, "{created:?}");
    let first = running(swarm);
    let both = "{{.State.Status}} {{.Status.State}} {{.Slot}}";
    swarm.until(
        &format!("docker inspect -f '{both}' {first}"),
        "running running 1",
    );
    swarm.prints(
        "docker network inspect -v -f '{{.Services.tick.Tasks}}' clock",
        &first[..12],
    );
    let line = format!("GET /containers/{first}/stats?stream=0&one-shot=1");
    let (_, stats) = swarm.request("node-1", "", &line, "");
    assert!(
        stats["cpu_stats"]["cpu_usage"]["total_usage"].as_u64() > Some(0),
        "{stats}"
    );
    assert_eq!(stats["precpu_stats"]["system_cpu_usage"], 0);
    swarm.prints(&format!("docker commit {first} copy; docker run --rm --entrypoint busybox copy sh -c 'echo $SLOT $(busybox cat /note)'"), "1 kept");
    swarm.run(&format!(
        "(exec > ticks 2>&1; docker attach --no-stdin {first} || echo $?) &"
    ));
    swarm.until("head -n 1 ticks", "tick");
    swarm.run(&format!("docker restart {first}"));
    swarm.until("tail -n 1 ticks", "137");
    let second = running(swarm);
    swarm.refuses(&format!("docker start {first}"), "service update --force");
    swarm.prints(
        "docker container prune -f --filter label=com.docker.swarm.service.name=tick",
        &first,
    );
    swarm.run("docker service rm tick; docker network rm clock; docker rmi copy");
    for id in [first, second] {
        swarm.until(&format!("docker events --since 0 --until 0s -f container={id} --format '{{{{.Action}}}}' | grep -v -e commit -e attach | xargs"), "create start health_status: healthy kill die stop destroy");
    }
}

#[test]
fn a_task_container_that_is_started_again_runs_until_its_task_is_removed() {
    let swarm = Swarm::with_nodes(1);
    swarm.run(
        "skep swarm init; skep service create -q --name web --restart-condition none --update-monitor 1ms skep/hello",
    );
    let id = swarm.run("docker ps -q");
    swarm.refuses(
        "docker create --name $(docker ps --format '{{.Names}}') skep/hello",
        "is already in use",
    );

    swarm.run(&format!("docker kill {id}; docker start {id}"));
    // The node looks for the leftovers of removed tasks every second.
    pause(Duration::from_secs(3));
    assert_eq!(swarm.run("docker ps -q"), id);

    swarm.run("docker service rm web");
    swarm.until("docker ps -aq | wc -l", "0");
}

/// The task runs on the worker `node-2`.
#[test]
#[ignore = "slow tier"]
fn the_container_of_a_task_is_changed_copied_and_started_again() {
    let swarm = Swarm::with_nodes(2);
    let layer = packages::layer(&packages::tree(&["busybox-static"]));
    let archive = swarm.cluster.lab.file("node-1", "/tmp/box.tar".as_ref());
    std::fs::write(archive.unwrap(), layer).unwrap();
    swarm.on(
        WORKER,
        &swarm.run("docker swarm init --force-new-cluster | grep -e --token"),
    );
    swarm.run(
        "docker import box.tar localhost/box; docker network create -d overlay --attachable own
         docker network create -d overlay --attachable open
         docker service create -d -t --name web --constraint node.role==worker --network own -p 8080:80 \
           --restart-condition none --stop-signal KILL --mount dst=/data localhost/box \
           /bin/busybox sh -c 'echo up | busybox tee -a /index.html /data/runs; exec busybox httpd -f'",
);
    let id = swarm.run("until docker service ps -q --no-trunc web | grep .; do sleep 0.1; done");
    let keys = "{{.Status.State}} {{.DesiredState}} {{.Slot}} {{.Spec.ContainerSpec.TTY}}";
    shows(
        &swarm,
        &format!("docker inspect -f '{keys}' {id}"),
        "running running 1 true",
    );
    swarm.refuses(
        "docker service rollback web",
        "does not have a previous spec",
    );
    swarm.run("docker service update -d --label-add a=b web; docker service rollback -d web");
    let (_, listed) = swarm.request("node-1", "", "GET /services", "");
    assert_eq!(listed[0]["UpdateStatus"]["State"], "rollback_completed");
    let dated = swarm.run("docker inspect -f '{{.Created}}' localhost/box; docker history --format '{{.CreatedAt}}' localhost/box");
    assert_eq!(
        dated.lines().filter(|it| it.starts_with('2')).count(),
        2,
        "{dated}"
    );
    changes(&swarm, &id);
    execs(&swarm);
    overlays_without_a_manager(&swarm);
    exits(&swarm, &id);
    clean_restart(&swarm);
    nested_cgroups(&swarm);
    last_manager(&swarm);
}

const OVERLAYS: &str = "docker network ls -f driver=overlay --format '{{.Name}}' | xargs";

fn overlays_without_a_manager(swarm: &Swarm) {
    let inspect =
        "docker network inspect -f '{{.Id}} {{.Scope}} {{.Ingress}} {{.IPAM.Config}}' own ingress";
    let expected = swarm.run(inspect);
    swarm.cluster.lab.kill_daemon("node-1").unwrap();
    assert_eq!(swarm.on(WORKER, inspect), expected);
    shows(swarm, OVERLAYS, "ingress own");
    swarm.cluster.start("node-1");
    shows(
        swarm,
        "docker network inspect -f '{{.Attachable}}' own",
        "true",
    );
}

/// A database exits with 0 on its stop signal, and cannot run outside its service.
fn clean_restart(swarm: &Swarm) {
    swarm.run(
        "docker service create -d --name db --constraint node.role==worker --restart-condition on-failure \
           --restart-delay 10ms --mount src=rows,dst=/data localhost/box \
           /bin/busybox sh -c 'trap \"exit 0\" TERM; echo up >> /data/runs; while busybox sleep 0.1; do :; done'",
);
    let runs = "docker exec $(docker ps -q -f name=^db) busybox cat /data/runs | xargs";
    shows(swarm, runs, "up");
    swarm.on(WORKER, "docker restart $(docker ps -q -f name=^db)");
    shows(swarm, runs, "up up");
}

/// BuildKit runs runc in a privileged container.
fn nested_cgroups(swarm: &Swarm) {
    let nest =
        "cd /sys/fs/cgroup; [ -e cgroup.controllers ] || busybox mkdir devices/step freezer/step";
    swarm.run(&format!(
        "docker run --rm --privileged localhost/box /bin/busybox sh -c '{nest}'"
    ));
}

fn last_manager(swarm: &Swarm) {
    swarm.on(WORKER, "docker swarm leave");
    shows(swarm, OVERLAYS, "");
    swarm.until(
        "docker node demote node-1 2>&1 | grep -c 'attempting to demote the last manager'",
        "1",
    );
    let settings = "docker info -f '{{with .Swarm.Cluster.Spec}}{{.Orchestration.TaskHistoryRetentionLimit}} {{.EncryptionConfig.AutoLockManagers}}{{end}}'";
    for flags in ["--autolock --task-history-limit 7", ""] {
        swarm.run(&format!("docker swarm init --force-new-cluster {flags}"));
        assert_eq!(swarm.run(settings), "7 true");
    }
}

const WORKER: &str = "node-2";

/// Waits until a script prints `expected` on the worker.
fn shows(swarm: &Swarm, script: &str, expected: &str) {
    swarm.cluster.until(script, || {
        swarm.attempt(WORKER, script).out.trim() == expected
    });
}

fn changes(swarm: &Swarm, id: &str) {
    swarm.on(WORKER, &format!(
            "docker rename web.1.{id} pet; docker update --pids-limit 77 pet; docker network create near
             docker network connect near pet; docker network connect --alias www open pet"
));
    for (command, reason) in [
        (format!("top web.1.{id}"), "No such container"),
        ("network disconnect own pet".to_owned(), "--network-rm"),
        (
            "update --restart always pet".to_owned(),
            "--restart-condition",
        ),
    ] {
        let output = swarm.attempt(WORKER, &format!("docker {command}"));
        assert!(output.err.contains(reason), "{command}: {output:?}");
    }
    swarm.cluster.keeping_up(WORKER, || {
        swarm.cluster.lab.kill_daemon(WORKER).unwrap();
        swarm.cluster.start(WORKER);
    });
    let format = "{{.Name}} {{.HostConfig.PidsLimit}} {{len .NetworkSettings.Networks}}";
    shows(
        swarm,
        &format!("docker inspect -f '{format}' pet"),
        "/pet 77 4",
    );
    shows(
        swarm,
        "docker exec pet busybox find /sys/fs/cgroup -name pids.max -exec busybox cat {} +",
        "77",
    );
    let get = "/bin/busybox timeout 5 busybox wget -qO-";
    for (network, name) in [("open", "www"), ("own", "web"), ("host", "127.0.0.1:8080")] {
        swarm.until(
            &format!("docker run --rm --net {network} localhost/box {get} {name}"),
            "up",
        );
    }
    for network in ["near", "open"] {
        let image = "$(docker inspect -f '{{.Image}}' pet)";
        shows(
            swarm,
            &format!("docker run --rm --net {network} {image} {get} pet"),
            "up",
        );
    }
    swarm.on(WORKER, "docker network disconnect open pet");
    swarm.until("docker network rm open", "open");
}

fn execs(swarm: &Swarm) {
    let (_, updated) = swarm.request(
        WORKER,
        "",
        "POST /containers/pet/update",
        r#"{"KernelMemory": 8388608}"#,
    );
    assert_eq!(
        updated["Warnings"][0],
        "KernelMemory is not supported and has no effect"
    );
    let resized = swarm.request(WORKER, "", "POST /containers/pet/resize?h=31&w=99", "");
    assert_eq!(resized.0, 200, "{resized:?}");
    shows(
        swarm,
        "docker exec pet busybox stty -F /proc/1/fd/1 size",
        "31 99",
    );
    swarm.on(WORKER, "docker exec -d pet busybox sh -c 'exit 7' hunter2");
    let events = "events --since 1 --until 0s -f container=pet";
    shows(
        swarm,
        &format!("docker {events} | grep -c -e hunter2 -e 'exec_die.*exitCode=7'"),
        "1",
    );
    let seen = swarm.on(WORKER, &format!("discover {events}"));
    assert!(
        seen.contains("exec_start") && !seen.contains("hunter2"),
        "{seen}"
    );
}

fn exits(swarm: &Swarm, id: &str) {
    let copies = "docker stop pet; echo new > new; docker cp new pet:/; docker export pet | tar -xO index.html new
                  docker cp pet:/data/runs - | tar -xO";
    assert_eq!(swarm.on(WORKER, copies), "pet\nup\nnew\nup");
    shows(swarm, "docker inspect -f '{{.Status.State}}' pet", "failed");
    swarm.on(
        WORKER,
        "(exec > output 2>&1; docker start -a pet || echo $?) &",
    );
    shows(swarm, "cat output", "up");
    shows(
        swarm,
        &format!("docker exec {id} busybox cat /index.html /new /data/runs | xargs"),
        "up up new up up",
    );
    shows(swarm, "docker logs pet | grep -c up", "2");
    swarm.run("docker service rm web");
    shows(swarm, "docker ps -aq; tail -n 1 output", "137");
    shows(swarm, "docker network rm near", "near");
    swarm.until("docker network rm own", "own");
}
