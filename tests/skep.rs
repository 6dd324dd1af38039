//! The `skep` binary.

#[path = "soak/heap.rs"]
mod heap;

use std::process::ExitCode;

fn main() -> ExitCode {
    // An installed copy has a commit in its version, like a release, so that upgrades are tested with one.
    if std::env::current_exe().is_ok_and(|it| it.starts_with("/usr/local/bin")) {
        skep_proto::version::set_commit("0123abcd");
    }
    heap::report();
    skep_cli::run()
}
