//! Request bodies that are streamed to the daemon.

use std::time::Duration;

use http_body_util::BodyExt;
use hyper::body::Incoming;
use tokio::runtime::Handle;

/// How long to read what a refused client still sends.
pub const DISCARD_TIMEOUT: Duration = Duration::from_secs(5);

/// The body of a request. If the request is refused, the rest is read and discarded for a while: a client whose write
/// fails reports that, and not the response.
pub struct Upload(pub Option<Incoming>);

impl Drop for Upload {
    fn drop(&mut self) {
        if let Some((mut body, runtime)) = self.0.take().zip(Handle::try_current().ok()) {
            let discard = async move { while let Some(Ok(_)) = body.frame().await {} };
            runtime.spawn(async { tokio::time::timeout(DISCARD_TIMEOUT, discard).await });
        }
    }
}
