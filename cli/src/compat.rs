//! Names of earlier releases, forwarded to what replaces them.

pub mod in_root {
    pub use crate::endpoint as reach;
    pub use skep_daemon as daemon;
}

pub mod in_check {
    pub use crate::check::USERNS_PROBE_ARG as ALONE;
}

pub mod in_demo {
    pub use crate::demo::client as ask;
}
