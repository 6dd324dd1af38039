//! The paths inside every machine.

/// The daemon's `--exec-root`.
pub(crate) const EXEC: &str = "/run/skep";
/// The CLI's default daemon socket.
pub(crate) const SOCKET: &str = "/run/skep/skep.sock";
/// The node's store.
pub(crate) const STORE: &str = "/run/lab/store";
/// The daemon's `--data-root`, which survives a kill.
pub(crate) const DATA_ROOT: &str = "/run/lab/store/data";
/// The daemon's log file.
pub(crate) const LOG: &str = "/run/lab/store/daemon.log";
/// The lab's own program, used to start the children of PID 1.
pub(crate) const PROGRAM: &str = "/run/lab/lab";
/// The directory that holds the daemon's binary, under its original name and as `skep`.
pub(crate) const BIN: &str = "/run/lab/bin";
