//! Tests the notifications that the real daemon sends to systemd.

use std::os::unix::net::UnixDatagram;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// Longer than any machine takes; a test that is right never waits for it.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A daemon that does not outlive its test.
struct Daemon(Child);

impl Drop for Daemon {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

fn receive(socket: &UnixDatagram) -> String {
    let mut message = [0; 200];
    // With a timeout, the kernel does not restart the call when another test's child exits.
    let length = loop {
        match socket.recv(&mut message) {
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            received => break received.unwrap(),
        }
    };
    let text = String::from_utf8(message[..length].to_vec()).unwrap();
    text.lines().next().unwrap_or_default().to_owned()
}

#[test]
fn systemd_is_notified_from_start_to_stop() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let child = Command::new(env!("CARGO_BIN_EXE_skep"))
        .args(["daemon", "--config", "/dev/null", "--data-root"])
        .arg(directory.path().join("lasting"))
        .arg("--exec-root")
        .arg(directory.path().join("passing"))
        .env("NOTIFY_SOCKET", &path)
        .env("WATCHDOG_USEC", "200000")
        .env_remove("WATCHDOG_PID")
        .env_remove("SKEP_HOST")
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let mut daemon = Daemon(child);
    let pid = Pid::from_raw(i32::try_from(daemon.0.id()).unwrap());
    assert_eq!(receive(&socket), "READY=1");
    // This would end the daemon if it had no handlers yet.
    kill(pid, Signal::SIGHUP).unwrap();
    assert_eq!(receive(&socket), "WATCHDOG=1");
    assert_eq!(receive(&socket), "WATCHDOG=1");
    kill(pid, Signal::SIGTERM).unwrap();
    let last = std::iter::repeat_with(|| receive(&socket)).find(|message| message != "WATCHDOG=1");
    assert_eq!(last.unwrap(), "STOPPING=1");
    assert!(daemon.0.wait().unwrap().success());
}
