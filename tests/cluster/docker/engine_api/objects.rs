//! Services and stacks, with their networks, secrets and configs.

use serde_json::json;

use super::Swarm;

const RUNNING: &str = "docker service ps -q -f desired-state=running";

pub fn large_configs(swarm: &Swarm) {
    // Three of these exceed the content that one list of the managers has.
    let listed = swarm.run(
        "for n in 1 2 3; do yes | head -c 900000 | docker config create large-$n - >/dev/null; done
         curl -s --unix-socket /run/skep/docker.sock http://localhost/configs | grep -o '\"Data\":\"eQp5' | wc -l
         docker config rm large-1 large-2 large-3 >/dev/null",
    );
    assert_eq!(listed, "3");
}

pub fn services(swarm: &Swarm) {
    swarm.run(
        "docker network create -d overlay --subnet 10.77.0.0/24 --ip-range 10.77.0.128/25 --label tier=back back
         echo hunter2 | docker secret create password -
         echo 'debug = true' | docker config create settings -
         docker service create -q --name web --replicas 2 --network back -p 8080:80 --update-monitor 10ms \
             --rollback-monitor 10ms --secret password --config settings -e MODE=one skep/hello",
    );
    assert_eq!(
        swarm.run("docker service ls --format '{{.Replicas}} {{.Ports}}'"),
        "2/2 *:8080->80/tcp"
    );
    swarm.prints("docker service inspect --pretty web", "MODE=one");
    let vip =
        swarm.run("docker service inspect -f '{{range .Endpoint.VirtualIPs}}{{.Addr}}{{end}}' web");
    assert!(
        ["10.77.0.128/24", "10.77.0.129/24"].contains(&&*vip),
        "{vip}"
    );
    swarm.prints(
        "docker inspect $(docker service ps -q web)",
        "\"Name\": \"back\"",
    );
    swarm.prints(
        "docker network ls -f label=tier --format '{{.Name}} {{.Scope}}'",
        "back swarm",
    );
    swarm.prints("docker network inspect back", "10.77.0.0/24");
    swarm.prints(
        "docker network inspect back",
        r#""IPRange": "10.77.0.128/25""#,
    );
    swarm.prints(
        "docker config inspect --pretty settings; docker config ls",
        "debug = true",
    );
    assert!(
        !swarm
            .run("docker secret inspect password; docker secret ls")
            .contains("Data")
    );
    swarm.refuses("docker network rm back", "web");
    swarm.refuses("docker secret rm password", "web");
    swarm.until(
        "docker service logs web | grep -c 'web.[12].*@node-.*| .*listening on port 80'",
        "2",
    );

    swarm.run("docker service update -q --env-add MODE=two web");
    let mode = "docker service inspect -f '{{.Spec.TaskTemplate.ContainerSpec.Env}}' web";
    assert_eq!(swarm.run(mode), "[MODE=two]");
    swarm.run("docker service rollback -d web");
    assert_eq!(swarm.run(mode), "[MODE=one]");
    swarm.until(
        "docker service inspect -f '{{.UpdateStatus.State}}' web",
        "rollback_completed",
    );
    // It waits for the new task, although the last update has completed.
    swarm.run("docker service scale web=3");
    swarm.prints("docker service ls", "3/3");
    swarm.prints("docker node ps node-1 node-2 node-3", "web.3");
    swarm.prints("skep rollout history web", "root@node-1");

    swarm.run(
        "docker service create -q --name job --mode replicated-job --replicas 2 skep/hello exit 0",
    );
    swarm.prints("docker service ls -f mode=replicated-job", "2/2 completed");
    // The client rounds `--until` down to a whole second.
    swarm.until(
        "docker events --since 0 --until 0s -f type=service -f service=job | grep -c 'service create'",
        "1",
    );
    swarm.run("docker service update -d job");
    swarm.until("docker service ps -q job | wc -l", "4");
    swarm.run("docker service rm web job; docker network rm back; docker secret rm password; docker config rm settings");
}

