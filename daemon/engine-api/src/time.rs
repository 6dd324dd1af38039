//! Times as the Engine API reads and writes them.

/// Parses `SECONDS[.FRACTION]`.
pub fn unix_nanos(text: &str) -> Option<u64> {
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    let nanos: u32 = format!("{fraction:0<9.9}").parse().ok()?;
    let seconds: u64 = seconds.parse().ok()?;
    seconds
        .checked_mul(1_000_000_000)?
        .checked_add(nanos.into())
}

/// Formats a time in milliseconds since 1970.
pub fn rfc3339(millis: u64) -> String {
    skep_docker::rfc3339(skep_proto::time::WallTime::from_unix_millis(millis))
}

#[cfg(test)]
mod tests {
    use super::unix_nanos;

    #[test]
    fn times_have_an_optional_fraction() {
        for (text, nanos) in [
            ("2", Some(2_000_000_000)),
            ("2.5", Some(2_500_000_000)),
            ("0.0000000019", Some(1)),
            ("-1", None),
            ("1.x", None),
            ("99999999999999", None),
        ] {
            assert_eq!(unix_nanos(text), nanos, "{text}");
        }
    }
}
