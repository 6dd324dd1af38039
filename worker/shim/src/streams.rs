//! A program's standard streams, and how the child connects them. Does not allocate.

use crate::kernel::{self, Errno, identity, mount, pass, terminal};
use crate::report::{During, Fault, Operation};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

/// A program's standard streams.
pub enum Streams {
    /// Standard input, output and error.
    Files([OwnedFd; 3]),
    /// A new pseudo-terminal from the container's devpts, whose master is sent over a socket.
    Terminal {
        master_to: OwnedFd,
        /// Rows and columns; zero if no client is attached.
        size: (u16, u16),
    },
}

/// The container's terminal is also mounted here, for programs that write to the system console.
const CONSOLE: &std::ffi::CStr = c"/dev/console";

/// The kind of process whose streams are connected.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ProcessKind {
    /// The container's main process: its terminal is the console.
    First,
    /// An exec process.
    Further,
}

/// Starts a new session and connects the three standard streams; all other descriptors close on exec.
///
/// The terminal is owned by `uid`, so that a non-root program can open it as /dev/tty or by its name.
pub fn connect(streams: &Streams, uid: u32, whose: ProcessKind) -> Result<(), Fault> {
    identity::own_session().during(Operation::Session)?;
    match streams {
        Streams::Files(files) => {
            for (file, number) in files.iter().zip(0..) {
                let own = own_null(file.as_fd())?;
                let file = own.as_ref().unwrap_or(file);
                kernel::place(file.as_fd(), number).during(Operation::Output)?;
            }
        }
        Streams::Terminal { master_to, size } => {
            let (master, peer) = terminal::open_new().during(Operation::Terminal)?;
            terminal::resize(peer.as_fd(), *size).during(Operation::Terminal)?;
            kernel::chown(peer.as_fd(), uid, u32::MAX).during(Operation::Terminal)?;
            pass::send(master_to.as_fd(), master.as_fd()).during(Operation::Terminal)?;
            if whose == ProcessKind::First {
                // This terminal is the log, and an entrypoint may switch to any user.
                kernel::chmod(peer.as_fd(), 0o622).during(Operation::Terminal)?;
                show_console(peer.as_fd())?;
            }
            for number in 0..3 {
                kernel::place(peer.as_fd(), number).during(Operation::Output)?;
            }
            terminal::control(peer.as_fd()).during(Operation::Terminal)?;
        }
    }
    kernel::close_at_exec(3).during(Operation::Output)
}

/// Returns the container's null device if `file` is the host's. A process with the host's device open could change its
/// mode and owner for the whole machine.
fn own_null(file: BorrowedFd<'_>) -> Result<Option<OwnedFd>, Fault> {
    if !mount::is_null_device(file).during(Operation::Output)? {
        return Ok(None);
    }
    // The container may have put anything at this path, including a symlink to the host's device.
    let flags = libc::O_RDWR | libc::O_NOCTTY | libc::O_NOFOLLOW;
    let own = kernel::open(c"/dev/null", flags).during(Operation::Null)?;
    if !mount::is_null_device(own.as_fd()).during(Operation::Null)? {
        return Err(Errno(libc::ENODEV)).during(Operation::Null);
    }
    Ok(Some(own))
}

/// Mounts the terminal on the file that the plan created for it. Anything other than a regular file is left alone.
fn show_console(terminal: BorrowedFd<'_>) -> Result<(), Fault> {
    let Ok(at) = kernel::open(CONSOLE, libc::O_PATH | libc::O_NOFOLLOW) else {
        return Ok(());
    };
    if !mount::is_file(at.as_fd()).during(Operation::Terminal)? {
        return Ok(());
    }
    let copy = mount::copy_of(terminal, false).during(Operation::Terminal)?;
    mount::attach(copy.as_fd(), at.as_fd()).during(Operation::Terminal)
}
