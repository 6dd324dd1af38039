//! What a stack operation needs from its caller.

use serde::Serialize;
use skep_client::Client;

use crate::rollout::{RolloutResult, SlotProgress};

/// The cluster and the caller of a stack operation.
#[derive(Clone, Copy)]
pub struct Session<'a> {
    /// The connection to the cluster.
    pub client: &'a Client,
    /// Receives the progress.
    pub observer: &'a dyn Observer,
}

impl Session<'_> {
    /// Reports a change without details.
    pub(super) fn announce(self, act: &'static str, kind: &str, name: &str) -> anyhow::Result<()> {
        self.observer.action(DeployAction { act, kind, name }, "")
    }
}

/// Receives the progress of a stack operation.
pub trait Observer: Sync {
    /// Reports a change; `details` is a suffix for text output.
    ///
    /// # Errors
    /// An error ends the operation.
    fn action(&self, action: DeployAction<'_>, details: &str) -> anyhow::Result<()>;

    /// Reports a warning, or an error that does not end the operation.
    fn notice(&self, text: &str);

    /// Reports a new status of a service that is waited for.
    fn service(&self, summary: ServiceSummary<'_>);

    /// Reports the progress of a service's tasks; `slots` is empty once the service has converged.
    fn tasks(&self, service: &str, slots: &[SlotProgress]);

    /// Reports the result of a service that did not converge.
    fn ended(&self, result: &RolloutResult);
}

/// A change that is requested of the cluster.
#[derive(Serialize, Clone, Copy)]
pub struct DeployAction<'a> {
    /// Such as `Creating`.
    pub act: &'static str,
    /// Such as `service`.
    pub kind: &'a str,
    /// The object's name.
    pub name: &'a str,
}

/// The current status of a service.
#[derive(Serialize, Clone, Copy)]
pub struct ServiceSummary<'a> {
    /// The service name.
    pub service: &'a str,
    /// The number of running tasks.
    pub running: u32,
    /// The desired number of tasks.
    pub desired: u32,
    /// A human-readable status, with anything that blocks progress.
    pub message: &'a str,
}
