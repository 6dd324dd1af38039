//! Gives restic the proxy through which the daemon pulls images.

use skep_proto::backup::Variables;

/// Each variable that restic reads, with those of the daemon that set it. The first that is not empty counts.
const SOURCES: [(&str, &[&str]); 3] = [
    (
        "HTTP_PROXY",
        &["HTTP_PROXY", "http_proxy", "ALL_PROXY", "all_proxy"],
    ),
    (
        "HTTPS_PROXY",
        &["HTTPS_PROXY", "https_proxy", "ALL_PROXY", "all_proxy"],
    ),
    ("NO_PROXY", &["NO_PROXY", "no_proxy"]),
];

/// Returns the daemon's settings, except for those that the repository's own variables replace.
pub(super) fn variables(given: &Variables) -> Variables {
    select(given, &|name| std::env::var(name).ok())
}

fn select(given: &Variables, daemon: &dyn Fn(&str) -> Option<String>) -> Variables {
    let mut variables = Variables::new();
    for (name, sources) in SOURCES {
        // restic prefers upper case, so the daemon's value would hide one in lower case.
        if given.iter().any(|(own, _)| own.eq_ignore_ascii_case(name)) {
            continue;
        }
        let mut values = sources.iter().filter_map(|source| daemon(source));
        let value = values.find(|value| !value.is_empty());
        variables.extend(value.map(|value| (name.to_owned(), value)));
    }
    variables
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Variables {
        let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
        Vec::from_iter(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())))
    }

    #[test]
    fn restic_gets_the_proxy_of_pulls_unless_the_repository_has_its_own() {
        for (daemon, given, expected) in [
            ("TOKEN=t", "", ""),
            (
                "https_proxy=a no_proxy=lan",
                "",
                "HTTPS_PROXY=a NO_PROXY=lan",
            ),
            ("HTTP_PROXY= ALL_PROXY=a", "", "HTTP_PROXY=a HTTPS_PROXY=a"),
            ("HTTPS_PROXY=a NO_PROXY=lan", "https_proxy=", "NO_PROXY=lan"),
        ] {
            let daemon = std::collections::BTreeMap::from_iter(parse(daemon));
            let selected = select(&parse(given), &|name| daemon.get(name).cloned());
            assert_eq!(selected, parse(expected), "{daemon:?}");
        }
    }
}
