//! The `skep` binary: arguments, output and the daemon.
//!
//! `args` parses shared flags, `output` formats results, and `commands` defines the command line and turns it into daemon
//! calls and output. `daemon` is the only place that wires manager, worker and netd together.

pub mod args;
pub mod check;
pub mod commands;
mod compat;
pub mod demo;
pub mod endpoint;
pub mod lab;
pub mod login;
pub mod output;
mod terminal;

use std::ffi::OsString;
use std::process::ExitCode;

#[doc(hidden)]
pub use crate::compat::in_root::*;
use commands::{dispatch, grammar};

/// Exit code for an invalid command line, as in Docker. The usual 2 is taken: here it means that something would
/// change.
const USAGE_ERROR: u8 = 125;

/// Parses the command line, runs the command and returns the exit code.
pub fn run() -> ExitCode {
    // Lab helper processes and the child that unpacks layers re-execute this binary.
    if let Some(code) = skep_lab::entry() {
        return code;
    }
    let arguments: Vec<OsString> = std::env::args_os().skip(1).collect();
    if let Some((word, rest)) = arguments.split_first()
        && word == skep_worker::UNPACK_SUBCOMMAND
    {
        return skep_worker::unpack_main(rest);
    }
    if let Some((word, rest)) = arguments.split_first()
        && word == skep_worker::THAW_SUBCOMMAND
    {
        return skep_worker::thaw_main(rest);
    }
    if let Some((word, rest)) = arguments.split_first()
        && word == skep_worker::RESTIC_SUBCOMMAND
    {
        return skep_worker::restic_main(rest);
    }
    if let Some((word, rest)) = arguments.split_first()
        && word == skep_worker::STANDBY_SUBCOMMAND
    {
        return skep_worker::standby_main(rest);
    }
    if let Some((word, rest)) = arguments.split_first()
        && word == skep_proxy::SUBCOMMAND
    {
        return skep_proxy::run(rest);
    }
    if let Some((word, rest)) = arguments.split_first()
        && word == commands::complete::SUBCOMMAND
    {
        return commands::complete::run(rest);
    }
    if arguments
        .first()
        .is_some_and(|word| word == check::USERNS_PROBE_ARG)
    {
        return check::user_namespace_main();
    }
    let line = match grammar::switch::parse(std::env::args_os().collect()) {
        Ok(line) => line,
        Err(error) => return report_parse_error(&grammar::without_mount_options(error)),
    };
    match dispatch::run(line) {
        Ok(code) => code,
        Err(error) => {
            output::error(&error);
            commands::client::code_of(&error)
        }
    }
}

/// Prints the requested help or the usage error.
fn report_parse_error(error: &clap::Error) -> ExitCode {
    if let Some(why) = grammar::unsupported::why(error) {
        output::notice(&format!("Error: {why}"));
        return ExitCode::from(USAGE_ERROR);
    }
    match error.print() {
        _ if error.use_stderr() => ExitCode::from(USAGE_ERROR),
        // A reader such as `head` may stop early.
        Err(failed) if failed.kind() != std::io::ErrorKind::BrokenPipe => {
            output::notice(&format!("Error: cannot write the output: {failed}"));
            ExitCode::FAILURE
        }
        _ => ExitCode::SUCCESS,
    }
}
