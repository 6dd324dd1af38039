//! CPU variants of an architecture, such as `amd64/v3`.

/// Returns the feature level that a variant needs, for comparing variants of one architecture; `None` if it is unknown.
/// The baseline of every architecture is 0.
pub(super) fn level(architecture: &str, variant: &str) -> Option<u32> {
    match (architecture, variant.trim_prefix('v')) {
        (_, "") | ("amd64", "1") | ("arm64", "8" | "8.0") => Some(0),
        ("amd64", "2") => Some(1),
        ("amd64", "3") => Some(2),
        ("amd64", "4") => Some(3),
        _ => None,
    }
}

/// Returns the highest level that this CPU runs, by the x86-64 psABI.
#[cfg(target_arch = "x86_64")]
pub(super) fn supported() -> u32 {
    macro_rules! has {
        ($($feature:tt),+) => { $(std::arch::is_x86_feature_detected!($feature))&&+ };
    }
    let levels = [
        has!("cmpxchg16b", "popcnt", "sse3", "ssse3", "sse4.1", "sse4.2"),
        has!(
            "avx", "avx2", "bmi1", "bmi2", "f16c", "fma", "lzcnt", "movbe"
        ),
        has!("avx512f", "avx512bw", "avx512cd", "avx512dq", "avx512vl"),
    ];
    levels
        .into_iter()
        .take_while(|has| *has)
        .map(u32::from)
        .sum()
}

/// Returns the highest level that this CPU runs: only the baseline is known.
#[cfg(not(target_arch = "x86_64"))]
pub(super) fn supported() -> u32 {
    0
}
