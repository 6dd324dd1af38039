//! Terminates a call in progress when its token is revoked or expires.

use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use futures_util::StreamExt;
use http_body_util::{BodyStream, StreamBody};
use skep_proto::ids::TokenId;
use skep_proto::time::WallTime;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Bytes;
use tonic::codegen::http::{HeaderMap, Response};

use super::authenticate::{AuthError, expired};
use crate::raft_store::RaftStore;

/// Interval at which the wall clock is read again, because it may be adjusted.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(60);

type Invalidated = Pin<Box<dyn Future<Output = Status> + Send>>;

/// Wraps a response so that it ends with an error when the token becomes invalid.
pub(crate) fn guard_response(
    store: RaftStore,
    token: TokenId,
    response: Response<Body>,
) -> Response<Body> {
    let gone: Invalidated = Box::pin(until_invalid(store, token));
    response.map(|body| {
        let begun = Some((BodyStream::new(body), gone));
        let frames = futures_util::stream::unfold(begun, |state| async move {
            let (mut frames, mut gone) = state?;
            tokio::select! {
                biased;
                frame = frames.next() => frame.map(|frame| (frame, Some((frames, gone)))),
                status = &mut gone => {
                    let mut trailers = HeaderMap::new();
                    let frame = status.add_header(&mut trailers);
                    let frame = frame.map(|()| Frame::trailers(trailers));
                    Some((frame, None))
                }
            }
        });
        Body::new(StreamBody::new(frames))
    })
}

/// Wraps a request body so that it fails when the token becomes invalid: a call started earlier can send nothing
/// afterwards.
pub(crate) fn guard_request(store: RaftStore, token: TokenId, request: Body) -> Body {
    let gone: Invalidated = Box::pin(until_invalid(store, token));
    let begun = Some((BodyStream::new(request), gone));
    let frames = futures_util::stream::unfold(begun, |state| async move {
        let (mut frames, mut gone) = state?;
        tokio::select! {
            biased;
            status = &mut gone => Some((Err(status), None)),
            frame = frames.next() => frame.map(|frame| (frame, Some((frames, gone)))),
        }
    });
    Body::new(StreamBody::new(frames))
}

type Frame = http_body::Frame<Bytes>;

/// Waits until the token is revoked or expires.
pub async fn until_invalid(store: RaftStore, id: TokenId) -> Status {
    let mut changes = store.watch();
    loop {
        let stored = changes.borrow_and_update().state.token(id).cloned();
        let Some(stored) = stored else {
            return refused(&AuthError::Revoked(id.to_string()));
        };
        let now = WallTime::now();
        if stored.token.expired(now) {
            return refused(&expired(&stored, now));
        }
        let left = stored.token.expires.map_or(CLOCK_CHECK_INTERVAL, |at| {
            Duration::from_millis(at.unix_millis().saturating_sub(now.unix_millis()))
                .min(CLOCK_CHECK_INTERVAL)
        });
        tokio::select! {
            changed = changes.changed() => if changed.is_err() {
                return Status::unavailable("this manager is shutting down; ask again");
            },
            () = tokio::time::sleep(left) => {}
        }
    }
}

/// Returns the status for a caller without a valid token.
pub fn refused(unknown: &AuthError) -> Status {
    Status::unauthenticated(unknown.to_string())
}
