//! The permissions of a socket.

/// What the clients of a socket may do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// Everything.
    Full,
    /// Read what service discovery needs, and nothing that may hold a secret.
    Discovery,
}
