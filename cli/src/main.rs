//! Entry point of the `skep` binary.

use std::process::ExitCode;

#[cfg(target_env = "musl")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let commit: Option<&str> = skep_commit::commit!();
    if let Some(commit) = commit {
        skep_proto::version::set_commit(commit);
    }
    skep_cli::run()
}
