//! The calls to the DNS provider, to name servers and to the hook of a floating address.

pub(crate) mod challenges;
mod lookup;
pub(crate) mod provider;
mod records;

/// Why a call has failed. It holds no credential.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct DnsError(String);

impl DnsError {
    /// The last cause says the most, such as "connection refused".
    fn of(operation: impl std::fmt::Display, error: &dyn std::error::Error) -> Self {
        let causes = std::iter::successors(Some(error), |cause| (*cause).source());
        let cause = causes.last().unwrap_or(error);
        Self(format!("cannot {operation}: {cause}"))
    }
}

impl From<DnsError> for tonic::Status {
    fn from(error: DnsError) -> Self {
        Self::failed_precondition(error.0)
    }
}
