//! Starts container supervisors and communicates with them.
//!
//! The supervisor program is embedded in the daemon and started from one sealed memfd, so nothing on disk can replace
//! it and its start time does not depend on the daemon's size. No thread ever blocks waiting for a container.

use nix::spawn::{PosixSpawnAttr, PosixSpawnFileActions, PosixSpawnFlags, posix_spawn};
use nix::sys::signal::SigSet;
use rustix::fs::{MemfdFlags, SealFlags};
use rustix::io::Errno;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags,
};
use rustix::process::{Pid, PidfdFlags, WaitId, WaitIdOptions};
use skep_shim::protocol::{self, FrameError, LATER_REQUEST, LaterRequest, Reply, Request};
use std::ffi::{CStr, CString};
use std::fs::File;
use std::io::{self, IoSlice, IoSliceMut, Read, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use thiserror::Error;
use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::UnixStream;

/// The supervisor program, compiled by the build script.
static PROGRAM: &[u8] = skep_embedded::SHIM;

const NAME: &CStr = c"skep-shim";
/// How long a new supervisor may take to report its process id.
const SPAWN_TIMEOUT: Duration = Duration::from_secs(60);
/// POSIX_SPAWN_SETSID of the C library.
const SET_SESSION: i32 = 128;
/// The descriptor number of its first connection; see the supervisor's `main`.
const FIRST_CONNECTION: i32 = 3;
/// The descriptor number of the mount namespace that its container starts from; the null device if there is none.
const BASE_MOUNTS: i32 = 4;
/// Descriptors passed to the spawn are numbered from here, so that no `dup2` overwrites them.
const MIN_SPAWN_FD: i32 = 10;
/// How long to retry sealing while the kernel holds pages of the program.
const SEAL_TIMEOUT: Duration = Duration::from_secs(10);
/// Size of a control message with three descriptors, the most that are sent at once.
const DESCRIPTOR_SPACE: usize = rustix::cmsg_space!(ScmRights(3));

/// Why a request to a supervisor failed.
#[derive(Debug, Error)]
pub enum ShimError {
    /// It could not be started.
    #[error("cannot start the container's supervisor")]
    Spawn(#[source] io::Error),
    /// It is not listening, or exited during the request.
    #[error("the container's supervisor does not answer")]
    Gone(#[source] io::Error),
    /// It is alive but did not respond in time.
    #[error("the container's supervisor did not answer within {0:?}")]
    Late(Duration),
    /// Its reply cannot be decoded by this release.
    #[error("the container's supervisor sent an answer that cannot be decoded")]
    Garbled,
    /// It rejected the request.
    #[error("{0}")]
    Refused(String),
}

/// Starts supervisors.
#[derive(Debug)]
pub struct Launcher {
    program: OwnedFd,
    path: CString,
    base_mounts: Option<OwnedFd>,
}

/// A connection to a supervisor.
#[derive(Debug)]
pub struct Connection {
    stream: UnixStream,
    unread: Vec<u8>,
}

impl Launcher {
    /// Copies the program into a sealed memfd.
    ///
    /// # Errors
    /// Fails if a system call fails.
    pub fn new() -> io::Result<Self> {
        let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
        let mut file = File::from(rustix::fs::memfd_create("skep-shim", flags)?);
        file.write_all(PROGRAM)?;
        seal(&file)?;
        let program = rustix::io::fcntl_dupfd_cloexec(&file, MIN_SPAWN_FD)?;
        let path = CString::new(format!("/proc/self/fd/{}", program.as_raw_fd()))?;
        let base_mounts = match crate::base_mounts::create() {
            Ok(namespace) => Some(rustix::io::fcntl_dupfd_cloexec(namespace, MIN_SPAWN_FD)?),
            Err(error) => {
                tracing::info!(%error, "cannot create a small mount namespace; each container start copies the node's");
                None
            }
        };
        Ok(Self {
            program,
            path,
            base_mounts,
        })
    }

    /// Starts a supervisor that joins the cgroups of these `files`, but does not wait for it. Blocks for about half a
    /// millisecond.
    pub(crate) fn spawn(&self, files: &[PathBuf]) -> Result<Starting, ShimError> {
        debug_assert!(self.program.as_raw_fd() >= MIN_SPAWN_FD);
        let last = files.last().map(|file| file.as_os_str().as_bytes());
        let cgroup = last.and_then(|file| file.strip_suffix(b"/cgroup.procs"));
        let cgroup = cgroup.and_then(|path| CString::new(path).ok());
        let args = Vec::from_iter([NAME].into_iter().chain(cgroup.as_deref()));
        let (first, stream) = self.try_spawn(&args).map_err(ShimError::Spawn)?;
        Ok(Starting {
            first,
            stream,
            has_cgroup: cgroup.is_some(),
        })
    }

    fn try_spawn(&self, args: &[&CStr]) -> io::Result<(Pid, std::os::unix::net::UnixStream)> {
        let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
        let theirs = rustix::io::fcntl_dupfd_cloexec(&theirs, MIN_SPAWN_FD)?;
        ours.set_nonblocking(true)?;
        let mut actions = PosixSpawnFileActions::init()?;
        let null = rustix::fs::open(
            "/dev/null",
            rustix::fs::OFlags::RDWR | rustix::fs::OFlags::CLOEXEC,
            rustix::fs::Mode::empty(),
        )?;
        let null = rustix::io::fcntl_dupfd_cloexec(&null, MIN_SPAWN_FD)?;
        for number in 0..FIRST_CONNECTION {
            actions.add_dup2(null.as_raw_fd(), number)?;
        }
        actions.add_dup2(theirs.as_raw_fd(), FIRST_CONNECTION)?;
        let base_mounts = self.base_mounts.as_ref().unwrap_or(&null);
        actions.add_dup2(base_mounts.as_raw_fd(), BASE_MOUNTS)?;
        let mut attributes = PosixSpawnAttr::init()?;
        attributes.set_flags(
            PosixSpawnFlags::from_bits_retain(SET_SESSION)
                | PosixSpawnFlags::POSIX_SPAWN_SETSIGMASK
                | PosixSpawnFlags::POSIX_SPAWN_SETSIGDEF,
        )?;
        attributes.set_sigmask(&SigSet::empty())?;
        attributes.set_sigdefault(&SigSet::all())?;
        let env: [&CStr; 0] = [];
        let pid = posix_spawn(self.path.as_c_str(), &actions, &attributes, args, &env)?;
        let pid = Pid::from_raw(pid.as_raw()).ok_or(io::ErrorKind::InvalidData)?;
        Ok((pid, ours))
    }
}

/// A supervisor that may still be moving to its cgroup.
#[must_use]
pub(crate) struct Starting {
    first: Pid,
    stream: std::os::unix::net::UnixStream,
    has_cgroup: bool,
}

/// A supervisor that waits for its first request.
pub(crate) struct Started {
    pub(crate) pid: Pid,
    pub(crate) stream: std::os::unix::net::UnixStream,
    /// It is in the v2 cgroup of the last file already.
    pub(crate) is_in_cgroup: bool,
}

impl Starting {
    /// Blocks.
    pub(crate) fn wait(self) -> Result<Started, ShimError> {
        let (mut pid, mut other) = (self.first, None);
        if self.has_cgroup {
            (pid, other) = read_process_ids(&self.stream).map_err(|error| {
                discard(self.first);
                ShimError::Spawn(error)
            })?;
        }
        if let Some(other) = other {
            discard(other);
        }
        Ok(Started {
            pid,
            stream: self.stream,
            is_in_cgroup: pid != self.first,
        })
    }
}

/// Reads what a supervisor with a cgroup argument sends first: its own id, and that of a child that is not needed.
fn read_process_ids(mut stream: &std::os::unix::net::UnixStream) -> io::Result<(Pid, Option<Pid>)> {
    let mut ids = [[0; 4]; 2];
    stream.set_nonblocking(false)?;
    stream.set_read_timeout(Some(SPAWN_TIMEOUT))?;
    stream.read_exact(ids.as_flattened_mut())?;
    stream.set_nonblocking(true)?;
    let [supervisor, other] = ids.map(|id| Pid::from_raw(i32::from_ne_bytes(id)));
    Ok((supervisor.ok_or(io::ErrorKind::InvalidData)?, other))
}

/// Kills and reaps a child.
pub(crate) fn discard(child: Pid) {
    let _ = rustix::process::kill_process(child, rustix::process::Signal::KILL);
    let wait = || rustix::process::waitid(WaitId::Pid(child), WaitIdOptions::EXITED);
    let _ = rustix::io::retry_on_intr(wait);
}

/// Seals a memfd permanently.
///
/// Sealing fails with `EBUSY` while anything else holds one of its pages. The file is not shared, but on a busy machine
/// the kernel may briefly hold a page while migrating it. Each attempt waits about 150 ms.
fn seal(file: &File) -> io::Result<()> {
    let seals = SealFlags::SEAL | SealFlags::SHRINK | SealFlags::GROW | SealFlags::WRITE;
    let begin = Instant::now();
    loop {
        match rustix::fs::fcntl_add_seals(file, seals) {
            Err(Errno::BUSY) if begin.elapsed() < SEAL_TIMEOUT => {}
            ended => return Ok(ended?),
        }
    }
}

impl Connection {
    /// Wraps a non-blocking stream.
    ///
    /// # Errors
    /// [`ShimError::Gone`] outside a Tokio runtime.
    pub fn new(stream: std::os::unix::net::UnixStream) -> Result<Self, ShimError> {
        let stream = UnixStream::from_std(stream).map_err(ShimError::Gone)?;
        Ok(Self {
            stream,
            unread: Vec::new(),
        })
    }

    /// Connects to the supervisor that listens at a path.
    ///
    /// # Errors
    /// [`ShimError::Gone`] if none does.
    pub async fn open(socket: &Path) -> Result<Self, ShimError> {
        let stream = connect(socket).await.map_err(ShimError::Gone)?;
        Ok(Self {
            stream,
            unread: Vec::new(),
        })
    }

    /// Sends a request and waits for the reply.
    ///
    /// # Errors
    /// [`ShimError`].
    pub async fn ask(&mut self, request: &Request, within: Duration) -> Result<Reply, ShimError> {
        let exchange = async {
            match self.send(request).await {
                // A supervisor with an unreported exit sends it unprompted and exits, so the reply may already be here.
                Ok(()) | Err(ShimError::Gone(_)) => self.receive().await,
                Err(error) => Err(error),
            }
        };
        match tokio::time::timeout(within, exchange).await {
            Ok(Ok(Reply::Refused(why))) => Err(ShimError::Refused(why)),
            Ok(response) => response,
            Err(_) => Err(ShimError::Late(within)),
        }
    }

    /// Sends a request without waiting for the reply.
    ///
    /// # Errors
    /// [`ShimError::Gone`].
    pub async fn send(&mut self, request: &Request) -> Result<(), ShimError> {
        let frame = frame(request)?;
        self.stream.write_all(&frame).await.map_err(ShimError::Gone)
    }

    /// Sends a request with descriptors attached to its first bytes.
    ///
    /// # Errors
    /// [`ShimError::Gone`], or [`ShimError::Refused`] if the request is too long.
    pub(crate) async fn send_with(
        &mut self,
        request: &Request,
        descriptors: &[BorrowedFd<'_>],
    ) -> Result<(), ShimError> {
        self.send_frame(frame(request)?, descriptors).await
    }

    /// Like [`Self::send_with`], for a request that earlier supervisors refuse.
    pub(crate) async fn send_later(
        &mut self,
        request: &LaterRequest,
        descriptors: &[BorrowedFd<'_>],
    ) -> Result<(), ShimError> {
        self.send_frame(frame(&(LATER_REQUEST, request))?, descriptors)
            .await
    }

    async fn send_frame(
        &mut self,
        frame: Vec<u8>,
        descriptors: &[BorrowedFd<'_>],
    ) -> Result<(), ShimError> {
        let first = || {
            let mut space = [MaybeUninit::uninit(); DESCRIPTOR_SPACE];
            let mut control = SendAncillaryBuffer::new(&mut space);
            if !control.push(SendAncillaryMessage::ScmRights(descriptors)) {
                return Err(io::ErrorKind::InvalidInput.into());
            }
            let part = [IoSlice::new(&frame)];
            Ok(rustix::net::sendmsg(
                &self.stream,
                &part,
                &mut control,
                SendFlags::NOSIGNAL,
            )?)
        };
        let sent = self.stream.async_io(Interest::WRITABLE, first).await;
        let rest = frame.get(sent.map_err(ShimError::Gone)?..);
        let rest = rest.unwrap_or_default();
        self.stream.write_all(rest).await.map_err(ShimError::Gone)
    }

    /// Receives the next reply. Cancel-safe.
    ///
    /// # Errors
    /// [`ShimError::Gone`] when the connection is closed, [`ShimError::Garbled`].
    pub async fn receive(&mut self) -> Result<Reply, ShimError> {
        loop {
            match protocol::decode::<Reply>(&self.unread) {
                Ok(Some((reply, length))) => {
                    self.unread.drain(..length);
                    return Ok(reply);
                }
                Ok(None) => {}
                Err(FrameError::TooLong(_) | FrameError::Unknown { .. }) => {
                    return Err(ShimError::Garbled);
                }
            }
            let count = self
                .stream
                .read_buf(&mut self.unread)
                .await
                .map_err(ShimError::Gone)?;
            if count == 0 {
                return Err(ShimError::Gone(io::ErrorKind::UnexpectedEof.into()));
            }
        }
    }
}

fn frame(request: &impl serde::Serialize) -> Result<Vec<u8>, ShimError> {
    let mut frame = Vec::new();
    if protocol::encode(request, &mut frame) {
        return Ok(frame);
    }
    let why = format!("the request is longer than {} bytes", protocol::MAX_FRAME);
    Err(ShimError::Refused(why))
}

/// Receives one descriptor from a socket. Returns `None` if the peer closes it without sending one.
///
/// # Errors
/// Fails on a socket error.
pub(crate) async fn receive_descriptor(socket: UnixStream) -> io::Result<Option<OwnedFd>> {
    next_descriptor(&socket).await
}

/// Receives the next descriptor from a socket; `None` once the peer has closed it.
pub(crate) async fn next_descriptor(socket: &UnixStream) -> io::Result<Option<OwnedFd>> {
    socket
        .async_io(Interest::READABLE, || {
            let mut space = [MaybeUninit::uninit(); DESCRIPTOR_SPACE];
            let mut control = RecvAncillaryBuffer::new(&mut space);
            let mut byte = [0];
            let flags = RecvFlags::CMSG_CLOEXEC;
            rustix::net::recvmsg(
                socket,
                &mut [IoSliceMut::new(&mut byte)],
                &mut control,
                flags,
            )?;
            let mut found = control.drain().filter_map(|message| match message {
                RecvAncillaryMessage::ScmRights(descriptors) => Some(descriptors),
                _ => None,
            });
            Ok(found.next().and_then(|mut descriptors| descriptors.next()))
        })
        .await
}

/// Connects through the directory's descriptor, since a socket path is limited to 107 bytes.
async fn connect(socket: &Path) -> io::Result<UnixStream> {
    let (Some(directory), Some(name)) = (socket.parent(), socket.file_name()) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    let flags = rustix::fs::OFlags::PATH | rustix::fs::OFlags::CLOEXEC;
    let directory = rustix::fs::open(directory, flags, rustix::fs::Mode::empty())?;
    let short = Path::new("/proc/self/fd")
        .join(directory.as_raw_fd().to_string())
        .join(name);
    UnixStream::connect(short).await
}

/// Waits until a supervisor exits and reaps it if it is our child.
pub(crate) async fn reap(pid: Pid) {
    // No such process: someone else has reaped it.
    let Ok(pidfd) = rustix::process::pidfd_open(pid, PidfdFlags::empty()) else {
        return;
    };
    #[expect(
        deprecated,
        reason = "the descriptor is owned, so it stays open as long as needed"
    )]
    let Ok(pidfd) = AsyncFd::new(pidfd) else {
        return;
    };
    if pidfd.readable().await.is_ok() {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG;
        // Not our child after a restart of the daemon: then init reaps it.
        let _ = rustix::process::waitid(WaitId::PidFd(pidfd.get_ref().as_fd()), options);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::pipe::SpliceFlags;

    #[test]
    fn sealing_succeeds_when_pages_are_briefly_pinned() {
        let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
        let mut file = File::from(rustix::fs::memfd_create("held", flags).unwrap());
        file.write_all(&[1; 8192]).unwrap();
        let (held, holder) = rustix::pipe::pipe().unwrap();
        let spliced = rustix::pipe::splice(
            &file,
            Some(&mut 0),
            &holder,
            None,
            4096,
            SpliceFlags::empty(),
        );
        assert_eq!(spliced, Ok(4096));
        let refused = || rustix::fs::fcntl_add_seals(&file, SealFlags::WRITE);
        std::thread::scope(|threads| {
            let sealed = threads.spawn(|| seal(&file));
            // Each call waits as long as the kernel does, so that the other one is refused as well.
            for _ in 0..3 {
                assert_eq!(refused(), Err(Errno::BUSY));
            }
            drop((held, holder));
            sealed.join().unwrap().unwrap();
        });
        assert!(file.write_all(&[1]).is_err(), "it is sealed");
    }
}
