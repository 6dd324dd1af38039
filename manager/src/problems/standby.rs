//! The rules for a service with a standby copy: that copy is too old, or it is needed. Pure.

use std::time::Duration;

use skep_proto::option::StandbyOptions;
use skep_proto::service::Service;
use skep_proto::unit::duration_text;

use super::kind;
use super::report::{Report, Subject};
use crate::plan::standby::{self, VolumeSet};
use crate::plan::{fence, standby_copy};

/// How long a refresh and a restart of one of its nodes may take, on top of two intervals.
const GRACE: Duration = Duration::from_secs(120);

pub(super) fn examine(report: &mut Report<'_>, service: &Service) {
    let Some(options) = service.spec.options().standby else {
        return;
    };
    // A refresh is no change of the service, so only this has it examined again.
    report.has_come(report.facts.now.after(GRACE));
    if available(report, service) {
        return;
    }

    let sets = standby::wanted(report.state, service);
    if let Some(cause) = sets.iter().find_map(|set| staleness(report, set, options)) {
        report
            .add(kind::STANDBY_STALE, Subject::Service(service), &cause)
            .advise("to see the copies", "skep volume ls --cluster");
    }
}

fn in_seconds(time: Duration) -> String {
    duration_text(Duration::from_secs(time.as_secs().saturating_add(1)))
}

/// Reports a copy that can take the place of a lost source. That gives up data, so it is not the problem's command.
fn available(report: &mut Report<'_>, service: &Service) -> bool {
    let state = report.state;
    let facts = report.facts;
    let found = standby_copy::active(state).find_map(|copy| {
        let name = copy
            .volumes
            .first()
            .filter(|_| standby_copy::has_lost_source(state, copy))?;
        let users = standby_copy::users(state, copy.source, &copy.volumes);
        users.iter().find(|(_, user)| user.id == service.id)?;
        let best = standby_copy::promotable(state, name).ok()?;
        Some((
            name,
            best,
            standby::gap(state, best, facts.now, facts.wall)?,
        ))
    });
    let Some((name, copy, gap)) = found else {
        return false;
    };

    let source = state.host(copy.source);
    let host = state.host(copy.node);
    let gap = in_seconds(gap);
    let promote = format!(
        "{}; to see the copies",
        standby_copy::command(state, copy, name)
    );
    // A removed node does not return, and the time of its loss is unknown.
    let (cause, advice) = if state.node(copy.source).is_none() {
        (
            format!(
                "volume {name} was on a node that has been removed; the standby copy on {host} is {gap} old"
            ),
            format!("to go on without later writes: {promote}"),
        )
    } else {
        let later = match fence::later_writes(state, copy) {
            Some(Duration::ZERO) => String::new(),
            Some(time) => format!(", and perhaps {} of later writes", in_seconds(time)),
            None => ", and its task may still be running and writing".to_owned(),
        };
        (
            format!(
                "volume {name} on {source} is out of reach; the standby copy on {host} lacks the last {gap} before that{later}"
            ),
            format!("wait for {source}, or go on without those writes: {promote}"),
        )
    };
    report
        .add(kind::STANDBY_AVAILABLE, Subject::Service(service), &cause)
        .advise(&advice, "skep volume ls --cluster");
    true
}

/// Returns why the loss of a set's node would cost more than the service has asked for.
fn staleness(report: &mut Report<'_>, set: &VolumeSet, options: StandbyOptions) -> Option<String> {
    let state = report.state;
    let names = set.volumes.join(", ");
    if let Some(reason) = &set.obstacle {
        return Some(format!("volume {names} can have no standby copy: {reason}"));
    }
    let unfit = |node| standby_copy::unfit(state, set.source, &set.volumes, state.node(node)?);
    let newest = set.copies(state).max_by_key(|copy| {
        (
            unfit(copy.node).is_none(),
            copy.capture.map(|capture| capture.at),
        )
    });
    let Some(copy) = newest else {
        let reason = if !standby_copy::responds(state, set.source) {
            format!("node {} is down or outdated", state.host(set.source))
        } else if standby::choose_node(state, set).is_none() {
            "no other node is active and meets the constraints of its services".to_owned()
        } else {
            return None;
        };
        return Some(format!("volume {names} has no standby copy: {reason}"));
    };

    let subject = format!(
        "the standby copy of volume {names} on {}",
        state.host(copy.node)
    );
    if let Some(reason) = unfit(copy.node) {
        return Some(format!("{subject} cannot be promoted: {reason}"));
    }
    let down = [copy.node, copy.source]
        .into_iter()
        .find(|node| state.is_down(*node));
    let reason = down.map(|node| format!("node {} is down", state.host(node)));
    let reason = reason.or_else(|| Some(copy.failure.as_ref()?.message.clone()));
    let Some(capture) = copy.capture else {
        return reason.map(|reason| format!("{subject} has no data yet: {reason}"));
    };

    // A copy that is too old for a failover is stale, however long the grace.
    let interval = options.interval_after(capture.duration);
    let limit = interval.saturating_mul(2).saturating_add(GRACE);
    let limit = options.failover.map_or(limit, |max_age| max_age.min(limit));
    report.has_come(capture.at.after(limit)).then(|| {
        let age = in_seconds(capture.age(report.facts.now, report.facts.wall));
        let reason = reason.unwrap_or_else(|| "its refresh takes long".to_owned());
        format!("{subject} is {age} old: {reason}")
    })
}
