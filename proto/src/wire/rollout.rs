//! Converts rollout requests and their outcomes.

use super::field::enumeration;
use super::{WireError, v1};
use crate::rollout::{Outcome, Request};

impl From<Request> for v1::RolloutRequest {
    fn from(request: Request) -> Self {
        Self {
            revision: request.revision,
            kind: v1::RolloutKind::from(request.kind).into(),
            until: v1::RolloutUntil::from(request.until).into(),
        }
    }
}

impl TryFrom<v1::RolloutRequest> for Request {
    type Error = WireError;

    fn try_from(from: v1::RolloutRequest) -> Result<Self, WireError> {
        Ok(Self {
            revision: from.revision,
            kind: enumeration::<v1::RolloutKind, _>(from.kind, "kind")?,
            until: enumeration::<v1::RolloutUntil, _>(from.until, "until")?,
        })
    }
}

impl From<Outcome> for v1::RolloutOutcome {
    fn from(outcome: Outcome) -> Self {
        Self {
            state: v1::RolloutState::from(outcome.state).into(),
            reason: outcome.reason,
        }
    }
}

impl TryFrom<v1::RolloutOutcome> for Outcome {
    type Error = WireError;

    fn try_from(from: v1::RolloutOutcome) -> Result<Self, WireError> {
        Ok(Self {
            state: enumeration::<v1::RolloutState, _>(from.state, "state")?,
            reason: from.reason,
        })
    }
}
