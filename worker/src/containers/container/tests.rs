//! Runs the built-in image in real containers. Needs root, and leaves nothing behind.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::FutureExt;
use skep_proto::file::{Content, FileKind};
use skep_proto::ids::{ConfigId, SecretId};
use skep_proto::spec::{ContainerSpec, FileUse, PullPolicy};

use super::*;
use crate::cluster::peers::Peers;
use crate::containers::RecoveredStage;
use skep_proto::image::BUILT_IN;
use skep_runtime::runtime::RuntimePaths;

mod mounting;
mod recovery;

const TASK: TaskId = TaskId::new(7);
const SOON: Duration = Duration::from_secs(20);

struct Rig {
    directory: tempfile::TempDir,
    cgroup: PathBuf,
    /// A network namespace of its own, for as long as the file is open.
    netns: File,
}

impl Rig {
    fn new(name: &str) -> Self {
        let netns = std::thread::spawn(|| {
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
            File::open("/proc/thread-self/ns/net").unwrap()
        });
        Self {
            directory: tempfile::tempdir().unwrap(),
            cgroup: PathBuf::from(format!("skep-test-{}-{name}", std::process::id())),
            netns: netns.join().unwrap(),
        }
    }

    fn netns(&self) -> PathBuf {
        let (pid, fd) = (std::process::id(), self.netns.as_raw_fd());
        PathBuf::from(format!("/proc/{pid}/fd/{fd}"))
    }

    fn runtime(&self) -> Runtime {
        Runtime::open(RuntimePaths {
            exec_root: self.directory.path().join("exec"),
            state_root: self.directory.path().join("containers"),
            cgroup_parent: self.cgroup.clone(),
        })
        .unwrap()
    }

    fn exec(&self) -> ContainerManager<Peers> {
        let (_, leader) = tokio::sync::watch::channel(None);
        let dial: crate::cluster::dial::Dial =
            Arc::new(|_, _| async { Err(io::Error::other("there is no network here")) }.boxed());
        let nobody = Peers::new(dial, leader);
        let store = Store::open(&self.directory.path().join("images")).unwrap();
        let files = self.directory.path().join("files");
        let volumes = Volumes::open(&self.directory.path().join("volumes")).unwrap();
        let registries = Registries::default();
        let (runtime, table) = (self.runtime(), Containers::default());
        ContainerManager::open(store, nobody, registries, runtime, files, volumes, table).unwrap()
    }

    /// Nothing is left of any container.
    fn is_empty(&self) {
        for (below, shared) in [
            ("exec", 0),
            ("containers", 0),
            ("files", 1),
            ("images/rootfs", 0),
        ] {
            let left = fs::read_dir(self.directory.path().join(below))
                .unwrap()
                .count();
            assert_eq!(left, shared, "in {below}");
        }
    }
}

impl Drop for Rig {
    fn drop(&mut self) {
        let hierarchies = skep_runtime::cgroup::Hierarchies::detect().unwrap();
        let roots = hierarchies
            .legacy
            .values()
            .chain(hierarchies.unified.as_ref());
        for group in roots.map(|root| root.join(&self.cgroup)) {
            // A supervisor may need a moment to be gone; only an empty group can be removed.
            let deadline = std::time::Instant::now() + SOON;
            while group.exists() && std::time::Instant::now() < deadline {
                let _ = fs::remove_dir(group.join("_supervisors"));
                let _ = fs::remove_dir(&group);
                std::thread::yield_now();
            }
        }
    }
}

fn hello(args: &[&str]) -> ContainerRequest {
    ContainerRequest {
        id: TASK,
        name: format!("web.1.{TASK}"),
        spec: ContainerSpec {
            args: args.iter().map(|arg| (*arg).to_owned()).collect(),
            ..ContainerSpec::new(BUILT_IN)
        },
        limits: Default::default(),
        reservations: Default::default(),
        log: None,
        owner_labels: BTreeMap::new(),
        auth: None,
        addresses: Vec::new(),
        host_network: false,
        kept_volumes: Default::default(),
        joins: Default::default(),
    }
}

async fn ended(exec: &ContainerManager<Peers>) -> Exit {
    tokio::time::timeout(SOON, exec.wait(TASK)).await.unwrap()
}

#[tokio::test]
async fn the_built_in_image_runs_and_leaves_nothing() {
    let rig = Rig::new("runs");
    let exec = rig.exec();
    let task = hello(&["exit", "3"]);
    exec.pull(&task).await.unwrap();
    exec.create_container(&task, &rig.netns(), Vec::new())
        .await
        .unwrap();
    assert!(exec.start(TASK).await.unwrap() > 0);
    assert_eq!(ended(&exec).await.code, Some(3));
    assert!(exec.store.in_use(&exec.origins.built_in));
    exec.remove(TASK).await.unwrap();
    exec.remove(TASK).await.unwrap();
    assert!(!exec.store.in_use(&exec.origins.built_in));
    rig.is_empty();
}

