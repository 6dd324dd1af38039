//! Notices that a deploy is cancelled, so that it can give its turn up before it exits.

use tokio::signal::unix::{SignalKind, signal};

/// A signal has stopped the command.
#[derive(Debug)]
pub(super) struct Cancelled {
    /// 128 plus the number of the signal, by shell convention.
    pub(super) code: u8,
}

/// Runs `work` until SIGINT or SIGTERM arrives.
pub(super) async fn on_signal<T>(work: impl Future<Output = T>) -> Result<T, Cancelled> {
    tokio::select! {
        result = work => Ok(result),
        Some(()) = received(SignalKind::interrupt()) => Err(Cancelled { code: 130 }),
        Some(()) = received(SignalKind::terminate()) => Err(Cancelled { code: 143 }),
    }
}

async fn received(kind: SignalKind) -> Option<()> {
    signal(kind).ok()?.recv().await
}
