//! Decodes single fields of a message; errors name the field.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use ipnet::Ipv4Net;

use crate::ids::{
    ClusterId, ConfigId, DrillId, NetworkId, NodeId, RequestId, SecretId, ServiceId, TaskId,
    TokenId,
};
use crate::image::Digest;
use crate::wire;

/// Why a message cannot be decoded.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("field {field}: {reason}")]
pub struct WireError {
    /// Path of the field, such as `spec.task.limits`.
    pub field: String,
    /// What is wrong with it.
    pub reason: String,
}

impl WireError {
    /// Creates an error for `field`.
    pub fn new(field: impl Into<String>, reason: impl Into<String>) -> Self {
        Self {
            field: field.into(),
            reason: reason.into(),
        }
    }

    /// Creates the error for a missing required field.
    pub fn missing(field: impl Into<String>) -> Self {
        Self::new(field, "is missing")
    }

    /// Prefixes the field path with `outer`, the field of the enclosing message.
    #[must_use]
    pub fn within(self, outer: impl fmt::Display) -> Self {
        Self {
            field: format!("{outer}.{}", self.field),
            reason: self.reason,
        }
    }
}

/// An id that is encoded as 16 bytes.
pub trait WireId: Copy {
    /// Creates the id from its bits.
    fn from_bits(bits: u128) -> Self;
    /// The bytes of the id, big-endian.
    fn to_bytes(self) -> Vec<u8>;
}

macro_rules! wire_id {
    ($($id:ty),*) => {$(
        impl WireId for $id {
            fn from_bits(bits: u128) -> Self {
                Self::new(bits)
            }
            fn to_bytes(self) -> Vec<u8> {
                self.bits().to_be_bytes().to_vec()
            }
        }
    )*};
}

wire_id!(
    ClusterId, NodeId, ServiceId, TaskId, NetworkId, SecretId, ConfigId, TokenId, DrillId,
    RequestId
);

pub(super) fn bytes<const N: usize>(bytes: &[u8], field: &str) -> Result<[u8; N], WireError> {
    bytes
        .try_into()
        .map_err(|_| WireError::new(field, format!("has {} bytes instead of {N}", bytes.len())))
}

/// Decodes an id.
///
/// # Errors
/// Fails unless there are 16 bytes.
pub fn id<T: WireId>(from: &[u8], field: &str) -> Result<T, WireError> {
    bytes(from, field).map(|bits| T::from_bits(u128::from_be_bytes(bits)))
}

/// Decodes the request id of a command. It is required, because a command without one cannot be retried safely.
///
/// # Errors
/// Fails unless there are 16 bytes.
pub fn request_id(from: &[u8]) -> Result<RequestId, WireError> {
    id(from, "request")
}

/// Decodes a SHA-256 digest.
///
/// # Errors
/// Fails unless there are 32 bytes.
pub fn digest(from: &[u8], field: &str) -> Result<Digest, WireError> {
    bytes(from, field).map(Digest)
}

pub(super) fn secret(from: &[u8], field: &str) -> Result<[u8; 16], WireError> {
    bytes(from, field)
}

/// Decodes an IPv4 address.
///
/// # Errors
/// Fails unless there are 4 bytes.
pub fn ipv4(from: &[u8], field: &str) -> Result<Ipv4Addr, WireError> {
    bytes::<4>(from, field).map(Ipv4Addr::from)
}

/// Decodes an IPv4 or IPv6 address.
///
/// # Errors
/// Fails unless there are 4 or 16 bytes.
pub fn address(from: &[u8], field: &str) -> Result<IpAddr, WireError> {
    if from.len() == 4 {
        return ipv4(from, field).map(IpAddr::V4);
    }
    bytes::<16>(from, field)
        .map(IpAddr::from)
        .map_err(|_| WireError::new(field, format!("has {} bytes, not 4 or 16", from.len())))
}

pub(super) fn optional_address(
    from: Option<Vec<u8>>,
    field: &str,
) -> Result<Option<IpAddr>, WireError> {
    from.map(|bytes| address(&bytes, field)).transpose()
}

