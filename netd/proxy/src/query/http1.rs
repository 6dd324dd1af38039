//! Finds the queries in the requests of an HTTP/1.1 connection.
//!
//! It reads no header. It stops after each head, and learns from hyper how long the body is.

use std::sync::Arc;

use http::header::UPGRADE;
use http::{Method, Request};
use hyper::body::{Body, Incoming};
use parking_lot::Mutex;

use super::{Step, encode};

/// The length of the body of the request that hyper has just parsed. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct BodyLength(Arc<Mutex<Option<u64>>>);

impl BodyLength {
    /// Call it before hyper reads again.
    pub fn set(&self, request: &Request<Incoming>) {
        let may_switch =
            request.method() == Method::CONNECT || request.headers().contains_key(UPGRADE);
        *self.0.lock() = request.body().size_hint().exact().filter(|_| !may_switch);
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Position {
    /// Empty lines may come before a request.
    BeforeRequest,
    BeforeQuery,
    Query,
    InLine,
    LineStart,
    AfterHead,
    /// So many bytes of a body are left.
    Body(u64),
    /// After chunks or an upgrade, the start of the next request is not known.
    Unknown,
}

pub(super) struct Scanner {
    position: Position,
    body_length: BodyLength,
}

impl Scanner {
    pub fn new(body_length: BodyLength) -> Self {
        Self {
            position: Position::BeforeRequest,
            body_length,
        }
    }

    pub fn scan(&mut self, input: &[u8]) -> Step {
        if self.position == Position::AfterHead {
            let length = self.body_length.0.lock().take();
            self.position = length.map_or(Position::Unknown, Position::Body);
        }
        if self.position == Position::Body(0) {
            self.position = Position::BeforeRequest;
        }

        let consumed = match self.position {
            Position::Unknown => input.len(),
            Position::Body(left) => {
                let count = input.len().min(left.try_into().unwrap_or(usize::MAX));
                self.position = Position::Body(left - count as u64);
                count
            }
            _ => return self.scan_head(input),
        };
        Step {
            consumed,
            replacement: None,
        }
    }

    fn scan_head(&mut self, input: &[u8]) -> Step {
        let (mut consumed, mut query) = (0, 0..0);
        for byte in input {
            consumed += 1;
            self.position = match (self.position, byte) {
                (Position::BeforeRequest, b'\r' | b'\n') => Position::BeforeRequest,
                (Position::LineStart, b'\r') => Position::LineStart,
                (Position::LineStart, b'\n') => Position::AfterHead,
                (_, b'\n') => Position::LineStart,
                (Position::BeforeQuery, b'?') => {
                    query = consumed..consumed;
                    Position::Query
                }
                (Position::BeforeRequest | Position::BeforeQuery, _) => Position::BeforeQuery,
                (Position::Query, b' ') => Position::InLine,
                (Position::Query, _) => {
                    query.end = consumed;
                    Position::Query
                }
                _ => Position::InLine,
            };
            if self.position == Position::AfterHead {
                break;
            }
        }
        Step {
            consumed,
            replacement: encode(&input[..consumed], query),
        }
    }
}
