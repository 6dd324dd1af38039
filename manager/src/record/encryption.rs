//! The stored form of the setting that encrypts all traffic between nodes.

use skep_proto::encryption::EncryptionStage;
use skep_proto::time::ClusterTime;

use super::stored;
use crate::state::EncryptionSetting;

pub(super) fn write(setting: EncryptionSetting) -> stored::Encryption {
    stored::Encryption {
        version: setting.version,
        since_ms: setting.since.millis(),
        enabled: setting.enabled,
        sends_encrypted: setting.stage.sends_encrypted(),
        accepts_both: setting.stage.accepts_both(),
    }
}

pub(super) fn read(record: stored::Encryption) -> EncryptionSetting {
    EncryptionSetting {
        version: record.version,
        since: ClusterTime::from_millis(record.since_ms),
        enabled: record.enabled,
        stage: EncryptionStage::new(record.sends_encrypted, record.accepts_both),
    }
}
