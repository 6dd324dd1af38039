//! Registry errors, worded so that the user knows what to do next.

use std::io;
use std::time::Duration;

use super::super::retry::{self, RetryHint};
use crate::reference::ReferenceError;

/// Connection error texts which mean that no name server responded. They differ between C libraries.
const NO_DNS_TEXTS: [&str; 2] = ["Temporary failure in name resolution", "Try again"];
/// Error texts which mean that an immediate retry would fail too.
const PERMANENT_TEXTS: [&str; 3] = ["dns error", "certificate", "UnknownIssuer"];

/// Why a registry is unreachable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UnreachableKind {
    /// A transient failure.
    Passing,
    /// No name server responded: one may later, or this machine has none.
    Nameless,
    /// A permanent failure: the name does not resolve, or the certificate is invalid.
    Lasting,
    /// The server expects TLS, but the request used plain http.
    Encrypted,
}

impl UnreachableKind {
    /// Classifies an error by the text of its causes. The text must not include the URL, which may contain any word.
    pub(super) fn of(words: &str) -> Self {
        let says = |all: &[&str]| all.iter().any(|one| words.contains(one));
        if says(&NO_DNS_TEXTS) {
            Self::Nameless
        } else if says(&PERMANENT_TEXTS) {
            Self::Lasting
        } else {
            Self::Passing
        }
    }
}

/// Why a registry request failed.
#[derive(Debug, thiserror::Error)]
pub enum RegistryError {
    /// The image name is invalid.
    #[error(transparent)]
    Name(#[from] ReferenceError),
    /// No response, or no valid HTTP response.
    #[error("registry {registry} cannot be reached: {reason}")]
    Unreachable {
        /// The registry host.
        registry: String,
        /// What was tried and how it failed.
        reason: String,
        /// Decides whether to retry.
        silence: UnreachableKind,
    },
    /// The registry is temporarily overloaded or failing.
    #[error("registry {registry} is busy: it returned {status}{said}")]
    Busy {
        /// The registry host.
        registry: String,
        /// The HTTP status code.
        status: u16,
        /// The registry's error message, formatted as a suffix.
        said: String,
        /// Its `Retry-After` delay, if any.
        after: Option<Duration>,
    },
    /// Credentials are missing or were rejected.
    #[error("registry {registry} refuses {what}{said}: {way_out}")]
    Refused {
        /// The registry host.
        registry: String,
        /// What was requested.
        what: String,
        /// The registry's error message, formatted as a suffix.
        said: String,
        /// What the user can do.
        way_out: String,
    },
    /// The object does not exist in the registry.
    #[error("registry {registry} has no {what}{there_is}")]
    Absent {
        /// The registry host.
        registry: String,
        /// What was requested.
        what: String,
        /// The available alternatives, after a semicolon.
        there_is: String,
    },
    /// The response is invalid or unexpected.
    #[error("registry {registry} gave a wrong answer for {what}: {reason}")]
    Wrong {
        /// The registry host.
        registry: String,
        /// What was requested.
        what: String,
        /// What is wrong with it.
        reason: String,
    },
    /// Certificates on this machine cannot be used.
    #[error("cannot use the certificates for registry {registry}: {reason}")]
    Certificates {
        /// The registry host.
        registry: String,
        /// Which file, and why.
        reason: String,
    },
    /// This node cannot prepare what it is to send.
    #[error("{0}")]
    Local(String),
}

impl RegistryError {
    /// Returns whether the error is transient, so that a later retry may succeed.
    pub fn passes(&self) -> bool {
        matches!(self, Self::Unreachable { .. } | Self::Busy { .. })
    }

    /// Returns whether different credentials may help.
    pub fn wants_login(&self) -> bool {
        matches!(self, Self::Refused { .. })
    }

    /// Puts a next step before that of a refusal, or after the response of a busy registry.
    pub(super) fn with_advice(mut self, advice: &str) -> Self {
        match &mut self {
            Self::Refused { way_out, .. } => *way_out = format!("{advice}; otherwise, {way_out}"),
            Self::Busy { said, .. } => *said = format!("{said}; {advice}"),
            _ => {}
        }
        self
    }

    /// Returns whether the registry may be permanently unreachable from this machine.
    pub(super) fn is_cut_off(&self) -> bool {
        matches!(self, Self::Unreachable { silence, .. } if *silence != UnreachableKind::Passing)
    }

    /// Returns the hint for automatic retries.
    pub(in super::super) fn again(&self) -> RetryHint {
        match self {
            Self::Unreachable { silence, .. } => match silence {
                UnreachableKind::Passing | UnreachableKind::Nameless => RetryHint::Soon,
                UnreachableKind::Lasting | UnreachableKind::Encrypted => RetryHint::Never,
            },
            Self::Busy { after, .. } => after.map_or(RetryHint::Soon, RetryHint::After),
            _ => RetryHint::Never,
        }
    }

    /// Converts to the error that [`super::super::Source`] expects: permanent errors get a permanent kind.
    pub(super) fn into_io(self) -> io::Error {
        let kind = match &self {
            Self::Unreachable { .. } | Self::Busy { .. } => io::ErrorKind::Other,
            Self::Refused { .. } => io::ErrorKind::PermissionDenied,
            _ => io::ErrorKind::InvalidInput,
        };
        retry::failed(kind, self.to_string(), self.again())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_server_that_does_not_answer_is_retried() {
        let lookup = "dns error: failed to lookup address information";
        for (words, silence, again) in [
            (
                format!("{lookup}: Temporary failure in name resolution"),
                UnreachableKind::Nameless,
                RetryHint::Soon,
            ),
            (
                format!("{lookup}: Name or service not known"),
                UnreachableKind::Lasting,
                RetryHint::Never,
            ),
            (
                "invalid peer certificate: UnknownIssuer".to_owned(),
                UnreachableKind::Lasting,
                RetryHint::Never,
            ),
            (
                "connection reset by peer".to_owned(),
                UnreachableKind::Passing,
                RetryHint::Soon,
            ),
        ] {
            assert_eq!(UnreachableKind::of(&words), silence, "{words}");
            let error = RegistryError::Unreachable {
                registry: "reg.lan".to_owned(),
                reason: words,
                silence,
            };
            assert_eq!(error.again(), again, "{error}");
        }
    }
}
