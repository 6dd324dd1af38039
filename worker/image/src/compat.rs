//! Names of earlier releases, forwarded to what replaces them.

// Moved and renamed items, by the module that had them.

pub mod in_root {
    pub use crate::{ContentRef as Wanted, StoredImage as Held};
}

pub mod in_unpack {
    pub use crate::unpack::UNPACK_SUBCOMMAND as HIDDEN_WORD;
}
