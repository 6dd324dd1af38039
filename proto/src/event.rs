//! Cluster events, for users and for programs that follow them.

mod attributes;

use std::fmt;
use std::str::FromStr;

use crate::time::{ClusterTime, WallTime};

pub use attributes::Attributes;

/// A cluster event. Each is derived from one applied change, identically on every manager.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Event {
    /// Log index of the entry that caused it.
    pub revision: u64,
    /// Its position among the events of that entry, from 0. Events are ordered by revision and position.
    pub position: u32,
    /// Its cluster time, which determines its age.
    pub time: ClusterTime,
    /// Its wall-clock time, for display.
    pub at: WallTime,
    /// The requester, as `user@host` or `token:NAME@ADDRESS`; empty if the cluster acted on its own.
    pub by: String,
    /// The kind of object.
    pub kind: EventKind,
    /// What happened to it.
    pub action: Action,
    /// The object's id, or an image's name.
    pub id: String,
    /// Its attributes, under Docker's names, such as `name`, `image.old` and `node`.
    pub attributes: Attributes,
    /// The object's labels; a task's are its service's.
    pub labels: Attributes,
}

macro_rules! words {
    ($(#[$doc:meta])* $name:ident, $what:literal, $($(#[$each:meta])* $value:ident = $word:literal),+) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        pub enum $name {
            $($(#[$each])* $value,)+
        }

        impl $name {
            /// All values.
            pub const ALL: &[Self] = &[$(Self::$value),+];
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(match self {
                    $(Self::$value => $word,)+
                })
            }
        }

        impl FromStr for $name {
            type Err = String;

            fn from_str(text: &str) -> Result<Self, String> {
                let found = Self::ALL.iter().find(|each| each.to_string() == text);
                found.copied().ok_or_else(|| {
                    let known: Vec<String> = Self::ALL.iter().map(ToString::to_string).collect();
                    format!("\"{text}\" is not a valid {} of an event; expected one of {}", $what, known.join(", "))
                })
            }
        }
    };
}

words!(
    /// What kind of object an event is about.
    EventKind,
    "type",
    /// The cluster settings and join tokens.
    Cluster = "cluster",
    /// A node.
    Node = "node",
    /// A service.
    Service = "service",
    /// A task.
    Task = "task",
    /// A network.
    Network = "network",
    /// The name of an image.
    Image = "image",
    /// A secret.
    Secret = "secret",
    /// A config.
    Config = "config",
    /// A volume.
    Volume = "volume",
    /// An access token.
    Token = "token",
    /// A drill.
    Drill = "drill"
);

words!(
    /// What happened.
    Action,
    "action",
    /// It was created.
    Create = "create",
    /// It was changed.
    Update = "update",
    /// It was removed.
    Remove = "remove",
    /// A node joined.
    Join = "join",
    /// A node was removed from the cluster.
    Leave = "leave",
    /// A node is up.
    Up = "up",
    /// A node stopped sending heartbeats, or left.
    Down = "down",
    /// A task was created.
    New = "new",
    /// A task was assigned to a node.
    Assigned = "assigned",
    /// A task is running.
    Running = "running",
    /// A task exited successfully.
    Complete = "complete",
    /// A task was shut down on request.
    Shutdown = "shutdown",
    /// A task failed.
    Failed = "failed",
    /// A task could not start, or a drill's failure could not be injected.
    Rejected = "rejected",
    /// A task's node has been down for too long.
    Orphaned = "orphaned",
    /// An image name now refers to this content.
    Tag = "tag",
    /// An image name was removed.
    Untag = "untag",
    /// A drill was started.
    Start = "start",
    /// The drill's node accepted it; the failure follows.
    Accept = "accept",
    /// The drill's failure was undone.
    Undo = "undo",
    /// The drill ended with a verdict.
    End = "end"
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keywords_round_trip_and_errors_list_the_valid_ones() {
        for kind in EventKind::ALL {
            assert_eq!(kind.to_string().parse(), Ok(*kind));
        }
        for action in Action::ALL {
            assert_eq!(action.to_string().parse(), Ok(*action));
        }
        let error = "servce".parse::<EventKind>().expect_err("no kind");
        assert!(
            error.contains("\"servce\"") && error.contains("service, task"),
            "{error}"
        );
    }
}
