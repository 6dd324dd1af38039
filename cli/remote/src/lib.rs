//! The skep client: the whole grammar, and every command that works through a context. It runs on Linux and macOS.
//!
//! `skep_cli` adds the node's commands through [`node`].

pub mod args;
pub mod commands;
mod endpoint;
mod login;
pub mod node;
pub mod output;
mod terminal;

pub use commands::image::local::confirm;
pub use commands::system::dial_stdio::connect as connect_stdio;

use std::ffi::OsString;
use std::process::ExitCode;

use commands::{dispatch, grammar};
// Only `main.rs` uses it, and cargo would call it unused in a build without that.
use skep_commit as _;

/// Exit code for an invalid command line, as in Docker. The usual 2 is taken: here it means that something would
/// change.
const USAGE_ERROR: u8 = 125;

/// Parses the command line, runs the command and returns the exit code.
pub fn run() -> ExitCode {
    let arguments: Vec<OsString> = std::env::args_os().skip(1).collect();
    if let Some((word, rest)) = arguments.split_first()
        && word == commands::complete::SUBCOMMAND
    {
        return commands::complete::run(rest);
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
