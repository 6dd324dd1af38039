//! Drives a drill from the terminal: prints its progress, and stops on Ctrl-C.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use skep_deploy::drill::driver::DrillHost;

use crate::output;

struct Terminal;

/// Returns the host for the drills of this process.
pub(crate) fn terminal() -> Arc<dyn DrillHost> {
    Arc::new(Terminal)
}

impl DrillHost for Terminal {
    fn notice(&self, text: &str) {
        output::notice(text);
    }

    fn error(&self, error: &anyhow::Error) {
        output::error(error);
    }

    fn interrupted(&self) -> BoxFuture<'_, ()> {
        Box::pin(async { drop(tokio::signal::ctrl_c().await) })
    }
}
