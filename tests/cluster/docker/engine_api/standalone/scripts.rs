//! What clean-up jobs, monitors and wrappers of the `docker` client expect of the daemon.

use super::Swarm;

const SERVICE: &str = "docker service create -q --update-monitor 100ms --stop-signal KILL";

pub(super) fn oom_kills(swarm: &Swarm) {
    swarm.run(&format!(
        "docker swarm init; docker run -d --name server -m 24m box sleep 999
         {SERVICE} --name task --limit-memory 24m box sleep 999"
    ));
    for id in swarm.run("docker ps -q").lines() {
        let killed = format!("docker inspect -f '{{{{.State.OOMKilled}}}}' {id}");
        let events = format!(
            "docker events --since 0 --until 0s -f container={id} -f event=oom -f event=die \
             --format '{{{{.Action}}}}' | xargs"
        );
        swarm.is(&killed, "false");

        for expected in ["oom", "oom oom"] {
            swarm.exits(&format!("docker exec {id} tail /dev/zero"), 137);
            swarm.until(&events, expected);
            swarm.is(&killed, "true");
        }
        swarm.run(&format!("docker kill {id}"));
        swarm.until(&events, "oom oom die");
        swarm.is(&killed, "true");
    }

    let restarted = "docker start server; docker inspect -f '{{.State.OOMKilled}}' server";
    swarm.is(restarted, "server\nfalse");
    swarm.run("docker service rm task");
    swarm.until("docker ps -aq | wc -l", "1");
}

pub(super) fn usual_requests(swarm: &Swarm) {
    swarm.run(
        "docker swarm init; docker run -d --name home --network host --cpus 0.5 box sleep 999",
    );
    for options in ["aux", "-o pid,args", "axf"] {
        let count = format!("docker top home {options} | tee top | wc -l; grep -c 'sleep 999' top");
        swarm.is(&count, "2\n1");
    }
    swarm.refuses("docker top home -o args", "PID");

    let (_, stats) = swarm.request("node-1", "", "GET /containers/home/stats?stream=0", "");
    for pointer in [
        "/cpu_stats/throttling_data/periods",
        "/memory_stats/stats/pgfault",
        "/memory_stats/usage",
    ] {
        let value = stats.pointer(pointer).and_then(serde_json::Value::as_u64);
        assert!(value > Some(0), "{pointer}: {stats}");
    }
    assert!(stats["networks"]["eth0"]["tx_packets"].is_u64(), "{stats}");

    swarm.refuses("docker network disconnect host home", "host network");
    swarm.run(
        "docker stop -t 0 home; docker network disconnect -f host home; docker network connect host home
         docker start home; docker system prune -f --filter 'label!=keep'",
    );

    swarm.run(
        "network=$(docker network create -d overlay back)
         docker service create -q --name job --mode replicated-job --network back box true
         docker network disconnect $network $(docker ps -aq -f name=job); docker service rm job",
    );

    secret_labels(swarm);
    swarm.run(
        "skep service create -d --name red --replicas 0 --constraint Node.Labels.zone==red \
         --placement-pref spread=Node.ID box; skep service rm red",
    );
}

pub(super) fn backup(swarm: &Swarm) {
    swarm.run(&format!(
        "docker swarm init; {SERVICE} --name db --mount src=rows,dst=/rows --mount dst=/wal box sleep 999"
    ));
    let db = swarm.run("docker ps -q");
    swarm.run(&format!(
        "echo 1 > a; tar -cjf a.tar.bz2 a; docker cp - {db}:/rows < a.tar.bz2
         echo 2 > b; tar -cJf b.tar.xz b; docker cp - {db}:/wal < b.tar.xz"
    ));

    // The second run shows that the first has removed no volume.
    for _ in 0..2 {
        let read = format!("docker run --rm --volumes-from {db}:ro box cat /rows/a /wal/b");
        swarm.is(&read, "1\n2");
    }

    swarm.run(&format!(
        "docker commit {db} saved; docker rmi saved; docker commit --pause=false {db} saved; docker rmi saved
         docker service rm db"
    ));
    swarm.until("docker ps -aq | wc -l", "0");
}

fn secret_labels(swarm: &Swarm) {
    let version = swarm.run(
        "printf one | docker secret create key - > /dev/null; docker secret inspect -f '{{.Version.Index}}' key",
    );
    let line = format!("POST /secrets/key/update?version={version}");
    let body = r#"{"Name": "key", "Labels": {"team": "shop"}}"#;
    let (status, response) = swarm.request("node-1", "", &line, body);
    assert_eq!(status, 200, "{response}");
    swarm.is(
        "docker secret inspect -f '{{.Spec.Labels.team}}' key",
        "shop",
    );

    swarm.run(&format!(
        "{SERVICE} --name reader --secret key box sleep 999"
    ));
    swarm.is(
        "docker exec $(docker ps -q -f name=reader) cat /run/secrets/key",
        "one",
    );
    swarm.run("docker service rm reader");
    swarm.until("docker ps -aq | wc -l", "1");
}