#[tokio::test]
async fn an_unstarted_container_can_be_killed() {
    let rig = Rig::new("waits");
    let exec = rig.exec();
    let task = hello(&[]);
    exec.pull(&task).await.unwrap();
    exec.create_container(&task, &rig.netns(), Vec::new())
        .await
        .unwrap();
    exec.kill(TASK).await.unwrap();
    assert_eq!(ended(&exec).await.code, Some(137));
    assert_eq!(exec.table().counts(None).running, 0);
    exec.remove(TASK).await.unwrap();
    rig.is_empty();
}

#[tokio::test]
async fn a_container_that_counts_as_not_started_does_not_run() {
    let rig = Rig::new("late");
    let exec = rig.exec();
    let task = hello(&["sleep", "1000"]);
    exec.pull(&task).await.unwrap();
    exec.create_container(&task, &rig.netns(), Vec::new())
        .await
        .unwrap();
    exec.start(TASK).await.unwrap();
    // Its supervisor says no, and the program runs: as after an answer that came too late.
    exec.start(TASK).await.unwrap_err();
    assert_eq!(ended(&exec).await.code, Some(137));
    exec.remove(TASK).await.unwrap();
    rig.is_empty();
}

#[tokio::test]
async fn the_built_in_image_of_another_release_maps_to_the_current_one() {
    let rig = Rig::new("release");
    let exec = rig.exec();
    let mut task = hello(&[]);
    let container = &mut task.spec;
    container.image.digest = Some(Digest([9; 32]));
    container.pull = PullPolicy::Always;
    exec.pull(&task).await.unwrap();
    assert!(exec.store.in_use(&exec.origins.built_in));
}

fn shown(target: &str, text: &str, kind: FileKind) -> InjectedFile {
    InjectedFile {
        target: target.to_owned(),
        content: Content::new(text.as_bytes().to_vec()),
        kind,
        uid: 103,
        gid: 104,
        mode: 0o440,
    }
}

#[tokio::test]
async fn secrets_and_configs_are_in_memory_and_replaced_at_once() {
    let rig = Rig::new("given");
    let exec = rig.exec();
    let mut task = hello(&[]);
    let container = &mut task.spec;
    container.read_only = true;
    container.secrets = vec![used(SecretId::new(1), "/run/secrets/key")];
    container.configs = vec![used(ConfigId::new(1), "/etc/deep/down/page")];
    exec.pull(&task).await.unwrap();
    exec.create_container(&task, &rig.netns(), Vec::new())
        .await
        .unwrap();
    let files = |key: &str, page: &str| {
        vec![
            shown("/run/secrets/key", key, FileKind::Secret),
            shown("/etc/deep/down/page", page, FileKind::Config),
        ]
    };
    exec.give(TASK, files("open", "one")).await.unwrap();
    let pid = exec.start(TASK).await.unwrap();
    let root = PathBuf::from(format!("/proc/{pid}/root"));
    let (key, page) = (
        root.join("run/secrets/key"),
        root.join("etc/deep/down/page"),
    );
    assert_eq!(fs::read_to_string(&key).unwrap(), "open");
    assert_eq!(fs::read_to_string(&page).unwrap(), "one");
    let meta = fs::metadata(&key).unwrap();
    assert_eq!(
        (meta.uid(), meta.gid(), meta.mode() & 0o7777),
        (103, 104, 0o440)
    );
    let refused = fs::write(&key, "other").unwrap_err();
    assert_eq!(refused.raw_os_error(), Some(libc::EROFS));
    let mounts = || fs::read_to_string(format!("/proc/{pid}/mountinfo")).unwrap();
    let before = mounts().lines().count();
    let mut held = fs::File::open(&key).unwrap();
    for round in 0..5 {
        let (key_text, page_text) = (format!("key {round}"), format!("page {round}"));
        exec.give(TASK, files(&key_text, &page_text)).await.unwrap();
        assert_eq!(fs::read_to_string(&key).unwrap(), key_text);
        assert_eq!(fs::read_to_string(&page).unwrap(), page_text);
    }
    let mut text = String::new();
    io::Read::read_to_string(&mut held, &mut text).unwrap();
    assert_eq!(text, "open", "whoever reads goes on with what it opened");
    if beneath() {
        assert_eq!(mounts().lines().count(), before, "{}", mounts());
    }
    let own = fs::read_to_string("/proc/self/mountinfo").unwrap();
    assert!(
        !own.contains(" ramfs skep "),
        "no mount of the node shows them"
    );
    exec.kill(TASK).await.unwrap();
    ended(&exec).await;
    exec.remove(TASK).await.unwrap();
    rig.is_empty();
}

