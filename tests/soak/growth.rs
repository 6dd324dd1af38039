//! Decides whether a series of samples is flat.

/// The number of samples in each third, below which a median says nothing.
const MIN_WINDOW: usize = 5;

/// Returns `None` if there are no values.
pub fn median(values: &[u64]) -> Option<u64> {
    let mut sorted = values.to_vec();
    sorted.sort_unstable();
    sorted.get(sorted.len() / 2).copied()
}

/// The medians of the second and the last third of a series. The first third is the warm-up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Trend {
    pub before: u64,
    pub after: u64,
}

impl Trend {
    /// Returns `None` if the series is too short.
    pub fn of(series: &[u64]) -> Option<Self> {
        let window = series.len() / 3;
        let mut thirds = series.rchunks(window.max(1)).filter_map(median);
        let (after, before) = (thirds.next()?, thirds.next()?);
        (window >= MIN_WINDOW).then_some(Self { before, after })
    }

    pub fn is_flat(self, tolerance: u64) -> bool {
        self.after <= self.before + tolerance
    }
}

#[test]
fn only_growth_after_the_warm_up_fails() {
    type Series = fn(u64) -> u64;
    let cases: [(&str, Series, bool); 10] = [
        ("constant", |_| 100, true),
        ("growth during the warm-up", |at| 10 * at.min(30), true),
        ("sawtooth", |at| 100 + 20 * (at % 10), true),
        ("spike at the end", |at| 100 + 900 * (at / 88), true),
        ("decline", |at| 1000 - at, true),
        ("step of the tolerance", |at| 100 + 4 * (at / 60), true),
        ("step above the tolerance", |at| 100 + 5 * (at / 60), false),
        ("leak of one in five rounds", |at| 100 + at / 5, false),
        ("leak under a sawtooth", |at| at + 20 * (at % 10), false),
        ("late leak", |at| 100 + at.saturating_sub(65), false),
    ];
    for (name, value, flat) in cases {
        let series: Vec<u64> = (0..90).map(value).collect();
        assert_eq!(Trend::of(&series).unwrap().is_flat(4), flat, "{name}");
    }
}

#[test]
fn a_short_series_has_no_trend() {
    assert_eq!(Trend::of(&[]), None);
    assert_eq!(Trend::of(&[1; 3 * MIN_WINDOW - 1]), None);
    assert!(Trend::of(&[1; 3 * MIN_WINDOW]).is_some());
}
