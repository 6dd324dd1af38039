//! The binary of the last release.

use std::path::PathBuf;
use std::process::Command;

use parking_lot::Mutex;

/// The last release.
pub const LAST: &str = "00bbb07a";

/// Builds it once from the git history, unless `SKEP_RELEASED` names it.
pub fn binary() -> PathBuf {
    build("dev", "debug")
}

/// Like [`binary`], but optimised.
pub fn optimised_binary() -> PathBuf {
    build("release", "release")
}

fn build(profile: &str, output: &str) -> PathBuf {
    // The tests of one program would write the same files.
    static BUILDING: Mutex<()> = Mutex::new(());
    let _turn = BUILDING.lock();

    let place = crate::packages::cache().join(LAST);
    if let Some(binary) = std::env::var_os("SKEP_RELEASED") {
        // The nodes have their own /tmp, but see the target directory.
        std::fs::create_dir_all(&place).unwrap();
        std::fs::copy(binary, place.join("skep")).unwrap();
        return place.join("skep");
    }
    let build = "mkdir -p \"$1\"; git archive \"$0\" | tar -xC \"$1\"; cd \"$1\"; \
                 CARGO_INCREMENTAL=0 cargo build --locked --workspace --bin skep --profile \"$2\" --target-dir target";
    let mut shell = Command::new("sh");
    shell.args(["-ec", build, LAST]).arg(&place).arg(profile);
    // A compiler that is newer than the release finds more to deny.
    shell.env("RUSTFLAGS", "--cap-lints=allow");
    let built = shell
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
        .status();
    assert!(
        built.unwrap().success(),
        "cannot build {LAST}; a shallow clone lacks it: git fetch --unshallow"
    );
    place.join("target").join(output).join("skep")
}
