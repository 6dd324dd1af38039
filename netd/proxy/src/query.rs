//! Percent-encodes a raw `"`, `<` or `>` in the query of a request, before hyper reads it.
//!
//! curl sends these characters as they are, and nginx passes them on, but the URI type of hyper refuses them. A scanner that is
//! in doubt changes nothing, so hyper stays the only judge of framing.

mod http1;
mod http2;
mod huffman;
#[cfg(test)]
mod tests;

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

pub(crate) use http1::BodyLength;

/// What becomes of the start of the input.
struct Step {
    /// 0 if the scanner needs more input.
    consumed: usize,
    replacement: Option<Vec<u8>>,
}

enum Scanner {
    Http1(http1::Scanner),
    Http2(http2::Scanner),
}

impl Scanner {
    fn scan(&mut self, input: &[u8]) -> Step {
        match self {
            Self::Http1(scanner) => scanner.scan(input),
            Self::Http2(scanner) => scanner.scan(input),
        }
    }
}

fn is_refused(byte: u8) -> bool {
    matches!(byte, b'"' | b'<' | b'>')
}

/// Returns `input` with the refused characters encoded in the part `query`; `None` if that has none.
fn encode(input: &[u8], query: std::ops::Range<usize>) -> Option<Vec<u8>> {
    if !input[query.clone()].iter().copied().any(is_refused) {
        return None;
    }
    let mut encoded = input[..query.start].to_vec();
    for byte in &input[query.clone()] {
        if is_refused(*byte) {
            encoded.extend(percent_encoding::percent_encode_byte(*byte).as_bytes());
        } else {
            encoded.push(*byte);
        }
    }
    encoded.extend(&input[query.end..]);
    Some(encoded)
}

/// A client's connection, with its queries encoded.
pub(crate) struct Encoded<S> {
    stream: S,
    scanner: Scanner,
    /// Read, and not scanned yet.
    held: BytesMut,
    /// Scanned, and not returned yet.
    scanned: Bytes,
}

impl<S> Encoded<S> {
    /// For HTTP/1.1, the server has to set `body_length` for each request.
    pub fn new(stream: S, is_h2: bool, body_length: BodyLength) -> Self {
        let scanner = if is_h2 {
            Scanner::Http2(http2::Scanner::new())
        } else {
            Scanner::Http1(http1::Scanner::new(body_length))
        };
        Self {
            stream,
            scanner,
            held: BytesMut::new(),
            scanned: Bytes::new(),
        }
    }

    /// Moves the start of the held bytes to the scanned ones.
    fn take(&mut self, step: Step) {
        let original = self.held.split_to(step.consumed).freeze();
        self.scanned = step.replacement.map_or(original, Bytes::from);
        if self.held.is_empty() {
            // An idle connection keeps no buffer.
            self.held = BytesMut::new();
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Encoded<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        loop {
            if this.scanned.is_empty() && !this.held.is_empty() {
                let step = this.scanner.scan(&this.held);
                this.take(step);
            }
            if !this.scanned.is_empty() {
                let count = this.scanned.len().min(buffer.remaining());
                buffer.put_slice(&this.scanned[..count]);
                this.scanned.advance(count);
                return Poll::Ready(Ok(()));
            }

            let start = buffer.filled().len();
            ready!(Pin::new(&mut this.stream).poll_read(cx, buffer))?;
            let read = &buffer.filled()[start..];
            if read.is_empty() {
                return Poll::Ready(Ok(()));
            }

            let step = this.held.is_empty().then(|| this.scanner.scan(read));
            match step {
                // The usual case: the bytes stay in the caller's buffer.
                Some(Step {
                    consumed: consumed @ 1..,
                    replacement: None,
                }) => {
                    this.held.extend_from_slice(&read[consumed..]);
                    buffer.set_filled(start + consumed);
                    return Poll::Ready(Ok(()));
                }
                step => {
                    this.held.extend_from_slice(read);
                    buffer.set_filled(start);
                    if let Some(step) = step {
                        this.take(step);
                    }
                }
            }
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Encoded<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
