//! Runs the bundles that skep writes under skep, runc and crun, and compares what the kernel shows of each container.
//!
//! Run by `.ci/full`: `cargo test --workspace --test oci_runtimes`. It needs root, and Debian's runc and crun.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use skep_harness::packages;
use skep_proto::spec::{CgroupOptions, IoControl, Swap};
use skep_runtime::bundle::{
    Attachment, Bind, ContainerPlan, IdMap, IdRange, Ipc, Pid, Remap, Resources, RootSource,
    Tuning, User,
};
use skep_runtime::cgroup::Hierarchies;
use skep_runtime::runtime::{Runtime, RuntimePaths};

/// For each controller, its files in both cgroup versions. `cpu.weight` is left out: runc before 1.3.2 and crun before
/// 1.23 convert shares linearly.
const FILES: [(&str, &str); 5] = [
    (
        "cpu",
        "cpu.shares cpu.cfs_period_us cpu.cfs_quota_us cpu.max",
    ),
    (
        "memory",
        "memory.limit_in_bytes memory.memsw.limit_in_bytes memory.soft_limit_in_bytes memory.swappiness \
                memory.oom_control memory.max memory.swap.max memory.low",
    ),
    ("pids", "pids.max"),
    (
        "blkio",
        "blkio.throttle.read_bps_device blkio.throttle.write_bps_device io.max",
    ),
    (
        "blkio",
        "blkio.throttle.read_iops_device blkio.throttle.write_iops_device",
    ),
];
const STATUS: [&str; 8] = [
    "Uid",
    "Gid",
    "CapEff",
    "CapBnd",
    "NoNewPrivs",
    "Seccomp",
    "Cpus_allowed_list",
    "Mems_allowed_list",
];

type Seen = BTreeMap<String, String>;

fn text(path: impl AsRef<Path>) -> String {
    let text = fs::read_to_string(path).unwrap_or_default();
    Vec::from_iter(text.split_whitespace()).join(" ")
}

