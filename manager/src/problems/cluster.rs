//! The rules for the managers, and for the cluster's versions, credentials and webhooks. Pure.

use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

use skep_proto::channel::validity;
use skep_proto::time::WallTime;

use super::kind;
use super::report::{Report, Subject, listed, node_reference, time_between};

const DAY_MS: u64 = 86_400_000;
/// Time to hand a new token to whoever uses the old one.
const TOKEN_NOTICE_MS: u64 = 7 * DAY_MS;
/// A rotation waits for every node, also for one that is away.
const ROOT_NOTICE_MS: u64 = 90 * DAY_MS;

pub(super) fn quorum(report: &mut Report<'_>) {
    let (state, facts) = (report.state, report.facts);
    let (reached, voters) = (facts.reachable.len(), facts.voters);
    let majority = voters / 2 + 1;

    // A manager that is joining has no vote yet, and is not missed while all voters respond.
    let managers = state.nodes().filter(|node| node.manager.is_some());
    let missing = managers.filter(|node| reached < voters && !facts.reachable.contains(&node.id));
    let missing = Vec::from_iter(missing);

    if facts.lacks_quorum {
        let names = Vec::from_iter(missing.iter().map(|node| state.host(node.id)));
        let mut cause = format!(
            "there is no leader, so nothing is changed or rescheduled; this manager reaches {reached} of {voters} \
             managers, and {majority} must reach each other"
        );
        if !names.is_empty() {
            cause += &format!("; it cannot reach {}", listed(&names));
        }
        let advice = "start or unlock the other managers, or repair the network between them; if they are lost for \
                      good, follow docs/recovery.md";
        let mut problem = report.add(kind::NO_QUORUM, Subject::Cluster, &cause);
        problem.critical_if(true).advise(advice, "");
    }

    for node in missing {
        let name = &node.description.hostname;
        let (cause, advice, command) = if facts.lacks_quorum {
            // Every command that changes the cluster would fail.
            (
                format!("it does not respond at {}", node.address),
                format!("start the daemon on {name}, or unlock it"),
                String::new(),
            )
        } else {
            let spare = reached.saturating_sub(majority);
            (
                format!(
                    "the leader reaches {reached} of {voters} managers; the quorum survives the loss of {spare} more"
                ),
                format!("start the daemon on {name}, or unlock it; if it is lost for good"),
                format!("skep node demote {}", node_reference(state, node)),
            )
        };
        let mut problem = report.add(kind::MANAGER_UNREACHABLE, Subject::Node(node), &cause);
        problem.critical_if(reached <= majority);
        problem.advise(&advice, &command);
        if state.is_down(node.id) {
            problem.since(node.status.since);
        }
    }
}

pub(super) fn versions(report: &mut Report<'_>) {
    let state = report.state;
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for node in state.nodes().filter(|node| !state.is_down(node.id)) {
        *counts.entry(&node.description.engine).or_default() += 1;
    }
    counts.remove("");
    if counts.len() < 2 {
        return;
    }

    let versions = counts.iter();
    let versions = Vec::from_iter(versions.map(|(version, count)| format!("{count} on {version}")));
    let cause = format!("the nodes run different releases: {}", listed(&versions));
    let advice = "upgrade the older nodes, managers first; to see the release of each";
    report
        .add(kind::MIXED_VERSIONS, Subject::Cluster, &cause)
        .advise(advice, "skep node ls --no-trunc");
}

/// Completes a sentence about something that expires at `end`.
pub(super) fn expiry_text(end: WallTime, now: WallTime) -> String {
    if end <= now {
        format!("expired {} ago", time_between(end, now))
    } else {
        format!("expires in {}", time_between(end, now))
    }
}

/// Returns the time `notice_ms` before `end`.
pub(super) fn ahead_of(end: WallTime, notice_ms: u64) -> WallTime {
    WallTime::from_unix_millis(end.unix_millis().saturating_sub(notice_ms))
}

pub(super) fn root_certificate(report: &mut Report<'_>) {
    let (state, wall) = (report.state, report.facts.wall);
    let root = state
        .cluster()
        .map(|cluster| &cluster.authority.certificate);
    let Some((_, end)) = root.and_then(|root| validity(root).ok()) else {
        return;
    };
    let seconds = end.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let end = WallTime::from_unix_millis(seconds.saturating_mul(1000));

    let since = ahead_of(end, ROOT_NOTICE_MS);
    if since <= wall {
        let cause = format!("the root CA of the nodes {}", expiry_text(end, wall));
        report
            .add(kind::ROOT_CA_EXPIRY, Subject::Cluster, &cause)
            .critical_if(ahead_of(end, 7 * DAY_MS) <= wall)
            .since_wall(since)
            .advise("replace it", "skep swarm ca --rotate");
    }
}

pub(super) fn tokens(report: &mut Report<'_>) {
    let (state, wall) = (report.state, report.facts.wall);
    for token in state.tokens().map(|stored| &stored.token) {
        if state.is_suspended(token.id) && !token.expired(wall) {
            let name = &token.spec.name;
            let cause = "a recovery of the cluster has brought it back, and it may have been revoked before";
            let advice = format!("remove it with skep token rm {name}; or let it work again");
            report
                .add(kind::TOKEN_SUSPENDED, Subject::Named("token", name), cause)
                .advise(&advice, &format!("skep token readmit {name}"));
        }

        let Some(end) = token.expires else { continue };
        let lifetime = end
            .unix_millis()
            .saturating_sub(token.created.unix_millis());
        let since = ahead_of(end, TOKEN_NOTICE_MS.min(lifetime / 4));

        // A token for a day or less is made for one job, and meant to expire.
        if lifetime <= DAY_MS || since > wall {
            continue;
        }
        let (name, cause) = (&token.spec.name, format!("it {}", expiry_text(end, wall)));
        let advice = "give its users a new one from skep token create; then remove it";
        report
            .add(kind::TOKEN_EXPIRY, Subject::Named("token", name), &cause)
            .since_wall(since)
            .advise(advice, &format!("skep token rm {name}"));
    }
}

pub(super) fn webhooks(report: &mut Report<'_>) {
    let (state, facts) = (report.state, report.facts);
    for (name, failure) in &facts.failing_webhooks {
        if state.webhooks().contains_key(name) {
            let subject = Subject::Named("webhook", name);
            let advice =
                "repair the receiver, or add the webhook again with another URL; to try it";
            report
                .add(kind::WEBHOOK_FAILING, subject, &failure.error)
                .since_wall(failure.since)
                .advise(advice, &format!("skep notify test {name}"));
        }
    }
}

pub(super) fn proxies(report: &mut Report<'_>) {
    let errors = &report.facts.proxy_errors;
    if !errors.is_empty() {
        let cause = listed(errors);
        report
            .add(kind::PROXY_FAILED, Subject::Cluster, &cause)
            .critical_if(true)
            .advise("to see all warnings of the proxies", "skep route ls");
    }
}
