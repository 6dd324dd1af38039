//! Entry point of the client-only binary.

use std::process::ExitCode;

fn main() -> ExitCode {
    let commit: Option<&str> = skep_commit::commit!();
    if let Some(commit) = commit {
        skep_proto::version::set_commit(commit);
    }
    skep_remote::run()
}
