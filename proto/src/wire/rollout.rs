//! Converts rollout requests and their outcomes.

use super::WireError;
use super::field::enumeration;
use crate::rollout::{Outcome, Request};
use crate::wire;

impl From<Request> for wire::RolloutRequest {
    fn from(request: Request) -> Self {
        Self {
            revision: request.revision,
            kind: wire::RolloutKind::from(request.kind).into(),
            until: wire::RolloutUntil::from(request.until).into(),
        }
    }
}

impl TryFrom<wire::RolloutRequest> for Request {
    type Error = WireError;

    fn try_from(from: wire::RolloutRequest) -> Result<Self, WireError> {
        Ok(Self {
            revision: from.revision,
            kind: enumeration::<wire::RolloutKind, _>(from.kind, "kind")?,
            until: enumeration::<wire::RolloutUntil, _>(from.until, "until")?,
        })
    }
}

impl From<Outcome> for wire::RolloutOutcome {
    fn from(outcome: Outcome) -> Self {
        Self {
            state: wire::RolloutState::from(outcome.state).into(),
            reason: outcome.reason,
        }
    }
}

impl TryFrom<wire::RolloutOutcome> for Outcome {
    type Error = WireError;

    fn try_from(from: wire::RolloutOutcome) -> Result<Self, WireError> {
        Ok(Self {
            state: enumeration::<wire::RolloutState, _>(from.state, "state")?,
            reason: from.reason,
        })
    }
}
