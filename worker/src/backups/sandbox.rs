//! The child processes that confine restic.
//!
//! The first creates a PID namespace. The second is process 1 in it: it builds a root with only what restic needs, and starts
//! restic. It reads its plan from its input, so that no credential is in a command line or a file. It exits, and the kernel
//! kills restic, when that input closes or falls silent.

use std::ffi::OsString;
use std::fs;
use std::io::{self, BufRead, Read, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, ExitStatus, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use rustix::thread::{self, CapabilitySet};
use serde::{Deserialize, Serialize};

/// The first argument of the processes that confine restic.
pub const RESTIC_SUBCOMMAND: &str = "confine-restic";
/// The second argument of process 1.
const INIT: &str = "init";

/// Where restic finds the files to save, and puts those that it restores.
pub(super) const DATA: &str = "/data";
/// Where the program is.
pub(super) const PROGRAM: &str = "/restic";
/// Where the certificates of a private CA are.
pub(super) const CACERT: &str = "/cacert.pem";
/// In place of a sign of life: the input is whole, so restic may see its end.
pub(super) const END_OF_INPUT: u8 = b'$';
/// How long restic outlives a daemon that hangs. The leader removes the locks of a node only after twice this time.
const MAX_SILENCE: Duration = Duration::from_secs(15);
/// `restic unlock` removes a lock of its own host name if no process or thread has the PID in it. So every other command
/// gets a PID above this one, which `unlock` does not reach in its own namespace.
const SKIPPED_PIDS: usize = 256;

/// What restic and ssh need of the machine, read-only and as far as it exists.
const SYSTEM: [&str; 19] = [
    "/usr",
    "/bin",
    "/lib",
    "/lib64",
    "/nix/store",
    "/etc/ld.so.cache",
    "/etc/passwd",
    "/etc/group",
    "/etc/hosts",
    "/etc/resolv.conf",
    "/etc/nsswitch.conf",
    "/etc/ssl/certs",
    "/etc/ssl/cert.pem",
    "/etc/pki/ca-trust",
    "/etc/pki/tls/certs",
    "/etc/ca-certificates",
    "/etc/crypto-policies",
    "/dev/null",
    "/dev/urandom",
];

/// A path of the machine that restic sees.
#[derive(Serialize, Deserialize)]
pub(super) struct Bind {
    pub(super) source: PathBuf,
    pub(super) target: PathBuf,
    pub(super) is_writable: bool,
}

/// One run of restic. It is sent as one line, followed by the content of `file`.
#[derive(Serialize, Deserialize)]
pub(super) struct Plan {
    pub(super) args: Vec<String>,
    pub(super) env: Vec<(String, String)>,
    /// It is in the locks that restic takes.
    pub(super) hostname: String,
    /// The files into which a process writes `0` to enter restic's cgroups.
    pub(super) cgroups: Vec<PathBuf>,
    /// An empty directory for the new root.
    pub(super) root: PathBuf,
    pub(super) binds: Vec<Bind>,
    /// The name and the size of a file in [`DATA`] that exists only in memory.
    pub(super) file: Option<(String, u64)>,
    /// A FIFO for restic's input.
    pub(super) input: Option<PathBuf>,
    /// The content of [`CACERT`].
    pub(super) cacert: String,
    /// It may create files of any owner and type.
    pub(super) restores: bool,
    pub(super) unlocks: bool,
}

/// Runs a process that confines restic, with the arguments after [`RESTIC_SUBCOMMAND`].
pub fn restic_main(arguments: &[OsString]) -> ExitCode {
    let ended = match arguments {
        [word] if word == INIT => supervise(),
        _ => start_init(),
    };
    match ended {
        Ok(status) => {
            let code = status.code().or(status.signal().map(|signal| 128 + signal));
            ExitCode::from(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1))
        }
        Err(error) => {
            // The daemon may be gone.
            let _ = writeln!(io::stderr(), "cannot run restic in its sandbox: {error}");
            ExitCode::FAILURE
        }
    }
}

fn start_init() -> io::Result<ExitStatus> {
    unshare(CloneFlags::CLONE_NEWPID)?;
    let mut init = Command::new("/proc/self/exe");
    init.arg0("skep").args([RESTIC_SUBCOMMAND, INIT]).status()
}

