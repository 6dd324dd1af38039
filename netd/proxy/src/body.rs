//! Streams the body of a response, and counts the requests of a connection.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::task::{Context, Poll};

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response, StatusCode};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::sync::OwnedSemaphorePermit;

use crate::backend::{Connection, Lease};
use crate::request_body::ClientError;

/// Why the proxy has responded itself, if the body does not say it. It is an extension of the response.
#[derive(Clone)]
pub(crate) struct Cause(pub String);

/// The task that has accepted an upgrade. It is an extension of the response, which has no body that would name it.
#[derive(Clone)]
pub(crate) struct UpgradedBy(pub String);

/// Whether a client's connection is in use.
#[derive(Default)]
pub(crate) struct Activity {
    waiting: AtomicUsize,
    is_quiet: AtomicBool,
}

impl Activity {
    /// Whether only the client was waited for since the last call.
    pub fn has_stalled(&self) -> bool {
        self.waiting.load(Relaxed) == 0 && self.is_quiet.swap(true, Relaxed)
    }

    /// Marks a wait that is not the client's fault.
    pub fn wait(self: &Arc<Self>) -> Waiting {
        self.waiting.fetch_add(1, Relaxed);
        Waiting(self.clone())
    }
}

pub(crate) struct Waiting(Arc<Activity>);

impl Drop for Waiting {
    fn drop(&mut self) {
        self.0.is_quiet.store(false, Relaxed);
        self.0.waiting.fetch_sub(1, Relaxed);
    }
}

pub(crate) enum ResponseBody {
    Own(Option<Bytes>),
    Relayed(Relayed),
}

/// The body from a task. The request counts as in flight until this is dropped.
pub(crate) struct Relayed {
    pub inner: Incoming,
    pub connection: Option<Connection>,
    pub lease: Lease,
    /// Whether the request counts as the task's error already.
    pub is_error: bool,
    pub activity: Arc<Activity>,
    pub waiting: Option<Waiting>,
    /// `None` for the response of an authentication service.
    pub permit: Option<OwnedSemaphorePermit>,
}

impl Drop for Relayed {
    fn drop(&mut self) {
        // One whose response was abandoned never becomes ready, and is not reused.
        if let Some(connection) = self.connection.take() {
            self.lease.backend.keep(connection);
        }
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        match self.get_mut() {
            Self::Own(bytes) => Poll::Ready(bytes.take().map(|it| Ok(Frame::data(it)))),
            Self::Relayed(body) => {
                let polled = Pin::new(&mut body.inner).poll_frame(cx);
                body.activity.is_quiet.store(false, Relaxed);
                body.waiting = polled.is_pending().then(|| body.activity.wait());
                if let Poll::Ready(Some(Err(error))) = &polled
                    && ClientError::behind(error).is_none()
                    && !std::mem::replace(&mut body.is_error, true)
                {
                    body.lease.backend.sample.record_break();
                }
                polled
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Own(bytes) => bytes.is_none(),
            Self::Relayed(body) => body.inner.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Own(bytes) => {
                SizeHint::with_exact(bytes.as_ref().map_or(0, |it| it.len() as u64))
            }
            Self::Relayed(body) => body.inner.size_hint(),
        }
    }
}

/// A response of the proxy itself.
pub(crate) fn respond(status: StatusCode, text: impl Into<Bytes>) -> Response<ResponseBody> {
    let mut response = Response::new(ResponseBody::Own(Some(text.into())));
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    response
}
