//! `skep-init`: PID 1 of a container that requests an init.
//!
//! It starts the program named by its arguments, forwards every signal to it, reaps orphaned processes in the
//! container, and exits with the program's exit code. In a shared PID namespace it leaves no process behind: that would go
//! to the other container's first process, and PostgreSQL takes the kill of any child for a crash.

mod kernel;

use std::ffi::CString;
use std::io::{self, Write};
use std::os::unix::ffi::OsStringExt;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::libc;
use nix::spawn::{PosixSpawnAttr, PosixSpawnFileActions, PosixSpawnFlags, posix_spawnp};
use nix::sys::signal::SigSet;
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{Pid, tcsetpgrp};

/// The shell's exit code for a command that is not found.
const NOT_FOUND: u8 = 127;
/// The shell's exit code for a command that cannot be executed.
const NOT_RUN: u8 = 126;
/// A child that cannot be killed in this time is left to the supervisor.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);

fn main() -> ExitCode {
    match run() {
        Ok(code) => ExitCode::from(code),
        Err((code, reason)) => {
            // If standard error is closed, the error cannot be reported.
            let _ = writeln!(io::stderr(), "skep-init: {reason}");
            ExitCode::from(code)
        }
    }
}

fn run() -> Result<u8, (u8, String)> {
    let words = std::env::args_os()
        .skip(1)
        .map(|word| CString::new(word.into_vec()));
    let env = std::env::vars_os().map(|(name, value)| {
        let entry = [name.into_vec(), b"=".to_vec(), value.into_vec()].concat();
        CString::new(entry)
    });
    // Arguments and environment from the kernel contain no zero byte.
    let (words, env): (Vec<_>, Vec<_>) = (words.flatten().collect(), env.flatten().collect());
    let program = words
        .first()
        .ok_or((NOT_RUN, "no program specified".to_owned()))?;
    // Block all signals so that they stay pending for `sigwait`; the program starts with none blocked.
    let signals = SigSet::all();
    let failed = |errno: Errno| (NOT_RUN, format!("cannot block signals: {errno}"));
    signals.thread_block().map_err(failed)?;
    // In a shared PID namespace this is not PID 1, which gets the orphans by default.
    let _ = nix::sys::prctl::set_child_subreaper(true);
    let child = begin(program, &words, &env).map_err(|errno| {
        let code = match errno {
            Errno::ENOENT | Errno::ENOTDIR => NOT_FOUND,
            _ => NOT_RUN,
        };
        let shown = program.to_string_lossy();
        (code, format!("cannot run {shown}: {}", errno.desc()))
    })?;
    // Make the program the terminal's foreground process group; without a terminal this does nothing.
    if tcsetpgrp(io::stdin(), child).is_ok() {
        // A shell that was quicker has stopped itself to wait for the terminal.
        kernel::send(child, libc::SIGCONT);
    }
    let is_guest = std::process::id() != 1;
    loop {
        match kernel::next_signal(&signals) {
            Some(libc::SIGCHLD) => {
                if let Some(code) = reap(child) {
                    if is_guest {
                        kill_children();
                    }
                    return Ok(code);
                }
            }
            // The supervisor sends this otherwise unused signal before SIGKILL.
            Some(libc::SIGSTKFLT) if is_guest => kernel::send(child, libc::SIGKILL),
            // These concern only this process being in the terminal's background, so they are not forwarded.
            Some(libc::SIGTTIN | libc::SIGTTOU) | None => {}
            // The child may have exited meanwhile; then SIGCHLD comes next.
            Some(signal) => kernel::send(child, signal),
        }
    }
}

/// Starts the program in its own process group, with no signal blocked or ignored.
fn begin(program: &CString, words: &[CString], env: &[CString]) -> nix::Result<Pid> {
    let mut attributes = PosixSpawnAttr::init()?;
    attributes.set_flags(
        PosixSpawnFlags::POSIX_SPAWN_SETPGROUP
            | PosixSpawnFlags::POSIX_SPAWN_SETSIGMASK
            | PosixSpawnFlags::POSIX_SPAWN_SETSIGDEF,
    )?;
    attributes.set_pgroup(Pid::from_raw(0))?;
    attributes.set_sigmask(&SigSet::empty())?;
    attributes.set_sigdefault(&SigSet::all())?;
    posix_spawnp(
        program,
        &PosixSpawnFileActions::init()?,
        &attributes,
        words,
        env,
    )
}

/// Kills and reaps all children, and those that they leave to this process.
fn kill_children() {
    let until = Instant::now() + KILL_TIMEOUT;
    let poll = |pid: Option<Pid>| waitpid(pid, Some(WaitPidFlag::WNOHANG));
    while poll(None) != Err(Errno::ECHILD) && Instant::now() < until {
        let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
        let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        for pid in pids.filter(|pid: &i32| *pid > 0).map(Pid::from_raw) {
            // Only a child can be waited for.
            if poll(Some(pid)) == Ok(WaitStatus::StillAlive) {
                kernel::send(pid, libc::SIGKILL);
            }
        }
        std::thread::park_timeout(Duration::from_millis(2));
    }
}

/// Reaps all exited children. Returns the exit code if the program is among them.
fn reap(child: Pid) -> Option<u8> {
    let mut end = None;
    while let Some((pid, code)) = kernel::reap_one() {
        if pid == child {
            end = Some(u8::try_from(code).unwrap_or(u8::MAX));
        }
    }
    end
}
