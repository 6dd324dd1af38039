//! `Debug` implementations that redact the secrets in messages.

use std::fmt;

use super::{successor, v1};

impl fmt::Debug for v1::Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Authority { key: (not shown) }")
    }
}

impl fmt::Debug for v1::BuildOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BuildOptions")
            .field("tags", &self.tags)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for v1::JoinSecrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JoinSecrets { (not shown) }")
    }
}

impl fmt::Debug for v1::JoinRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinRequest")
            .field("hostname", &self.hostname)
            .field("secret", &"(not shown)")
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for successor::JoinRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinRequest")
            .field("hostname", &self.hostname)
            .field("secret", &"(not shown)")
            .finish_non_exhaustive()
    }
}
