//! Streams the body of a request, and notices a client that stalls.

use std::error::Error;
use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::sync::Notify;
use tokio::time::Sleep;

use crate::sample::ResponseTimer;

/// How long a task has to refuse a body before it is sent anyway. Many servers never send `100 Continue`.
const CONTINUE_TIMEOUT: Duration = Duration::from_secs(1);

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
