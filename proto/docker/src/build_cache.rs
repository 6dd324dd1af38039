//! Converts Docker's size limit for the build cache into the age that skep prunes by.

use skep_proto::wire::BuildCacheEntry;

/// Returns the time before which the cache must be removed so that at most `keep` bytes remain. Layers that belong to an
/// image do not count.
pub fn build_cache_cutoff_ms(mut entries: Vec<BuildCacheEntry>, keep: u64) -> u64 {
    entries.sort_by_key(|it| std::cmp::Reverse(it.used_ms));
    let mut total = 0_u64;
    let excess = entries.iter().filter(|it| !it.shared).find(|it| {
        total = total.saturating_add(it.bytes);
        total > keep
    });
    // The time of an entry is rounded down.
    excess.map_or(0, |it| it.used_ms.saturating_add(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_least_recently_used_entries_go_first() {
        let entries =
            [(20, false), (40, true), (10, false), (30, false)].map(|(used_ms, shared)| {
                BuildCacheEntry {
                    used_ms,
                    shared,
                    bytes: 5,
                    ..Default::default()
                }
            });
        let cutoffs = [4, 5, 14, 15].map(|keep| build_cache_cutoff_ms(entries.to_vec(), keep));
        assert_eq!(cutoffs, [31, 21, 11, 0]);
    }
}
