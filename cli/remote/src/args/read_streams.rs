//! Parses log tail lengths, times and detach keys.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;

/// The number of lines from the end of a log; `None` means all.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Tail(pub Option<u64>);

/// The bytes that a terminal sends for a key sequence; empty disables the sequence.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Keys(pub Vec<u8>);

/// Parses a number of lines, or `all`.
///
/// # Errors
/// Fails on any other text.
pub(crate) fn tail(text: &str) -> Result<Tail, String> {
    if text == "all" {
        return Ok(Tail(None));
    }
    let number = text.parse();
    let number = number.map_err(|_| format!("\"{text}\" is neither a number of lines nor all"))?;
    Ok(Tail(Some(number)))
}

/// Parses a time into nanoseconds since the Unix epoch. Accepts RFC 3339 (local time if there is no zone), a Unix
/// timestamp, or a duration before now.
///
/// # Errors
/// Fails if the syntax is invalid or the time is before 1970.
pub(crate) fn moment(text: &str) -> Result<u64, String> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    moment_at(text, now.unwrap_or_default())
}

fn moment_at(text: &str, now: Duration) -> Result<u64, String> {
    let nanos = |since: Duration| u64::try_from(since.as_nanos()).unwrap_or(u64::MAX);
    if let Some(since) = seconds(text) {
        return Ok(nanos(since));
    }
    if let Ok(ago) = skep_proto::unit::duration(text) {
        return Ok(nanos(now.saturating_sub(ago)));
    }
    let stamp = text.parse::<Timestamp>().or_else(|_| local(text));
    let stamp = stamp.map_err(|_| {
        format!(
            "\"{text}\" is not a time such as 2026-03-01T12:00:00Z, a Unix timestamp, or a duration such as 42m \
             for \"42 minutes ago\""
        )
    })?;
    u64::try_from(stamp.as_nanosecond()).map_err(|_| format!("\"{text}\" is before 1970"))
}

/// Parses a Unix timestamp in seconds, with an optional fraction.
fn seconds(text: &str) -> Option<Duration> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    if !digits(whole) || !digits(fraction) {
        return None;
    }
    let nanos: String = fraction
        .chars()
        .chain("000000000".chars())
        .take(9)
        .collect();
    Some(Duration::new(whole.parse().ok()?, nanos.parse().ok()?))
}

fn local(text: &str) -> Result<Timestamp, jiff::Error> {
    let zoned = text
        .parse::<DateTime>()?
        .to_zoned_datetime(TimeZone::system())?;
    Ok(zoned.timestamp())
}

/// Parses the prune filter `until=WHEN`, with a time as in [`moment`], into milliseconds since the Unix epoch.
///
/// # Errors
/// Fails on another filter or an invalid time.
pub(crate) fn until(text: &str) -> Result<u64, String> {
    let at = text.strip_prefix("until=").ok_or_else(|| {
        format!("\"{text}\": images can be filtered only by age, as in until=24h or until=2026-03-01T12:00:00Z")
    })?;
    Ok(moment(at)? / 1_000_000)
}

/// Parses a key sequence such as `ctrl-p,ctrl-q` or `a,ctrl-[`.
///
/// # Errors
/// Fails if a key is invalid.
pub(crate) fn keys(text: &str) -> Result<Keys, String> {
    skep_docker::detach::keys(text).map(Keys)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prune_filters_select_by_age() {
        assert_eq!(until("until=1970-01-01T00:01:17Z"), Ok(77_000));
        for text in ["label=a", "until=", "until=soon"] {
            assert!(until(text).is_err(), "{text}");
        }
    }

    #[test]
    fn timestamps_are_dates_seconds_or_durations_ago() {
        let check = |text: &str, expected: u64| {
            let found = moment_at(text, Duration::from_secs(10_000));
            assert_eq!(found, Ok(expected * 1_000_000_000), "{text}");
        };
        check("10s", 9_990);
        check("1h", 6_400);
        check("77", 77);
        check("77.000", 77);
        check("1970-01-01T00:01:17Z", 77);
        check("1970-01-01T01:01:17+01:00", 77);
        let day = jiff::civil::date(2026, 12, 20).to_zoned_datetime(TimeZone::system());
        let day = day.unwrap().timestamp().as_second();
        check("2026-12-20T00:00:00", day.try_into().unwrap());
        check("2026-12-20", day.try_into().unwrap());
        assert_eq!(moment("1.000000002"), Ok(1_000_000_002));
        assert!(moment("yesterday").unwrap_err().contains("yesterday"));
        assert!(moment("1960-01-01T00:00:00Z").is_err());
    }

    #[test]
    fn detach_keys_parse_to_terminal_bytes() {
        assert_eq!(keys("ctrl-p,ctrl-q"), Ok(Keys(vec![16, 17])));
        assert_eq!(keys("a,ctrl-["), Ok(Keys(vec![b'a', 27])));
        assert_eq!(keys(""), Ok(Keys(Vec::new())));
        assert!(keys("ctrl-").is_err() && keys("ab").is_err() && keys("a,,b").is_err());
    }

    #[test]
    fn tails_are_numbers_or_all() {
        assert_eq!(tail("all"), Ok(Tail(None)));
        assert_eq!(tail("0"), Ok(Tail(Some(0))));
        assert!(tail("-1").is_err());
    }
}
