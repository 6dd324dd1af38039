//! What a drill needs from the program that drives it.

use futures_util::future::BoxFuture;

/// The program that drives a drill.
pub trait DrillHost: Send + Sync {
    /// Reports progress or a warning.
    fn notice(&self, text: &str);

    /// Reports why a step of a game day was not started.
    fn error(&self, error: &anyhow::Error);

    /// Waits for the user's next request to stop, such as Ctrl-C.
    fn interrupted(&self) -> BoxFuture<'_, ()>;
}
