//! Runs `docs/getting-started.md` as it is written, and compares the output with what the page shows.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use skep_harness::ended::{CommandOutput, ended};
use skep_harness::turn::MachineLock;
use skep_lab::Lab;
use tempfile::TempDir;

use super::page::follow;
use crate::SKEP;

const PAGE: &str = include_str!("../../../docs/getting-started.md");

/// The reader's shell. Its `skep` uses a lab with a name of its own, which is removed on drop.
struct Shell {
    directory: TempDir,
    lab: String,
}

impl Shell {
    fn new() -> Self {
        // Not below /tmp, because each node has its own.
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        // The page shows the default name, `lab`. Numbers are not compared.
        let lab = format!("lab-{}", std::process::id());

        let script = format!(
            "#!/bin/sh\n[ \"$1\" = lab ] || exec '{SKEP}' \"$@\"\nshift\nexec '{SKEP}' lab --name {lab} \"$@\"\n"
        );
        let skep = directory.path().join("skep");
        fs::write(&skep, script).unwrap();
        fs::set_permissions(&skep, fs::Permissions::from_mode(0o755)).unwrap();

        Self { directory, lab }
    }

    fn run(&self, line: &str) -> CommandOutput {
        let script = format!("export PATH=$PWD:$PATH no_proxy='*'; exec 2>&1; {line}");
        let mut shell = Command::new("sh");
        shell.args(["-c", &script]).current_dir(&self.directory);
        ended(&mut shell).unwrap_or_else(|output| panic!("{line} timed out: {}", output.out))
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        if let Ok(lab) = Lab::open(&self.lab) {
            drop(lab.down());
        }
    }
}

#[test]
#[ignore = "slow tier"]
fn the_first_tutorial_works_as_it_is_written() {
    let _turn = MachineLock::shared();
    let shell = Shell::new();
    let compose = shell.directory.path().join("compose.yaml");

    follow(
        PAGE,
        |file| fs::write(&compose, file).unwrap(),
        |line| shell.run(line),
    );
    assert!(Lab::open(&shell.lab).is_err(), "the lab was not removed");
}
