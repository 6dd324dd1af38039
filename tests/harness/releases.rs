//! The binaries of earlier releases.

use std::path::PathBuf;
use std::process::Command;

/// The last release.
pub const LAST: &str = "d12057bd";

/// The binary of a release, built once from the git history. `SKEP_RELEASED` may name that of the last release.
pub fn binary(release: &str) -> PathBuf {
    build(release, "dev", "debug")
}

/// Like [`binary`], but optimised.
pub fn optimised_binary(release: &str) -> PathBuf {
    build(release, "release", "release")
}

fn build(release: &str, profile: &str, output: &str) -> PathBuf {
    let place = crate::packages::cache().join(release);
    if let Some(binary) = std::env::var_os("SKEP_RELEASED").filter(|_| release == LAST) {
        // The nodes have their own /tmp, but see the target directory.
        std::fs::create_dir_all(&place).unwrap();
        std::fs::copy(binary, place.join("skep")).unwrap();
        return place.join("skep");
    }
    let build = "mkdir -p \"$1\"; git archive \"$0\" | tar -xC \"$1\"; cd \"$1\"; \
                 CARGO_INCREMENTAL=0 cargo build --locked --workspace --bin skep --profile \"$2\" --target-dir target";
    let mut shell = Command::new("sh");
    shell.args(["-ec", build, release]).arg(&place).arg(profile);
    let built = shell
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
        .status();
    assert!(
        built.unwrap().success(),
        "cannot build {release}; a shallow clone lacks it: git fetch --unshallow"
    );
    place.join("target").join(output).join("skep")
}
