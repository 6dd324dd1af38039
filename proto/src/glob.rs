//! Matches patterns whose only wildcard is `*`. Nothing backtracks, so no input makes it slow. Pure.

/// Returns whether `text` matches `pattern`, in which `*` stands for any text.
pub fn matches(pattern: &str, text: &str) -> bool {
    let mut parts = pattern.split('*');
    let rest = text.strip_prefix(parts.next().unwrap_or_default());
    let Some(last) = parts.next_back() else {
        return rest == Some("");
    };
    rest.and_then(|rest| parts.try_fold(rest, |rest, part| Some(rest.split_once(part)?.1)))
        .is_some_and(|rest| rest.ends_with(last))
}

/// Like [`matches()`], but `*` does not match a slash.
pub fn matches_path(pattern: &str, path: &str) -> bool {
    let mut names = pattern.split('/').zip(path.split('/'));
    pattern.matches('/').count() == path.matches('/').count()
        && names.all(|(pattern, name)| matches(pattern, name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_matches_a_slash_only_in_text() {
        for (pattern, text, expected) in [
            ("", "", (true, true)),
            ("a", "ab", (false, false)),
            ("a*a", "a", (false, false)),
            ("a**b*c", "abxbc", (true, true)),
            ("*/app", "me/app", (true, true)),
            ("me/*", "me/team/app", (true, false)),
            ("*/*", "app", (false, false)),
        ] {
            let found = (matches(pattern, text), matches_path(pattern, text));
            assert_eq!(found, expected, "{pattern} {text}");
        }
    }
}
