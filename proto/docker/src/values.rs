//! Values in the format of Docker's API.

use std::time::Duration;

use data_encoding::BASE64;
use jiff::Timestamp;
use serde_json::Value;
use skep_proto::time::WallTime;

use crate::model::{Version, to_json};

/// The line length of PEM (RFC 7468).
const LINE: usize = 64;

/// A duration in nanoseconds.
pub fn nanos(duration: Duration) -> Value {
    nanoseconds(duration).into()
}

/// A duration as the models hold it.
pub fn nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// A limit as Docker holds it.
pub(crate) fn signed(limit: u64) -> i64 {
    i64::try_from(limit).unwrap_or(i64::MAX)
}

/// The version of an object.
pub fn version(index: u64) -> Value {
    to_json(&Version::from(index))
}

/// Formats a time as RFC 3339 in UTC.
pub fn rfc3339(at: WallTime) -> String {
    i64::try_from(at.unix_millis())
        .ok()
        .and_then(|millis| Timestamp::from_millisecond(millis).ok())
        .map_or_else(String::new, |time| time.to_string())
}

/// A time in RFC 3339.
pub fn time(at: WallTime) -> Value {
    rfc3339(at).into()
}

/// Formats each item in its command-line syntax.
pub(super) fn texts<T: ToString>(items: impl IntoIterator<Item = T>) -> Vec<String> {
    items.into_iter().map(|item| item.to_string()).collect()
}

/// Encodes a DER certificate as PEM.
pub fn pem(der: &[u8]) -> String {
    let mut text = String::from("-----BEGIN CERTIFICATE-----\n");
    for (at, letter) in BASE64.encode(der).chars().enumerate() {
        if at > 0 && at.is_multiple_of(LINE) {
            text.push('\n');
        }
        text.push(letter);
    }
    text.push_str("\n-----END CERTIFICATE-----\n");
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_of_pem_have_64_characters() {
        let cases = [
            (48, vec![64]),
            (49, vec![64, 4]),
            (96, vec![64, 64]),
            (1, vec![4]),
        ];
        for (bytes, lengths) in cases {
            let text = pem(&vec![7; bytes]);
            let lines: Vec<&str> = text.lines().collect();
            let (first, last) = (lines.first().unwrap(), lines.last().unwrap());
            assert_eq!(*first, "-----BEGIN CERTIFICATE-----");
            assert_eq!(*last, "-----END CERTIFICATE-----");
            let body = lines.get(1..lines.len() - 1).unwrap();
            let found: Vec<usize> = body.iter().map(|line| line.len()).collect();
            assert_eq!(found, lengths);
            let whole = BASE64.decode(body.concat().as_bytes()).unwrap();
            assert_eq!(whole, vec![7; bytes]);
        }
    }
}
