//! Machines with ufw reboot in turn under load.

use crate::machine::Machine;

/// The published port that gets the load.
pub const PORT: u16 = 8081;
/// A web server that works for 5 s after its stop signal, and then needs DNS and the overlay once more.
const SERVER: &str = "mkdir /www; echo ok >/www/index.html; echo started >>/log/work; \
    trap \"sleep 5; wget -qO /dev/null http://work/ && echo finished >>/log/work; exit\" TERM; \
    httpd -f -h /www & wait";

/// No request through the other nodes is lost, and each task finishes its work in its grace period.
pub fn lose_no_request_behind_ufw(machines: &[Machine]) {
    let first = &machines[0];
    for machine in machines {
        machine.run("mkdir -p /var/log/work");
    }
    first.run("skep network create inner");
    first.run(&format!(
        "skep service create --detach --name work --replicas {} --replicas-max-per-node 1 --network inner --publish {PORT}:80 \
         --stop-grace-period 60s --mount type=bind,source=/var/log/work,target=/log localhost/box:1 sh -c '{SERVER}'",
        machines.len()
    ));
    all_run(machines);
    machines.iter().for_each(enable_ufw);
    for (at, machine) in machines.iter().enumerate() {
        let [one, other] = [1, 2].map(|step| &machines[(at + step) % machines.len()]);
        start_load(one, &[other]);
        start_load(other, &[one]);
        machine.reboot();
        all_run(machines);
        [one, other].into_iter().for_each(stop_load);
        machine.until(
            "its next task has started",
            "[ $(grep -c started /var/log/work/work) = 2 ]",
        );
        let work = machine.run("cat /var/log/work/work");
        assert_eq!(
            Vec::from_iter(work.split_whitespace()),
            ["started", "finished", "started"]
        );
    }
    first.run("skep service rm work");
}

fn enable_ufw(machine: &Machine) {
    let problem = "skep node ls | grep $(hostname) | grep -i firewall";
    machine.run(&format!(
        "for port in 2377/tcp 4789/udp 8080/tcp {PORT}/tcp; do ufw allow $port; done && ufw --force enable"
    ));
    machine.until("the node reports its firewall", problem);
    machine.run("skep check --fix");
    machine.until(
        "the problem is gone",
        &format!("skep node ls && ! {{ {problem}; }}"),
    );
}

fn all_run(machines: &[Machine]) {
    let running = "skep service ps work --format '{{.CurrentState}}' --filter desired-state=running | grep -c ^Running";
    for (machine, next) in machines.iter().zip(machines.iter().cycle().skip(1)) {
        machine.until(
            "all tasks run",
            &format!("[ $({running}) = {} ]", machines.len()),
        );
        machine.until("it has its own", "grep started /var/log/work/work");
        machine.until("the port responds", &request(next));
    }
}

/// A command that sends one request.
pub fn request(to: &Machine) -> String {
    format!(
        "timeout 20 wget -t 1 -qO /dev/null http://{}:{PORT}/",
        to.address()
    )
}

/// Starts sending requests to each of these machines in turn.
pub fn start_load(from: &Machine, to: &[&Machine]) {
    from.run(&format!(
        "rm -f /root/load /root/stop; systemd-run --collect --unit load sh -c 'until [ -e /root/stop ]; do \
         if {}; then echo ok; else echo lost; date; fi; sleep 0.1; done >/root/load 2>&1'",
        Vec::from_iter(to.iter().copied().map(request)).join(" && ")
    ));
    from.until("requests are sent", "grep -q ok /root/load");
}

/// Stops the requests, and checks that none was lost.
pub fn stop_load(from: &Machine) {
    from.run("touch /root/stop");
    from.until("the last request has ended", "! systemctl is-active load");
    from.run("! grep -vx ok /root/load");
    println!(
        "{} requests, none lost",
        from.run("wc -l </root/load").trim()
    );
}
