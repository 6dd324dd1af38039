//! Entry point of the `skep` binary.

use std::process::ExitCode;

fn main() -> ExitCode {
    skep_cli::run()
}
