//! Drives a drill from the terminal: prints its progress, stops on Ctrl-C, and probes as the nodes do.

use std::pin::pin;
use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use skep_deploy::drill::driver::{DrillHost, OnProbed, ProbeEndpoint, ProbeKind, ProbeTiming};
use skep_machine::probe;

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

    fn probe<'a>(
        &self,
        endpoint: ProbeEndpoint,
        ProbeTiming { rate, within }: ProbeTiming,
        report: &'a OnProbed<'a>,
    ) -> BoxFuture<'a, ()> {
        let endpoint = probe::ProbeEndpoint {
            address: endpoint.address,
            how: match endpoint.how {
                ProbeKind::Tcp => probe::ProbeKind::Tcp,
                ProbeKind::Http(path) => probe::ProbeKind::Http(path),
            },
            host: endpoint.host,
        };
        Box::pin(async move {
            let mut results =
                pin!(endpoint.ask_again_and_again(probe::ProbeTiming { rate, within }));
            while let Some(result) = results.next().await {
                report(result).await;
            }
        })
    }
}
