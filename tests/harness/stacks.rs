//! The stack files in `tests/stacks`. The fixture of a release has its output of `stack config` for each that it accepts.

use std::path::{Path, PathBuf};
use std::process::Command;

/// The whole environment of the command.
const VARIABLES: [(&str, &str); 4] = [
    ("DOMAIN", "shop.test"),
    ("EMPTY", ""),
    ("HOME", "/home/anna"),
    ("TAG", "1.2"),
];

/// The result of `stack config`.
#[derive(Debug)]
pub struct StackConfig {
    /// The canonical file, as if its directory were `/stacks`. `None` if it was refused.
    pub text: Option<String>,
    /// The warnings, or the error.
    pub messages: String,
}

fn directory() -> PathBuf {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("stacks");
    directory.canonicalize().expect("the stack files")
}

/// Returns the file names. The files that they refer to are in `parts`.
pub fn names() -> Vec<String> {
    let entries = directory().read_dir().expect("the stack files");
    let mut names: Vec<String> = entries
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .filter(|name| name.ends_with(".yaml"))
        .collect();
    names.sort();
    names
}

/// Runs `stack config` on a file, and on `overrides/NAME` if that exists.
pub fn config(program: &str, name: &str) -> StackConfig {
    let directory = directory();
    let mut command = Command::new(program);
    command.current_dir(&directory).env_clear().envs(VARIABLES);
    command.args(["stack", "config", "-c", name]);
    let overrides = directory.join("overrides").join(name);
    if overrides.exists() {
        command.arg("-c").arg(overrides);
    }

    let output = command.output().expect("skep starts");
    let text = String::from_utf8(output.stdout).expect("UTF-8");
    let text = text.replace(directory.to_str().expect("UTF-8"), "/stacks");
    StackConfig {
        text: output.status.success().then_some(text),
        messages: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}
