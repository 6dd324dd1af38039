//! Warnings in the metadata of a gRPC response, for programs that use the released messages.

use tonic::Response;

/// Returns the warnings of a response.
pub fn of<T>(response: &Response<T>) -> Vec<String> {
    skep_proto::wire::warnings_in(response.metadata())
}
