//! Names of earlier releases, forwarded to what replaces them.

pub mod in_address {
    pub use crate::address::{listen_address_for as heard, preferred as outward};
}

pub mod in_probe {
    pub use crate::probe::{
        MAX_RATE as FASTEST, ProbeEndpoint as Place, ProbeKind as How, ProbeTiming as Pace,
    };
}
