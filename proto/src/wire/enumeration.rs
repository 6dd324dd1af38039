//! Wire conversions for enums. Variants have the same name on both sides, and 0 is invalid.

use super::WireError;
use crate::constraint::Operator;
use crate::drill::DrillKind;
use crate::event::{Action, EventKind};
use crate::file::FileKind;
use crate::node::{Availability, NodeState, Role};
use crate::rollout::{OutcomeState, RequestKind, Until};
use crate::service::UpdateState;
use crate::spec::{
    EndpointMode, Propagation, Protocol, PublishMode, PullPolicy, RestartCondition, Seccomp,
    UpdateOrder,
};
use crate::task::TaskState;
use crate::view::EndpointState;
use crate::volume_move::MovePhase;
use crate::wire;

macro_rules! enumeration {
    ($wire:ident, $domain:ident, $($value:ident),+ $(; only in requests: $($other:ident),+)?) => {
        impl From<$domain> for wire::$wire {
            fn from(value: $domain) -> Self {
                match value {
                    $($domain::$value => Self::$value,)+
                }
            }
        }

        impl TryFrom<wire::$wire> for $domain {
            type Error = WireError;

            fn try_from(value: wire::$wire) -> Result<Self, WireError> {
                match value {
                    wire::$wire::Unspecified => {
                        Err(WireError::new(stringify!($wire), "has no value"))
                    }
                    $(wire::$wire::$value => Ok(Self::$value),)+
                    $($(wire::$wire::$other)|+ => {
                        Err(WireError::new(stringify!($wire), "is valid only in a request"))
                    })?
                }
            }
        }
    };
}

enumeration!(
    TaskState, TaskState, New, Pending, Assigned, Accepted, Preparing, Ready, Starting, Running,
    Complete, Shutdown, Failed, Rejected, Orphaned, Remove
);
enumeration!(
    MovePhase, MovePhase, Copying, Stopping, Switching, Done, Aborting, Failed
);
enumeration!(RolloutKind, RequestKind, Change, Repeat, Scale);
enumeration!(RolloutUntil, Until, Started, There, Stays, Completed);
enumeration!(
    RolloutState,
    OutcomeState,
    InProgress,
    Verifying,
    Stalled,
    Succeeded,
    Canary,
    Failed,
    RolledBack,
    Paused,
    Unschedulable,
    Superseded,
    UnknownRevision
);
enumeration!(Role, Role, Worker, Manager);
enumeration!(Availability, Availability, Active, Pause, Drain, Surge);
enumeration!(NodeState, NodeState, Unknown, Up, Down);
enumeration!(Protocol, Protocol, Tcp, Udp);
enumeration!(PublishMode, PublishMode, Ingress, Host);
enumeration!(RestartCondition, RestartCondition, None, OnFailure, Any);
enumeration!(EndpointState, EndpointState, Starting, Live, Draining);
enumeration!(
    ConstraintOperator,
    Operator,
    Equal,
    NotEqual,
    In,
    Exists,
    Less,
    Greater
);
enumeration!(PullPolicy, PullPolicy, Missing, Always, Never);
enumeration!(
    Propagation,
    Propagation,
    Private,
    Rprivate,
    Shared,
    Rshared,
    Slave,
    Rslave
);
enumeration!(Seccomp, Seccomp, Docker, Unconfined);
enumeration!(FileKind, FileKind, Secret, Config);
enumeration!(
    DrillKind,
    DrillKind,
    Task,
    RestartDaemon,
    Node,
    Link,
    Leader,
    Disk;
    only in requests: Reboot, Pause
);
enumeration!(EndpointMode, EndpointMode, Vip, Dnsrr);

enumeration!(UpdateOrder, UpdateOrder, StopFirst, StartFirst);
enumeration!(
    UpdateState,
    UpdateState,
    Updating,
    Paused,
    Completed,
    RollbackStarted,
    RollbackPaused,
    RollbackCompleted,
    Canary
);
enumeration!(
    EventKind, EventKind, Cluster, Node, Service, Task, Network, Image, Secret, Config, Volume,
    Token, Drill
);
enumeration!(
    EventAction,
    Action,
    Create,
    Update,
    Remove,
    Join,
    Leave,
    Up,
    Down,
    New,
    Assigned,
    Running,
    Complete,
    Shutdown,
    Failed,
    Rejected,
    Orphaned,
    Tag,
    Untag,
    Start,
    Accept,
    Undo,
    End
);
