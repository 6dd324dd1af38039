//! Notices machines that were created from one disk image, and have kept what should differ between them. Pure.

use crate::node::report::Report;

/// What one machine shares with another.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Finding {
    /// Both cannot be in one cluster.
    Refusal(String),
    Warning(String),
}

/// Compares a machine with those that were named before it, and with the host names of the cluster's nodes that are up.
pub(super) fn compare(
    report: &Report,
    earlier: &[(String, &Report)],
    node_names: &[String],
) -> Vec<Finding> {
    let same = |value: fn(&Report) -> &str| {
        let mut others = earlier.iter().filter(|_| !value(report).is_empty());
        let found = others.find(|(_, other)| value(other) == value(report));
        found.map(|(name, _)| name.as_str())
    };
    let mut findings = Vec::new();

    if let Some(other) = same(node_id) {
        findings.push(Finding::Refusal(format!(
            "it has the same node ID as {other}, so one of them has a copy of the other's data directory; on the copy, \
             run: skep swarm leave --force"
        )));
    }

    let name = &report.hostname;
    let is_taken = report.member.is_none() && node_names.contains(name);
    let node = is_taken.then_some("a node of the cluster");
    if let Some(other) = same(|report| &report.hostname).or(node) {
        findings.push(Finding::Warning(format!(
            "{other} has the host name {name} too, so commands and constraints need the ID to tell them apart; rename \
             it with: hostnamectl set-hostname NAME"
        )));
    }

    if let Some(other) = same(|report| &report.machine_id) {
        findings.push(Finding::Warning(format!(
            "it has the same machine ID as {other}, as a cloned image does, so DHCP may give both one address; run \
             there: rm -f /etc/machine-id /var/lib/dbus/machine-id && systemd-machine-id-setup && reboot"
        )));
    }
    findings
}

fn node_id(report: &Report) -> &str {
    report.member.as_ref().map_or("", |member| &member.node)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::report::Member;

    fn report([hostname, machine_id, node]: [&str; 3]) -> Report {
        let member = (!node.is_empty()).then(|| Member {
            cluster: "c".to_owned(),
            node: node.to_owned(),
            advertise: ([10, 0, 0, 1], 2377).into(),
        });
        Report {
            hostname: hostname.to_owned(),
            machine_id: machine_id.to_owned(),
            member,
            ..Report::default()
        }
    }

    #[test]
    fn each_shared_identity_is_named() {
        for (first, second, expected) in [
            (["a", "1", ""], ["b", "2", ""], None),
            (["", "", ""], ["", "", ""], None),
            (["a", "1", "x"], ["old", "2", "y"], None),
            (
                ["a", "1", ""],
                ["a", "2", ""],
                Some("Warning(\"first has the host name a"),
            ),
            (
                ["a", "1", ""],
                ["old", "2", ""],
                Some("Warning(\"a node of the cluster has"),
            ),
            (
                ["a", "1", ""],
                ["b", "1", ""],
                Some("Warning(\"it has the same machine ID as first"),
            ),
            (
                ["a", "1", "x"],
                ["b", "2", "x"],
                Some("Refusal(\"it has the same node ID as first"),
            ),
        ] {
            let earlier = [("first".to_owned(), &report(first))];
            let findings = compare(&report(second), &earlier, &["old".to_owned()]);
            let shown = format!("{findings:?}");
            assert_eq!(findings.len(), usize::from(expected.is_some()), "{shown}");
            assert!(shown.contains(expected.unwrap_or_default()), "{shown}");
        }
    }
}
