//! Requests, replies and state files, and their framing.
//!
//! A frame is a length (u32, little endian, at most [`MAX_FRAME`]) and a postcard value. A daemon talks to supervisors
//! of every earlier release, so enum variants are only appended and a released variant never changes; the tests pin the
//! bytes. A supervisor replies to an unknown request with [`Reply::Refused`] and continues.

use crate::plan::LaunchPlan;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::ffi::CString;

/// Maximum frame size: enough for a plan with a large environment and a seccomp program.
pub const MAX_FRAME: usize = 4 << 20;

/// A request from the daemon.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Request {
    /// Create the container, up to just before exec. Allowed once, on the inherited connection only.
    Create(Box<LaunchPlan>),
    /// Run its program.
    Start,
    /// Query its state.
    State,
    /// Send a signal to its main process.
    Kill(i32),
    /// Reply once it has exited.
    Wait,
    /// Start an exec process in the container. Descriptors are passed with the frame's first bytes: with a terminal,
    /// one socket to which the terminal's master is sent; without, stdin, stdout and stderr. Each connection may run
    /// one process, and receives [`Reply::Started`] or [`Reply::Failed`], then [`Reply::Exited`]. If the connection
    /// closes first, the process group is killed, unless the process is detached.
    Exec(Box<Exec>),
    /// Send a signal to this connection's exec process.
    Signal(i32),
    /// Keep the descriptors that are passed with the frame open until the container exits, in place of earlier ones.
    Hold,
    /// Send each held descriptor, with one byte, to the socket that is passed with the frame; then close that socket.
    Held,
    /// Kill the container when `CLOCK_BOOTTIME` reaches this many milliseconds, unless a later time is given before.
    Lease(u64),
    /// Attach a client to the main process. Three descriptors are passed with the frame: non-blocking pipes that get a
    /// copy of its output and of its errors, and a socket to which its input is sent if it has one.
    Attach,
    /// Close the supervisor's end of the main process's input pipe.
    CloseInput,
    /// Set the rows and columns of the main process's terminal, if it has one.
    Resize(u16, u16),
}

/// A request that [`Request`] has no variant for. Its frame holds [`LATER_REQUEST`] and then this value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LaterRequest {
    /// Thaw the container at a deadline. Two descriptors are passed with the frame: the freezer's file, and a pipe. A byte
    /// in the pipe cancels the request, and the pipe's closing brings the deadline forward.
    Thaw {
        /// What to write to the file.
        value: Vec<u8>,
        /// The time until the deadline, in milliseconds.
        after_ms: u32,
    },
    /// Like [`Request::Lease`], for a container that had none at its start. A supervisor of 0.4.0 refuses this, and would
    /// accept the other request although it cannot enforce it after an exec.
    Lease(u64),
    /// End that lease, unless it lasts beyond this time. Delayed requests for a lease up to this time are then refused.
    EndLease(u64),
}

/// The number of the variant after the last one of [`Request`], which every earlier supervisor refuses.
pub const LATER_REQUEST: u32 = 13;

/// An exec process. It gets the container's rlimits, capabilities and seccomp filter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exec {
    /// Paths to try in turn for exec.
    pub candidates: Vec<CString>,
    /// Arguments, including `argv[0]`.
    pub args: Vec<CString>,
    /// `NAME=value`, or `NAME` for the value that the container's program has.
    pub env: Vec<CString>,
    /// Working directory, which must exist.
    pub cwd: CString,
    /// User id.
    pub uid: u32,
    /// Group id.
    pub gid: u32,
    /// Supplementary groups.
    pub groups: Vec<u32>,
    /// True to grant all capabilities instead of the container's.
    pub privileged: bool,
    /// Rows and columns of its terminal, if it gets one.
    pub terminal: Option<(u16, u16)>,
    /// True if it keeps running after its connection closes.
    pub detached: bool,
}

