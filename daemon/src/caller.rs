//! Identifies the caller on the daemon's socket from the kernel's peer credentials, not from the client's claims.
//!
//! The lookup reads files, so it runs once per connection, and only for calls that record the caller. A hanging
//! directory service then blocks no other call.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use nix::unistd::{Uid, User};
use skep_manager::actor;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::UnixStream;
use tokio::net::unix::UCred;
use tonic::codegen::http::{HeaderValue, Request};
use tonic::transport::server::Connected;

/// The `loginuid` of a process without a login session.
const UNSET_LOGINUID: u32 = u32::MAX;

/// A connection to the socket, with its caller.
pub struct ClientConnection {
    stream: UnixStream,
    caller: Caller,
}

/// The caller of a connection; stored in the extensions of every request.
#[derive(Clone, Debug)]
pub struct Caller {
    peer: Option<UCred>,
    host: Arc<str>,
    /// The cached caller name, as a header value.
    name: Arc<OnceLock<Option<HeaderValue>>>,
}

impl ClientConnection {
    /// Wraps `stream` with its peer credentials; `host` is this machine's name.
    pub fn new(stream: UnixStream, host: &Arc<str>) -> Self {
        let caller = Caller::of(&stream, host);
        Self { stream, caller }
    }
}

impl Connected for ClientConnection {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        self.caller.clone()
    }
}

impl Caller {
    /// Returns the peer of `stream`; `host` is this machine's name.
    pub fn of(stream: &UnixStream, host: &Arc<str>) -> Self {
        Self {
            peer: stream.peer_cred().ok(),
            host: host.clone(),
            name: Arc::default(),
        }
    }

    /// Returns a caller whose name is known, such as the holder of a certificate.
    pub fn named(name: &str) -> Self {
        Self {
            peer: None,
            host: Arc::default(),
            name: Arc::new(HeaderValue::from_str(name).ok().into()),
        }
    }

    /// Looks the name up on a blocking thread: the runtime has few workers, and this node's manager session needs them.
    async fn name(self) -> Option<HeaderValue> {
        if let Some(known) = self.name.get() {
            return known.clone();
        }
        let looked_up = skep_runtime::blocking::spawn(move || self.look_up());
        looked_up.await.ok().flatten()
    }

    /// Returns the name for the audit log.
    pub async fn text(self) -> String {
        let name = self.name().await;
        name.map_or_else(
            || "unknown".to_owned(),
            |name| String::from_utf8_lossy(name.as_bytes()).into_owned(),
        )
    }

    fn look_up(&self) -> Option<HeaderValue> {
        let looked_up = self.name.get_or_init(|| {
            let peer = self.peer?;
            // Only root is believed, who could also edit the log.
            let through_sudo = || sudo_caller(peer.pid().filter(|_| peer.uid() == 0)?);
            let login = peer.pid().and_then(login_of).or_else(through_sudo);
            let text = described(&user(peer.uid()), login.map(user).as_deref(), &self.host);
            HeaderValue::from_str(&text).ok()
        });
        looked_up.clone()
    }
}

/// Sets the caller in the request's metadata, replacing any value from the client.
pub async fn name<B>(request: &mut Request<B>) {
    request.headers_mut().remove(actor::HEADER);
    let Some(caller) = request.extensions().get::<Caller>().cloned() else {
        return;
    };
    if let Some(value) = caller.name().await {
        request.headers_mut().insert(actor::HEADER, value);
    }
}

/// Returns `user@host`, or `login@host as user` if the login user differs, as with sudo.
fn described(user: &str, login: Option<&str>, host: &str) -> String {
    match login {
        Some(login) if login != user => format!("{login}@{host} as {user}"),
        _ => format!("{user}@{host}"),
    }
}

/// Returns the login UID of process `pid`.
fn login_of(pid: i32) -> Option<u32> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/loginuid")).ok()?;
    text.trim()
        .parse()
        .ok()
        .filter(|uid| *uid != UNSET_LOGINUID)
}

/// Returns who has started process `pid` with sudo. An SSH server without PAM sets no login UID.
fn sudo_caller(pid: i32) -> Option<u32> {
    let variables = std::fs::read(format!("/proc/{pid}/environ")).ok()?;
    let uid = variables
        .split(|byte| *byte == 0)
        .find_map(|entry| entry.strip_prefix(b"SUDO_UID="))?;
    std::str::from_utf8(uid).ok()?.parse().ok()
}

fn user(uid: u32) -> String {
    match User::from_uid(Uid::from_raw(uid)) {
        Ok(Some(user)) => user.name,
        _ => uid.to_string(),
    }
}

impl AsyncRead for ClientConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for ClientConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_caller_who_switched_user_is_recorded_as_both() {
        assert_eq!(described("anna", None, "n1"), "anna@n1");
        assert_eq!(described("anna", Some("anna"), "n1"), "anna@n1");
        assert_eq!(described("root", Some("anna"), "n1"), "anna@n1 as root");
    }

    #[tokio::test]
    async fn a_client_supplied_identity_is_discarded() {
        let mut request = Request::new(());
        let claim = HeaderValue::from_static("mallory@n1");
        request.headers_mut().insert(actor::HEADER, claim);
        name(&mut request).await;
        assert!(!request.headers().contains_key(actor::HEADER));
    }

    #[tokio::test]
    async fn a_hanging_user_directory_blocks_only_its_own_lookup() {
        let known: Arc<OnceLock<Option<HeaderValue>>> = Arc::default();
        let (answer, answered) = std::sync::mpsc::channel();
        let (begin, begun) = tokio::sync::oneshot::channel();
        let asked = known.clone();
        let asking = std::thread::spawn(move || {
            asked.get_or_init(|| {
                begin.send(()).unwrap();
                answered.recv_timeout(Duration::from_secs(10)).ok()
            });
        });
        begun.await.unwrap();
        let mut request = Request::new(());
        request.extensions_mut().insert(Caller {
            peer: None,
            host: "n1".into(),
            name: known,
        });
        let soon = tokio::time::timeout(Duration::from_millis(10), name(&mut request)).await;
        answer.send(HeaderValue::from_static("anna@n1")).unwrap();
        asking.join().unwrap();
        assert!(soon.is_err(), "the runtime waited too");
        name(&mut request).await;
        assert_eq!(request.headers()[actor::HEADER], "anna@n1");
    }

    #[test]
    fn callers_are_identified_by_user_name_or_uid() {
        assert_eq!(user(0), "root");
        assert_eq!(user(4_000_000_000), "4000000000");
    }
}