fn used<I>(id: I, target: &str) -> FileUse<I> {
    FileUse {
        id,
        name: "x".into(),
        target: target.into(),
        uid: 0,
        gid: 0,
        mode: 0o444,
        revision: None,
    }
}

#[tokio::test]
async fn a_server_is_recovered_and_stops_promptly() {
    let rig = Rig::new("again");
    let exec = rig.exec();
    let task = hello(&[]);
    exec.create_container(&task, &rig.netns(), Vec::new())
        .await
        .unwrap();
    let pid = exec.start(TASK).await.unwrap();
    let started = WallTime::now();
    drop(exec);
    let exec = rig.exec();
    let found = exec.recover().await.unwrap();
    assert_eq!(found.len(), 1);
    assert_eq!(found[0].task, TASK);
    assert_eq!(found[0].stage, RecoveredStage::Running { pid });
    assert!(found[0].since <= started, "it has run since before");
    let root = format!("/proc/{pid}/root/etc");
    let hostname = fs::read_to_string(format!("{root}/hostname")).unwrap();
    assert_eq!(hostname.trim(), &TASK.to_string()[..12]);
    let resolver = fs::read_to_string(format!("{root}/resolv.conf")).unwrap();
    assert!(resolver.contains("127.0.0.11"));
    exec.signal(TASK, None).await.unwrap();
    assert_eq!(ended(&exec).await.code, Some(0));
    exec.remove(TASK).await.unwrap();
    rig.is_empty();
}

#[tokio::test]
async fn a_failed_create_leaves_nothing() {
    let rig = Rig::new("cannot");
    let exec = rig.exec();
    let netns = rig.directory.path().join("no-namespace");
    let refused = exec
        .create_container(&hello(&[]), &netns, Vec::new())
        .await
        .unwrap_err()
        .to_string();
    assert!(refused.contains("network namespace"), "{refused}");
    rig.is_empty();
    let mut unknown = hello(&[]);
    let container = &mut unknown.spec;
    container.image.name = "unresolved:1".to_owned();
    container.pull = skep_proto::spec::PullPolicy::Never;
    let refused = exec
        .create_container(&unknown, &rig.netns(), Vec::new())
        .await
        .unwrap_err()
        .to_string();
    assert!(refused.contains("never to be pulled"), "{refused}");
}

