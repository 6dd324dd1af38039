//! The helper processes of a lab, which re-execute this same program.
//!
//! Namespaces are entered by a fresh single-threaded process, so the caller may have any number of threads and no
//! unsafe code is needed. `make` creates a machine and exits, `init` is its PID 1, `enter` runs a command in it, and
//! `run` is the last step before executing a user's program.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::SigSet;

use super::procs::Proc;
use super::record::{self, LabPaths, Record};
use super::running::{INIT_LOG, PID, SUBCOMMAND};
use super::{cgroups, enter, init};

/// Call this first in `main`. If the process was started as a lab helper, runs the helper and returns its exit code;
/// otherwise returns `None`.
#[must_use]
pub fn entry() -> Option<ExitCode> {
    let mut args = std::env::args_os().skip(1);
    if args.next()? != SUBCOMMAND {
        return None;
    }
    let verb = args.next()?;
    let rest: Vec<OsString> = args.collect();
    let ended = match verb.to_str() {
        Some("make") => on_machine(&rest, |place, record, name, _| make(place, record, name)),
        Some("init") => on_machine(&rest, |place, record, name, _| {
            init::serve(place, record, name)
        }),
        Some("enter") => on_machine(&rest, enter::enter),
        Some("run") => Err(run(&rest)),
        _ => Err("this lab helper command is not known".into()),
    };
    Some(match ended {
        Ok(code) => code,
        Err(why) => {
            let _ = writeln!(std::io::stderr(), "{why}");
            ExitCode::from(127)
        }
    })
}

type EntryResult = Result<ExitCode, String>;

/// Parses `RUN MACHINE [-- ARGV…]` and reads the record in the directory `RUN`.
fn on_machine(
    args: &[OsString],
    work: impl FnOnce(&LabPaths, &Record, &str, &[OsString]) -> EntryResult,
) -> EntryResult {
    let [run, name, rest @ ..] = args else {
        return Err("RUN and MACHINE are missing".into());
    };
    let run = PathBuf::from(run);
    let name = name.to_str().ok_or("the machine's name is not UTF-8")?;
    let record = record::read(&run).map_err(|e| format!("read the lab's record: {e}"))?;
    let place = LabPaths {
        name: record.name.clone(),
        run_root: run.parent().unwrap_or(Path::new("/")).into(),
        store_root: record.store.parent().unwrap_or(Path::new("/")).into(),
        store: record.store.clone(),
        run,
    };
    work(&place, &record, name, rest.get(1..).unwrap_or_default())
}

/// Creates a machine's namespaces and its PID 1, records that process, and exits.
///
/// It joins the machine's cgroups first, so that `down` can find this process. If `down` has already removed them, it
/// fails there.
fn make(paths: &LabPaths, record: &Record, name: &str) -> EntryResult {
    let io_error = |act: &str| {
        let act = act.to_string();
        move |e: std::io::Error| format!("{act}: {e}")
    };
    let all = &record.hierarchies;
    cgroups::enter_root(all, &record.name, name)
        .map_err(io_error("enter the machine's cgroups"))?;
    nix::unistd::setsid().map_err(|e| format!("detach from the terminal: {e}"))?;
    let program = std::env::current_exe().map_err(io_error("find the lab's program"))?;
    let spaces = CloneFlags::CLONE_NEWNET
        | CloneFlags::CLONE_NEWPID
        | CloneFlags::CLONE_NEWUTS
        | CloneFlags::CLONE_NEWIPC
        | CloneFlags::CLONE_NEWCGROUP;
    // PID 1 creates the mount namespace itself, because this process still has to read the host's `/proc`.
    unshare(spaces).map_err(|e| format!("create namespaces: {e}"))?;
    cgroups::settle(all, &record.name, name)
        .map_err(io_error("leave the machine's root cgroup"))?;
    let run = paths.run_of(name);
    let messages = File::create(run.join(INIT_LOG)).map_err(io_error("open the log of PID 1"))?;
    let output = messages
        .try_clone()
        .map_err(io_error("open the log of PID 1"))?;
    let child = Command::new(program)
        .args([SUBCOMMAND, "init"])
        .arg(&paths.run)
        .arg(name)
        .current_dir("/")
        .stdin(Stdio::null())
        .stdout(output)
        .stderr(messages)
        .spawn()
        .map_err(io_error("start PID 1"))?;
    let pid = i32::try_from(child.id()).map_err(|e| format!("read the pid of PID 1: {e}"))?;
    let pid = Proc::of(pid).map_err(io_error("read the status of PID 1"))?;
    let text = serde_json::to_vec(&pid).map_err(|e| format!("record PID 1: {e}"))?;
    let next = run.join("init.json.next");
    fs::write(&next, text).map_err(io_error("record PID 1"))?;
    fs::rename(&next, run.join(PID)).map_err(io_error("record PID 1"))?;
    Ok(ExitCode::SUCCESS)
}

/// Executes a program with all signals unblocked and, if requested, a parent-death signal. Returns only on failure,
/// with the error message.
fn run(args: &[OsString]) -> String {
    let [life, program, rest @ ..] = args else {
        return "there is no command to run".into();
    };
    if let Err(e) = SigSet::all().thread_unblock() {
        return format!("unblock signals: {e}");
    }
    if life == "bound" {
        let bound =
            rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL));
        // If the parent is PID 1, the real parent outside this namespace has already exited.
        if bound.is_err() || rustix::process::getppid().is_some_and(|p| p.is_init()) {
            return "the calling process has exited".into();
        }
    }
    let failed = Command::new(program).args(rest).exec();
    format!("cannot run {}: {failed}", program.to_string_lossy())
}
