//! Names of earlier releases, forwarded to what replaces them.

// Moved and renamed items, by the module that had them.

pub mod in_address {
    pub use crate::address::{listen_address_for as heard, preferred as outward};
}
