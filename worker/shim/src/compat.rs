//! Names of earlier releases, forwarded to what replaces them.

// Moved and renamed items, by the module that had them.

pub mod in_plan {
    pub use crate::plan::{MAX_PROPAGATED_BINDS as MOST_TIED, StatePaths as Notes};
}

pub mod in_protocol {
    pub use crate::protocol::{
        StateRecord as Note, decode_state as read_note, encode_state as note_bytes,
    };
}