#[tokio::test]
async fn orphaned_files_are_removed_where_possible() {
    use nix::mount::{MntFlags, MsFlags, mount, umount2};
    let rig = Rig::new("sweep");
    let exec = rig.exec();
    let rootfs = exec.store.prepare_rootfs(TASK, &exec.origins.built_in);
    let held = rootfs.unwrap().upper.join("held");
    fs::create_dir(&held).unwrap();
    // A directory cannot go while something is mounted on it.
    let (none, kind) = (None::<&str>, Some("tmpfs"));
    mount(none, &held, kind, MsFlags::empty(), none).unwrap();
    assert!(exec.recover().await.unwrap().is_empty());
    let mut aside = fs::read_dir(rig.directory.path().join("images/rootfs")).unwrap();
    let held = aside.next().unwrap().unwrap().path().join("upper/held");
    umount2(&held, MntFlags::MNT_DETACH).unwrap();
    let deadline = Instant::now() + SOON;
    while held.ancestors().nth(2).unwrap().exists() {
        assert!(Instant::now() < deadline, "the removal was not retried");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    rig.is_empty();
}

/// Whether the only child of a process has a handler for SIGTERM.
fn takes_sigterm(pid: i32) -> bool {
    let child = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap();
    let status = fs::read_to_string(format!("/proc/{}/status", child.trim())).unwrap_or_default();
    let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:"));
    let caught = caught.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    caught.is_some_and(|mask| mask & 1 << (libc::SIGTERM - 1) != 0)
}

#[tokio::test]
async fn the_init_forwards_signals_and_the_exit_status() {
    let rig = Rig::new("init");
    let exec = rig.exec();
    let with_init = |args: &[&str]| {
        let mut task = hello(args);
        task.spec.init = true;
        task
    };
    exec.create_container(&with_init(&["exit", "3"]), &rig.netns(), Vec::new())
        .await
        .unwrap();
    exec.start(TASK).await.unwrap();
    assert_eq!(ended(&exec).await.code, Some(3));
    exec.remove(TASK).await.unwrap();
    exec.create_container(&with_init(&[]), &rig.netns(), Vec::new())
        .await
        .unwrap();
    let pid = exec.start(TASK).await.unwrap();
    let comm = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap();
    assert_eq!(comm.trim(), "skep-init");
    let deadline = std::time::Instant::now() + SOON;
    while !takes_sigterm(pid) {
        assert!(
            std::time::Instant::now() < deadline,
            "its program is not there"
        );
        tokio::task::yield_now().await;
    }
    exec.signal(TASK, None).await.unwrap();
    assert_eq!(ended(&exec).await.code, Some(0));
    exec.remove(TASK).await.unwrap();
    rig.is_empty();
}

#[tokio::test]
async fn a_missing_mount_source_is_reported_with_the_node() {
    let rig = Rig::new("missing");
    let exec = rig.exec();
    let mut task = hello(&[]);
    task.spec.mounts = vec![skep_proto::spec::Mount {
        source: skep_proto::spec::MountSource::Bind {
            path: "/no/such/source".to_owned(),
            propagation: skep_proto::spec::Propagation::Rprivate,
            recursive: true,
        },
        target: "/srv".to_owned(),
        read_only: false,
    }];
    // It is looked at before its turn: a server that does not answer would keep all others from theirs.
    let turns = u32::try_from(MAX_CONCURRENT_CREATES).unwrap();
    let _others = exec.making.acquire_many(turns).await.unwrap();
    let netns = rig.netns();
    let made = tokio::time::timeout(SOON, exec.create_container(&task, &netns, Vec::new())).await;
    let error = made.unwrap().unwrap_err().to_string();
    assert!(
        error.contains("/no/such/source; create it on node"),
        "{error}"
    );
    rig.is_empty();
}

#[tokio::test]
async fn a_cancelled_task_does_not_use_a_late_volume() {
    let rig = Rig::new("silent");
    let exec = rig.exec();
    let none = BTreeMap::new();
    exec.volumes
        .create(Some("data1"), None, &none, &none)
        .unwrap();
    let record = rig.directory.path().join("volumes/data1/volume.json");
    let text = fs::read(&record).unwrap();
    // Who reads a pipe waits, as for a server that does not answer.
    fs::remove_file(&record).unwrap();
    nix::unistd::mkfifo(&record, nix::sys::stat::Mode::S_IRWXU).unwrap();
    let mut task = hello(&[]);
    task.spec.mounts = vec![skep_proto::spec::Mount {
        source: skep_proto::spec::MountSource::Volume(skep_proto::spec::VolumeUse {
            name: Some("data1".to_owned()),
            ..Default::default()
        }),
        target: "/srv".to_owned(),
        read_only: false,
    }];
    let netns = rig.netns();
    let mut creating = Box::pin(exec.create_container(&task, &netns, Vec::new()));
    let mut writer = fs::OpenOptions::new();
    writer.write(true).custom_flags(libc::O_NONBLOCK);
    let deadline = Instant::now() + SOON;
    let mut server = loop {
        // There is none to open before somebody reads.
        if let Ok(server) = writer.open(&record) {
            break server;
        }
        assert!(Instant::now() < deadline, "nobody asks for the volume");
        tokio::select! {
            made = &mut creating => panic!("{made:?}"),
            () = tokio::task::yield_now() => {}
        }
    };
    // Only the read that has begun is slow.
    let plain = record.with_extension("plain");
    fs::write(&plain, &text).unwrap();
    let first = fs::File::open(&plain).unwrap();
    fs::rename(&plain, &record).unwrap();
    let is_replaced = || std::os::unix::fs::MetadataExt::nlink(&first.metadata().unwrap()) == 0;
    drop(creating);
    exec.remove(TASK).await.unwrap();
    io::Write::write_all(&mut server, &text).unwrap();
    drop(server);
    // The record is written anew after the task is a user.
    while !is_replaced() || !exec.volumes.users().unwrap().is_empty() {
        assert!(Instant::now() < deadline, "it has a user that is gone");
        tokio::task::yield_now().await;
    }
    rig.is_empty();
}

/// Whether the kernel can put a mount beneath another: 6.5 and later.
fn beneath() -> bool {
    let name = rustix::system::uname();
    let release = name.release().to_string_lossy().into_owned();
    let mut numbers = release.split(['.', '-']).map(str::parse::<u32>);
    let mut next = || numbers.next().and_then(Result::ok).unwrap_or(0);
    (next(), next()) >= (6, 5)
}
