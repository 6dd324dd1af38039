//! Settings that differ on cgroup v2, which the machines of the other tests may lack.

use crate::machine::Machine;

/// A reservation is protected by the parent group, `top` shows nested groups, and settings of cgroup v1 get a warning.
pub fn version_2_settings_apply(machine: &Machine) {
    let created = machine.run(
        "skep run -d --name limited --memory 64m --memory-reservation 32m --memory-swappiness 10 --oom-kill-disable \
         localhost/box:1 sh -c 'sleep 4242 & wait'",
    );
    for flag in ["--memory-swappiness", "--oom-kill-disable"] {
        assert!(created.contains(flag), "{created}");
    }
    let low = "cat /sys/fs/cgroup/skep/memory.low";
    assert_eq!(machine.run(low).trim(), (32 << 20).to_string());
    machine.until("its child runs", "pgrep -xf 'sleep 4242'");
    machine.run(
        "pid=$(pgrep -xf 'sleep 4242'); group=/sys/fs/cgroup$(cut -d: -f3 /proc/$pid/cgroup)/nested; \
         mkdir $group && echo $pid >$group/cgroup.procs",
    );
    machine.run("skep container top limited | grep -v 'sh -c' | grep 'sleep 4242'");
    machine.run("skep rm -f limited");
    machine.until("the reservation is released", &format!("[ $({low}) = 0 ]"));
}
