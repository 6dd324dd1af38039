//! Refuses affinity rules that name no service or can never hold together. Pure.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::constraint::Key;
use skep_proto::option::AffinityRule;
use skep_proto::spec::{STACK_LABEL, ServiceSpec};

use crate::state::State;

/// The rules of each service, by its name.
type AllRules<'a> = BTreeMap<&'a str, &'a [AffinityRule]>;

/// Checks the rules of a spec that is new or replaces `old`.
///
/// # Errors
/// Names the rule.
pub fn check(state: &State, spec: &ServiceSpec, old: Option<&ServiceSpec>) -> Result<(), String> {
    check_names(state, spec, old)?;
    check_consistent(state, spec, old)
}

fn rules_in(spec: Option<&ServiceSpec>) -> Vec<AffinityRule> {
    spec.map(|spec| spec.options().placement.affinity.clone())
        .unwrap_or_default()
}

/// Checks the services that new rules name.
pub(crate) fn check_names(
    state: &State,
    spec: &ServiceSpec,
    old: Option<&ServiceSpec>,
) -> Result<(), String> {
    let (own, before) = (rules_in(Some(spec)), rules_in(old));
    // The services of a stack are created in any order.
    let stack = spec.labels.get(STACK_LABEL).map(|it| format!("{it}_"));
    for (number, rule) in (1u32..).zip(&own).filter(|(_, it)| !before.contains(it)) {
        let name = &rule.service;
        if *name == spec.name && !rule.away {
            return Err(format!(
                "rule {number} ({rule}): a service cannot follow itself; use the placement strategy binpack"
            ));
        }
        let is_expected =
            *name == spec.name || stack.as_ref().is_some_and(|it| name.starts_with(it));
        if !is_expected && state.service_named(name).is_none() {
            return Err(format!(
                "rule {number} ({rule}): no service is named {name:?}; list them with: skep service ls"
            ));
        }
    }
    Ok(())
}

/// Checks that new rules can hold together with those of all services.
pub(crate) fn check_consistent(
    state: &State,
    spec: &ServiceSpec,
    old: Option<&ServiceSpec>,
) -> Result<(), String> {
    let (own, before) = (rules_in(Some(spec)), rules_in(old));
    if own.iter().all(|it| before.contains(it)) {
        return Ok(());
    }
    let mut all = AllRules::from([(&*spec.name, &*own)]);
    let followers = followers(state, &spec.name);
    if required(&all, &spec.name, false).any(|rule| followers.contains(&*rule.service)) {
        return Err(format!(
            "{} would follow a service that follows it, so neither could start",
            spec.name
        ));
    }

    // Only a service that has to run with the changed one can have got a contradiction. That needs a rule to stay away from
    // such a service, or from one that is followed.
    let is_needed = |name: &str| {
        followers.contains(name)
            || state.is_followed(name)
            || required(&all, &spec.name, false).any(|rule| rule.service == name)
    };
    let own_avoided = required(&all, &spec.name, true).map(|rule| &*rule.service);
    if !own_avoided.chain(state.avoided_names()).any(is_needed) {
        return Ok(());
    }

    for other in state.with_affinity() {
        let rules = crate::plan::affinity_rules::rules_of(state, other.id);
        all.entry(&other.spec.name).or_insert(rules);
    }
    followers
        .into_iter()
        .find_map(|name| contradiction(&all, name, &spec.name))
        .map_or(Ok(()), Err)
}

fn required<'a>(
    all: &AllRules<'a>,
    name: &str,
    away: bool,
) -> impl Iterator<Item = &'a AffinityRule> + use<'a> {
    let rules = all.get(name).copied().unwrap_or_default();
    rules
        .iter()
        .filter(move |it| !it.preferred && it.away == away)
}

/// The services that `name` has to run with, directly or through others, by the rules that `counts` accepts.
fn followed<'a>(
    all: &AllRules<'a>,
    name: &'a str,
    counts: impl Fn(&AffinityRule) -> bool,
) -> BTreeSet<&'a str> {
    let (mut found, mut next) = (BTreeSet::new(), vec![name]);
    while let Some(name) = next.pop() {
        let names = required(all, name, false)
            .filter(|it| counts(it))
            .map(|it| &*it.service);
        next.extend(names.filter(|it| found.insert(*it)));
    }
    found
}

/// `name` and the services that have to run with it, directly or through others.
fn followers<'a>(state: &'a State, name: &'a str) -> BTreeSet<&'a str> {
    let (mut found, mut next) = (BTreeSet::from([name]), vec![name]);
    while let Some(name) = next.pop() {
        let follows = |rule: &AffinityRule| !rule.preferred && !rule.away && rule.service == name;
        let naming = state.with_affinity_to(name).into_iter();
        let followers = naming
            .filter(|service| {
                crate::plan::affinity_rules::rules_of(state, service.id)
                    .iter()
                    .any(follows)
            })
            .map(|service| &*service.spec.name);
        next.extend(followers.filter(|follower| found.insert(follower)));
    }
    found
}

/// Finds two services that stay away from each other although `name` needs both in one place, if `changed` has a part in it.
fn contradiction<'a>(all: &AllRules<'a>, name: &'a str, changed: &str) -> Option<String> {
    // The services in the same place as `name`, for each meaning of "place". Few keys are in use.
    let mut places: Vec<(&Option<Key>, BTreeSet<&str>)> = Vec::new();

    let anywhere = followed(all, name, |_| true);
    let is_followed = |service: &str| service == name || anywhere.contains(service);
    for owner in anywhere.iter().copied().chain([name]) {
        let rules = required(all, owner, true);
        for away in rules.filter(|away| away.service != owner && is_followed(&away.service)) {
            if places.iter().all(|(by, _)| **by != away.by) {
                let mut together =
                    followed(all, name, |with| with.by.is_none() || with.by == away.by);
                together.insert(name);
                places.push((&away.by, together));
            }
            let (_, together) = places.iter().find(|(by, _)| **by == away.by)?;
            if [owner, &away.service, changed]
                .iter()
                .all(|service| together.contains(service))
            {
                return Some(format!(
                    "the rules contradict each other: {owner} has {away}, but {name} can run only where {owner} and {} both do",
                    away.service
                ));
            }
        }
    }
    None
}
