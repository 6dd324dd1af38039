//! Tests that a container that starts from the small mount namespace gets the node's mounts that it binds.

use super::rig::{Rig, output};
use crate::bundle::{Attachment, Bind};
use nix::sched::{CloneFlags, unshare};
use rustix::mount::{MountPropagationFlags, UnmountFlags, mount_change, unmount};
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
