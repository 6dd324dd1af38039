//! The stored form of the settings, certificates and keys for routes.

use std::collections::BTreeMap;
use std::sync::Arc;

use prost::{Message, Oneof};
use skep_proto::file::Content;
use skep_proto::time::{ClusterTime, WallTime};

use super::{RecordError, unknown_kind};
use crate::routes::Settings;
use crate::state::{Certificate, Expiry, Issued, RouteOperation};

#[derive(Clone, PartialEq, Message)]
pub(super) struct StoredRecord {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(uint64, tag = "2")]
    version: u64,
    #[prost(oneof = "Kind", tags = "3, 4, 5, 6")]
    kind: Option<Kind>,
}

#[derive(Clone, PartialEq, Oneof)]
enum Kind {
    #[prost(message, tag = "3")]
    Settings(StoredSettings),
    #[prost(message, tag = "4")]
    Certificate(StoredCertificate),
    #[prost(message, tag = "5")]
    DeletedCertificate(()),
    #[prost(bytes, tag = "6")]
    Key(Vec<u8>),
}

#[derive(Clone, PartialEq, Message)]
struct StoredSettings {
    #[prost(btree_map = "string, string", tag = "1")]
    texts: BTreeMap<String, String>,
}

/// Times are in milliseconds.
#[derive(Clone, PartialEq, Message)]
struct StoredCertificate {
    #[prost(bytes, optional, tag = "1")]
    pem: Option<Vec<u8>>,
    #[prost(uint64, tag = "2")]
    not_before: u64,
    #[prost(uint64, tag = "3")]
    not_after: u64,
    #[prost(string, tag = "4")]
    source: String,
    #[prost(uint32, tag = "5")]
    expiry: u32,
    #[prost(bool, tag = "6")]
    is_forced: bool,
    #[prost(string, tag = "7")]
    attempted: String,
    #[prost(uint32, tag = "8")]
    attempts: u32,
    #[prost(uint64, tag = "9")]
    retry_at: u64,
    #[prost(string, tag = "10")]
    error: String,
    #[prost(uint64, repeated, tag = "11")]
    orders: Vec<u64>,
}

pub(super) fn write(record: &RouteOperation) -> StoredRecord {
    let (name, version, kind) = match record {
        RouteOperation::PutSettings(version, it) => (
            "",
            *version,
            Kind::Settings(StoredSettings {
                texts: it.texts.clone(),
            }),
        ),
        RouteOperation::DeleteCertificate(host, version) => {
            (&**host, *version, Kind::DeletedCertificate(()))
        }
        RouteOperation::PutKey(name, version, it) => {
            (&**name, *version, Kind::Key(it.bytes().to_vec()))
        }
        RouteOperation::PutCertificate(host, it) => {
            let issued = it.issued.as_ref();
            let stored = StoredCertificate {
                pem: issued.map(|it| it.pem.bytes().to_vec()),
                not_before: issued.map_or(0, |it| it.not_before.unix_millis()),
                not_after: issued.map_or(0, |it| it.not_after.unix_millis()),
                source: it.source.clone(),
                expiry: it.expiry as u32,
                is_forced: it.is_forced,
                attempted: it.attempted.clone(),
                attempts: it.attempts,
                retry_at: it.retry_at.millis(),
                error: it.error.clone(),
                orders: it.orders.iter().map(|it| it.millis()).collect(),
            };
            (&**host, it.version, Kind::Certificate(stored))
        }
    };
    StoredRecord {
        name: name.to_owned(),
        version,
        kind: Some(kind),
    }
}

pub(super) fn read(
    StoredRecord {
        name,
        version,
        kind,
    }: StoredRecord,
) -> Result<RouteOperation, RecordError> {
    Ok(match kind.ok_or_else(|| unknown_kind("route record"))? {
        Kind::Settings(it) => {
            let settings = Settings::default()
                .with(&it.texts)
                .map_err(RecordError::Malformed)?;
            RouteOperation::PutSettings(version, Arc::new(settings))
        }
        Kind::DeletedCertificate(()) => RouteOperation::DeleteCertificate(name, version),
        Kind::Key(key) => RouteOperation::PutKey(name, version, Content::new(key)),
        Kind::Certificate(it) => {
            let [from, until] = [it.not_before, it.not_after].map(WallTime::from_unix_millis);
            let expiry = [Expiry::Valid, Expiry::Expiring, Expiry::Expired]
                .into_iter()
                .find(|known| *known as u32 == it.expiry);
            let record = Certificate {
                version,
                issued: it
                    .pem
                    .map(|pem| Issued::new(Content::new(pem), from, until)),
                source: it.source,
                expiry: expiry.ok_or_else(|| unknown_kind("expiry"))?,
                is_forced: it.is_forced,
                attempted: it.attempted,
                attempts: it.attempts,
                retry_at: ClusterTime::from_millis(it.retry_at),
                error: it.error,
                orders: it
                    .orders
                    .into_iter()
                    .map(ClusterTime::from_millis)
                    .collect(),
            };
            RouteOperation::PutCertificate(name, Arc::new(record))
        }
    })
}
