//! The rules that let the traffic of containers pass ufw.
//!
//! ufw's rules for incoming connections decide about the first packet to a published port, which is then forwarded from an
//! interface of skep. Only the ports from before an upgrade skip those rules, so for them each is repeated for forwarding.

use super::firewall::Rules;

/// ufw's file for rules of other programs. It is loaded at boot and by `ufw reload`.
pub(super) const AFTER_RULES: &str = "/etc/ufw/after.rules";
/// The same for IPv6.
pub(super) const AFTER_RULES_IPV6: &str = "/etc/ufw/after6.rules";
/// The file in which ufw stores the result of `ufw allow` and `ufw deny`.
pub(super) const USER_RULES: &str = "/etc/ufw/user.rules";
const BEGIN: &str = "# BEGIN skep: written by skep check --fix\n";
const END: &str = "# END skep\n";
const EGRESS: &str = "-A ufw-after-forward -i skep+ -j ACCEPT";
const PUBLISHED: &str = "-A ufw-after-forward -o skep+ -m conntrack --ctstate DNAT";
/// The further packets of an admitted connection that has had no reply yet.
const ADMITTED: &str =
    "-A ufw-after-forward -o skep+ -m conntrack --ctstate DNAT --ctstatus CONFIRMED -j ACCEPT";
/// For `ufw default deny outgoing`: the node sends that first packet to itself.
const OWN: &str = "-A ufw-after-output -o skep+ -j ACCEPT";

/// Returns skep's part of [`AFTER_RULES`], for the text of [`USER_RULES`].
pub(super) fn block(user_rules: &str, rules: &Rules) -> String {
    let mut lines = Vec::from(["*filter", EGRESS, ADMITTED, OWN].map(str::to_owned));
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

/// Returns skep's part of [`AFTER_RULES_IPV6`]. ufw accepts the replies, and no IPv6 client of a port is forwarded.
pub(super) fn ipv6_block() -> String {
    format!("{BEGIN}*filter\n-A ufw6-after-forward -i skep+ -j ACCEPT\nCOMMIT\n{END}")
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
            format!(
                "*filter\nCOMMIT\n\n{BEGIN}*filter\n{EGRESS}\n{ADMITTED}\n{OWN}\nCOMMIT\n{END}# mine\n"
            )
        );
    }
}
