//! Runs a test in its own mount namespace and runtime.

use std::cell::Cell;
use std::path::PathBuf;

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};

/// Runs a test in a mount namespace of its own, with a directory that goes with it.
pub fn run<F, T>(test: F)
where
    F: FnOnce(PathBuf) -> T,
    T: Future<Output = ()>,
{
    unshare(CloneFlags::CLONE_NEWNS).expect("these tests need root");
    let none = None::<&str>;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).unwrap();
    let dir = tempfile::tempdir().unwrap();
    mount(
        Some("tmpfs"),
        dir.path(),
        Some("tmpfs"),
        MsFlags::empty(),
        none,
    )
    .unwrap();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap();
    let mounted = Mounted(dir.path().to_owned());
    runtime.block_on(test(dir.path().to_owned()));
    drop(runtime);
    drop(mounted);
}

thread_local! {
    /// Replaces the default of [`Config::dedicated_ports`].
    pub(super) static DEDICATED_PORTS: Cell<Option<usize>> = const { Cell::new(None) };
    pub(super) static HAS_EGRESS_HOOK: Cell<bool> = const { Cell::new(true) };
}

/// Runs a test with a bridge port for each container, with one for the first only, and with none.
pub fn run_on_shared_ports_too<F, T>(test: F)
where
    F: Fn(PathBuf) -> T,
    T: Future<Output = ()>,
{
    run(&test);
    let create = "ip link add v0 type veth && ip link add m0 link v0 type macvlan";
    let mut probe = std::process::Command::new("unshare");
    let probe = probe.args(["--net", "sh", "-c", create]).output().unwrap();
    assert!(
        probe.status.success(),
        "cannot create a macvlan device, which the tests of shared bridge ports need; try `modprobe macvlan`: {}",
        String::from_utf8_lossy(&probe.stderr)
    );

    for count in [1, 0] {
        DEDICATED_PORTS.set(Some(count));
        run(&test);
    }
    DEDICATED_PORTS.set(None);
}

/// Runs tests as on a kernel before 5.16.
pub fn without_egress_hook(tests: impl FnOnce()) {
    HAS_EGRESS_HOOK.set(false);
    tests();
    HAS_EGRESS_HOOK.set(true);
}

/// Taken away also when a test fails, so that its directory can go.
struct Mounted(PathBuf);

impl Drop for Mounted {
    fn drop(&mut self) {
        nix::mount::umount2(&self.0, nix::mount::MntFlags::MNT_DETACH).unwrap();
    }
}
