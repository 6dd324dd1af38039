//! Docker's names for the values of enums. The first of each list is the default. Pure.

use anyhow::{Context, Result};
use skep_proto::spec::{
    EndpointMode, FailureAction, Protocol, PublishMode, RestartCondition, Seccomp, UpdateOrder,
};

type Names<T> = &'static [(&'static str, T)];

pub(crate) const CONDITIONS: Names<RestartCondition> = &[
    ("any", RestartCondition::Any),
    ("on-failure", RestartCondition::OnFailure),
    ("none", RestartCondition::None),
];
pub(crate) const FAILURE_ACTIONS: Names<FailureAction> = &[
    ("pause", FailureAction::Pause),
    ("continue", FailureAction::Continue),
    ("rollback", FailureAction::Rollback),
];
pub(crate) const ORDERS: Names<UpdateOrder> = &[
    ("stop-first", UpdateOrder::StopFirst),
    ("start-first", UpdateOrder::StartFirst),
];
pub(crate) const ENDPOINT_MODES: Names<EndpointMode> =
    &[("vip", EndpointMode::Vip), ("dnsrr", EndpointMode::Dnsrr)];
pub(crate) const PROTOCOLS: Names<Protocol> = &[("tcp", Protocol::Tcp), ("udp", Protocol::Udp)];
pub(crate) const PUBLISH_MODES: Names<PublishMode> = &[
    ("ingress", PublishMode::Ingress),
    ("host", PublishMode::Host),
];
pub(crate) const SECCOMP_MODES: Names<Seccomp> = &[
    ("default", Seccomp::Docker),
    ("unconfined", Seccomp::Unconfined),
];

/// Returns the name of a value.
pub(crate) fn name<T: PartialEq>(names: Names<T>, value: T) -> String {
    let found = names.iter().find(|(_, it)| *it == value);
    found.map_or("", |(name, _)| name).to_owned()
}

/// Finds the `text` of the field `key` among `choices`, in any case. An empty text selects the first.
///
/// # Errors
/// Lists the names if it is none of them.
pub fn named<T: Copy>(key: &str, text: &str, choices: &[(&str, T)]) -> Result<T> {
    let matches = |name: &str| text.is_empty() || text.eq_ignore_ascii_case(name);
    let found = choices.iter().find(|(name, _)| matches(name));
    found.map(|(_, value)| *value).with_context(|| {
        let names = Vec::from_iter(choices.iter().map(|(name, _)| *name)).join(", ");
        format!("{key}: \"{text}\" is not supported; use {names}")
    })
}
