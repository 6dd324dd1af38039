//! A server with 1 GiB keeps its database, its site and SSH while other containers take all memory or all process IDs.

use std::process::Command;

use skep_harness::programs;

use crate::machine::Machine;
use crate::{disk, package, prepare, take_turn};

const ONE_LARGE: &str =
    r#"exec awk 'BEGIN { s = "x"; for (i = 0; i < 20; i++) s = s s; while (1) kept[n++] = s n }'"#;
const MANY_SMALL: &str = "while sleep 0.3; do dd if=/dev/zero bs=12M count=1 | sleep 9999 & done";
const LARGE_FILE: &str =
    "dd if=/dev/zero of=/file bs=1M count=900 && cat /file /file >/dev/null && rm /file";
/// The inner shell exits when a fork fails.
const FORKS: &str = "sh -c 'while :; do sleep 9999 & done'; exec sleep 20";
const SITE: &str = "wget -qO /dev/null --tries 1 --header 'Host: web.test' http://127.0.0.1";
const SSH: &str = "ssh -oStrictHostKeyChecking=no -oKexAlgorithms=curve25519-sha256 127.0.0.1 true";
/// The uptime, the free and the available KiB, the microseconds of stalls, and the number of late answers.
const TIMELINE: &str = r#"while sleep 1; do echo $(grep -hoP "^[0-9.]+ |^Mem(Avail|Free)\D+\K\d+|total=\K.*" \
    /proc/uptime /proc/meminfo /proc/pressure/memory; grep -c 124 /root/answers); done"#;
/// It changes if the server restarts, and the table is emptied if any of its processes is killed.
const DATABASE: &str = "select pg_postmaster_start_time(), count(*) from rows";

fn query(statement: &str) -> String {
    format!("skep task exec db /usr/lib/postgresql/15/bin/psql -h 127.0.0.1 -tc '{statement}'")
}

fn server() -> Machine {
    let archive = package::archive();
    let mut tar = Command::new("tar");
    tar.args(["--transform=s,.*,postgres.tar,", "-Prf"])
        .arg(&archive)
        .arg(programs::postgres());
    assert!(tar.status().unwrap().success());

    let mut machine = Machine::new(1, &disk::debian(), &archive);
    machine.memory = 1024;
    machine.counts_instructions = true;
    prepare(&machine);
    for command in [
        "ssh-keygen -qt ed25519 -N '' -f /root/.ssh/id_ed25519 && cp /root/.ssh/id_ed25519.pub /root/.ssh/authorized_keys",
        "skep swarm init && skep image import /root/box.tar localhost/box:1 && skep image load -i /root/postgres.tar",
        "skep service create -q --no-resolve-image --name db --reserve-memory 300M --limit-memory 300M postgres:15",
        "skep service create -q --name web --route http://web.test,port=80 skep/hello",
    ] {
        machine.run(command);
    }
    let fill = "create unlogged table rows as select repeat(md5(n::text), 50) from generate_series(1, 30000) n";
    machine.until("the database is filled", &query(fill));
    machine.until("the site and SSH answer", &format!("{SITE} && {SSH}"));
    machine
}

/// Runs a script as a service until its task has ended, and returns the task's error.
fn run_service(machine: &Machine, name: &str, script: &str) -> String {
    machine.run(&format!("cat >/root/script <<'END'\n{script}\nEND"));
    machine.run(&format!(
        "skep service create -d --name {name} --restart-condition none localhost/box:1 sh -c \"$(cat /root/script)\""
    ));
    let tasks = format!("skep service ps --no-trunc {name}");
    machine.until(
        "the task has ended",
        &format!("sleep 3; {tasks} | grep -Ei 'failed|complete'"),
    );
    machine.run(&tasks)
}

#[test]
fn leaks_a_greedy_build_and_endless_forks_hurt_only_themselves() {
    let _turn = take_turn();
    let machine = server();
    let database = machine.run(&query(DATABASE));
    for (name, command) in [("site", SITE), ("ssh", SSH)] {
        // A subshell would keep the port of the commands open.
        machine.run(&format!(
            r#"setsid -f sh -c "while sleep 2; do timeout 5 {command}; echo {name} \$?; done" >>/root/answers 2>/dev/null"#
        ));
    }
    machine.run(&format!(
        "setsid -f sh -c '{TIMELINE}' >>/root/timeline 2>&1"
    ));
    let check = |what: &str| {
        println!("{}", machine.run("cat /root/timeline; : >/root/timeline; journalctl -o short-monotonic -g 'ut of (memory|process)' || true"));
        assert_eq!(machine.run(&query(DATABASE)), database, "after {what}");
        let answers = machine.run("sleep 7; sort -u /root/answers; : >/root/answers");
        assert_eq!(answers.trim(), "site 0\nssh 0", "during {what}");
    };

    let task = run_service(&machine, "cache", LARGE_FILE);
    assert!(task.to_lowercase().contains("complete"), "{task}");
    let status = machine.run("skep status || true");
    assert!(!status.contains("memory"), "{status}");
    check("the large file");

    for (name, script) in [("large", ONE_LARGE), ("small", MANY_SMALL)] {
        let task = run_service(&machine, name, script);
        assert!(task.contains("node ran out of memory"), "{task}");
        check(name);
    }

    machine.run(&format!(
        "mkdir /root/app; cat >/root/app/Dockerfile <<'END'\nFROM localhost/box:1\nRUN {MANY_SMALL}\nEND"
    ));
    let build = machine.run("! skep build /root/app");
    assert!(build.contains("memory"), "{build}");
    check("the build");

    // So that the process IDs run out before the memory.
    machine.run("sysctl kernel.threads-max=1500");
    machine.until(
        "the limit follows",
        "grep -x 750 /sys/fs/cgroup/skep/pids.max",
    );
    let task = run_service(&machine, "forks", FORKS);
    assert!(task.contains("node ran out of process IDs"), "{task}");
    check("the forks");
}
