//! The stored form of the settings, certificates and keys for routes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use skep_proto::file::Content;
use skep_proto::time::{ClusterTime, WallTime};

use super::stored::route_record::Kind;
use super::{RecordError, stored, unknown_kind};
use crate::state::routes::Settings;
use crate::state::routes::bindings::{Binding, Bindings, BoundService, Scope};
use crate::state::routes::dns::{Caching, Withdrawal};
use crate::state::{Certificate, Expiry, Issued, Published, RecordOwner, RouteOperation};

pub(super) fn write(record: &RouteOperation) -> stored::RouteRecord {
    let site;
    let (name, version, kind) = match record {
        RouteOperation::PutBindings(id, bindings) => {
            site = id.to_string();
            (
                site.as_str(),
                bindings.version,
                Kind::Bindings(write_bindings(bindings)),
            )
        }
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
        RouteOperation::PutPublished(published) => (
            "",
            published.version,
            Kind::Published(write_published(published)),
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
                failures: it.failures,
                last_failure: it.last_failure.clone(),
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
        Kind::Bindings(bindings) => read_bindings(&name, version, bindings).ok_or_else(|| {
            RecordError::Malformed(format!("the bindings of service {name} have an invalid ID"))
        })?,
        Kind::Published(published) => read_published(version, published).ok_or_else(|| {
            RecordError::Malformed("the published addresses are invalid".to_owned())
        })?,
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
                failures: it.failures,
                last_failure: it.last_failure,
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

fn write_bindings(bindings: &Bindings) -> stored::SiteBindings {
    let mut written = stored::SiteBindings::default();
    for (name, Binding { scope, service }) in &bindings.by_name {
        let binding = stored::SiteBinding {
            networks: scope.networks.iter().map(ToString::to_string).collect(),
            forced: scope.forced,
            service: service.clone().map(|service| stored::BoundService {
                id: service.id.to_string(),
                name: service.name,
                stack: service.stack,
                host: service.host,
                is_near: service.is_near,
            }),
        };
        written.by_name.insert(name.clone(), binding);
    }
    written
}

fn read_bindings(site: &str, version: u64, from: stored::SiteBindings) -> Option<RouteOperation> {
    let mut by_name = BTreeMap::new();
    for (name, binding) in from.by_name {
        let networks = binding.networks.iter().map(|id| id.parse().ok());
        let scope = Scope {
            networks: networks.collect::<Option<_>>()?,
            forced: binding.forced,
        };
        let service = match binding.service {
            Some(service) => Some(BoundService {
                id: service.id.parse().ok()?,
                name: service.name,
                stack: service.stack,
                host: service.host,
                is_near: service.is_near,
            }),
            None => None,
        };
        by_name.insert(name, Binding { scope, service });
    }
    let bindings = Arc::new(Bindings { version, by_name });
    Some(RouteOperation::PutBindings(site.parse().ok()?, bindings))
}

fn write_published(published: &Published) -> stored::PublishedAddresses {
    let addresses = published.addresses.iter();
    let names = published.names.iter().map(|(name, owner)| {
        let owner = match owner {
            RecordOwner::Cluster => stored::RecordOwner::Cluster,
            RecordOwner::Alias => stored::RecordOwner::Alias,
            RecordOwner::Other => stored::RecordOwner::Other,
        };
        (name.clone(), owner.into())
    });
    let caching = published.caching.iter().map(|(address, caching)| {
        let caching = stored::AddressCaching {
            ttl_seconds: caching.ttl.as_secs(),
            expires: caching.expires.millis(),
        };
        (address.to_string(), caching)
    });
    stored::PublishedAddresses {
        addresses: addresses
            .map(|(address, node)| (address.to_string(), node.to_string()))
            .collect(),
        holder: published.holder.map(|node| node.to_string()),
        generation: published.generation,
        floating: published.floating.iter().map(ToString::to_string).collect(),
        withdrawal: published.withdrawal.map(|withdrawal| stored::Withdrawal {
            node: withdrawal.node.to_string(),
            requested: withdrawal.requested.millis(),
            ends: withdrawal.ends.millis(),
        }),
        names: names.collect(),
        caching: caching.collect(),
    }
}

fn read_published(version: u64, from: stored::PublishedAddresses) -> Option<RouteOperation> {
    let mut published = Published {
        version,
        holder: from.holder.map(|node| node.parse()).transpose().ok()?,
        generation: from.generation,
        ..Published::default()
    };
    for (address, node) in from.addresses {
        published
            .addresses
            .insert(address.parse().ok()?, node.parse().ok()?);
    }
    for address in from.floating {
        published.floating.insert(address.parse().ok()?);
    }
    for (name, owner) in from.names {
        let owner = match stored::RecordOwner::try_from(owner).ok()? {
            stored::RecordOwner::Cluster => RecordOwner::Cluster,
            stored::RecordOwner::Alias => RecordOwner::Alias,
            stored::RecordOwner::Other => RecordOwner::Other,
        };
        published.names.insert(name, owner);
    }
    for (address, caching) in from.caching {
        let caching = Caching {
            ttl: Duration::from_secs(caching.ttl_seconds),
            expires: ClusterTime::from_millis(caching.expires),
        };
        published.caching.insert(address.parse().ok()?, caching);
    }
    if let Some(withdrawal) = from.withdrawal {
        published.withdrawal = Some(Withdrawal {
            node: withdrawal.node.parse().ok()?,
            requested: ClusterTime::from_millis(withdrawal.requested),
            ends: ClusterTime::from_millis(withdrawal.ends),
        });
    }
    Some(RouteOperation::PutPublished(Arc::new(published)))
}