/// Waits until a container's script has succeeded, and reads its state. `other` is the container that it may join.
async fn observe(pid: i32, other: i32) -> Seen {
    let (proc, until) = (
        PathBuf::from(format!("/proc/{pid}")),
        Instant::now() + Duration::from_secs(20),
    );
    while !text(proc.join("cmdline")).starts_with("busybox\0sleep") {
        assert!(proc.exists() && Instant::now() < until, "the script failed");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let mut seen = Seen::new();
    let status = fs::read_to_string(proc.join("status")).unwrap();
    let fields = status.lines().filter_map(|line| line.split_once(":\t"));
    seen.extend(
        fields
            .filter(|(name, _)| STATUS.contains(name))
            .map(|(name, value)| (name.into(), value.into())),
    );
    for kind in ["pid", "ipc", "user", "net", "uts"] {
        let of = |process: &str| fs::read_link(format!("/proc/{process}/ns/{kind}")).unwrap();
        let owners = [
            ("host", "self".to_owned()),
            ("other", other.to_string()),
            ("own", pid.to_string()),
        ];
        let owner = owners.iter().find(|(_, it)| of(it) == of(&pid.to_string()));
        seen.insert(kind.into(), owner.unwrap().0.into());
    }
    let shm = fs::metadata(proc.join("root/dev/shm"))
        .ok()
        .map(|it| it.dev());
    let is_hosts = shm.map(|it| it == fs::metadata("/dev/shm").unwrap().dev());
    let mounts = text(proc.join("mountinfo"));
    seen.insert(
        "shm".into(),
        format!("{:?}", is_hosts.filter(|_| mounts.contains(" /dev/shm "))),
    );
    seen.insert("uid_map".into(), text(proc.join("uid_map")));
    let (roots, cgroups) = (
        Hierarchies::detect().unwrap(),
        fs::read_to_string(proc.join("cgroup")).unwrap(),
    );
    for (controller, files) in FILES {
        let legacy = roots.legacy.get(controller);
        let wanted = if legacy.is_some() { controller } else { "" };
        let mut lines = cgroups
            .lines()
            .filter_map(|line| line.split_once(':')?.1.split_once(":/"));
        let (_, path) = lines
            .find(|(names, _)| names.split(',').any(|it| it == wanted))
            .unwrap();
        let directory = legacy.or(roots.unified.as_ref()).unwrap().join(path);
        seen.extend(
            files
                .split_whitespace()
                .map(|file| (file.into(), text(directory.join(file)))),
        );
    }
    seen
}

/// A container of runc or crun, which is deleted with this value.
struct Foreign(&'static str, PathBuf, String);

impl Foreign {
    fn command(&self) -> Command {
        let mut command = Command::new(self.0);
        command
            .arg("--root")
            .arg(self.1.join(self.0))
            .current_dir(&self.1);
        command.stdin(Stdio::null()).stdout(Stdio::null());
        command
    }

    fn start(&self) -> i32 {
        let status = self
            .command()
            .args(["run", "--detach", "--pid-file", "pid", &self.2])
            .status();
        assert!(
            status.expect("this test needs runc and crun").success(),
            "{} {}",
            self.0,
            self.2
        );
        text(self.1.join("pid")).parse().unwrap()
    }
}

impl Drop for Foreign {
    fn drop(&mut self) {
        drop(self.command().args(["delete", "--force", &self.2]).status());
    }
}

fn plan(directory: &Path) -> ContainerPlan {
    let script = "echo > /scratch/file && busybox test -d /bound/rootfs && busybox test $(busybox hostname) = box \
                  && exec busybox sleep 300";
    let scratch = Attachment::Tmpfs {
        target: "/scratch".into(),
        bytes: Some(1 << 20),
        mode: None,
        options: Vec::new(),
        read_only: false,
    };
    ContainerPlan {
        root: RootSource::Directory(directory.join("rootfs")),
        args: ["busybox", "sh", "-c", script].map(str::to_owned).into(),
        hostname: "box".into(),
        mounts: vec![scratch, Attachment::Bind(Bind::new(directory, "/bound"))],
        ..ContainerPlan::default()
    }
}

fn limit(plan: &mut ContainerPlan) {
    let mut disks = Vec::from_iter(
        fs::read_dir("/sys/block")
            .unwrap()
            .map(|it| it.unwrap().path()),
    );
    disks.sort();
    let numbers = text(disks.last().unwrap().join("dev"));
    let (major, minor) = numbers.split_once(':').unwrap();
    let is_v1 = Hierarchies::detect().unwrap().legacy.contains_key("memory");
    let rates = IoControl::ALL.into_iter().skip(1).zip(9_000_000..);
    plan.limits = Resources {
        memory_bytes: Some(64 << 20),
        nano_cpus: None,
        pids: Some(50),
    };
    plan.reservations.memory_bytes = Some(32 << 20);
    plan.tuning = Tuning {
        options: CgroupOptions {
            cpu_shares: 512,
            cpu_period: 50_000,
            cpu_quota: 40_000,
            cpuset_cpus: "0".into(),
            cpuset_mems: "0".into(),
            swap: Some(Swap::Bytes(16 << 20)),
            swappiness: is_v1.then_some(7),
            oom_kill_disable: is_v1,
            disks: rates
                .map(|(control, rate)| ((control, "disk".into()), rate))
                .collect(),
            ..CgroupOptions::default()
        },
        disks: [(
            "disk".into(),
            (major.parse().unwrap(), minor.parse().unwrap()),
        )]
        .into(),
    };
}

/// Returns a plan for each case, with a key that the case must change and its value.
fn cases(directory: &Path, other: i32) -> Vec<(ContainerPlan, &'static str, &'static str)> {
    let with = |change: &dyn Fn(&mut ContainerPlan)| {
        let mut plan = plan(directory);
        change(&mut plan);
        plan
    };
    let range = IdRange {
        first: 500_000,
        count: 65_536,
    };
    let remap = Remap {
        ids: IdMap {
            users: range,
            groups: range,
        },
        join: None,
    };
    let user = User {
        uid: 33,
        gid: 34,
        groups: vec![40],
    };
    vec![
        (plan(directory), "CapEff", "00000000a80425fb"),
        (with(&limit), "Cpus_allowed_list", "0"),
        (
            with(&|it| (it.user, it.no_new_privileges, it.read_only) = (user.clone(), true, true)),
            "NoNewPrivs",
            "1",
        ),
        (with(&|it| it.namespaces.pid = Pid::Host), "pid", "host"),
        (
            with(&|it| it.namespaces.pid = Pid::Join(other)),
            "pid",
            "other",
        ),
        (
            with(&|it| it.namespaces.ipc = Ipc::Host),
            "shm",
            "Some(true)",
        ),
        (with(&|it| it.namespaces.ipc = Ipc::None), "shm", "None"),
        (
            with(&|it| it.namespaces.remap = Some(remap)),
            "uid_map",
            "0 500000 65536",
        ),
    ]
}

fn create_root(top: &Path) {
    for path in ["bin", "bound", "dev", "proc", "scratch", "sys"] {
        fs::create_dir_all(top.join("rootfs").join(path)).unwrap();
    }
    let busybox = packages::tree(&["busybox-static"]).join("bin/busybox");
    fs::copy(busybox, top.join("rootfs/bin/busybox")).unwrap();
    // runc enters the directory as the remapped root, and gives a tmpfs the mode of its mount point.
    for (path, mode) in [("", 0o755), ("rootfs/scratch", 0o1777)] {
        fs::set_permissions(top.join(path), fs::Permissions::from_mode(mode)).unwrap();
    }
}

/// Returns the runtimes that support this machine.
fn programs() -> &'static [&'static str] {
    let roots = Hierarchies::detect().unwrap();
    if roots.legacy.is_empty() || roots.unified_controllers.is_empty() {
        return &["runc", "crun"];
    }
    let note = "crun is NOT tested: it refuses a machine with controllers in both cgroup versions";
    std::io::stderr()
        .write_all(format!("{note}\n").as_bytes())
        .unwrap();
    &["runc"]
}

#[tokio::test]
async fn runc_and_crun_make_the_same_container_of_a_bundle() {
    // After a failure it stays, so that the supervisors can record their exits and end.
    let directory = tempfile::tempdir().unwrap().keep();
    let (top, name) = (
        directory.as_path(),
        format!("skep-oci-{}", std::process::id()),
    );
    create_root(top);
    let programs = programs();
    let runtime = Runtime::open(RuntimePaths::below(top, Path::new(&name))).unwrap();
    let start = async |plan: &ContainerPlan| {
        let container = runtime.create(&plan.bundle()).await.unwrap();
        container.start().await.unwrap();
        container
    };
    let other = start(&ContainerPlan {
        id: "other".into(),
        ..plan(top)
    })
    .await;
    let (joined, mut differences) = (other.pid().unwrap(), Vec::new());
    for (number, (mut plan, key, value)) in cases(top, joined).into_iter().enumerate() {
        plan.id = format!("{name}-{number}");
        let own = start(&plan).await;
        let expected = observe(own.pid().unwrap(), joined).await;
        own.delete().await.unwrap();
        assert_eq!(expected[key], value, "case {number}");
        fs::write(
            top.join("config.json"),
            serde_json::to_vec(&plan.bundle().spec).unwrap(),
        )
        .unwrap();
        for program in programs.iter().copied() {
            let foreign = Foreign(program, top.to_owned(), plan.id.clone());
            let seen = observe(foreign.start(), joined).await;
            let differing = expected.iter().filter(|(key, value)| seen[*key] != **value);
            differences.extend(differing.map(|(key, value)| {
                format!(
                    "case {number}: {key} is {value}, under {program} {}",
                    seen[key]
                )
            }));
        }
    }
    other.delete().await.unwrap();
    let roots = Hierarchies::detect().unwrap();
    for parent in roots
        .legacy
        .values()
        .chain(&roots.unified)
        .map(|root| root.join(&name))
    {
        drop(fs::remove_dir(parent.join("_supervisors")).and_then(|()| fs::remove_dir(parent)));
    }
    fs::remove_dir_all(top).unwrap();
    assert_eq!(differences, [""; 0]);
}
