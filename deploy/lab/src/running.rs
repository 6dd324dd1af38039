//! Finds a running machine, queries its PID 1, and builds the commands that run in it.

use std::process::Command;
use std::{fs, io};

use super::control::{self, InitRequest, InitResponse};
use super::error::LabError;
use super::layout;
use super::procs::Proc;
use super::record::{Kind, LabPaths, Machine, Record};

/// The first argument that marks a process as a lab helper rather than a CLI command.
pub(crate) const SUBCOMMAND: &str = "lab-machine";
/// The file in a machine's run directory that holds the host pid of its PID 1.
pub(crate) const PID: &str = "init.json";
/// The file to which a machine's PID 1 writes startup errors.
pub(crate) const INIT_LOG: &str = "init.log";

/// Returns the machine's PID 1, if it is running.
pub(crate) fn alive(paths: &LabPaths, m: &Machine) -> Result<Proc, LabError> {
    let path = paths.run_of(&m.name).join(PID);
    let found: Option<Proc> = fs::read(path)
        .ok()
        .and_then(|text| serde_json::from_slice(&text).ok());
    found.filter(|p| p.is_alive()).ok_or_else(|| LabError::Off {
        node: m.name.clone(),
    })
}

pub(crate) fn is_on(paths: &LabPaths, m: &Machine) -> bool {
    alive(paths, m).is_ok()
}

pub(crate) fn ask(
    paths: &LabPaths,
    m: &Machine,
    request: &InitRequest,
) -> io::Result<InitResponse> {
    control::ask(&paths.run_of(&m.name).join(control::SOCKET), request)
}

/// Returns the machine with that name, if it is a node.
pub(crate) fn node<'a>(record: &'a Record, name: &str) -> Result<&'a Machine, LabError> {
    let m = record.machine(name)?;
    match m.kind {
        Kind::Node(_) => Ok(m),
        _ => Err(LabError::NotANode { node: name.into() }),
    }
}

/// Returns a command that runs `argv` inside a machine.
pub(crate) fn command(paths: &LabPaths, node: &str, argv: &[&str]) -> Result<Command, LabError> {
    let record = paths.read()?;
    alive(paths, record.machine(node)?)?;
    let mut command = Command::new(&record.program);
    command
        .arg(SUBCOMMAND)
        .arg("enter")
        .arg(&paths.run)
        .arg(node)
        .arg("--")
        .args(argv);
    Ok(command)
}

/// Returns the command that starts a user's program from a process that blocks signals.
pub(crate) fn runner(die_with_parent: bool) -> Command {
    let mut command = Command::new(layout::PROGRAM);
    command.args([
        SUBCOMMAND,
        "run",
        if die_with_parent { "bound" } else { "free" },
    ]);
    command
}