pub fn skep_settings_survive(swarm: &Swarm) {
    swarm.run(
        "skep service create -d --name own --lost-after 77s --shm-size 3m --update-monitor 10ms \
             --ulimit nproc=999 --ulimit core=0 --oom-score-adj 5 skep/hello
         skep rollout status -q own",
    );
    let tasks = swarm.run(&format!("{RUNNING} own"));
    swarm.run("docker service update -d own; docker service update -d --label-add a=b own");
    let (_, service) = swarm.request("node-1", "", "GET /services/own", "");
    assert_eq!(service["Version"]["Index"], 3);
    let update = |version: u64| {
        let line = format!("POST /services/own/update?version={version}");
        swarm.request("node-1", "", &line, &service["Spec"].to_string())
    };
    assert_eq!(update(3).0, 200);
    assert!(
        update(3).1["message"]
            .as_str()
            .unwrap()
            .starts_with("update out of sequence")
    );
    assert_eq!(
        swarm.run("docker service inspect -f '{{.Version.Index}} {{.UpdateStatus}}' own"),
        "4 <nil>"
    );
    assert_eq!(swarm.run(&format!("{RUNNING} own")), tasks);

    swarm.run("docker service update -d --env-add A=1 own");
    let container =
        "{{with .Spec.TaskTemplate.ContainerSpec}}{{.Env}} {{.ShmSize}} {{.OomScoreAdj}}{{end}}";
    swarm.prints(
        &format!("skep service inspect -f '{container}' own"),
        "[A=1] 3145728 5",
    );
    swarm.prints("skep service inspect --pretty own", "1m17s");
    swarm.run("docker service rm own");
}

pub fn specs_are_shown_as_written(swarm: &Swarm) {
    let placement = json!({ "Platforms": [{ "Architecture": "s390x", "OS": "linux" }] });
    let spec = json!({
        "Name": "far",
        "TaskTemplate": { "ContainerSpec": { "Image": "skep/hello" }, "Placement": placement },
        "UpdateConfig": { "Parallelism": 1, "Delay": 5 },
    });
    let (_, created) = swarm.request("node-1", "", "POST /services/create", &spec.to_string());
    assert_eq!(
        created["Warnings"],
        json!(["Delay: 5 ns was rounded up to 1 ms"])
    );
    swarm.until(
        "docker service ps --no-trunc --format '{{.Error}}' far | grep -c 'cannot run linux/s390x'",
        "1",
    );
    let listed = || swarm.request("node-1", "", "GET /services", "").1[0]["Spec"].take();
    let shown = listed();
    assert_eq!(shown["TaskTemplate"]["Placement"], placement);
    assert_eq!(shown["UpdateConfig"]["Delay"], 5);
    assert!(shown.get("RollbackConfig").is_none(), "{shown}");
    swarm.run("skep service update -d --update-delay 1s far");
    assert_eq!(listed()["UpdateConfig"]["Delay"], 1_000_000_000);
    swarm.run("docker service rm far");
}

const STACK: &str = r#"version: "3.8"
services:
  web:
    image: skep/hello
    secrets: [token]
    configs: [page]
    volumes: ["data:/data"]
    deploy: {replicas: 2}
  agent:
    image: skep/hello
    deploy: {mode: global}
volumes: {data: {}}
secrets: {token: {file: token}}
configs: {page: {file: token}}
"#;

pub fn stacks(swarm: &Swarm) {
    swarm.run(&format!(
        "echo one > token; echo '{STACK}' > stack.yml; docker stack deploy -c stack.yml shop"
    ));
    swarm.until(
        "docker stack services --format '{{.Replicas}}' shop | xargs",
        "3/3 2/2",
    );
    swarm.prints(
        "docker stack ls --format '{{.Name}} {{.Services}}'",
        "shop 2",
    );
    assert_eq!(
        swarm.run("docker stack ps -q -f desired-state=running shop | wc -l"),
        "5"
    );
    swarm.run("docker stack deploy --prune -c stack.yml shop");
    assert_eq!(
        swarm.run("docker service inspect -f '{{.Version.Index}}' shop_web shop_agent | xargs"),
        "2 2"
    );
    assert_eq!(swarm.run("docker stack ps -q shop | wc -l"), "5");
    swarm.refuses(
        "echo two > token; docker stack deploy -c stack.yml shop",
        "only updates to Labels",
    );
    swarm.run("docker stack rm shop");
    assert_eq!(
        swarm.run(
            "docker network ls -f type=custom --format '{{.Name}}'; docker secret ls -q; docker config ls -q"
        ),
        "ingress"
    );
}

