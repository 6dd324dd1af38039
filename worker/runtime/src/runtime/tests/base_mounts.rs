//! Tests that a container starts without a copy of the node's mounts, and still gets those that it binds.

use super::rig::{Rig, output};
use crate::bundle::{Attachment, Bind};
use nix::sched::{CloneFlags, unshare};
use rustix::io::Errno;
use rustix::mount::{
    MountPropagationFlags, UnmountFlags, mount_bind_recursive, mount_change, unmount,
};
use skep_proto::spec::Propagation;
use std::path::Path;
use std::process::Command;

/// A rig in a mount namespace of this thread, which the test's blocking threads inherit.
fn isolated(name: &str) -> Rig {
    unshare(CloneFlags::CLONE_NEWNS).unwrap();
    mount_change(
        "/",
        MountPropagationFlags::REC | MountPropagationFlags::PRIVATE,
    )
    .unwrap();
    Rig::new(name)
}

fn shell(directory: &Path, script: &str) {
    let status = Command::new("sh")
        .args(["-ec", script])
        .current_dir(directory)
        .status();
    assert!(status.unwrap().success(), "{script}");
}

/// Adds mounts below the mount point `top` until this thread's namespace has reached `fs.mount-max`.
fn fill_mount_table(top: &Path) {
    let limit = std::fs::read_to_string("/proc/sys/fs/mount-max").unwrap();
    let limit: u32 = limit.trim().parse().unwrap();
    assert!(limit <= 1 << 20, "fs.mount-max is too high for this test");

    let copy = |source: &Path, name: String| {
        std::fs::create_dir(top.join(&name)).unwrap();
        let result = mount_bind_recursive(source, top.join(name));
        assert!(matches!(result, Ok(()) | Err(Errno::NOSPC)), "{result:?}");
        result.is_ok()
    };

    // The tree at `top/N` has 2^N mounts, so copies of these trees fill the rest exactly.
    let mut doublings = 0;
    while copy(top, doublings.to_string()) {
        doublings += 1;
    }
    for power in (0..doublings).rev() {
        copy(&top.join(power.to_string()), format!("rest-{power}"));
    }
}

/// The limit is per namespace, so other tests cannot change the result. Nothing can be mounted in a copy of a full one.
#[tokio::test]
async fn a_start_copies_no_mount_of_the_node() {
    let rig = isolated("many-mounts");
    shell(rig.path(), "mkdir many; mount -t tmpfs many many");
    fill_mount_table(&rig.path().join("many"));

    let create = async |id: &str, propagation| {
        let mut plan = rig.plan(id, "exit 0");
        plan.mounts = vec![Attachment::Bind(Bind {
            propagation,
            ..Bind::new(rig.path().join("rootfs"), "/mnt")
        })];
        rig.runtime.create(&plan.bundle()).await
    };
    let private = create("private", Propagation::Rprivate).await;
    // A bind that receives the node's mounts needs the copy.
    let propagated = create("propagated", Propagation::Rslave).await;
    unmount(rig.path().join("many"), UnmountFlags::DETACH).unwrap();

    let container = private.unwrap();
    container.start().await.unwrap();
    assert_eq!(container.wait().await.code, 0);
    container.delete().await.unwrap();
    let error = skep_proto::error::with_causes(&propagated.unwrap_err());
    assert!(error.contains("No space left on device"), "{error}");
}

#[tokio::test]
async fn later_mounts_of_every_kind_can_be_bound_and_nothing_propagates() {
    let rig = isolated("later-mounts");
    // The kernel pins only a namespace with a higher id, and some number them by CPU.
    let script = "mkdir node; mount -t tmpfs node node; cd node
        for name in shared shared/sub unbindable pinned; do mkdir $name; mount -t tmpfs $name $name; echo $name > $name/file; done
        mount --make-rshared shared; mount --make-unbindable unbindable
        touch pinned/ns; for cpu in $(seq 0 $(nproc --all)); do taskset -c $cpu unshare --mount=pinned/ns true && exit; done; exit 1";
    shell(rig.path(), script);
    let node = rig.path().join("node");
    let mut plan = rig.plan(
        "later",
        "cat /a/file /a/sub/file /a/sub/b/file /c/file; ls /proc/self/fd",
    );
    for (source, target) in [
        ("shared", "/a"),
        ("unbindable", "/a/sub/b"),
        ("pinned", "/c"),
    ] {
        let bind = Bind {
            propagation: Propagation::Private,
            ..Bind::new(node.join(source), target)
        };
        plan.mounts.push(Attachment::Bind(bind));
    }
    let mounts = || {
        std::fs::read_to_string("/proc/thread-self/mountinfo")
            .unwrap()
            .matches(node.to_str().unwrap())
            .count()
    };
    let before = mounts();
    let container = rig.runtime.create(&plan.bundle()).await.unwrap();
    assert_eq!(mounts(), before);
    shell(&node, "mount -t tmpfs later shared/sub");
    container.start().await.unwrap();
    container.wait().await;
    assert_eq!(
        output(&container).stdout,
        "shared\nshared/sub\nunbindable\npinned\n0\n1\n2\n3\n"
    );
    container.delete().await.unwrap();
    unmount(&node, UnmountFlags::DETACH).unwrap();
}