fn supervise() -> io::Result<ExitStatus> {
    let mut line = String::new();
    io::stdin().lock().read_line(&mut line)?;
    let plan: Plan =
        serde_json::from_str(&line).map_err(|_| io::Error::other("the plan is incomplete"))?;
    for file in &plan.cgroups {
        fs::write(file, "0").map_err(|error| skep_fs::error_at(file, &error))?;
    }
    // With the highest score, the kernel kills restic before any service. Raising the score needs no privilege.
    fs::write("/proc/self/oom_score_adj", "1000")?;

    // restic saves a snapshot at the end of its input. This writer withholds that end if the daemon dies.
    let mut writer = None;
    let mut input = Stdio::null();
    if let Some(fifo) = &plan.input {
        writer = Some(fs::File::options().read(true).write(true).open(fifo)?);
        input = fs::File::open(fifo)?.into();
    }
    enter_root(&plan)?;
    fs::write(CACERT, &plan.cacert)?;

    if let Some((name, size)) = &plan.file {
        let mut file = fs::File::create(Path::new(DATA).join(name))?;
        if io::copy(&mut io::stdin().take(*size), &mut file)? != *size {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    if !plan.unlocks {
        for _ in 0..SKIPPED_PIDS {
            // The thread does nothing, so it cannot panic.
            let _ = std::thread::Builder::new().spawn(|| ())?.join();
        }
    }

    limit_privileges(&plan)?;
    let mut restic = Command::new(PROGRAM);
    restic.args(&plan.args).env_clear().envs(plan.env);
    let restic = restic.current_dir(DATA).stdin(input).spawn()?;
    wait(restic, writer)
}

/// Waits for restic for as long as the daemon does.
fn wait(mut restic: Child, mut writer: Option<fs::File>) -> io::Result<ExitStatus> {
    let pid = rustix::process::Pid::from_child(&restic);

    // A send fails only while this process exits.
    let (events, received) = mpsc::channel();
    let exit = events.clone();
    std::thread::spawn(move || exit.send(Event::Exited(restic.wait())));
    std::thread::spawn(move || {
        let mut byte = [0];
        while io::stdin().read_exact(&mut byte).is_ok() {
            let _ = events.send(Event::Received(byte[0]));
        }
        let _ = events.send(Event::Cancelled);
    });
    let reason = loop {
        match received.recv_timeout(MAX_SILENCE) {
            Ok(Event::Exited(status)) => return status,
            Ok(Event::Received(END_OF_INPUT)) => drop(writer.take()),
            Ok(Event::Received(_)) => {}
            Ok(Event::Cancelled) => break "the daemon has cancelled it",
            Err(_) => break "the daemon stood still",
        }
    };

    // The kernel would kill it only after the writer is closed. This fails if it has just exited.
    let _ = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
    Err(io::Error::other(reason))
}

enum Event {
    Exited(io::Result<ExitStatus>),
    /// Any byte is a sign of life from the daemon.
    Received(u8),
    Cancelled,
}

fn enter_root(plan: &Plan) -> io::Result<()> {
    let none = None::<&str>;
    unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWUTS | CloneFlags::CLONE_NEWIPC)?;
    nix::unistd::sethostname(&plan.hostname)?;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)?;
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    mount(
        Some("tmpfs"),
        &plan.root,
        Some("tmpfs"),
        flags,
        Some("mode=755"),
    )?;

    let system = SYSTEM.map(|path| Bind {
        source: path.into(),
        target: path.into(),
        is_writable: false,
    });
    for bind in system
        .iter()
        .filter(|bind| bind.source.exists())
        .chain(&plan.binds)
    {
        attach(bind, &plan.root).map_err(|error| skep_fs::error_at(&bind.source, &error))?;
    }

    nix::unistd::chdir(&plan.root)?;
    nix::unistd::pivot_root(".", ".")?;
    umount2(".", MntFlags::MNT_DETACH)?;
    nix::unistd::chdir("/")?;
    fs::create_dir_all(DATA)
}

fn attach(bind: &Bind, root: &Path) -> io::Result<()> {
    let target = root.join(bind.target.trim_prefix("/"));
    if bind.source.is_dir() {
        fs::create_dir_all(&target)?;
    } else {
        fs::create_dir_all(target.parent().unwrap_or(root))?;
        fs::File::create(&target)?;
    }

    let none = None::<&str>;
    mount(Some(&bind.source), &target, none, MsFlags::MS_BIND, none)?;
    let mut flags = MsFlags::MS_BIND | MsFlags::MS_REMOUNT | MsFlags::MS_NOSUID;
    flags.set(MsFlags::MS_RDONLY, !bind.is_writable);
    flags.set(MsFlags::MS_NODEV, !bind.target.starts_with("/dev"));
    Ok(mount(none, &target, none, flags, none)?)
}

/// Limits the programs that this thread starts. It keeps its own capabilities, so they cannot trace it.
fn limit_privileges(plan: &Plan) -> io::Result<()> {
    // Unlike CAP_DAC_READ_SEARCH, this one cannot open files outside the root by their handles.
    let mut kept = CapabilitySet::DAC_OVERRIDE;
    if plan.restores {
        kept |= CapabilitySet::CHOWN
            | CapabilitySet::FOWNER
            | CapabilitySet::FSETID
            | CapabilitySet::MKNOD
            | CapabilitySet::SETFCAP;
    }
    for capability in CapabilitySet::all().difference(kept).iter() {
        match thread::remove_capability_from_bounding_set(capability) {
            // A capability that this kernel does not know.
            Err(rustix::io::Errno::INVAL) | Ok(()) => {}
            Err(errno) => return Err(errno.into()),
        }
    }

    let mut sets = thread::capabilities(None)?;
    sets.inheritable = CapabilitySet::empty();
    thread::set_capabilities(None, sets)?;
    Ok(thread::set_no_new_privs(true)?)
}
