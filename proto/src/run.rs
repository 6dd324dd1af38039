//! What the client, the managers and the node of a `service run` agree on.

use std::collections::BTreeMap;
use std::time::Duration;

/// The label of a run's job that holds the ID of its service.
pub const SERVICE_LABEL: &str = "skep.run-of";
/// The label of a container that starts when its client has attached, and ends with that client.
const CLIENT_LABEL: &str = "skep.run-client";

/// How often an attached client shows that it is there. SSH does not notice a client that has lost its network.
pub const HEARTBEAT: Duration = Duration::from_secs(5);
/// For how long a container outlives a client that has fallen silent, or waits for one that has not come.
pub const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);

/// How many messages a client may send that the node has not acknowledged. A program that reads no input then does not
/// block the heartbeats.
pub const INPUT_WINDOW: usize = 64;

/// The client that a container belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RunClient {
    /// It reads the output.
    Output,
    /// It also writes the input.
    Interactive,
}

impl RunClient {
    /// Reads it from a container's labels.
    pub fn of(labels: &BTreeMap<String, String>) -> Option<Self> {
        match labels.get(CLIENT_LABEL)?.as_str() {
            "output" => Some(Self::Output),
            "interactive" => Some(Self::Interactive),
            _ => None,
        }
    }

    /// Adds it to a container's labels.
    pub fn write(self, labels: &mut BTreeMap<String, String>) {
        let word = match self {
            Self::Output => "output",
            Self::Interactive => "interactive",
        };
        labels.insert(CLIENT_LABEL.to_owned(), word.to_owned());
    }
}
