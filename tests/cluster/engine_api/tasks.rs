//! Operations on the containers of tasks that the differential test does not have.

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
        &first,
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
        swarm.until(&format!("docker events --since 0 --until 0s -f container={id} --format '{{{{.Action}}}}' | grep -v commit | xargs"), "create start health_status: healthy kill die stop destroy");
    }
}