/// What Ansible, Terraform, dockerode and cron schedulers rely on.
pub fn tools_see_what_docker_shows(swarm: &Swarm) {
    let body =
        json!({ "name": "typo", "Image": "box:1", "Entrypoint": ["app --password=swordfish"] });
    let created = swarm.request(
        "node-1",
        "",
        "POST /containers/create?name=typo",
        &body.to_string(),
    );
    assert_eq!(created.0, 201, "{created:?}");
    swarm.run("docker network create own; docker network disconnect bridge typo");
    assert_eq!(
        swarm.run("docker inspect -f '{{len .NetworkSettings.Networks}}' typo"),
        "0"
    );
    swarm.run("docker network connect own typo");
    assert_eq!(
        swarm.run("docker inspect -f '{{.HostConfig.NetworkMode}}' typo"),
        "bridge"
    );
    swarm.refuses("docker start typo", "cannot run app");
    let (status, shown) = swarm.request("node-1", "--read-only", "GET /containers/typo/json", "");
    assert!(
        status == 200 && !shown.to_string().contains("swordfish"),
        "{shown}"
    );
    swarm.run("docker rm typo; docker network rm own");

    swarm.run("docker service create -d --name once --restart-condition none --update-failure-action pause skep/hello exit 0");
    swarm.until(
        "docker service ps --format '{{.DesiredState}}' once",
        "Shutdown",
    );
    swarm.run(
        "docker service update -d --restart-condition any --restart-delay 1h --args 'exit 1' once",
    );
    let state = "docker service inspect -f '{{.UpdateStatus.State}}' once";
    swarm.until(state, "paused");
    let tasks = swarm.run("docker service ps -q once");
    swarm.run("docker service update -d --args 'exit 1' once");
    swarm.cluster.until("the repeated update tries again", || {
        swarm.run("docker service ps -q once") != tasks
    });
    swarm.run("docker service rm once");
}

pub fn unchanged_updates(swarm: &Swarm) {
    swarm.run(
        "skep service create -d --name same --replicas 0 -e V=1 skep/hello; skep service update -d --env-add V=2 same
         for it in $(seq 14); do docker service update -d same; done");
    let both = "docker service inspect -f '{{.PreviousSpec.TaskTemplate.ContainerSpec.Env}} {{.Spec.TaskTemplate.ContainerSpec.Env}}' same";
    assert_eq!(swarm.run(both), "[V=2] [V=2]");
    swarm.run("skep service rollback -d same");
    assert_eq!(swarm.run(both), "[V=2] [V=1]");
    swarm.run("docker service rm same");
}

/// Fields and parameters whose effect the differential test cannot see.
pub fn parameters(swarm: &Swarm) {
    swarm
        .run("docker network create --subnet 10.98.0.0/24 --aux-address router=10.98.0.2 reserved");
    let run = "docker run --rm --network reserved --cgroup-parent /docker/buildx box:1 busybox ip address 2>&1";
    let output = swarm.run(run);
    assert!(
        output.contains("10.98.0.3/") && output.contains("CgroupParent is not supported"),
        "{output}"
    );
    swarm.refuses(
        "docker network create -d overlay --subnet 10.97.0.0/24 --aux-address a=10.97.0.2 other",
        "cannot reserve",
    );
    swarm.run("docker network rm reserved; docker commit $(docker create --name base box:1) newest; docker rm base");
    swarm.prints(
        "docker images -f before=newest | grep -c newest || true",
        "0",
    );
    swarm.prints("docker images -f since=box:1", "newest");
    let (_, images) = swarm.request("node-1", "", "GET /v1.40/images/json?filter=newest", "");
    assert_eq!(images.as_array().map(Vec::len), Some(1), "{images}");
    swarm.prints(r"docker rmi newest; printf 'GET /images/json?manifests=1 HTTP/1.0\r\n\r\n' | skep system dial-stdio", "Warning: 299 - \"manifests=true");
    let (_, usage) = swarm.request("node-1", "", "GET /system/df?verbose=0", "");
    assert!(
        usage["ImageUsage"]
            .as_object()
            .is_some_and(|it| !it.contains_key("Items")),
        "{usage}"
    );
}
