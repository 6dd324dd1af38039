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

use anyhow::Context;

#[doc(hidden)]
pub use crate::compat::in_root::*;
use commands::grammar::additions::{Action, Invocation};
use commands::grammar::{self, Command};
use endpoint::TargetOptions;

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
        && word == skep_proxy::SUBCOMMAND
    {
        return skep_proxy::run(rest);
    }
    if arguments
        .first()
        .is_some_and(|word| word == check::USERNS_PROBE_ARG)
    {
        return check::user_namespace_main();
    }
    let cli = match grammar::switch::read_all(std::env::args_os().collect()) {
        Ok(cli) => cli,
        Err(error) => return report_parse_error(&grammar::without_mount_options(error)),
    };
    match dispatch(cli) {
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

fn dispatch(cli: Invocation) -> anyhow::Result<ExitCode> {
    let host = cli.host.as_deref();
    let options = TargetOptions::of(cli.context, cli.host.clone());
    let command = match cli.action {
        Action::Command(command) => command,
        Action::Daemon(args, engine_api) => {
            return skep_daemon::run_with(skep_daemon::config::read_settings(
                args, engine_api, host,
            )?);
        }
        Action::MergeStack(args) => return commands::stack::print_merged(&args),
        Action::FixFirewall => return check::fix_firewall(),
        Action::SshContext(args) => return commands::context::create_ssh(&args),
        Action::Machine(command) => return runtime()?.block_on(commands::install::run(command)),
        Action::Servers(command) => {
            return runtime()?.block_on(commands::servers::run(command, &options));
        }
        Action::Addition(addition) => {
            return runtime()?.block_on(commands::run_addition(addition, &options));
        }
    };
    match command {
        Command::Lab(args) => lab::run(args),
        Command::Demo(args) => demo::run(args.keep),
        Command::Check(args) => check::run(args),
        Command::Completion(args) => commands::shell::complete(args),
        Command::Man(args) => commands::shell::manual(&args),
        Command::Context(command) => commands::context::run(command, &options),
        command => runtime()?.block_on(commands::run(command, &options)),
    }
}

fn runtime() -> anyhow::Result<tokio::runtime::Runtime> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime.context("cannot start the async runtime")
}
