//! Parses durations, sizes, CPU counts and signals in Docker's syntax. Pure.

use std::time::Duration;

/// Signal names by number, starting at 1. The numbers are the same on all Linux architectures that skep runs on.
const SIGNALS: [&str; 31] = [
    "HUP", "INT", "QUIT", "ILL", "TRAP", "ABRT", "BUS", "FPE", "KILL", "USR1", "SEGV", "USR2",
    "PIPE", "ALRM", "TERM", "STKFLT", "CHLD", "CONT", "STOP", "TSTP", "TTIN", "TTOU", "URG",
    "XCPU", "XFSZ", "VTALRM", "PROF", "WINCH", "IO", "PWR", "SYS",
];

/// Parses a duration such as `1m30s`, `500ms`, `1.5h` or `7d`. A day has 24 hours.
///
/// # Errors
/// Fails if `text` is not a duration.
pub fn duration(text: &str) -> Result<Duration, String> {
    let invalid = || format!("\"{text}\" is not a duration such as 500ms, 10s or 1m30s");
    if text == "0" {
        return Ok(Duration::ZERO);
    }
    let (mut rest, mut total) = (text, 0.0);
    while !rest.is_empty() {
        let end = rest
            .find(|c: char| !c.is_ascii_digit() && c != '.')
            .ok_or_else(invalid)?;
        let (number, tail) = rest.split_at(end);
        let unit = tail
            .find(|c: char| c.is_ascii_digit())
            .unwrap_or(tail.len());
        let (unit, next) = tail.split_at(unit);
        let seconds = match unit {
            "d" => 86_400.0,
            "h" => 3600.0,
            "m" => 60.0,
            "s" => 1.0,
            "ms" => 1e-3,
            "us" | "µs" => 1e-6,
            "ns" => 1e-9,
            _ => return Err(invalid()),
        };
        total += number.parse::<f64>().map_err(|_| invalid())? * seconds;
        rest = next;
    }
    if text.is_empty() {
        return Err(invalid());
    }
    Duration::try_from_secs_f64(total).map_err(|_| invalid())
}

/// Formats a duration in the syntax of [`duration`]: `1m30s`.
pub fn duration_text(duration: Duration) -> String {
    let millis = duration.as_millis();
    let parts = [
        (millis / 3_600_000, "h"),
        (millis / 60_000 % 60, "m"),
        (millis / 1000 % 60, "s"),
        (millis % 1000, "ms"),
    ];
    let text: String = parts
        .iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, unit)| format!("{count}{unit}"))
        .collect();
    if text.is_empty() { "0s".into() } else { text }
}

/// Parses a size such as `64m` or `1.5g`. Units are powers of 1024.
///
/// # Errors
/// Fails if `text` is not a size.
pub fn bytes(text: &str) -> Result<u64, String> {
    let invalid = || format!("\"{text}\" is not a size such as 512k, 64m or 1g");
    let lower = text.to_ascii_lowercase();
    let end = lower
        .find(|c: char| !c.is_ascii_digit() && c != '.')
        .unwrap_or(lower.len());
    let (number, unit) = lower.split_at(end);
    let shift = match unit.trim() {
        "" | "b" => 0,
        "k" | "kb" | "kib" => 10,
        "m" | "mb" | "mib" => 20,
        "g" | "gb" | "gib" => 30,
        "t" | "tb" | "tib" => 40,
        _ => return Err(invalid()),
    };
    scaled(number, 1 << shift).ok_or_else(invalid)
}

/// Formats a size in the syntax of [`bytes()`], in the largest unit that divides it: `64m`.
pub fn bytes_text(bytes: u64) -> String {
    let units = [(40, "t"), (30, "g"), (20, "m"), (10, "k")];
    let whole = |(shift, _): &(u32, &str)| bytes > 0 && bytes.trailing_zeros() >= *shift;
    match units.into_iter().find(whole) {
        Some((shift, unit)) => format!("{}{unit}", bytes >> shift),
        None => bytes.to_string(),
    }
}

/// Parses a number of cores such as `0.5` into billionths.
///
/// # Errors
/// Fails if `text` is not a decimal number.
pub fn cpus(text: &str) -> Result<u64, String> {
    scaled(text, 1_000_000_000)
        .ok_or_else(|| format!("\"{text}\" is not a number of cores such as 0.5"))
}

/// Formats billionths of a core in the syntax of [`cpus`]: `0.25`.
pub fn cpus_text(nanos: u64) -> String {
    decimal(nanos, 9)
}

/// Parses a ratio from 0 to 1 such as `0.25` into millionths.
///
/// # Errors
/// Fails if `text` is not a number in that range.
pub fn share(text: &str) -> Result<u32, String> {
    scaled(text, 1_000_000)
        .and_then(|millionths| u32::try_from(millionths).ok())
        .filter(|millionths| *millionths <= 1_000_000)
        .ok_or_else(|| format!("\"{text}\" is not a share from 0 to 1 such as 0.25"))
}

/// Formats millionths in the syntax of [`share`]: `0.25`.
pub fn share_text(millionths: u32) -> String {
    decimal(millionths.into(), 6)
}

