//! The response type of the streaming RPCs.

use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

/// Responses from a bounded channel, so that a slow client causes backpressure.
pub(super) type ResponseStream<T> = ReceiverStream<Result<T, Status>>;
