//! Tests of a running lab: what its nodes see, and the effects of kill, start, cut and heal.

use std::collections::BTreeSet;
use std::os::unix::process::ExitStatusExt;

use skep_lab::{Cable, DaemonStatus, Lab, OUTSIDE, Power};

use crate::stand_in::{LabFixture, eventually, hears, stdout_of};

fn sees_running(lab: &Lab, node: &str) -> Option<u32> {
    let all = lab.nodes().unwrap();
    match all.iter().find(|n| n.name == node).unwrap().daemon {
        DaemonStatus::Running(pid) => Some(pid),
        _ => None,
    }
}

fn own_network() -> std::path::PathBuf {
    std::fs::read_link("/proc/thread-self/ns/net").unwrap()
}

/// Returns the PID, name and state of each process of a node, one per line.
fn processes(lab: &Lab, node: &str) -> String {
    // A process can exit after the shell has listed it. `grep -s` skips it, where `cat` would report an error.
    let script = "grep -hs '' /proc/[0-9]*/stat | cut -d' ' -f1-3";
    let listing = stdout_of(lab, node, &["sh", "-c", script]);
    assert!(listing.starts_with("1 (lab-"), "{listing}");
    listing
}

/// Returns the PID of the process of a node that has this name and is asleep.
fn sleeping(lab: &Lab, node: &str, name: &str) -> Option<String> {
    let ending = format!(" ({name}) S");
    processes(lab, node)
        .lines()
        .find_map(|line| line.strip_suffix(&ending).map(String::from))
}

pub fn nodes_are_isolated() {
    let fixture = LabFixture::new(3);
    let lab = fixture.up();
    let names: Vec<String> = lab.nodes().unwrap().into_iter().map(|n| n.name).collect();
    assert_eq!(names, ["node-1", "node-2", "node-3", OUTSIDE]);
    let mut spaces = BTreeSet::new();
    for name in &names {
        assert_eq!(
            &stdout_of(&lab, name, &["cat", "/proc/sys/kernel/hostname"]),
            name
        );
        for space in ["net", "mnt", "pid", "uts", "ipc", "cgroup"] {
            spaces.insert(stdout_of(
                &lab,
                name,
                &["readlink", &format!("/proc/self/ns/{space}")],
            ));
        }
        assert!(stdout_of(&lab, name, &["cat", "/proc/1/stat"]).starts_with("1 (lab-"));
        let routes = stdout_of(&lab, name, &["cat", "/proc/net/route"]);
        assert!(routes.contains("eth0"), "{routes}");
    }
    assert_eq!(spaces.len(), 6 * names.len());
    let hosts = stdout_of(&lab, "node-2", &["cat", "/etc/hosts"]);
    assert!(
        hosts.contains(&format!("{} node-3", lab.address("node-3").unwrap())),
        "{hosts}"
    );
    stdout_of(&lab, "node-1", &["touch", "/tmp/mine", "/run/mine"]);
    assert!(
        !lab.exec("node-2", &["ls", "/tmp/mine"])
            .unwrap()
            .status
            .success()
    );
    eventually("a log", || {
        String::from_utf8_lossy(&lab.logs("node-1").unwrap()).contains("listening")
    });
    lab.down().unwrap();
}

pub fn a_cut_node_is_unreachable() {
    let fixture = LabFixture::new(2);
    let lab = fixture.up();
    eventually("node-2 answers node-1", || {
        hears(&lab, "node-1", "node-2") == "node-2"
    });
    eventually("node-1 answers outside", || {
        hears(&lab, OUTSIDE, "node-1") == "node-1"
    });
    lab.cut("node-2").unwrap();
    assert_eq!(lab.nodes().unwrap()[1].cable, Cable::Cut);
    assert_eq!(hears(&lab, "node-1", "node-2"), "TimedOut");
    assert_eq!(hears(&lab, "node-2", "node-1"), "TimedOut");
    assert_eq!(hears(&lab, OUTSIDE, "node-1"), "node-1");
    assert_eq!(
        stdout_of(&lab, "node-2", &["cat", "/sys/class/net/eth0/carrier"]),
        "1"
    );
    lab.heal("node-2").unwrap();
    eventually("node-2 answers again", || {
        hears(&lab, "node-1", "node-2") == "node-2"
    });
}

pub fn a_killed_node_keeps_its_store() {
    let fixture = LabFixture::new(2);
    let lab = fixture.up();
    eventually("node-2 answers", || {
        hears(&lab, "node-1", "node-2") == "node-2"
    });
    stdout_of(&lab, "node-2", &["touch", "/tmp/volatile"]);
    let address = lab.address("node-2").unwrap();
    // The kernel may give the number of a namespace that is gone to the next one, but not its settings.
    let ttl = "/proc/sys/net/ipv4/ip_default_ttl";
    stdout_of(&lab, "node-2", &["sh", "-c", &format!("echo 77 > {ttl}")]);
    assert_eq!(stdout_of(&lab, "node-2", &["cat", ttl]), "77");
    lab.cut("node-2").unwrap();
    lab.kill("node-2").unwrap();
    assert_eq!(lab.nodes().unwrap()[1].power, Power::Off);
    assert!(
        lab.exec("node-2", &["true"])
            .unwrap_err()
            .to_string()
            .contains("skep lab start node-2")
    );
    assert!(lab.kill("node-2").is_err());
    assert_ne!(hears(&lab, "node-1", "node-2"), "node-2");
    lab.start("node-2").unwrap();
    eventually("node-2 is back", || {
        hears(&lab, "node-1", "node-2") == "node-2"
    });
    assert_eq!(lab.address("node-2").unwrap(), address);
    assert_eq!(stdout_of(&lab, "node-2", &["cat", ttl]), "64");
    assert_eq!(
        stdout_of(
            &lab,
            "node-2",
            &["grep", "-c", ".", "/run/lab/store/data/starts"]
        ),
        "2"
    );
    assert!(
        !lab.exec("node-2", &["ls", "/tmp/volatile"])
            .unwrap()
            .status
            .success()
    );
    assert!(lab.start("node-2").is_err());
}

