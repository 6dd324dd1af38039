//! `skep`, for `cargo run --example skep -- demo`.
//!
//! Cargo builds an example with the features of the dev-dependencies, so `cargo test --workspace` reuses every crate of this
//! build. After a plain `cargo run` it would compile tokio, and all that depends on it, a second time.

use std::process::ExitCode;

fn main() -> ExitCode {
    let commit: Option<&str> = skep_commit::commit!();
    if let Some(commit) = commit {
        skep_proto::version::set_commit(commit);
    }
    skep_cli::run()
}
