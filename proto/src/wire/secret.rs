//! `Debug` implementations that redact the secrets in messages.

use std::fmt;

use crate::wire;

impl fmt::Debug for wire::Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Authority { key: (not shown) }")
    }
}

impl fmt::Debug for wire::BuildOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BuildOptions")
            .field("tags", &self.tags)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for wire::JoinSecrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JoinSecrets { (not shown) }")
    }
}

impl fmt::Debug for wire::JoinRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinRequest")
            .field("hostname", &self.hostname)
            .field("secret", &"(not shown)")
            .finish_non_exhaustive()
    }
}
