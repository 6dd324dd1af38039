//! The seeds that a test runs.

use std::ops::RangeInclusive;

/// Consecutive seeds.
pub struct Seeds {
    range: RangeInclusive<u64>,
    is_replay: bool,
}

impl Seeds {
    /// The first `count` seeds, unless `SKEP_SEED` chooses another start or `SKEP_SEEDS` another number.
    pub fn first(count: u64) -> Self {
        let start = setting("SKEP_SEED").unwrap_or(1);
        let chosen_count = setting("SKEP_SEEDS").unwrap_or(count);
        assert!(chosen_count > 0, "SKEP_SEEDS must be at least 1");

        Self {
            range: start..=start + chosen_count - 1,
            is_replay: chosen_count < count,
        }
    }

    /// These seeds, whatever the environment says.
    pub fn exactly(range: RangeInclusive<u64>) -> Self {
        Self {
            range,
            is_replay: false,
        }
    }

    pub fn iter(&self) -> RangeInclusive<u64> {
        self.range.clone()
    }

    /// These seeds, and those after them until there are `count`.
    pub fn extended_to(&self, count: u64) -> RangeInclusive<u64> {
        let start = *self.range.start();
        start..=start + self.count().max(count) - 1
    }

    pub fn count(&self) -> u64 {
        self.range.end() - self.range.start() + 1
    }

    /// Whether `SKEP_SEEDS` asks for fewer seeds than the test runs by default. Only then may a test skip its coverage
    /// assertions, which check that its worlds reach the situations that it is about.
    pub fn is_replay(&self) -> bool {
        self.is_replay
    }
}

fn setting(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    let number = text.parse();
    Some(number.unwrap_or_else(|error| panic!("{name}={text}: {error}")))
}
