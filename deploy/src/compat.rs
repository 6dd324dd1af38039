//! Names of earlier releases, forwarded to what replaces them.

use skep_proto::rollout::{Request, SlotState, Tasks, outcome};
use skep_proto::service::Service;

use crate::rollout::End;

/// Replaced by [`Request::revision`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Goal {
    /// The newest revision.
    Settled,
    /// This revision.
    Revision(u64),
}

/// Replaced by [`outcome`].
pub fn verdict(goal: Goal, service: &Service, converged: bool) -> Option<End> {
    let revision = match goal {
        Goal::Settled => None,
        Goal::Revision(number) => Some(number),
    };
    let request = Request {
        revision,
        ..Request::NEWEST
    };
    let slots = vec![if converged {
        SlotState::Done
    } else {
        SlotState::Preparing
    }];
    End::of_outcome(&outcome(
        request,
        service,
        &Tasks {
            slots,
            ..Tasks::default()
        },
    ))
}