pub(super) fn phrases(swarm: &Swarm) {
    swarm.run(
        "docker swarm init; docker create --name db -v data:/data box true; echo a | docker secret create key -
         docker network create -d overlay back; docker service create -d --replicas 0 --name web --network back box",
    );
    for (command, phrase) in [
        ("network connect absent db", "network absent not found"),
        ("network connect bridge absent", "No such container: absent"),
        ("save -o saved absent", "No such image: absent"),
        ("volume rm data", "remove data: volume is in use"),
        (
            "rmi box",
            "conflict: unable to delete box - image is being used",
        ),
        ("kill db", "cannot kill container: db"),
        ("pause db", "is not running"),
        ("unpause db", "is not paused"),
        (
            "network connect bridge db",
            "endpoint with name db already exists in network bridge",
        ),
        ("network rm back", "is in use by service web"),
        ("node rm node-1", "is a cluster manager and is a member"),
        ("pull 127.0.0.1:1/app", "Get \"https://127.0.0.1:1/v2/\""),
        (
            "create --name db box true",
            "Conflict. The container name \"/db\"",
        ),
        (
            "network create -d overlay back",
            "network with name back already exists",
        ),
        (
            "secret create key /etc/hostname",
            "secret key already exists",
        ),
        (
            "service create -d --name web box",
            "service web already exists",
        ),
    ] {
        swarm.refuses(&format!("docker {command}"), phrase);
    }

    swarm.run("docker run -d --name up box sleep 999");
    swarm.prints(
        "docker exec up absent 2>&1 || true",
        "OCI runtime exec failed: exec failed: executable file not found in $PATH",
    );
    swarm.run("docker rm -f up");

    // Some versions of the client replace these with their own words.
    for (line, phrase) in [
        ("DELETE /services/absent", "service absent not found: "),
        ("DELETE /nodes/absent", "node absent not found: "),
        ("DELETE /secrets/absent", "secret absent not found: "),
        ("DELETE /configs/absent", "config absent not found: "),
        ("GET /networks/absent", "network absent not found: "),
        ("GET /volumes/absent", "get absent: no such volume: "),
        ("GET /tasks/absent", "task absent not found: "),
        (
            "GET /containers/db/archive?path=/absent",
            "Could not find the file /absent in container db: ",
        ),
    ] {
        let (status, body) = swarm.request("node-1", "", line, "");
        let message = body["message"].as_str().unwrap();
        assert!(status == 404 && message.starts_with(phrase), "{body}");
    }
    swarm.run("docker service rm web");
}

pub(super) fn phrases_of_a_run(swarm: &Swarm) {
    swarm.run("docker create --name db box true");
    for (options, phrase) in [
        (
            "--mount type=bind,source=/absent,target=/a",
            "invalid mount config for type \"bind\": bind source path does not exist: /absent",
        ),
        (
            "--user ann",
            "unable to find user ann: no matching entries in passwd file",
        ),
        (
            "--user 1:staff7",
            "unable to find group staff7: no matching entries in group file",
        ),
        ("--volumes-from absent", "No such container: absent"),
        ("--network container:absent", "No such container: absent"),
        ("--pid container:absent", "No such container: absent"),
        (
            "--network container:db",
            "cannot join network of a non running container: ",
        ),
    ] {
        let run = format!("docker run --rm {options} box true");
        swarm.refuses(&run, &format!("Error response from daemon: {phrase}"));
    }

    // With 404, a client would pull the image.
    let body = r#"{"Image": "box", "Cmd": ["true"], "HostConfig": {"VolumesFrom": ["absent"]}}"#;
    let (status, response) = swarm.request("node-1", "", "POST /containers/create", body);
    assert_eq!(status, 400, "{response}");
}

pub(super) fn image_of_a_restarted_task(swarm: &Swarm) {
    swarm.run(&format!(
        "docker swarm init; for n in 1 2 3; do docker import -c \"ENV N=$n\" root.tar localhost/again:$n; done
         {SERVICE} --name web localhost/again:1 /bin/sleep 999; first=$(docker ps -q)
         for n in 2 3; do docker service update -q --image localhost/again:$n web; done
         docker start $first; docker rm -f $first; docker rmi localhost/again:1; docker service rm web"
    ));
    swarm.until("docker ps -aq | wc -l", "0");
    swarm.run("docker rmi -f localhost/again:2 localhost/again:3");
}

pub(super) fn image_clean_up(swarm: &Swarm) {
    swarm.run(&format!(
        "docker swarm init; docker create --name keeper --label keep box true
         for n in 1 2 3; do docker import -c \"ENV N=$n\" root.tar localhost/app:$n; done
         {SERVICE} --name web localhost/app:1 /bin/sleep 999
         for n in 2 3; do docker service update -q --image localhost/app:$n web; done
         docker container prune -f --filter 'label!=keep'; docker image prune -af"
    ));
    let tags = "docker images --format '{{.Tag}}' localhost/app | sort | xargs";
    swarm.is(tags, "2 3");

    swarm.is(
        "docker service rollback -q web > /dev/null; docker exec $(docker ps -q) sh -c 'echo $N'",
        "2",
    );
    swarm.run("docker service rm web");
    swarm.until("docker ps -aq | wc -l", "1");
    swarm.run("docker rmi -f localhost/app:2 localhost/app:3");
}
