//! Conversions of the messages about the encryption of all traffic.

use super::{WireError, WireId, id};
use crate::encryption::{EncryptionPolicy, EncryptionReport, EncryptionStage};
use crate::wire;

impl From<&EncryptionPolicy> for wire::EncryptionPolicy {
    fn from(policy: &EncryptionPolicy) -> Self {
        let changing = policy.changing.iter();
        Self {
            version: policy.version,
            sends_encrypted: policy.stage.sends_encrypted(),
            accepts_both: policy.stage.accepts_both(),
            changing: changing.map(|network| network.to_bytes()).collect(),
        }
    }
}

impl TryFrom<wire::EncryptionPolicy> for EncryptionPolicy {
    type Error = WireError;

    fn try_from(from: wire::EncryptionPolicy) -> Result<Self, WireError> {
        let changing = from.changing.iter().map(|bytes| id(bytes, "changing"));
        Ok(Self {
            version: from.version,
            stage: EncryptionStage::new(from.sends_encrypted, from.accepts_both),
            changing: changing.collect::<Result<_, _>>()?,
        })
    }
}

impl From<&EncryptionReport> for wire::EncryptionReport {
    fn from(report: &EncryptionReport) -> Self {
        Self {
            version: report.version,
            awaited: report.awaited.iter().map(|node| node.to_bytes()).collect(),
            error: report.error.clone(),
        }
    }
}

impl TryFrom<wire::EncryptionReport> for EncryptionReport {
    type Error = WireError;

    fn try_from(from: wire::EncryptionReport) -> Result<Self, WireError> {
        let awaited = from.awaited.iter().map(|bytes| id(bytes, "awaited"));
        Ok(Self {
            version: from.version,
            awaited: awaited.collect::<Result<_, _>>()?,
            error: from.error,
        })
    }
}
