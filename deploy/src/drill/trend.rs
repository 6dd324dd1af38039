//! Compares a drill with earlier drills of the same kind. Pure.

use serde::Serialize;

/// Minimum number of earlier recoveries needed to call a drill slower or faster.
const MIN_SAMPLES: usize = 3;
/// Differences up to this many milliseconds are noise.
const NOISE_MS: u64 = 200;
/// Differences up to a fifth of the median are noise too.
const NOISE_DIVISOR: u64 = 5;

/// A finished drill.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PastDrill {
    /// Drill kind.
    pub kind: String,
    /// Time from the failure to recovery; `None` if it did not recover or was not measured.
    pub recovered_ms: Option<u64>,
}

/// How a drill compares with earlier ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize)]
pub struct Trend {
    /// Median recovery time of earlier drills of its kind, in milliseconds; `None` if there are none.
    pub median_ms: Option<u64>,
    /// Its recovery time relative to that median.
    pub pace: Option<Pace>,
}

/// A recovery time relative to the median of earlier drills.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Pace {
    /// Slower by more than both 0.2 s and a fifth.
    Slower,
    /// About the same.
    Usual,
    /// Faster by more than both 0.2 s and a fifth.
    Faster,
}

impl Pace {
    /// Returns the text for display.
    pub fn word(self) -> &'static str {
        match self {
            Self::Slower => "slower",
            Self::Usual => "as usual",
            Self::Faster => "faster",
        }
    }
}

/// Compares each drill with the older ones, which follow it in the list.
pub fn trends(newest_first: &[PastDrill]) -> Vec<Trend> {
    let each = newest_first.iter().enumerate();
    each.map(|(place, drill)| {
        let before = newest_first.iter().skip(place.saturating_add(1));
        let before = before.filter(|it| it.kind == drill.kind);
        trend(drill, before.filter_map(|it| it.recovered_ms).collect())
    })
    .collect()
}

fn trend(drill: &PastDrill, mut before: Vec<u64>) -> Trend {
    let enough = before.len() >= MIN_SAMPLES;
    let Some(median) = median(&mut before) else {
        return Trend::default();
    };
    let took = drill.recovered_ms.filter(|_| enough);
    Trend {
        median_ms: Some(median),
        pace: took.map(|took| pace(took, median)),
    }
}

fn median(all: &mut [u64]) -> Option<u64> {
    all.sort_unstable();
    let upper = *all.get(all.len() / 2)?;
    match all.len() % 2 {
        0 => Some(all.get(all.len() / 2 - 1)?.midpoint(upper)),
        _ => Some(upper),
    }
}

fn pace(took: u64, median: u64) -> Pace {
    let noise = NOISE_MS.max(median / NOISE_DIVISOR);
    if took > median.saturating_add(noise) {
        Pace::Slower
    } else if took < median.saturating_sub(noise) {
        Pace::Faster
    } else {
        Pace::Usual
    }
}
