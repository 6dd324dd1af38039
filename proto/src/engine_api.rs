//! What the Engine API shares with the services behind it.

mod certificate;

pub use certificate::ClientCertificate;

/// The metadata key that marks a call of the Engine API. Where skep's rules differ from Docker's, such a call gets
/// Docker's. It grants no access, and a node of an earlier release ignores it.
pub const HEADER: &str = "skep-engine-api";

/// Begins the labels of a bridge whose values are addresses that no container gets.
pub const AUX_ADDRESS_LABELS: &str = "skep.aux-address.";

/// The label of a bridge that is `false` if its containers must not reach each other.
pub const ICC_LABEL: &str = "skep.driver-option.com.docker.network.bridge.enable_icc";

/// Whether a request has [`HEADER`].
pub fn is_caller<T>(request: &tonic::Request<T>) -> bool {
    request.metadata().contains_key(HEADER)
}
