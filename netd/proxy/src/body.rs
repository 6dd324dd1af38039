//! Streams bodies in both directions, and notices clients that stall.

use std::error::Error;
use std::fmt;
use std::pin::Pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response, StatusCode};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::sync::{Notify, OwnedSemaphorePermit};
use tokio::time::Sleep;

use crate::backend::{Connection, Lease};
use crate::sample::ResponseTimer;

/// How long a task has to refuse a body before it is sent anyway. Many servers never send `100 Continue`.
const CONTINUE_TIMEOUT: Duration = Duration::from_secs(1);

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

/// The client did not send its whole body, and gets this status.
#[derive(Debug)]
pub(crate) struct ClientError(pub StatusCode);

impl fmt::Display for ClientError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the body of the request is incomplete")
    }
}

impl Error for ClientError {}

impl ClientError {
    /// Finds it as the cause of a failed exchange with a task.
    pub fn behind(error: &hyper::Error) -> Option<&Self> {
        error.source()?.downcast_ref()
    }
}

#[derive(Default)]
pub(crate) struct RequestBody {
    inner: Option<Incoming>,
    timeout: Option<Duration>,
    silence: Option<Pin<Box<Sleep>>>,
    /// Until it ends the body is not read, because reading it tells the client to continue.
    gate: Option<Pin<Box<dyn Future<Output = ()> + Send + Sync>>>,
    /// It does not run while the body is awaited.
    pub response_timer: Weak<ResponseTimer>,
}

impl RequestBody {
    pub fn new(inner: Incoming, timeout: Option<Duration>) -> Self {
        Self {
            inner: Some(inner),
            timeout,
            silence: None,
            gate: None,
            response_timer: Weak::new(),
        }
    }

    /// Holds the body of a request back until its task has responded with `100 Continue`.
    pub fn await_continue(request: &mut http::Request<Self>) {
        let signal = Arc::new(Notify::new());
        let continued = signal.clone();
        request.body_mut().gate = Some(Box::pin(async move {
            let _ = tokio::time::timeout(CONTINUE_TIMEOUT, continued.notified()).await;
        }));
        hyper::ext::on_informational(request, move |response| {
            if response.status() == StatusCode::CONTINUE {
                signal.notify_one();
            }
        });
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = ClientError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ClientError>>> {
        if let Some(gate) = &mut self.gate {
            ready!(gate.as_mut().poll(cx));
            self.gate = None;
        }
        let Some(inner) = &mut self.inner else {
            return Poll::Ready(None);
        };
        let polled = Pin::new(inner).poll_frame(cx);
        match self.response_timer.upgrade() {
            Some(timer) if polled.is_pending() => timer.stop(),
            Some(timer) => timer.restart(),
            None => {}
        }
        if let Some(timeout) = self.timeout.filter(|_| polled.is_pending()) {
            let silence = self
                .silence
                .get_or_insert_with(|| Box::pin(tokio::time::sleep(timeout)));
            ready!(silence.as_mut().poll(cx));
            return Poll::Ready(Some(Err(ClientError(StatusCode::REQUEST_TIMEOUT))));
        }
        self.silence = None;
        polled.map_err(|_| ClientError(StatusCode::BAD_REQUEST))
    }

    fn is_end_stream(&self) -> bool {
        self.inner.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.inner
            .as_ref()
            .map_or(SizeHint::with_exact(0), Body::size_hint)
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
