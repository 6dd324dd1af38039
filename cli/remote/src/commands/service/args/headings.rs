//! Groups the flags of `service create` and `service update` under headings in the help.

use clap::Arg;

/// Each heading with the first words of its flags. The first match counts; other flags stay under "Options".
const HEADINGS: [(&str, &str); 9] = [
    (
        "Placement",
        "mode replicas max-concurrent constraint placement-pref lost-after on-partition autoscale",
    ),
    (
        "Resources",
        "limit reserve generic-resource ulimit oom shm-size cpu cpuset memory blkio device-read device-write",
    ),
    (
        "Networking",
        "network publish endpoint-mode hostname host dns",
    ),
    (
        "Storage, secrets and configs",
        "mount volume secret config read-only",
    ),
    (
        "Security",
        "user group cap privileged security-opt device sysctl pid ipc userns",
    ),
    ("Health and restarts", "health no-healthcheck restart stop"),
    (
        "Updates and rollbacks",
        "update rollback canary before-update force reason",
    ),
    (
        "Image",
        "image pull with-registry-auth registry-auth-from no-resolve-image",
    ),
    (
        "Container",
        "env entrypoint args workdir init tty container-label log",
    ),
];

/// The help of `service update` gives one rule for the `-add` and `-rm` of these.
const RARE_LISTS: &str =
    "container-label dns-option dns-search generic-resource placement-pref sysctl ulimit";

/// Whether the help has a rule below the flags in place of a line for this one.
pub(in crate::commands::service) fn follows_a_rule(name: &str) -> bool {
    let list = name.strip_suffix("-add").or(name.strip_suffix("-rm"));
    name.starts_with("rollback-") && name != "rollback-failure-action"
        || list.is_some_and(|list| RARE_LISTS.split(' ').any(|rare| rare == list))
}

/// Puts a flag under its heading. A service option has one already.
pub(super) fn group(flag: Arg) -> Arg {
    let is_hidden = flag.is_hide_set() || flag.get_long().is_some_and(follows_a_rule);
    let flag = flag.hide(is_hidden);
    if flag.get_help_heading().is_some() {
        return flag;
    }

    let name = flag.get_long().unwrap_or_default();
    let starts = |word: &str| {
        name.strip_prefix(word)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('-'))
    };
    match HEADINGS
        .iter()
        .find(|(_, words)| words.split(' ').any(starts))
    {
        Some((heading, _)) => flag.help_heading(*heading),
        None => flag,
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    #[test]
    fn only_general_flags_have_no_heading() {
        let skep = crate::commands::grammar::CommandLine::command();
        let create = skep
            .find_subcommand("service")
            .and_then(|it| it.find_subcommand("create"));
        let flags = create
            .unwrap()
            .get_arguments()
            .filter(|it| it.get_help_heading().is_none());
        let names: Vec<&str> = flags.filter_map(clap::Arg::get_long).collect();
        assert_eq!(
            names,
            ["name", "label", "detach", "quiet", "timeout", "format"]
        );
    }
}
