//! Reads the git commit while the binary is compiled.
//!
//! A build script would recompile every target of its package after each commit. A macro recompiles only its caller.

use std::path::PathBuf;
use std::process::Command;

use proc_macro::TokenStream;

/// Expands to the abbreviated commit as an `Option<&str>`: `None` without git, or outside a clone of skep.
#[proc_macro]
pub fn commit(_: TokenStream) -> TokenStream {
    // Unpacked sources may lie inside the clone of another project.
    let is_own_clone = rev_parse(&["--show-prefix"])
        .is_some_and(|prefix| ["cli/", "cli/remote/"].contains(&prefix.as_str()));
    let commit = rev_parse(&["--short=8", "HEAD"]).filter(|_| is_own_clone);
    // Cargo compiles the caller again when an included file changes. The reflog changes with each commit.
    let files = ["HEAD", "logs/HEAD"].into_iter();
    let includes: String = files
        .filter(|_| commit.is_some())
        .filter_map(|name| rev_parse(&["--path-format=absolute", "--git-path", name]))
        .filter(|path| PathBuf::from(path).is_file())
        .map(|path| format!("const _: &[u8] = include_bytes!({path:?});"))
        .collect();
    let code = format!("{{ {includes} {commit:?} }}");
    code.parse().unwrap_or_default()
}

fn rev_parse(args: &[&str]) -> Option<String> {
    let output = Command::new("git")
        .arg("rev-parse")
        .args(args)
        .current_dir(std::env::var_os("CARGO_MANIFEST_DIR")?)
        .output()
        .ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim_end().to_owned())
}
