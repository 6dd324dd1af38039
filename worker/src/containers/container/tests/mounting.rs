//! Mounts of real containers: links in the image, skep's own files, and shared binds.

use std::os::unix::fs::symlink;

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use skep_proto::spec::{Mount, MountSource, Propagation, VolumeUse};

use super::*;

pub(super) fn volume(name: Option<&str>, target: &str) -> Mount {
    Mount {
        source: MountSource::Volume(VolumeUse {
            name: name.map(str::to_owned),
            ..VolumeUse::default()
        }),
        target: target.to_owned(),
        read_only: false,
    }
}

fn bind(source: &Path, target: &str, propagation: Propagation) -> Mount {
    fs::create_dir_all(source).unwrap();
    Mount {
        source: MountSource::Bind {
            path: source.to_str().unwrap().to_owned(),
            propagation,
            recursive: true,
        },
        target: target.to_owned(),
        read_only: false,
    }
}

pub(super) fn with(mounts: Vec<Mount>) -> ContainerRequest {
    let mut task = hello(&["sleep", "1000"]);
    task.spec.mounts = mounts;
    task
}

/// Starts a task and returns its root as the node sees it.
pub(super) async fn run(
    rig: &Rig,
    exec: &ContainerManager<Peers>,
    task: &ContainerRequest,
) -> PathBuf {
    exec.create_container(task, &rig.netns(), Vec::new())
        .await
        .unwrap();
    PathBuf::from(format!("/proc/{}/root", exec.start(task.id).await.unwrap()))
}

async fn stop(exec: &ContainerManager<Peers>, task: TaskId) {
    exec.kill(task).await.unwrap();
    exec.wait(task).await;
    exec.unmount(task).await.unwrap();
}

