//! The stored form of the settings, certificates and keys for routes.

use std::sync::Arc;

use skep_proto::file::Content;
use skep_proto::time::{ClusterTime, WallTime};

use super::stored::route_record::Kind;
use super::{RecordError, stored, unknown_kind};
use crate::state::routes::Settings;
use crate::state::{Certificate, Expiry, Issued, RouteOperation};

pub(super) fn write(record: &RouteOperation) -> stored::RouteRecord {
    let (name, version, kind) = match record {
        RouteOperation::PutSettings(version, it) => (
            "",
            *version,
            Kind::Settings(stored::RouteSettings {
                texts: it.texts.clone(),
            }),
        ),
        RouteOperation::DeleteCertificate(host, version) => (
            &**host,
            *version,
            Kind::DeletedCertificate(stored::Empty {}),
        ),
        RouteOperation::PutKey(name, version, it) => {
            (&**name, *version, Kind::Key(it.bytes().to_vec()))
        }
        RouteOperation::PutCertificate(host, it) => {
            let issued = it.issued.as_ref();
            let certificate = stored::Certificate {
                pem: issued.map(|it| it.pem.bytes().to_vec()),
                not_before: issued.map_or(0, |it| it.not_before.unix_millis()),
                not_after: issued.map_or(0, |it| it.not_after.unix_millis()),
                source: it.source.clone(),
                expiry: i32::from(match it.expiry {
                    Expiry::Valid => stored::Expiry::Valid,
                    Expiry::Expiring => stored::Expiry::Expiring,
                    Expiry::Expired => stored::Expiry::Expired,
                }),
                is_forced: it.is_forced,
                attempted: it.attempted.clone(),
                attempts: it.attempts,
                retry_at: it.retry_at.millis(),
                error: it.error.clone(),
                orders: it.orders.iter().map(|it| it.millis()).collect(),
                order_directories: it
                    .order_directories
                    .iter()
                    .map(|(at, url)| (at.millis(), url.clone()))
                    .collect(),
            };
            (&**host, it.version, Kind::Certificate(certificate))
        }
    };
    stored::RouteRecord {
        name: name.to_owned(),
        version,
        kind: Some(kind),
    }
}

pub(super) fn read(
    stored::RouteRecord {
        name,
        version,
        kind,
    }: stored::RouteRecord,
) -> Result<RouteOperation, RecordError> {
    Ok(match kind.ok_or_else(|| unknown_kind("route record"))? {
        Kind::Settings(it) => {
            let settings = Settings::default()
                .with(&it.texts)
                .map_err(RecordError::Malformed)?;
            RouteOperation::PutSettings(version, Arc::new(settings))
        }
        Kind::DeletedCertificate(_) => RouteOperation::DeleteCertificate(name, version),
        Kind::Key(key) => RouteOperation::PutKey(name, version, Content::new(key)),
        Kind::Certificate(it) => {
            let [from, until] = [it.not_before, it.not_after].map(WallTime::from_unix_millis);
            let expiry = match stored::Expiry::try_from(it.expiry) {
                Ok(stored::Expiry::Valid) => Expiry::Valid,
                Ok(stored::Expiry::Expiring) => Expiry::Expiring,
                Ok(stored::Expiry::Expired) => Expiry::Expired,
                Err(_) => return Err(unknown_kind("expiry").into()),
            };
            let record = Certificate {
                version,
                issued: it
                    .pem
                    .map(|pem| Issued::new(Content::new(pem), from, until)),
                source: it.source,
                expiry,
                is_forced: it.is_forced,
                attempted: it.attempted,
                attempts: it.attempts,
                retry_at: ClusterTime::from_millis(it.retry_at),
                error: it.error,
                order_directories: it
                    .order_directories
                    .into_iter()
                    .map(|(at, url)| (ClusterTime::from_millis(at), url))
                    .collect(),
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
