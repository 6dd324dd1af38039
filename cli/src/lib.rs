//! The full `skep` binary: the client of `skep_remote`, the daemon, and the commands that act on this machine.

mod check;
pub mod demo;
mod install;
mod lab;
mod node;

use std::ffi::OsString;
use std::process::ExitCode;

use skep_remote::output;
pub use skep_remote::{args, commands};

/// Parses the command line, runs the command and returns the exit code.
pub fn run() -> ExitCode {
    // Lab helper processes and the child that unpacks layers re-execute this binary.
    if let Some(code) = skep_lab::entry() {
        return code;
    }
    let arguments: Vec<OsString> = std::env::args_os().skip(1).collect();
    if let Some((word, rest)) = arguments.split_first() {
        match word.to_str().unwrap_or_default() {
            skep_worker::UNPACK_SUBCOMMAND => return skep_worker::unpack_main(rest),
            skep_worker::THAW_SUBCOMMAND => return skep_worker::thaw_main(rest),
            skep_worker::RESTIC_SUBCOMMAND => return skep_worker::restic_main(rest),
            skep_worker::STANDBY_SUBCOMMAND => return skep_worker::standby_main(rest),
            skep_worker::LEASE_KEEPER_SUBCOMMAND => return skep_worker::lease_keeper_main(rest),
            skep_proxy::SUBCOMMAND => return skep_proxy::run(rest),
            check::USERNS_PROBE_ARG => return check::user_namespace_main(),
            _ => {}
        }
    }

    skep_remote::node::register(&node::ThisNode);
    skep_remote::run()
}
