//! Tests the Debian package as users install it.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use skep_harness::{packages, releases};

/// Builds it optimised: unoptimised managers are too slow to keep a leader on emulated processors. Returns its path.
fn build() -> String {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/package/build");
    let built = Command::new(script)
        .stderr(Stdio::inherit())
        .output()
        .expect("the script runs");
    assert!(built.status.success(), "the package is not built");
    let output = String::from_utf8_lossy(&built.stdout);
    output
        .lines()
        .last()
        .expect("the package's path")
        .to_owned()
}

/// The file that `SKEP_PACKAGE` names, or a new build.
fn path() -> String {
    std::env::var("SKEP_PACKAGE").unwrap_or_else(|_| build())
}

/// Returns an archive that holds the package as `skep.deb`.
pub fn archive() -> PathBuf {
    let package = &path();
    let archive = packages::cache().join("skep.tar");
    let ended = Command::new("tar")
        .args(["--transform=s,.*,skep.deb,", "-P", "-cf"])
        .arg(&archive)
        .arg(package)
        .status();
    assert!(
        ended.expect("tar runs").success(),
        "no archive of {package}"
    );
    archive
}

/// Returns an archive that holds only the package's binary, as `skep`. Unoptimised daemons are too slow to form a lab there.
pub fn binary() -> PathBuf {
    let script = "dpkg-deb --fsys-tarfile \"$0\" | tar -x --strip-components=3 ./usr/bin/skep && \
                  tar -cf binary.tar --remove-files skep";
    let ended = Command::new("sh")
        .args(["-c", script, &path()])
        .current_dir(packages::cache())
        .status();
    assert!(
        ended.expect("sh runs").success(),
        "no archive of the binary"
    );
    packages::cache().join("binary.tar")
}

/// Returns an archive to unpack at `/`, with the binary in `usr/bin` and Debian's Docker in `opt/docker`. Installed, Docker
/// would start on the machines of the other tests too.
pub fn binary_with_docker() -> PathBuf {
    let docker = packages::tree(&["docker.io", "containerd", "runc"]);
    let script = "strip -o skep \"$0\"; tar -cf docker.tar --transform=s,^,usr/bin/, --remove-files skep; \
                  tar -rf docker.tar --transform=s,^,opt/docker/,S -C \"$1\" usr/bin usr/sbin";
    let ended = Command::new("sh")
        .args(["-ec", script, env!("CARGO_BIN_EXE_skep-tested")])
        .arg(docker)
        .current_dir(packages::cache())
        .status();
    assert!(ended.expect("sh runs").success(), "no archive with Docker");
    packages::cache().join("docker.tar")
}

/// Returns an archive with the package's binary as `skep`, and the last release as `old` and `old.service`. An
/// unoptimised release would take a whole emulated processor while idle, and lose its sessions.
pub fn with_last_release() -> PathBuf {
    let script = "dpkg-deb --fsys-tarfile \"$0\" | tar -x --strip-components=3 ./usr/bin/skep; strip -o old \"$1\"; \
                  git -C \"$2\" show \"$3:deploy/package/skep.service\" >old.service; \
                  tar -cf releases.tar --remove-files skep old old.service";
    let ended = Command::new("sh")
        .args(["-ec", script, &path()])
        .arg(releases::optimised_binary())
        .args([env!("CARGO_MANIFEST_DIR"), releases::LAST])
        .current_dir(packages::cache())
        .status();
    assert!(
        ended.expect("sh runs").success(),
        "no archive of the releases"
    );
    packages::cache().join("releases.tar")
}
