//! Tests the version that the binary reports.

use std::process::Command;

use skep_lab::{Lab, LabOptions};

const SKEP: &str = env!("CARGO_BIN_EXE_skep");

fn stdout(command: &mut Command) -> Option<String> {
    let output = command.output().ok().filter(|it| it.status.success())?;
    Some(String::from_utf8(output.stdout).unwrap().trim().to_owned())
}

/// The version with the commit that is checked out, unless the sources are not a clone.
fn expected() -> String {
    let version = env!("CARGO_PKG_VERSION");
    let git = concat!("--git-dir=", env!("CARGO_MANIFEST_DIR"), "/../.git");
    match stdout(Command::new("git").args([git, "rev-parse", "--short=8", "HEAD"])) {
        Some(commit) => format!("{version}+{commit}"),
        None => version.to_owned(),
    }
}

#[test]
fn the_client_and_the_daemon_name_the_commit() {
    let client = stdout(Command::new(SKEP).arg("--version"));
    assert_eq!(client, Some(format!("skep {}", expected())));

    let mut options = LabOptions::new(&format!("version-{}", std::process::id()), 1, 0).unwrap();
    (options.program, options.daemon.program) = (SKEP.into(), SKEP.into());
    let lab = Lab::up(&options).unwrap();
    let script = "until skep info --format '{{.ServerVersion}}'; do sleep 0.05; done";
    let info = lab.command("node-1", &["timeout", "60", "sh", "-c", script]);
    let daemon = info.ok().and_then(|mut it| stdout(&mut it));
    lab.down().unwrap();
    assert_eq!(daemon, Some(expected()));
}
