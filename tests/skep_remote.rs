//! The client-only binary.

fn main() -> std::process::ExitCode {
    skep_remote::run()
}
