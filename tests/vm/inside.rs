//! Compares what a program sees in its container under dockerd and under skep, on cgroup v2.

use skep_harness::docker::unexplained_differences;

use crate::machine::Machine;
use crate::{disk, package};

const SCRIPT: &str = include_str!("../tools/inside.sh");
/// The same container as in the lab test for cgroup v1. The machine lacks the program with which dockerd loads its AppArmor profile.
const RUN: &str = "run --rm -i --network none -h mail --domainname example.test -m 64m --cpus 0.5 \
                   --pids-limit 50 --security-opt apparmor=unconfined localhost/box sh -s </root/inside.sh";
/// Docker's daemons are units as skep's is, so they get the same resource limits. The packages of both raise that of open files.
const DOCKER_UNIT: &str = "systemd-run -p Delegate=yes -p LimitNOFILE=1048576 \
    -E PATH=/opt/docker/usr/sbin:/opt/docker/usr/bin:/usr/sbin:/usr/bin:/sbin:/bin --unit";

fn start_daemons(machine: &Machine) {
    machine.run("systemd-run -p LimitNOFILE=1048576 --unit skep /usr/bin/skep daemon");

    // If dockerd starts containerd itself, it gives up sooner than an emulated processor gets that done.
    let containerd = "/run/containerd/containerd.sock";
    machine.run(&format!(
        "{DOCKER_UNIT} containerd /opt/docker/usr/bin/containerd"
    ));
    machine.until("containerd listens", &format!("test -S {containerd}"));
    machine.run(&format!(
        "{DOCKER_UNIT} docker /opt/docker/usr/sbin/dockerd -H unix:///run/dockerd.sock --containerd {containerd} \
         --bridge=none --iptables=false"
    ));
}

#[test]
fn a_container_looks_like_dockers_from_inside() {
    let _turn = crate::take_turn();
    let mut machine = Machine::new(1, &disk::debian(), &package::binary_with_docker());
    machine.memory = 1024;
    machine.power_on();
    machine.run("tar -xf /dev/vdb -C / && test -e /sys/fs/cgroup/cgroup.controllers");
    machine.run(&format!("cat >/root/inside.sh <<'END'\n{SCRIPT}\nEND"));
    machine.run(
        "mkdir -p /root/box/bin && cp /bin/busybox /root/box/bin && chroot /root/box /bin/busybox --install -s /bin && \
         tar -C /root/box -cf /root/box.tar .",
    );
    start_daemons(&machine);

    let [own, dockers] = ["/run/skep/docker.sock", "/run/dockerd.sock"].map(|socket| {
        let docker = format!("/opt/docker/usr/bin/docker -H unix://{socket}");
        machine.until("the daemon listens", &format!("{docker} version"));
        machine.run(&format!("{docker} import /root/box.tar localhost/box"));
        machine.run(&format!("{docker} {RUN}"))
    });
    assert!(own.contains("limit memory.max 67108864"), "{own}");

    let differences = unexplained_differences(&own, &dockers);
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