pub fn killing_a_daemon_kills_nothing_else() {
    let fixture = LabFixture::new(1);
    let lab = fixture.up();
    eventually("node-1 answers", || {
        hears(&lab, OUTSIDE, "node-1") == "node-1"
    });
    let first = sees_running(&lab, "node-1").unwrap();
    let own = lab.in_network("node-1", own_network).unwrap();
    assert_eq!(
        lab.in_network_of("node-1", first, own_network).unwrap(),
        own
    );
    assert_ne!(own_network(), own);
    // The daemon does not wait for its orphan to reach `sleep`.
    eventually("the orphan sleeps", || {
        sleeping(&lab, "node-1", "sleep").is_some()
    });
    lab.kill_daemon("node-1").unwrap();
    let all = lab.nodes().unwrap();
    assert_eq!(all[0].power, Power::On);
    assert_eq!(
        all[0].daemon,
        DaemonStatus::Stopped(Some("ended by SIGKILL".into()))
    );
    assert!(
        lab.kill_daemon("node-1")
            .unwrap_err()
            .to_string()
            .contains("skep lab start node-1")
    );
    let orphan = sleeping(&lab, "node-1", "sleep").unwrap();
    stdout_of(&lab, "node-1", &["sh", "-c", &format!("kill {orphan}")]);
    eventually("the orphan is reaped", || {
        !processes(&lab, "node-1").contains("(sleep)")
    });
    lab.start("node-1").unwrap();
    eventually("node-1 answers again", || {
        hears(&lab, OUTSIDE, "node-1") == "node-1"
    });
    assert_ne!(sees_running(&lab, "node-1"), Some(first));
    lab.stop_daemon("node-1").unwrap();
    let ended = DaemonStatus::Stopped(Some("ended by SIGTERM".into()));
    assert_eq!(lab.nodes().unwrap()[0].daemon, ended);
}

pub fn a_node_sees_only_its_own_cgroups() {
    let fixture = LabFixture::new(1);
    let lab = fixture.up();
    let host = std::fs::read_to_string("/proc/self/mountinfo").unwrap();
    let mounted: Vec<&str> = host.lines().filter(|l| l.contains(" - cgroup")).collect();
    let seen = stdout_of(
        &lab,
        "node-1",
        &["grep", " - cgroup", "/proc/self/mountinfo"],
    );
    assert_eq!(seen.lines().count(), mounted.len(), "{seen}");
    for line in seen.lines() {
        let words: Vec<&str> = line.split(' ').collect();
        assert_eq!(words[3], "/", "{line}");
        let group = format!("{}/of-the-daemon", words[4]);
        stdout_of(&lab, "node-1", &["mkdir", &group]);
        let outer = format!("{}/skep-lab-{}/node-1/of-the-daemon", words[4], lab.name());
        assert!(std::path::Path::new(&outer).is_dir(), "{outer}");
    }
    lab.kill("node-1").unwrap();
    lab.start("node-1").unwrap();
    lab.down().unwrap();
}

pub fn commands_report_their_exit_status() {
    let fixture = LabFixture::new(1);
    let lab = fixture.up();
    let code = |argv: &[&str]| lab.exec("node-1", argv).unwrap().status.code();
    assert_eq!(code(&["sh", "-c", "exit 42"]), Some(42));
    assert_eq!(code(&["sh", "-c", "kill -9 $$"]), Some(137));
    assert_eq!(code(&["there-is-no-such-program"]), Some(127));
    assert_eq!(
        stdout_of(&lab, "node-1", &["sh", "-c", "echo $SKEP_HOST"]),
        "unix:///run/skep/skep.sock"
    );
    // Not `sleep`, which the daemon's orphan runs too.
    let mut child = lab.spawn("node-1", &["tail", "-f", "/dev/null"]).unwrap();
    eventually("it runs", || sleeping(&lab, "node-1", "tail").is_some());
    child.kill().unwrap();
    assert_eq!(child.wait().unwrap().signal(), Some(9));
    // It stays a zombie until the host's init reaps it.
    eventually("it ends with its caller", || {
        processes(&lab, "node-1")
            .lines()
            .all(|line| !line.contains("(tail)") || line.ends_with(" Z"))
    });
}

pub fn processes_are_listed_while_others_exit() {
    let fixture = LabFixture::new(1);
    let lab = fixture.up();
    let script = "while :; do sleep 0.001 & sleep 0.002; wait; done";
    let mut child = lab.spawn("node-1", &["sh", "-c", script]).unwrap();

    for _ in 0..50 {
        // This checks that the listing has the init process, and that no error was printed.
        processes(&lab, "node-1");
    }

    assert!(child.try_wait().unwrap().is_none(), "the loop has ended");
    child.kill().unwrap();
    child.wait().unwrap();
}
