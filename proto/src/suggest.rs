//! Suggests similar names for a misspelled one. Pure.

/// Maximum number of suggestions.
const MAX_SUGGESTIONS: usize = 3;
/// Names with more characters than this get no suggestions.
const MAX_NAME_CHARS: usize = 256;

/// Returns the `names` within a small edit distance of `wanted`, closest first.
pub fn similar_names<'a>(wanted: &str, names: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let letters = wanted.chars().take(MAX_NAME_CHARS + 1).count();
    if letters > MAX_NAME_CHARS {
        return Vec::new();
    }
    let max = (letters / 3).max(2);
    let mut found: Vec<(usize, &str)> = names
        .map(|name| (strsim::levenshtein(wanted, name), name))
        .filter(|(far, _)| *far <= max)
        .collect();
    found.sort_unstable();
    found
        .into_iter()
        .take(MAX_SUGGESTIONS)
        .map(|(_, name)| name)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggestions_are_sorted_by_edit_distance() {
        let names = ["db-password", "db-passwd", "cert", "db_password2"];
        assert_eq!(
            similar_names("db_password", names.into_iter()),
            ["db-password", "db_password2", "db-passwd"]
        );
        assert!(similar_names("key", names.into_iter()).is_empty());
    }
}
