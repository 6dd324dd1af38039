//! Tests the package on emulated machines, with Debian's own kernel and systemd, reboots and power loss.
//!
//! Run `cargo test --workspace --test vm -- --nocapture` as root. It needs `apt-get install qemu-system-x86 mmdebstrap`
//! and takes minutes, since every instruction is emulated.

mod cgroups;
mod disk;
mod encryption;
mod inside;
mod machine;
mod memory;
mod nfs;
mod package;
mod reboots;
mod servers;

use std::thread;
use std::time::Duration;

use machine::Machine;
use parking_lot::{Mutex, MutexGuard};

/// Managers, each with a worker.
const MACHINES: usize = 3;
/// Configs that users make while the power goes.
const WRITES: usize = 400;
/// The power goes when so many were acknowledged.
const WRITES_BEFORE_POWER_LOSS: usize = 20;

/// Runs the tests one at a time, since they share the disk image and the machines' addresses.
fn take_turn() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    TURN.lock()
}

/// Three machines with the package form a cluster that shares volumes by NFS and survives a reboot of each, and a power cut of all of them while a user
/// writes: what was acknowledged is there, and so are the service's tasks.
#[test]
fn three_machines_survive_reboots_and_power_cuts() {
    let _turn = take_turn();
    let package = package::archive();
    let base = disk::debian();
    let machines: Vec<Machine> = (1..=MACHINES)
        .map(|number| Machine::new(number, &base, &package))
        .collect();
    thread::scope(|scope| {
        for machine in &machines {
            scope.spawn(|| prepare(machine));
        }
    });
    found(&machines);
    cgroups::version_2_settings_apply(&machines[0]);
    nfs::rows_follow_their_task(&machines);
    reboots::lose_no_request_behind_ufw(&machines);
    settled(&machines, "after the reboots");
    let kept = written_until_the_power_goes(&machines);
    assert!(
        !kept.is_empty(),
        "nothing was written before the power went"
    );
    thread::scope(|scope| {
        for machine in &machines {
            scope.spawn(|| machine.power_on());
        }
    });
    settled(&machines, "after the power went");
    let listed = machines[0].run("skep config ls --format '{{.Name}}'");
    let listed: Vec<&str> = listed.lines().collect();
    for name in &kept {
        assert!(
            listed.contains(&name.as_str()),
            "{name} was acknowledged and is lost: {listed:?}"
        );
    }
}

/// Installs the package as an administrator would.
fn prepare(machine: &Machine) {
    machine.power_on();
    machine.run("tar -xf /dev/vdb -C /root");
    let output = machine.run("dpkg -i /root/skep.deb");
    assert!(
        output.contains("Make a cluster with: skep swarm init"),
        "{output}"
    );
    // Emulated processors stand still for long.
    machine.run("sed -i 's/^#election-timeout.*/election-timeout = \"2s\"/' /etc/skep/skep.toml");
    machine.run("systemctl restart skep && systemctl is-active skep");
    machine.run("skep check");
    machine.run(
        "mkdir -p /root/box/bin && cp /bin/busybox /root/box/bin && chroot /root/box /bin/busybox --install -s /bin && \
         tar -C /root/box -cf /root/box.tar .",
    );
}

/// Makes the cluster and a service with a task for each machine.
fn found(machines: &[Machine]) {
    machines[0].run("skep swarm init");
    machines[0].run("skep swarm update --heartbeat-period 2s --down-after 20s");
    machines[0].run("skep image import /root/box.tar localhost/box:1");
    let token = machines[0].run("skep swarm join-token -q manager");
    for machine in &machines[1..] {
        machine.run(&format!(
            "skep swarm join --token {} {}",
            token.trim(),
            machines[0].address()
        ));
    }
    machines[0].until(
        "all are ready",
        &format!("[ $(skep node ls --format '{{{{.Status}}}}' | grep -ci ready) = {MACHINES} ]"),
    );
    machines[0].run(&format!(
        "skep service create --detach --name web --replicas {MACHINES} --replicas-max-per-node 1 --publish 8080:80 skep/hello"
    ));
    settled(machines, "at the beginning");
}

/// Waits until every machine has its task and answers at the published port.
fn settled(machines: &[Machine], when: &str) {
    for machine in machines {
        machine.until(
            &format!("{when}: all tasks run"),
            &format!("[ $(skep service ps web --format '{{{{.CurrentState}}}}' --filter desired-state=running | grep -ci ^running) = {MACHINES} ]"),
        );
        machine.until(
            &format!("{when}: it answers"),
            "bash -c 'exec 3<>/dev/tcp/127.0.0.1/8080 && printf \"GET / HTTP/1.0\\r\\n\\r\\n\" >&3 && grep -q \"200 OK\" <&3'",
        );
    }
}

/// Has a user of each machine make configs until all of them lose their power at once. Gives the names that were acknowledged.
fn written_until_the_power_goes(machines: &[Machine]) -> Vec<String> {
    thread::scope(|scope| {
        let users: Vec<_> = machines
            .iter()
            .map(|machine| scope.spawn(|| machine.acknowledged(WRITES)))
            .collect();
        let written = || machines.iter().map(Machine::written).sum::<usize>();
        while written() < WRITES_BEFORE_POWER_LOSS && users.iter().any(|user| !user.is_finished()) {
            thread::park_timeout(Duration::from_millis(10));
        }
        for machine in machines {
            machine.power_cut();
        }
        users
            .into_iter()
            .flat_map(|user| user.join().unwrap())
            .collect()
    })
}
