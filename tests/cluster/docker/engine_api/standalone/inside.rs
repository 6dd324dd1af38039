//! What programs find when they inspect their container.

use skep_harness::docker::{Docker, unexplained_differences};
use skep_harness::packages;

use super::Swarm;

fn tool(name: &str) -> String {
    let path = format!("{}/tools/{name}", env!("CARGO_MANIFEST_DIR"));
    std::fs::read_to_string(path).unwrap()
}

pub(super) fn jvm(swarm: &Swarm) {
    let tree = packages::tree(&["openjdk-17-jre-headless"]);
    let directories = ["usr", "lib", "lib64", "etc/java-17-openjdk"];
    let mounts = directories.map(|path| format!("-v {}/{path}:/{path}:ro", tree.display()));
    let run = |options: &str| {
        format!(
            "docker run --rm --network none -m 256m --cpus 1 {options} {} box sh -c 'home=$(echo /usr/lib/jvm/java-17-*); \
             $home/bin/java -Xlog:os+container=trace -XX:+PrintFlagsFinal -version'",
            mounts.join(" ")
        )
    };
    let sees_limits = |output: &str| {
        let mut lines = output.lines().map(str::split_whitespace);
        let heap = lines.find(|words| words.clone().nth(1) == Some("MaxHeapSize"));
        let heap: u64 = heap.unwrap().nth(3).unwrap().parse().unwrap();
        heap <= 256 << 20 && output.contains("active_processor_count: 1")
    };

    let output = swarm.run(&run(""));
    assert!(sees_limits(&output), "{output}");

    // With the node's cgroups in place of its own, the result depends on the cgroup version.
    let with_cgroups = run("-v /sys/fs/cgroup:/sys/fs/cgroup:ro");
    let own = swarm.run(&with_cgroups);
    let docker = Docker::start(&swarm.cluster, "node-1", &[]).unwrap();
    let script = format!("docker import /tmp/root.tar box > /dev/null && {with_cgroups}");
    let dockers = docker.shell(&swarm.cluster, &script).unwrap();
    assert_eq!(sees_limits(&own), sees_limits(&dockers), "{own}\n{dockers}");
}

/// Runs `tools/inside.sh` under both daemons. `tools/inside-differences.txt` has the lines that only one may print.
pub(super) fn compared_with_dockerd(swarm: &Swarm) {
    let script = swarm.cluster.lab.file("node-1", "/tmp/inside.sh".as_ref());
    std::fs::write(script.unwrap(), tool("inside.sh")).unwrap();
    let run = "docker run --rm -i --network none -h mail --domainname example.test -m 64m --cpus 0.5 \
               --pids-limit 50 box sh -s < /tmp/inside.sh";

    let own = swarm.run(run);
    let docker = Docker::start(&swarm.cluster, "node-1", &[]).unwrap();
    let script = format!("docker import /tmp/root.tar box > /dev/null && {run}");
    let dockers = docker.shell(&swarm.cluster, &script).unwrap();
    assert!(dockers.contains("env HOSTNAME=mail"), "{dockers}");

    let differences = unexplained_differences(&own, &dockers);
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

/// A container finds its ID as nginx-proxy, Jenkins and Ansible do.
pub(super) fn own_id(swarm: &Swarm) {
    swarm.run(
        "docker swarm init; docker run -d --name solo box sleep 999
         docker service create -q --name web --update-monitor 100ms --stop-signal KILL box sleep 999",
    );
    let listed = swarm.run("docker ps -q --no-trunc");
    assert_eq!(listed.lines().count(), 2, "{listed}");

    for id in listed.lines() {
        let find = "grep -oE '/docker/containers/[0-9a-f]{64}/hostname' /proc/self/mountinfo";
        swarm.is(&format!("docker exec {id} {find} | cut -d/ -f4"), id);
        swarm.is(&format!("skep exec {id} hostname"), &id[..12]);

        let own = swarm.run(&format!("skep ps -q --no-trunc | grep ^{}", &id[..12]));
        for reference in [id, &id[..12], &id[..20], own.as_str()] {
            swarm.is(&format!("docker inspect -f '{{{{.Id}}}}' {reference}"), id);
            swarm.is(&format!("docker ps -q --no-trunc -f id={reference}"), id);
        }
        let events = "docker events --since 0 --until 0s -f event=start --format '{{.Actor.ID}}'";
        swarm.is(&format!("{events} -f container={id}"), id);
    }

    swarm.is(
        "docker inspect --type task -f '{{.Status.ContainerStatus.ContainerID}}' $(docker service ps -q web)",
        &swarm.run("docker ps -q --no-trunc -f name=web"),
    );
    swarm.run("docker service rm web");
    swarm.until("docker ps -aq | wc -l", "1");
}

pub(super) fn domain_name(swarm: &Swarm) {
    let names = "docker exec mail sh -c 'hostname; hostname -f'";
    swarm.run("docker run -d --name mail -h mail --domainname example.test box sleep 999");
    swarm.is(names, "mail\nmail.example.test");

    swarm.run(
        "docker network create lan; docker network connect lan mail; docker network disconnect bridge mail",
    );
    swarm.is(names, "mail\nmail.example.test");
    swarm.is("docker exec mail grep -c mail /etc/hosts", "1");
}

pub(super) fn gateway(swarm: &Swarm) {
    swarm.run(&format!(
        "docker network create tests; docker network create other; docker network create --internal closed
         docker run -d -h db --network tests -p 8080:80 {server}
         docker run -d -h private --network tests -p 127.0.0.1:8081:80 {server}
         docker run -d -h node --network host {server}
         docker run -d --name late box sleep 999; docker network connect tests late",
        server = super::SERVER
    ));
    let gateway_of = |network: &str| {
        let format = "{{range .IPAM.Config}}{{.Gateway}}{{end}}";
        swarm.run(&format!("docker network inspect -f '{format}' {network}"))
    };
    let gateway = gateway_of("tests");
    let get = |network: &str, at: &str| {
        format!(
            "docker run --rm --init --network {network} box timeout 3 wget -qO- {at} || echo none"
        )
    };

    for network in ["tests", "other", "bridge"] {
        swarm.until(&get(network, &format!("{gateway}:8080")), "db");
    }
    swarm.until(&get("tests", &gateway), "node");
    swarm.until(&format!("docker exec late wget -qO- {gateway}:8080"), "db");

    swarm.is(&get("tests", &format!("{gateway}:8081")), "none");
    for address in [gateway, gateway_of("closed")] {
        swarm.is(&get("closed", &format!("{address}:8080")), "none");
    }
}
