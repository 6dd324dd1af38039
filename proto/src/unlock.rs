//! Unlock keys for autolock: `SKEPKEY-1-<256 random bits>`, in base 36. Pure.
//!
//! The key is always random, never chosen by a user, so a slow key derivation gains nothing: there are no likely keys
//! to try first.

use std::fmt;
use std::str::FromStr;

use crate::channel::{read_base36, write_base36};

const PREFIX: &str = "SKEPKEY";
const VERSION: &str = "1";
/// Number of base-36 digits for 256 bits.
const DIGITS: usize = 50;

/// The key that a locked manager needs to rejoin the cluster.
#[derive(Clone, PartialEq, Eq)]
pub struct UnlockKey([u8; 32]);

impl UnlockKey {
    /// Creates a key from random bytes.
    pub fn new(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// Its bytes.
    pub fn bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

/// The autolock setting at one version of the cluster object.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Autolock {
    /// The key that encrypts the managers' keys; `None` without autolock.
    pub key: Option<UnlockKey>,
    /// The cluster version of this setting; the higher version wins.
    pub version: u64,
}

/// Why a string is not a valid unlock key.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum UnlockKeyError {
    /// It lacks the prefix of an unlock key.
    #[error(
        "this is not an unlock key: it should begin with \"{PREFIX}-{VERSION}-\"; to show the key, on a manager that \
         is not locked run: skep swarm unlock-key"
    )]
    Foreign,
    /// It has a version that this release does not support.
    #[error(
        "the unlock key has version \"{0}\", but this release of skep supports version {VERSION}; upgrade skep on \
         this machine"
    )]
    Version(String),
    /// It has the wrong length or invalid characters.
    #[error(
        "the unlock key is damaged: expected {DIGITS} characters of 0-9 and a-z after \"{PREFIX}-{VERSION}-\"; copy \
         the whole key again"
    )]
    Damaged,
}

impl fmt::Display for UnlockKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}-{VERSION}-{}", write_base36(&self.0, DIGITS))
    }
}

impl fmt::Debug for UnlockKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("UnlockKey { (not shown) }")
    }
}

impl FromStr for UnlockKey {
    type Err = UnlockKeyError;

    fn from_str(text: &str) -> Result<Self, UnlockKeyError> {
        let mut parts = text.trim().splitn(3, '-');
        if parts.next() != Some(PREFIX) {
            return Err(UnlockKeyError::Foreign);
        }
        match parts.next() {
            Some(VERSION) => {}
            Some(version) if !version.is_empty() => {
                return Err(UnlockKeyError::Version(version.to_owned()));
            }
            _ => return Err(UnlockKeyError::Foreign),
        }
        let digits = parts.next().filter(|digits| digits.len() == DIGITS);
        let bytes = digits.and_then(read_base36);
        bytes.map(Self).ok_or(UnlockKeyError::Damaged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_reads_back_and_is_not_printed() {
        for bytes in [[0; 32], [7; 32], [0xff; 32]] {
            let key = UnlockKey::new(bytes);
            let text = key.to_string();
            assert_eq!(format!(" {text}\n").parse(), Ok(key.clone()));
            assert_eq!(text.len(), "SKEPKEY-1-".len() + DIGITS);
            let lock = Autolock {
                key: Some(key),
                version: 1,
            };
            assert!(!format!("{lock:?}").contains("SKEPKEY"));
        }
    }

    #[test]
    fn an_invalid_key_is_refused_with_the_reason() {
        let good = UnlockKey::new([0xff; 32]).to_string();
        let longer = format!("{good}0");
        // More than 256 bits.
        let larger = good.replace("-1-6", "-1-z");
        let cases = [
            ("", UnlockKeyError::Foreign),
            ("SKEP-1-abc", UnlockKeyError::Foreign),
            ("SWMKEY-1-abc", UnlockKeyError::Foreign),
            ("SKEPKEY", UnlockKeyError::Foreign),
            ("SKEPKEY-2-abc", UnlockKeyError::Version("2".into())),
            ("SKEPKEY-1-abc", UnlockKeyError::Damaged),
            (&good[..good.len() - 1], UnlockKeyError::Damaged),
            (longer.as_str(), UnlockKeyError::Damaged),
            (larger.as_str(), UnlockKeyError::Damaged),
        ];
        for (text, error) in cases {
            assert_eq!(text.parse::<UnlockKey>(), Err(error), "{text}");
        }
    }
}
