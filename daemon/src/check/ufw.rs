//! The rules that let the traffic of containers pass ufw, and open only the published ports that ufw allows.
//!
//! A connection to a published port is forwarded after its destination was rewritten, so ufw's rules for incoming
//! connections never see it. Each is therefore repeated for the connection's original destination.

use std::fs;

use skep_netd::firewall::{Program, programs};

use super::finding::Finding;
use super::firewall::{Rules, fix_command};

/// ufw's file for rules of other programs. It is loaded at boot and by `ufw reload`.
pub(super) const AFTER_RULES: &str = "/etc/ufw/after.rules";
/// The file in which ufw stores the result of `ufw allow` and `ufw deny`.
pub(super) const USER_RULES: &str = "/etc/ufw/user.rules";
const BEGIN: &str = "# BEGIN skep: written by skep check --fix\n";
const END: &str = "# END skep\n";
const EGRESS: &str = "-A ufw-after-forward -i skep+ -j ACCEPT";
const PUBLISHED: &str = "-A ufw-after-forward -o skep+ -m conntrack --ctstate DNAT";

/// Returns a finding if ufw's rules have changed since the fix repeated them.
pub(super) fn outdated(rules: &Rules) -> Option<Finding> {
    if !programs(rules).contains(&Program::Ufw) {
        return None;
    }
    let after = fs::read_to_string(AFTER_RULES).ok()?;
    let expected = block(&fs::read_to_string(USER_RULES).ok()?, rules);
    (after.contains(BEGIN) && !after.contains(&expected)).then(|| {
        Finding::degraded(
            "ufw",
            "ufw's rules have changed since skep check --fix, and published ports still follow the earlier ones",
            fix_command(),
        )
    })
}

/// Returns skep's part of [`AFTER_RULES`], for the text of [`USER_RULES`].
pub(super) fn block(user_rules: &str, rules: &Rules) -> String {
    let mut lines = vec!["*filter".to_owned(), EGRESS.to_owned()];
    let incoming = user_rules.lines();
    let incoming = incoming.filter_map(|it| it.strip_prefix("-A ufw-user-input "));
    lines.extend(incoming.flat_map(for_published_ports));
    let mut input = rules.incoming.iter();
    // After `ufw default allow incoming`.
    if input.any(|it| it.table == "filter" && it.name == "INPUT" && !it.drops) {
        lines.push(format!("{PUBLISHED} -j ACCEPT"));
    }
    format!("{BEGIN}{}\nCOMMIT\n{END}", lines.join("\n"))
}

/// Returns the text of [`AFTER_RULES`] with `block` in place of an earlier one.
pub(super) fn with_block(after_rules: &str, block: &str) -> String {
    let earlier = after_rules.split_once(BEGIN);
    match earlier.and_then(|(before, rest)| Some((before, rest.split_once(END)?.1))) {
        Some((before, after)) => [before, block, after].concat(),
        None => format!("{}\n\n{block}", after_rules.trim_end()),
    }
}

/// Translates one rule for incoming connections. A list of ports becomes one rule for each.
fn for_published_ports(rule: &str) -> Vec<String> {
    // The name of an application may contain anything.
    let rule = rule.split(" -m comment ").next().unwrap_or(rule);
    let words: Vec<&str> = rule.split_whitespace().collect();
    let (mut kept, mut original, mut ports) = (Vec::new(), String::new(), None);
    let mut rest = words.as_slice();
    loop {
        rest = match rest {
            [] => break,
            ["--dport", list, rest @ ..] | ["-m", "multiport", "--dports", list, rest @ ..] => {
                ports = Some(*list);
                rest
            }
            ["-d", address, rest @ ..] => {
                original = format!(" --ctorigdst {address}");
                rest
            }
            // ufw deletes its own chains when it stops, which a reference would prevent.
            ["-j", target, rest @ ..] => {
                kept.extend(match *target {
                    "ACCEPT" | "ufw-user-limit-accept" => ["-j", "ACCEPT"],
                    "REJECT" | "ufw-user-limit" => ["-j", "REJECT"],
                    "DROP" => ["-j", "DROP"],
                    _ => return Vec::new(),
                });
                rest
            }
            [word, rest @ ..] => {
                kept.push(*word);
                rest
            }
        };
    }
    let kept = kept.join(" ");
    let Some(ports) = ports else {
        return vec![format!("{PUBLISHED}{original} {kept}")];
    };
    let rule = |port| format!("{PUBLISHED}{original} --ctorigdstport {port} {kept}");
    ports.split(',').map(rule).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_apply_to_the_original_destination() {
        let cases: [(&str, &[&str]); 6] = [
            (
                "-p tcp --dport 8080 -j ACCEPT",
                &["--ctorigdstport 8080 -p tcp -j ACCEPT"],
            ),
            (
                "-i eth0 -p udp -d 192.0.2.1 --dport 53 -s 10.0.0.0/8 -j DROP",
                &["--ctorigdst 192.0.2.1 --ctorigdstport 53 -i eth0 -p udp -s 10.0.0.0/8 -j DROP"],
            ),
            (
                "-p tcp -m multiport --dports 80,8000:8010 -j ACCEPT -m comment --comment 'dapp_Web'",
                &[
                    "--ctorigdstport 80 -p tcp -j ACCEPT",
                    "--ctorigdstport 8000:8010 -p tcp -j ACCEPT",
                ],
            ),
            ("-s 192.0.2.7 -j ACCEPT", &["-s 192.0.2.7 -j ACCEPT"]),
            (
                "-p tcp --dport 22 -j ufw-user-limit-accept",
                &["--ctorigdstport 22 -p tcp -j ACCEPT"],
            ),
            ("-p tcp --dport 22 -j ufw-user-logging-input", &[]),
        ];
        for (rule, expected) in cases {
            let expected: Vec<String> = expected
                .iter()
                .map(|it| format!("{PUBLISHED} {it}"))
                .collect();
            assert_eq!(for_published_ports(rule), expected);
        }
    }

    #[test]
    fn a_block_replaces_the_earlier_one_and_opens_nothing_else() {
        let block_for = |rules| block(rules, &Rules::default());
        let first = with_block(
            "*filter\nCOMMIT\n",
            &block_for("-A ufw-user-input -p tcp --dport 80 -j ACCEPT"),
        );
        assert!(first.contains("--ctorigdstport 80 "));
        let second = with_block(
            &(first + "# mine\n"),
            &block_for("-A ufw-user-output -j ACCEPT"),
        );
        assert_eq!(
            second,
            format!("*filter\nCOMMIT\n\n{BEGIN}*filter\n{EGRESS}\nCOMMIT\n{END}# mine\n")
        );
    }
}