fn names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).unwrap();
    let mut names: Vec<_> = entries
        .map(|it| it.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

#[tokio::test]
async fn targets_are_compared_ordered_and_filled_through_links_of_the_image() {
    let rig = Rig::new("links");
    let exec = rig.exec();
    let mut image = (*exec.store.image(&exec.origins.built_in).unwrap()).clone();
    let layer = image.layers[0].clone();
    fs::create_dir_all(layer.join("var/lib/app")).unwrap();
    fs::write(layer.join("var/lib/app/seed"), "").unwrap();
    symlink("var/lib/app", layer.join("data")).unwrap();
    symlink("/run", layer.join("var/run")).unwrap();
    image
        .config
        .volumes
        .insert("/var/lib/app".into(), serde_json::json!({}));
    let planned = |mounts: &[Mount]| mounts::with_targets(mounts, &image);
    assert_eq!(planned(&[volume(Some("rows"), "/data")]).unwrap().len(), 1);
    let twice = planned(&[volume(None, "/data"), volume(None, "/var/lib/app")]);
    assert!(
        twice
            .unwrap_err()
            .to_string()
            .contains("the same directory")
    );

    let task = with(vec![
        volume(Some("rows"), "/data"),
        volume(Some("outer"), "/var/lib"),
        volume(Some("sockets"), "/var/run"),
    ]);
    let root = run(&rig, &exec, &task).await;
    fs::write(root.join("var/lib/app/row"), "").unwrap();
    fs::write(root.join("run/socket"), "").unwrap();
    let content = |name| names(&exec.volumes.inspect(name).unwrap().path);
    assert_eq!(content("rows"), ["row", "seed"]);
    assert_eq!(content("sockets"), ["socket"]);
    exec.remove(TASK).await.unwrap();
    rig.is_empty();
}

#[tokio::test]
async fn injected_files_overlay_mounts_and_leave_nothing_in_them() {
    let rig = Rig::new("on-top");
    let exec = rig.exec();
    let dev = rig.directory.path().join("dev");
    let mut first = with(vec![
        volume(Some("settings"), "/etc"),
        bind(&dev, "/dev", Propagation::Rprivate),
    ]);
    let (kind, mode) = (
        nix::sys::stat::SFlag::S_IFCHR,
        nix::sys::stat::Mode::S_IRWXU,
    );
    nix::sys::stat::mknod(&dev.join("null"), kind, mode, libc::makedev(1, 3)).unwrap();
    let container = &mut first.spec;
    container.init = true;
    container.configs = vec![used(ConfigId::new(1), "/etc/page")];
    let second = ContainerRequest {
        id: TaskId::new(8),
        ..first.clone()
    };
    run(&rig, &exec, &first).await;
    let settings = exec.volumes.inspect("settings").unwrap().path;
    let root = run(&rig, &exec, &second).await;
    // The list of placeholders outlives the daemon.
    drop(exec);
    let exec = rig.exec();
    exec.recover().await.unwrap();
    stop(&exec, first.id).await;
    for file in ["hosts", "hostname", "resolv.conf"] {
        assert!(
            !fs::read(root.join("etc").join(file)).unwrap().is_empty(),
            "{file}"
        );
    }
    stop(&exec, second.id).await;
    assert_eq!(names(&settings), ["group", "passwd"]);
    assert_eq!(names(&dev), ["null"]);
    for task in [first.id, second.id] {
        exec.remove(task).await.unwrap();
    }

    // As /etc of a machine with systemd, read-only.
    let etc = rig.directory.path().join("etc");
    let mut mount = bind(&etc, "/etc", Propagation::Rprivate);
    mount.read_only = true;
    symlink("../run/systemd/resolv.conf", etc.join("resolv.conf")).unwrap();
    let root = run(&rig, &exec, &with(vec![mount])).await;
    let resolver = fs::read_to_string(root.join("etc/resolv.conf")).unwrap();
    assert!(resolver.contains("127.0.0.11"), "{resolver}");
    assert_eq!(names(&etc), ["resolv.conf"]);
    exec.remove(TASK).await.unwrap();
    rig.is_empty();
}

#[tokio::test]
async fn a_mount_below_a_shared_bind_stays_in_the_container_and_propagation_continues() {
    let rig = Rig::new("shared");
    let exec = rig.exec();
    let [media, cache] = ["media", "cache"].map(|name| rig.directory.path().join(name));
    let task = with(vec![
        bind(&media, "/media", Propagation::Rshared),
        bind(&cache, "/media/deep/cache", Propagation::Rprivate),
    ]);
    let (none, tmpfs) = (None::<&str>, Some("tmpfs"));
    mount(none, &media, tmpfs, MsFlags::empty(), none).unwrap();
    mount(none, &media, none, MsFlags::MS_SHARED, none).unwrap();
    fs::write(cache.join("cached"), "").unwrap();
    let root = run(&rig, &exec, &task).await;
    let later = media.join("later");
    fs::create_dir(&later).unwrap();
    mount(none, &later, tmpfs, MsFlags::empty(), none).unwrap();
    fs::write(later.join("film"), "").unwrap();
    let seen = [
        root.join("media/later"),
        root.join("media/deep/cache"),
        media.join("deep/cache"),
    ];
    let seen = seen.map(|it| names(&it).join(" "));
    exec.remove(TASK).await.unwrap();
    umount2(&media, MntFlags::MNT_DETACH).unwrap();
    assert_eq!(seen, ["film", "cached", ""]);
}

#[tokio::test]
async fn a_tmpfs_takes_its_options() {
    let rig = Rig::new("tmpfs");
    let exec = rig.exec();
    let options = [
        "exec",
        "nodiratime",
        "sync",
        "uid=7",
        "nr_inodes=50",
        "size=1%",
    ];
    let mount = Mount {
        source: MountSource::Tmpfs {
            size: None,
            mode: 0o700,
            options: options.map(str::to_owned).into(),
        },
        ..volume(None, "/run")
    };
    let root = run(&rig, &exec, &with(vec![mount])).await;
    let table = fs::read_to_string(root.with_file_name("mounts")).unwrap();
    exec.remove(TASK).await.unwrap();
    let line = table.lines().find(|it| it.contains(" /run ")).unwrap();
    for word in ["nosuid", "nodiratime", "sync", "uid=7", "nr_inodes=50"] {
        assert!(line.contains(word) && !line.contains("noexec"), "{line}");
    }
}

#[tokio::test]
async fn the_init_passes_on_a_real_time_signal_and_reports_death_by_it() {
    let rig = Rig::new("real-time");
    let exec = rig.exec();
    let mut task = hello(&[]);
    task.spec.init = true;
    exec.create_container(&task, &rig.netns(), Vec::new())
        .await
        .unwrap();
    let pid = exec.start(TASK).await.unwrap();
    let deadline = Instant::now() + SOON;
    while !takes_sigterm(pid) {
        assert!(Instant::now() < deadline, "its program is not there");
        tokio::task::yield_now().await;
    }
    exec.signal(TASK, Some(37)).await.unwrap();
    assert_eq!(ended(&exec).await.code, Some(128 + 37));
    exec.remove(TASK).await.unwrap();
}
