//! How the child reports a failed operation to its supervisor.
//!
//! A report is ten bytes on a pipe. The child only fills them in; the supervisor, which has the plan, builds the
//! message.

use crate::kernel::Errno;
use skep_shim::plan::{Program, Step};
use skep_shim::protocol::Failure;

/// Size of a report in bytes.
pub const LENGTH: usize = 10;

/// The child is ready and waits to exec.
const READY: u8 = 1;
const FAULT: u8 = 2;
const NO_STEP: u32 = u32::MAX;

/// The operation that the child was performing. The numbering is private to one binary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Operation {
    DieWithParent,
    JoinCgroup,
    JoinNetwork,
    JoinIpc,
    JoinUsers,
    MapIds,
    CgroupNamespace,
    OomScore,
    IsolateMounts,
    OpenRoot,
    MountRoot,
    MakeTarget,
    OpenTarget,
    PlainTarget,
    OpenSource,
    NewFileSystem,
    Configure,
    Change,
    Attach,
    Write,
    Name,
    RootReadOnly,
    ChangeRoot,
    Output,
    Null,
    Session,
    Limits,
    WorkingDirectory,
    BoundCapabilities,
    Seccomp,
    User,
    NoNewPrivileges,
    Capabilities,
    Ready,
    AwaitStart,
    Hide,
    JoinContainer,
    Terminal,
    Exec,
}

/// A failed system call, with the operation and step that it belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    pub act: Operation,
    pub step: Option<u32>,
    pub errno: Errno,
}

/// A decoded report.
#[derive(Debug, PartialEq, Eq)]
pub enum Report {
    Ready,
    Fault {
        act: u8,
        step: Option<u32>,
        errno: i32,
    },
}

/// Attaches the current operation to an error.
pub trait During<T> {
    fn during(self, act: Operation) -> Result<T, Fault>;
}

impl<T> During<T> for Result<T, Errno> {
    fn during(self, act: Operation) -> Result<T, Fault> {
        self.map_err(|errno| Fault {
            act,
            step: None,
            errno,
        })
    }
}

/// Encodes a "ready" report.
pub fn ready() -> [u8; LENGTH] {
    let mut bytes = [0; LENGTH];
    bytes[0] = READY;
    bytes
}

impl Fault {
    /// Encodes the fault as a report.
    pub fn bytes(&self) -> [u8; LENGTH] {
        let mut bytes = [0; LENGTH];
        bytes[0] = FAULT;
        bytes[1] = self.act as u8;
        bytes[2..6].copy_from_slice(&self.step.unwrap_or(NO_STEP).to_le_bytes());
        bytes[6..10].copy_from_slice(&self.errno.0.to_le_bytes());
        bytes
    }
}

/// Decodes a report; `None` if the bytes are invalid.
pub fn read(bytes: &[u8]) -> Option<Report> {
    let bytes: &[u8; LENGTH] = bytes.try_into().ok()?;
    match bytes[0] {
        READY => Some(Report::Ready),
        FAULT => {
            let step = u32::from_le_bytes([bytes[2], bytes[3], bytes[4], bytes[5]]);
            let errno = i32::from_le_bytes([bytes[6], bytes[7], bytes[8], bytes[9]]);
            Some(Report::Fault {
                act: bytes[1],
                step: (step != NO_STEP).then_some(step),
                errno,
            })
        }
        _ => None,
    }
}

