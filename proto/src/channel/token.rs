//! Join tokens: `SKEP-1-<digest of the root>-<secret>`, both in base 36. Pure.
//!
//! The digest lets a joining node verify the server. The secret lets the server decide whether the node may join, and
//! in which role. A token does not state its role.

use std::fmt;
use std::str::FromStr;

use sha2::{Digest as _, Sha256};

const PREFIX: &str = "SKEP";
const VERSION: &str = "1";
/// Digits of 256 bits in base 36.
pub(super) const DIGEST_DIGITS: usize = 50;
/// Digits of 128 bits in base 36.
const SECRET_DIGITS: usize = 25;
const DIGITS: &[u8; 36] = b"0123456789abcdefghijklmnopqrstuvwxyz";

/// The credential for joining a cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct JoinToken {
    /// SHA-256 of the root certificate's DER.
    pub root_digest: [u8; 32],
    /// The cluster's secret for a role.
    pub secret: [u8; 16],
}

/// Why a text is not a join token.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TokenError {
    /// It is a Docker Swarm token.
    #[error(
        "this is a join token of Docker Swarm, not of skep; get one with \"skep swarm join-token worker\" on a manager"
    )]
    OfDocker,
    /// It is an access token for remote clients.
    #[error(
        "this is an access token for remote clients; to join, get a join token with \"skep swarm join-token \
         worker\" on a manager"
    )]
    Access,
    /// It is not a skep token.
    #[error(
        "this is not a join token: it should begin with \"{PREFIX}-{VERSION}-\"; get one with \"skep swarm join-token worker\" on a manager"
    )]
    Foreign,
    /// It has an unsupported version.
    #[error(
        "the join token has version \"{0}\", but this release of skep supports version {VERSION}; upgrade skep on this machine"
    )]
    Version(String),
    /// It has missing or extra characters.
    #[error(
        "the join token's {part} has {found} characters instead of {expected}; copy the whole token"
    )]
    Length {
        /// The affected part.
        part: &'static str,
        /// Its actual length.
        found: usize,
        /// Its expected length.
        expected: usize,
    },
    /// It has an invalid character or value.
    #[error(
        "the join token's {part} is damaged: it has a character other than 0-9 and a-z, or is out of range; copy \
         the token again"
    )]
    Damaged {
        /// The affected part.
        part: &'static str,
    },
}

/// SHA-256 of a root certificate's DER, as a token holds it.
pub fn root_digest(root: &[u8]) -> [u8; 32] {
    Sha256::digest(root).into()
}

impl JoinToken {
    /// Creates the token for the cluster with this root and the role of this secret.
    pub fn new(root: &[u8], secret: [u8; 16]) -> Self {
        Self {
            root_digest: root_digest(root),
            secret,
        }
    }
}

impl fmt::Display for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let digest = write_base36(&self.root_digest, DIGEST_DIGITS);
        let secret = write_base36(&self.secret, SECRET_DIGITS);
        write!(f, "{PREFIX}-{VERSION}-{digest}-{secret}")
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JoinToken { (not shown) }")
    }
}

impl FromStr for JoinToken {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, TokenError> {
        let mut parts = text.trim().split('-');
        match parts.next() {
            Some(PREFIX) => {}
            Some("SWMTKN") => return Err(TokenError::OfDocker),
            Some("SKEPT") => return Err(TokenError::Access),
            _ => return Err(TokenError::Foreign),
        }
        match parts.next() {
            Some(VERSION) => {}
            Some(version) if !version.is_empty() => {
                return Err(TokenError::Version(version.to_owned()));
            }
            _ => return Err(TokenError::Foreign),
        }
        let root_digest = read_part("root digest", parts.next(), DIGEST_DIGITS)?;
        let secret = read_part("secret", parts.next(), SECRET_DIGITS)?;
        match parts.next() {
            None => Ok(Self {
                root_digest,
                secret,
            }),
            Some(_) => Err(TokenError::Damaged { part: "end" }),
        }
    }
}

fn read_part<const N: usize>(
    part: &'static str,
    text: Option<&str>,
    expected: usize,
) -> Result<[u8; N], TokenError> {
    let text = text.unwrap_or_default();
    let found = text.chars().count();
    if found != expected {
        return Err(TokenError::Length {
            part,
            found,
            expected,
        });
    }
    read_base36(text).ok_or(TokenError::Damaged { part })
}

/// Long division of a big-endian number, digit by digit from the last.
pub(crate) fn write_base36(bytes: &[u8], width: usize) -> String {
    let mut number = bytes.to_vec();
    let mut text = vec![b'0'; width];
    for place in text.iter_mut().rev() {
        let mut rest = 0u16;
        for byte in &mut number {
            let part = rest * 256 + u16::from(*byte);
            *byte = u8::try_from(part / 36).unwrap_or(u8::MAX);
            rest = part % 36;
        }
        *place = DIGITS.get(usize::from(rest)).copied().unwrap_or(b'0');
    }
    text.into_iter().map(char::from).collect()
}

/// Returns `None` for an invalid digit or on overflow.
pub(crate) fn read_base36<const N: usize>(text: &str) -> Option<[u8; N]> {
    let mut number = [0u8; N];
    for byte in text.bytes() {
        let digit = DIGITS.iter().position(|digit| *digit == byte)?;
        let mut carry = u16::try_from(digit).ok()?;
        for place in number.iter_mut().rev() {
            let part = u16::from(*place) * 36 + carry;
            *place = u8::try_from(part % 256).ok()?;
            carry = part / 256;
        }
        if carry != 0 {
            return None;
        }
    }
    Some(number)
}