/// Formats a fixed-point number that has `digits` decimal places, without trailing zeros.
fn decimal(amount: u64, digits: u32) -> String {
    let (unit, width) = (10u64.pow(digits), digits as usize);
    let text = format!("{}.{:0width$}", amount / unit, amount % unit);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// Multiplies the decimal number `text` by `factor` in integer arithmetic, rounding down.
fn scaled(text: &str, factor: u64) -> Option<u64> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    if (whole.is_empty() && fraction.is_empty()) || !digits(whole) || !digits(fraction) {
        return None;
    }
    let whole: u64 = if whole.is_empty() {
        0
    } else {
        whole.parse().ok()?
    };
    let fraction = fraction.get(..fraction.len().min(9)).unwrap_or_default();
    let numerator: u128 = if fraction.is_empty() {
        0
    } else {
        fraction.parse().ok()?
    };
    let divisor = 10u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    let part = u64::try_from(numerator * u128::from(factor) / divisor).ok()?;
    whole.checked_mul(factor)?.checked_add(part)
}

/// Returns the name that a standard signal has on Linux, without `SIG`.
pub fn signal_name(number: i32) -> Option<&'static str> {
    SIGNALS
        .get(usize::try_from(number).ok()?.checked_sub(1)?)
        .copied()
}

/// Reads a signal by name (`SIGTERM`, `TERM`, `SIGRTMIN+3`, `RTMAX-1`) or number.
///
/// # Errors
/// Says what is not understood.
pub fn signal(text: &str) -> Result<i32, String> {
    let invalid = || format!("\"{text}\" is not a signal such as SIGTERM, INT or 15");
    if let Ok(number) = text.parse::<i32>() {
        return if (1..=64).contains(&number) {
            Ok(number)
        } else {
            Err(invalid())
        };
    }
    let upper = text.to_ascii_uppercase();
    let name = upper.trim_prefix("SIG");
    let name = match name {
        "IOT" => "ABRT",
        "CLD" => "CHLD",
        "POLL" => "IO",
        name => name,
    };
    let at = SIGNALS.iter().position(|known| *known == name);
    let standard = at.and_then(|at| i32::try_from(at + 1).ok());
    standard.or_else(|| real_time(name)).ok_or_else(invalid)
}

/// A real-time signal, numbered as glibc and Docker do.
fn real_time(name: &str) -> Option<i32> {
    const MIN: i32 = 34;
    const MAX: i32 = 64;
    let offset = |prefix| name.strip_prefix(prefix)?.parse::<u8>().ok().map(i32::from);
    let number = match name {
        "RTMIN" => MIN,
        "RTMAX" => MAX,
        _ => {
            (offset("RTMIN+").map(|it| MIN + it)).or_else(|| offset("RTMAX-").map(|it| MAX - it))?
        }
    };
    (MIN..=MAX).contains(&number).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_round_trip() {
        for (millis, text) in [
            (0, "0s"),
            (90_000, "1m30s"),
            (3_600_500, "1h500ms"),
            (7, "7ms"),
        ] {
            let duration = Duration::from_millis(millis);
            assert_eq!(duration_text(duration), text);
            assert_eq!(super::duration(text), Ok(duration));
        }
    }

    #[test]
    fn days_are_read_and_never_written() {
        for (text, written) in [("7d", "168h"), ("1d12h", "36h"), ("0.5d", "12h")] {
            assert_eq!(duration_text(duration(text).unwrap()), written);
        }
        assert!(duration("d").is_err() && duration("1day").is_err());
    }

    #[test]
    fn amounts_round_trip() {
        for (amount, text) in [(0, "0"), (1023, "1023"), (64 << 20, "64m"), (1536, "1536")] {
            assert_eq!(bytes_text(amount), text);
            assert_eq!(bytes(text), Ok(amount));
        }
        for (nanos, text) in [
            (0, "0"),
            (250_000_000, "0.25"),
            (10_000_000_001, "10.000000001"),
        ] {
            assert_eq!(cpus_text(nanos), text);
            assert_eq!(cpus(text), Ok(nanos));
        }
        for (millionths, text) in [(1_000_000, "1"), (50_000, "0.05")] {
            assert_eq!(share_text(millionths), text);
            assert_eq!(share(text), Ok(millionths));
        }
    }

    #[test]
    fn a_share_is_between_zero_and_one() {
        assert_eq!(share("0.25"), Ok(250_000));
        assert_eq!(share("1"), Ok(1_000_000));
        assert!(share("1.1").is_err() && share("-1").is_err() && share("x").is_err());
    }

    #[test]
    fn signals_are_numbered_as_linux_does() {
        for (text, number) in [("SIGHUP", 1), ("KILL", 9), ("term", 15), ("SYS", 31)] {
            assert_eq!(signal(text), Ok(number));
        }
        for (text, number) in [
            ("SIGRTMIN", 34),
            ("SIGRTMIN+3", 37),
            ("rtmax-1", 63),
            ("IOT", 6),
        ] {
            assert_eq!(signal(text), Ok(number));
        }
        assert!(signal("RTMIN+31").is_err() && signal("RTMAX+1").is_err());
        assert!(signal("SIGSIG").is_err() && signal("0").is_err());
    }
}
