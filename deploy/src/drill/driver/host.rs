//! What a drill needs from the program that drives it.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::BoxFuture;
use skep_proto::wire;

/// How a target is probed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ProbeKind {
    /// An accepted connection is a success.
    Tcp,
    /// A status below 500 for a `GET` of this path is a success.
    Http(String),
}

/// A target to probe.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProbeEndpoint {
    /// Its address.
    pub address: SocketAddr,
    /// The probe type.
    pub how: ProbeKind,
    /// The HTTP `Host` header.
    pub host: String,
}

/// The rate and timeout of probes.
#[derive(Clone, Copy, Debug)]
pub struct ProbeTiming {
    /// Requests per second.
    pub rate: u32,
    /// A request without a response in this time is lost.
    pub within: Duration,
}

/// Receives the result of each probe request.
pub type OnProbed<'a> = dyn Fn(wire::Probed) -> BoxFuture<'a, ()> + Sync + 'a;

/// The program that drives a drill.
pub trait DrillHost: Send + Sync {
    /// Reports progress or a warning.
    fn notice(&self, text: &str);

    /// Reports why a step of a game day was not started.
    fn error(&self, error: &anyhow::Error);

    /// Waits for the user's next request to stop, such as Ctrl-C.
    fn interrupted(&self) -> BoxFuture<'_, ()>;

    /// Probes `endpoint` from this machine until the future is dropped, and awaits `report` for each finished request.
    fn probe<'a>(
        &self,
        endpoint: ProbeEndpoint,
        timing: ProbeTiming,
        report: &'a OnProbed<'a>,
    ) -> BoxFuture<'a, ()>;
}
