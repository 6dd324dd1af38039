//! `.ci/public-items` refuses each kind of change to the public API of a sample workspace.

use std::fs;
use std::path::Path;
use std::process::Command;

const MANIFEST: &str = "[package]\nname = \"skep-sample\"\nedition = \"2024\"\n[lib]\npath = \"lib.rs\"\ndoctest = false\n[workspace]\n";

const RELEASED: &str = "
    mod inner { pub struct Closed { pub a: u8 } impl Closed { pub fn method() {} } }
    pub use inner::*;
    #[non_exhaustive] pub struct Open { pub b: u8 }
    pub enum Choice { One }
    pub trait Behaviour { fn act(); }
    #[doc(hidden)] pub fn old_name() {}";

/// A replacement in [`RELEASED`], the error that it causes, and whether `--update` accepts it.
const CHANGES: [(&str, &str, &str, bool); 8] = [
    (
        "pub use",
        "pub fn new() {} pub use",
        "sample::new function",
        true,
    ),
    ("pub b: u8", "pub b: u8, pub c: u8", "Open::c field", true),
    ("fn act();", "fn act(); fn more() {}", "more provided", true),
    (
        "pub a: u8",
        "pub a: u8, pub c: u8",
        "Closed::c field",
        false,
    ),
    ("One", "One, Two", "Choice::Two variant", false),
    ("fn act();", "fn act(); fn more();", "more required", false),
    ("pub fn method", "fn method", "Closed::method", false),
    ("pub fn old_name", "fn old_name", "old_name function", false),
];

#[test]
fn unlisted_and_breaking_changes_are_refused() {
    let sample = tempfile::tempdir().unwrap();
    let run = |script: &str| {
        let mut shell = Command::new("sh");
        shell.args(["-ec", script]).current_dir(&sample);
        let output = shell.env_remove("CARGO_TARGET_DIR").output().unwrap();
        (
            output.status.success(),
            String::from_utf8(output.stderr).unwrap(),
        )
    };
    let write = |name: &str, text: &str| fs::write(sample.path().join(name), text).unwrap();

    write("Cargo.toml", MANIFEST);
    write("lib.rs", RELEASED);
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../.ci/public-items");
    let (recorded, errors) = run(&format!(
        "mkdir -p .ci tests/fixtures/1; cp '{}' .ci; echo release=1 >.ci/release.sh; : >.ci/added-items.txt
         .ci/public-items --print >tests/fixtures/1/public-items.txt",
        script.display()
    ));
    assert!(recorded, "{errors}");

    // An alias keeps the members of a renamed type.
    let renamed = RELEASED.replace("pub enum Choice", "pub type Choice = Named; pub enum Named");
    write("lib.rs", &renamed);
    let (accepted, errors) = run(".ci/public-items --update");
    assert!(accepted, "{errors}");

    for (old, new, error, is_allowed) in CHANGES {
        write(".ci/added-items.txt", "");
        write("lib.rs", &RELEASED.replace(old, new));
        let (accepted, errors) = run(".ci/public-items");
        assert!(!accepted && errors.contains(error), "{new}: {errors}");

        let (accepted, errors) = run(".ci/public-items --update");
        assert_eq!(accepted, is_allowed, "{new}: {errors}");
    }
}