/// A reply from the supervisor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The container is created and waits for [`Request::Start`].
    Created {
        /// PID of its main process in the daemon's PID namespace.
        pid: i32,
    },
    /// Done.
    Done,
    /// The container's state.
    State(Stage),
    /// The container has exited.
    Ended(Exit),
    /// The container could not be created, or its program could not be run.
    Failed(Failure),
    /// The request is invalid in the current state, or unknown to this release.
    Refused(String),
    /// The exec process is running.
    Started {
        /// Its process id in the daemon's PID namespace.
        pid: i32,
    },
    /// The exec process has exited.
    Exited(Exit),
}

/// The state of a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// Created but not started.
    Created {
        /// PID of its main process.
        pid: i32,
    },
    /// Its program is running.
    Running {
        /// PID of its main process.
        pid: i32,
    },
    /// It has exited.
    Ended(Exit),
}

/// How a container exited.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exit {
    /// The program's exit code, or 128 plus the signal that killed it.
    pub code: i32,
    /// The signal that killed it, if any.
    pub signal: Option<i32>,
    /// How many of its processes were OOM-killed at its memory limit.
    pub oom_kills: u64,
    /// When, in milliseconds since 1970 by the host's clock.
    pub at_ms: u64,
    /// Why the program never ran, or why the supervisor killed it.
    pub failure: Option<Failure>,
}

/// A failed operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// The operation, such as `mount proc on /proc: open the mount point`.
    pub act: String,
    /// The error number.
    pub errno: i32,
    /// 127 if the command was not found, 126 if it cannot be executed, 125 for any earlier failure.
    pub code: i32,
}

/// The content of a container's state file. Each file is written once and never replaced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StateRecord {
    /// The container exists.
    Created {
        /// PID of its main process.
        pid: i32,
        /// PID of the supervisor.
        supervisor: i32,
    },
    /// It has exited.
    Ended(Exit),
}

/// A frame that cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FrameError {
    /// Its length exceeds [`MAX_FRAME`], so nothing after it can be trusted.
    TooLong(usize),
    /// Its content is from a newer release or corrupt; the next frame can be read.
    Unknown {
        /// How many bytes to skip to reach the next frame.
        length: usize,
    },
}

/// Appends a frame to `to`. Returns false and leaves `to` unchanged if the value cannot be encoded or is too long.
#[must_use]
pub fn encode<T: Serialize>(value: &T, to: &mut Vec<u8>) -> bool {
    let Ok(body) = postcard::to_vec(value) else {
        return false;
    };
    if body.len() > MAX_FRAME {
        return false;
    }
    let Ok(length) = u32::try_from(body.len()) else {
        return false;
    };
    to.extend_from_slice(&length.to_le_bytes());
    to.extend_from_slice(&body);
    true
}

/// Decodes the frame at the start of `from`. Returns its value and its length in bytes, or `None` while it is
/// incomplete.
///
/// # Errors
/// Returns a [`FrameError`], which says whether the bytes after the frame can still be read.
pub fn decode<T: DeserializeOwned>(from: &[u8]) -> Result<Option<(T, usize)>, FrameError> {
    let Some((head, rest)) = from.split_first_chunk::<4>() else {
        return Ok(None);
    };
    let length = usize::try_from(u32::from_le_bytes(*head)).unwrap_or(usize::MAX);
    if length > MAX_FRAME {
        return Err(FrameError::TooLong(length));
    }
    let Some(body) = rest.get(..length) else {
        return Ok(None);
    };
    match postcard::from_bytes(body) {
        Ok(value) => Ok(Some((value, length + 4))),
        Err(_) => Err(FrameError::Unknown { length: length + 4 }),
    }
}

/// Encodes the content of a state file.
#[must_use]
pub fn encode_state(note: &StateRecord) -> Vec<u8> {
    postcard::to_vec(note).unwrap_or_default()
}

/// Decodes a state file; `None` if it is corrupt or from a newer release.
#[must_use]
pub fn decode_state(bytes: &[u8]) -> Option<StateRecord> {
    postcard::from_bytes(bytes).ok()
}

#[cfg(test)]
#[path = "protocol_tests.rs"]
mod tests;
