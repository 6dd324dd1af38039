//! These use abstract sockets. A path must be in the environment, so `cli/tests/delivered/notify.rs` tests that with a
//! real daemon.

use std::sync::mpsc;

use super::*;

/// Longer than any machine takes; a test that is right never waits for it.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A service manager's socket, and its value for `NOTIFY_SOCKET`.
fn manager() -> (UnixDatagram, OsString) {
    let name = format!("skep-notify-{:032x}", rand::random::<u128>());
    let address = SocketAddr::from_abstract_name(&name).unwrap();
    let socket = UnixDatagram::bind_addr(&address).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    (socket, format!("@{name}").into())
}

fn receive(socket: &UnixDatagram) -> String {
    let mut message = [0; 200];
    let length = socket.recv(&mut message).unwrap();
    String::from_utf8(message[..length].to_vec()).unwrap()
}

#[test]
fn the_service_manager_is_notified_of_ready_and_stopping() {
    let (socket, name) = manager();
    let notifier = Notifier::new(Some(name), None);
    notifier.ready();
    assert!(receive(&socket).starts_with("READY=1\n"));
    notifier.stopping();
    assert!(receive(&socket).starts_with("STOPPING=1\n"));
}

#[test]
fn a_missing_notify_socket_is_not_an_error() {
    let watchdog = Some(Duration::from_millis(1));
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let (_, closed) = manager();
    for socket in [None, Some("".into()), Some(closed)] {
        Notifier::new(socket, watchdog).ready();
    }
    // Returns, since there is no service manager to notify.
    runtime.block_on(Notifier::new(None, watchdog).keep_alive());
    let (_socket, name) = manager();
    for disabled in [None, Some(Duration::ZERO)] {
        runtime.block_on(Notifier::new(Some(name.clone()), disabled).keep_alive());
    }
}

#[test]
fn watchdog_pings_stop_when_the_runtime_is_stuck() {
    let (socket, name) = manager();
    let watchdog = Duration::from_millis(20);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .unwrap();
    let notifier = Notifier::new(Some(name), Some(watchdog));
    runtime.spawn(notifier.keep_alive());
    assert_eq!(receive(&socket), "WATCHDOG=1");
    assert_eq!(receive(&socket), "WATCHDOG=1");

    let (stuck, is_stuck) = mpsc::channel();
    let (free, is_free) = mpsc::channel::<()>();
    runtime.spawn(async move {
        stuck.send(()).unwrap();
        is_free.recv().unwrap();
    });
    is_stuck.recv_timeout(TIMEOUT).unwrap();
    socket.set_nonblocking(true).unwrap();
    while socket.recv(&mut [0; 200]).is_ok() {}
    socket.set_nonblocking(false).unwrap();
    socket.set_read_timeout(Some(watchdog * 5)).unwrap();
    let silence = socket.recv(&mut [0; 200]).unwrap_err();
    assert_eq!(silence.kind(), io::ErrorKind::WouldBlock);

    free.send(()).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    assert_eq!(receive(&socket), "WATCHDOG=1");
}
