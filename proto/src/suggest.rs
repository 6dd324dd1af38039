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
        .map(|name| (distance(wanted, name), name))
        .filter(|(far, _)| *far <= max)
        .collect();
    found.sort_unstable();
    found
        .into_iter()
        .take(MAX_SUGGESTIONS)
        .map(|(_, name)| name)
        .collect()
}

/// Computes the Levenshtein distance, row by row.
fn distance(one: &str, other: &str) -> usize {
    let mut row: Vec<usize> = (0..=other.chars().count()).collect();
    for (line, letter) in one.chars().enumerate() {
        let mut left = line + 1;
        let mut next = vec![left];
        for (there, over) in other.chars().zip(row.windows(2)) {
            let &[corner, above] = over else { continue };
            let changed = corner + usize::from(there != letter);
            left = changed.min(above + 1).min(left + 1);
            next.push(left);
        }
        row = next;
    }
    row.last().copied().unwrap_or(0)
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
        assert_eq!(distance("kitten", "sitting"), 3);
        assert_eq!(distance("", "ab"), 2);
    }
}
