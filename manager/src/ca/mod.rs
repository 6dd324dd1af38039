//! The cluster's certificate authority: creates the root, decides who joins in which role, and signs certificates.
//!
//! It is stateless: the root and secrets are in `State`, supplied by the caller. Names in a signing request are
//! ignored; a certificate contains what the cluster decided. It never initiates a call.

#[cfg(test)]
mod channel_tests;
mod issue;
mod join;
mod join_limit;
mod rpc;
mod self_renewal;
mod sign;
#[cfg(test)]
mod tests;

pub(crate) use join::authorize_rejoin;
pub use join::{JoinRefused, grant, new_secrets, token};
pub use join_limit::JoinLimiter;
pub(crate) use join_limit::MAX_JOIN_REQUEST_BYTES;
pub use rpc::CaService;
pub use self_renewal::SelfRenewalError;
pub(crate) use self_renewal::renew_own_certificate;
pub(crate) use sign::make_next_root;
pub(crate) use sign::sign_api_server;
pub use sign::{CaError, make_root, sign};
pub use skep_proto::channel::{BACKDATED, renewal};
