//! The body that a client gets: compressed if its route says so, and counted for the access log.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};

use crate::access_log::Pending;
use crate::body::ResponseBody;
use crate::compress::Encoder;

/// After so many frames without output, other connections get their turn.
const MAX_SILENT_FRAMES: usize = 16;

type Polled = Poll<Option<io::Result<Frame<Bytes>>>>;

pub(crate) struct Outgoing {
    body: ResponseBody,
    encoder: Option<Box<Encoder>>,
    /// The task's body has ended, and must not be polled again.
    has_ended: bool,
    /// They wait for the last compressed bytes.
    trailers: Option<Box<Frame<Bytes>>>,
    /// Whether the task's connection had a chance to read more since its last frame.
    has_yielded: bool,
    log: Option<Box<Pending>>,
}

impl Outgoing {
    pub fn new(
        body: ResponseBody,
        encoder: Option<Box<Encoder>>,
        log: Option<Box<Pending>>,
    ) -> Self {
        Self {
            body,
            encoder,
            has_ended: false,
            trailers: None,
            has_yielded: false,
            log,
        }
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Polled {
        if self.has_ended {
            return Poll::Ready(self.trailers.take().map(|trailers| Ok(*trailers)));
        }
        let Some(encoder) = &mut self.encoder else {
            return Pin::new(&mut self.body)
                .poll_frame(cx)
                .map_err(io::Error::other);
        };

        for _ in 0..MAX_SILENT_FRAMES {
            let output = match Pin::new(&mut self.body).poll_frame(cx) {
                Poll::Pending if !encoder.is_holding => return Poll::Pending,
                // A flush costs bytes, so first see whether the task has sent more already.
                Poll::Pending if !std::mem::replace(&mut self.has_yielded, true) => break,
                // The task pauses, and the client must not wait for what it has sent.
                Poll::Pending => encoder.flush()?,
                Poll::Ready(Some(Err(error))) => {
                    return Poll::Ready(Some(Err(io::Error::other(error))));
                }
                Poll::Ready(Some(Ok(frame))) => match frame.into_data() {
                    Ok(data) => {
                        self.has_yielded = false;
                        encoder.write(&data)?
                    }
                    Err(trailers) => return self.finish(Some(trailers)),
                },
                Poll::Ready(None) => return self.finish(None),
            };
            if !output.is_empty() {
                return Poll::Ready(Some(Ok(Frame::data(output))));
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    fn finish(&mut self, trailers: Option<Frame<Bytes>>) -> Polled {
        (self.has_ended, self.trailers) = (true, trailers.map(Box::new));
        Poll::Ready(
            self.encoder
                .take()
                .map(|encoder| encoder.finish().map(Frame::data)),
        )
    }
}

impl Body for Outgoing {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled {
        let this = self.get_mut();
        let polled = this.poll_next(cx);
        match (&mut this.log, &polled) {
            (Some(log), Poll::Ready(Some(Ok(frame)))) => {
                log.count(frame.data_ref().map_or(0, Bytes::len))
            }
            (Some(log), Poll::Ready(Some(Err(_)))) => log.note_cause("the response broke off"),
            _ => {}
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        if self.has_ended {
            return self.trailers.is_none();
        }
        self.encoder.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        if self.has_ended || self.encoder.is_some() {
            return SizeHint::default();
        }
        self.body.size_hint()
    }
}
