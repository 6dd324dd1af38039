//! Wire conversions for events.

use super::{WireError, enumeration};
use crate::event::Event;
use crate::time::{ClusterTime, WallTime};
use crate::wire;

impl From<&Event> for wire::Event {
    fn from(event: &Event) -> Self {
        Self {
            revision: event.revision,
            position: event.position,
            time_ms: event.time.millis(),
            at_ms: event.at.unix_millis(),
            by: event.by.clone(),
            kind: wire::EventKind::from(event.kind).into(),
            action: wire::EventAction::from(event.action).into(),
            id: event.id.clone(),
            attributes: event.attributes.to_map(),
            labels: event.labels.to_map(),
        }
    }
}

impl TryFrom<wire::Event> for Event {
    type Error = WireError;

    fn try_from(from: wire::Event) -> Result<Self, WireError> {
        Ok(Self {
            revision: from.revision,
            position: from.position,
            time: ClusterTime::from_millis(from.time_ms),
            at: WallTime::from_unix_millis(from.at_ms),
            by: from.by,
            kind: enumeration::<wire::EventKind, _>(from.kind, "kind")?,
            action: enumeration::<wire::EventAction, _>(from.action, "action")?,
            id: from.id,
            attributes: from.attributes.into_iter().collect(),
            labels: from.labels.into_iter().collect(),
        })
    }
}