/// Encodes an address as 4 or 16 bytes.
pub fn address_bytes(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

/// Converts a number to a narrower type.
///
/// # Errors
/// Fails if it does not fit.
pub fn number<S, T>(from: S, field: &str) -> Result<T, WireError>
where
    S: Copy + fmt::Display,
    T: TryFrom<S>,
{
    T::try_from(from).map_err(|_| WireError::new(field, format!("{from} is out of range")))
}

/// Decodes a non-zero port.
///
/// # Errors
/// Fails unless it is from 1 to 65535.
pub fn network_port(from: u32, field: &str) -> Result<u16, WireError> {
    match number(from, field)? {
        0 => Err(WireError::new(field, "0 is not a port")),
        port => Ok(port),
    }
}

/// Decodes a required message.
///
/// # Errors
/// Fails if it is missing or invalid.
pub fn message<W, T>(from: Option<W>, field: &str) -> Result<T, WireError>
where
    T: TryFrom<W, Error = WireError>,
{
    let from = from.ok_or_else(|| WireError::missing(field))?;
    T::try_from(from).map_err(|error| error.within(field))
}

/// Decodes an optional message.
///
/// # Errors
/// Fails if it is present and invalid.
pub fn optional<W, T>(from: Option<W>, field: &str) -> Result<Option<T>, WireError>
where
    T: TryFrom<W, Error = WireError>,
{
    from.map(T::try_from)
        .transpose()
        .map_err(|error| error.within(field))
}

/// Decodes each message of a list.
///
/// # Errors
/// Fails on the first invalid one and reports its zero-based index.
pub fn list<W, T>(from: Vec<W>, field: &str) -> Result<Vec<T>, WireError>
where
    T: TryFrom<W, Error = WireError>,
{
    from.into_iter()
        .enumerate()
        .map(|(at, item)| {
            T::try_from(item).map_err(|error| error.within(format_args!("{field}[{at}]")))
        })
        .collect()
}

pub(super) fn ids<T: WireId>(from: &[Vec<u8>], field: &str) -> Result<Vec<T>, WireError> {
    from.iter().map(|item| id(item, field)).collect()
}

/// Decodes an enum value.
///
/// # Errors
/// Fails for 0 and for values that this release does not know, such as those of later releases.
pub fn enumeration<W, T>(from: i32, field: &str) -> Result<T, WireError>
where
    W: TryFrom<i32>,
    T: TryFrom<W, Error = WireError>,
{
    let known =
        W::try_from(from).map_err(|_| WireError::new(field, format!("unknown value {from}")))?;
    T::try_from(known).map_err(|error| WireError::new(field, error.reason))
}

/// Converts a duration to whole milliseconds, saturating at `u64::MAX`.
pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

impl From<Ipv4Net> for wire::Subnet {
    fn from(subnet: Ipv4Net) -> Self {
        Self {
            address: subnet.addr().octets().to_vec(),
            prefix: u32::from(subnet.prefix_len()),
        }
    }
}

impl TryFrom<wire::Subnet> for Ipv4Net {
    type Error = WireError;

    fn try_from(subnet: wire::Subnet) -> Result<Self, WireError> {
        let prefix = number(subnet.prefix, "prefix")?;
        Self::new(ipv4(&subnet.address, "address")?, prefix)
            .map_err(|_| WireError::new("prefix", format!("{prefix} is more than 32")))
    }
}

impl From<SocketAddr> for wire::Address {
    fn from(address: SocketAddr) -> Self {
        Self {
            ip: address_bytes(address.ip()),
            port: u32::from(address.port()),
        }
    }
}

impl TryFrom<wire::Address> for SocketAddr {
    type Error = WireError;

    fn try_from(from: wire::Address) -> Result<Self, WireError> {
        Ok(Self::new(
            address(&from.ip, "ip")?,
            number(from.port, "port")?,
        ))
    }
}