/// Converts a fault into a failure with a message for the user.
pub fn explain(
    steps: &[Step],
    program: &Program,
    (act, step, errno): (u8, Option<u32>, i32),
) -> Failure {
    let step = step
        .and_then(|step| steps.get(usize::try_from(step).ok()?))
        .map(|step| format!("{}: ", step.describe()))
        .unwrap_or_default();
    let command = program
        .args
        .first()
        .map(|word| word.to_string_lossy().into_owned());
    // The text becomes an event and a notification, and a whole shell line may have been given as the program.
    let mut command = command.unwrap_or_default();
    if let Some(end) = command.find([' ', '\t', '\n', '=']) {
        command.replace_range(end.., " ...");
    }
    let is = |wanted: Operation| act == wanted as u8;
    let not_found = matches!(errno, libc::ENOENT | libc::ENOTDIR);
    let (act, code) = if is(Operation::Exec) && not_found {
        (
            format!("run {command}: command not found in the container"),
            127,
        )
    } else if is(Operation::Exec) {
        (format!("run {command}"), 126)
    } else if is(Operation::WorkingDirectory) {
        (format!("enter {}", program.cwd.to_string_lossy()), 126)
    } else {
        (format!("{step}{}", words(act)), 125)
    };
    Failure { act, errno, code }
}

fn words(act: u8) -> &'static str {
    const WORDS: &[(Operation, &str)] = &[
        (Operation::DieWithParent, "set the parent-death signal"),
        (Operation::JoinCgroup, "enter the container's cgroups"),
        (Operation::JoinNetwork, "join the network namespace"),
        (Operation::JoinIpc, "join the IPC namespace"),
        (Operation::JoinUsers, "enter the user namespace"),
        (
            Operation::MapIds,
            "create an id-mapped mount, which the kernel and the file system must support",
        ),
        (Operation::CgroupNamespace, "create a cgroup namespace"),
        (Operation::OomScore, "set the out-of-memory score"),
        (Operation::IsolateMounts, "make the host's mounts private"),
        (Operation::OpenRoot, "open the root file system"),
        (Operation::MountRoot, "mount the root file system"),
        (Operation::MakeTarget, "create the mount point"),
        (Operation::OpenTarget, "open the mount point"),
        (
            Operation::PlainTarget,
            "open the mount point, which must be a directory of the image and not a symlink",
        ),
        (Operation::OpenSource, "open the source"),
        (Operation::NewFileSystem, "create the file system"),
        (Operation::Configure, "set a mount option"),
        (Operation::Change, "set mount attributes"),
        (Operation::Attach, "attach the mount"),
        (Operation::Write, "write the value"),
        (Operation::Name, "set the name"),
        (
            Operation::RootReadOnly,
            "make the root file system read-only",
        ),
        (Operation::ChangeRoot, "change the root"),
        (Operation::Output, "connect standard input and output"),
        (
            Operation::Null,
            "open /dev/null, which every container needs",
        ),
        (Operation::Session, "start a session"),
        (Operation::Limits, "set resource limits"),
        (
            Operation::BoundCapabilities,
            "set the capability bounding set",
        ),
        (Operation::Seccomp, "install the seccomp filter"),
        (Operation::User, "change the user"),
        (Operation::NoNewPrivileges, "set no_new_privs"),
        (Operation::Capabilities, "set capabilities"),
        (Operation::Ready, "report that it is ready"),
        (Operation::AwaitStart, "wait for the start request"),
        (Operation::Hide, "make the process non-dumpable"),
        (Operation::JoinContainer, "enter the container"),
        (Operation::Terminal, "create a terminal"),
    ];
    WORDS
        .iter()
        .find(|(known, _)| *known as u8 == act)
        .map_or("an unknown act", |(_, text)| text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_survives_the_pipe() {
        let fault = Fault {
            act: Operation::Attach,
            step: Some(3),
            errno: Errno(libc::EPERM),
        };
        let expected = Report::Fault {
            act: Operation::Attach as u8,
            step: Some(3),
            errno: libc::EPERM,
        };
        assert_eq!(read(&fault.bytes()), Some(expected));
        assert_eq!(read(&ready()), Some(Report::Ready));
        assert_eq!(read(&[0; LENGTH]), None);
        assert_eq!(read(&ready()[..4]), None);
    }

    #[test]
    fn every_action_has_a_description() {
        for act in 0..=Operation::Exec as u8 {
            let spoken = act == Operation::Exec as u8 || act == Operation::WorkingDirectory as u8;
            assert!(spoken || words(act) != "an unknown act", "act {act}");
        }
    }
}
