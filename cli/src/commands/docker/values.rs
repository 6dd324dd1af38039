//! Values in the format of Docker's API.

use std::time::Duration;

use serde_json::{Value, json};
use skep_deploy::clock::rfc3339;
use skep_proto::time::WallTime;

pub(super) fn nanos(duration: Duration) -> Value {
    u64::try_from(duration.as_nanos())
        .unwrap_or(u64::MAX)
        .into()
}

pub(super) fn version(index: u64) -> Value {
    json!({ "Index": index })
}

pub fn time(at: WallTime) -> Value {
    rfc3339(at).into()
}

/// Formats each item in its command-line syntax.
pub(super) fn texts<T: ToString>(items: impl IntoIterator<Item = T>) -> Value {
    items.into_iter().map(|item| item.to_string()).collect()
}
