//! The settings, certificates and keys for routes, and the index of the services that have routes. Pure.

pub(crate) mod bindings;
pub(crate) mod dns;
mod settings;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use imbl::OrdMap;
use skep_proto::file::{Content, File, FileId, FileKind};
use skep_proto::ids::ServiceId;
use skep_proto::option::ROUTE;
use skep_proto::route::Route;
use skep_proto::service::Service;
use skep_proto::spec::ServiceSpec;
use skep_proto::time::{ClusterTime, WallTime};

use super::{ApplyError, State};
use crate::memo::Memo;
use bindings::{Bindings, DnsNames, have_same_names};
pub use dns::{Published, RecordOwner};
pub use settings::Settings;

/// A change to the records for routes. Each is based on a version, which is 0 for a new record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RouteOperation {
    /// The new settings.
    PutSettings(u64, Arc<Settings>),
    /// The new record of a host.
    PutCertificate(String, Arc<Certificate>),
    /// Drops the record of a host.
    DeleteCertificate(String, u64),
    /// The key of the internal CA or of an ACME account, by name.
    PutKey(String, u64, Content),
    /// The services that the routes of a service name. The record goes with that service.
    PutBindings(ServiceId, Arc<Bindings>),
    /// Where visitors are directed.
    PutPublished(Arc<Published>),
}

/// The certificate of a host, and the attempts to get the next.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Certificate {
    /// The log index of its last change.
    pub(crate) version: u64,
    /// What the proxies present.
    pub issued: Option<Issued>,
    pub(crate) source: String,
    /// What the last event said of it.
    pub(crate) expiry: Expiry,
    /// A user has asked for a new one.
    pub(crate) is_forced: bool,
    /// The source that the next three fields are about.
    pub(crate) attempted: String,
    pub(crate) attempts: u32,
    /// The earliest time for the next attempt.
    pub retry_at: ClusterTime,
    pub(crate) error: String,
    /// When the recent ACME orders started.
    pub orders: Vec<ClusterTime>,
    /// The CA of each. An order without one counts for every CA.
    pub(crate) order_directories: BTreeMap<ClusterTime, String>,
    /// How many attempts have failed since it became due, and why the last did. Unlike `error`, they outlast the next attempt.
    pub(crate) failures: u32,
    pub(crate) last_failure: String,
}

impl Certificate {
    /// When the recent orders started that the CA of this directory has seen.
    pub(crate) fn orders_at(&self, directory: &str) -> impl Iterator<Item = &ClusterTime> {
        let orders = self.orders.iter();
        orders.filter(move |at| {
            self.order_directories
                .get(*at)
                .is_none_or(|own| own == directory)
        })
    }

    pub(crate) fn is_from_acme(&self) -> bool {
        self.source.starts_with("https://")
    }

    pub(crate) fn reset_backoff(&mut self) {
        (self.attempts, self.retry_at) = (0, ClusterTime::ZERO);
        self.error.clear();
    }
}

/// A certificate with its key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Issued {
    pub(crate) pem: Content,
    pub(crate) not_before: WallTime,
    /// When it expires.
    pub not_after: WallTime,
}

impl Issued {
    /// Takes the chain and the key in PEM, and the time in which they are valid.
    pub fn new(pem: Content, not_before: WallTime, not_after: WallTime) -> Self {
        Self {
            pem,
            not_before,
            not_after,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) enum Expiry {
    #[default]
    Valid,
    Expiring,
    Expired,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct RouteTables {
    settings: Arc<Settings>,
    /// 0 until they are first stored.
    settings_version: u64,
    certificates: OrdMap<String, Arc<Certificate>>,
    keys: OrdMap<String, (u64, Content)>,
    /// The routes in the label of each service. A service with only Traefik's labels has an empty list.
    services: OrdMap<ServiceId, Arc<[Route]>>,
    bindings: OrdMap<ServiceId, Arc<Bindings>>,
    dns_names: DnsNames,
    published: Arc<Published>,
    memos: RouteMemos,
}

/// What `plan::routes` has last derived from [`RouteSources`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct RouteMemos {
    pub readings: Memo,
    pub served: Memo,
}

/// The routes in a spec's own label. An invalid label has none.
pub(crate) fn labelled(spec: &ServiceSpec) -> Vec<Route> {
    if !spec.can_have_routes() {
        return Vec::new();
    }
    spec.options().routing.routes.clone()
}

/// Whether two specs ask for the same routes, in their own label or in those of Traefik.
pub(crate) fn have_same_routes(one: &ServiceSpec, other: &ServiceSpec) -> bool {
    std::ptr::eq(one, other)
        || one.labels == other.labels && one.can_have_routes() == other.can_have_routes()
}

/// Whether a service label can describe a route.
pub(crate) fn is_route_label(name: &str) -> bool {
    name == ROUTE.label || name.starts_with("traefik.")
}

/// Whether two routes cannot belong to different services.
pub(crate) fn collide(one: &Route, other: &Route) -> bool {
    one.host == other.host && one.prefix() == other.prefix()
}

/// All that the served routes and their certificates are derived from. A comparison with a state takes constant time.
pub(crate) struct RouteSources {
    feature_level: Option<u32>,
    settings: Arc<Settings>,
    services: OrdMap<ServiceId, Arc<[Route]>>,
    files: OrdMap<FileId, Arc<File>>,
}

impl RouteSources {
    /// Whether the same labels still mean the same.
    pub(crate) fn have_current_settings(&self, state: &State) -> bool {
        self.feature_level == state.cluster().map(|cluster| cluster.feature_level)
            && Arc::ptr_eq(&self.settings, &state.routes.settings)
    }

    pub(crate) fn are_current(&self, state: &State) -> bool {
        self.have_current_settings(state)
            && self.services.ptr_eq(&state.routes.services)
            && self.files.ptr_eq(&state.files)
    }
}

/// The records of all certificates. A comparison with a state takes constant time.
pub(crate) struct CertificateRecords(OrdMap<String, Arc<Certificate>>);

impl CertificateRecords {
    pub(crate) fn are_current(&self, state: &State) -> bool {
        self.0.ptr_eq(&state.routes.certificates)
    }
}

impl State {
    pub(crate) fn route_sources(&self) -> RouteSources {
        RouteSources {
            feature_level: self.cluster().map(|cluster| cluster.feature_level),
            settings: self.routes.settings.clone(),
            services: self.routes.services.clone(),
            files: self.files.clone(),
        }
    }

    pub(crate) fn route_memos(&self) -> &RouteMemos {
        &self.routes.memos
    }

    /// Like [`labelled`], but the label of a stored service is not parsed again.
    pub(crate) fn labelled_routes(&self, spec: &ServiceSpec) -> Vec<Route> {
        let stored = self
            .service_named(&spec.name)
            .filter(|stored| have_same_routes(&stored.spec, spec));
        let indexed = stored.and_then(|stored| self.routes.services.get(&stored.id));
        indexed.map_or_else(|| labelled(spec), |routes| routes.to_vec())
    }

    pub(crate) fn certificate_records(&self) -> CertificateRecords {
        CertificateRecords(self.routes.certificates.clone())
    }

    /// The defaults if none are stored.
    pub(crate) fn route_settings(&self) -> &Arc<Settings> {
        &self.routes.settings
    }

    /// Whether a node may have a proxy. The settings are stored before the first one starts.
    pub(crate) fn uses_routes(&self) -> bool {
        self.routes.settings_version > 0
    }

    /// The log index of their last change.
    pub(crate) fn route_settings_version(&self) -> u64 {
        self.routes.settings_version
    }

    /// The record of a host.
    pub fn certificate(&self, host: &str) -> Option<&Arc<Certificate>> {
        self.routes.certificates.get(host)
    }

    pub(crate) fn certificates(&self) -> impl Iterator<Item = (&String, &Arc<Certificate>)> {
        self.routes.certificates.iter()
    }

    /// A key with its version.
    pub(crate) fn route_key(&self, name: &str) -> Option<&(u64, Content)> {
        self.routes.keys.get(name)
    }

    /// The version and the newest content of a secret.
    pub(crate) fn secret_named(&self, name: &str) -> Option<(u64, &Content)> {
        let file = self.file_named(FileKind::Secret, name)?;
        Some((file.version, self.content(file.id, file.newest())?))
    }

    /// The services that may have routes, with those in their own label.
    pub(crate) fn routed(&self) -> impl Iterator<Item = (&Arc<Service>, &[Route])> {
        let is_known = self.rules().has_routes();
        let services = self.routes.services.iter().take_while(move |_| is_known);
        services.filter_map(|(id, routes)| Some((self.service(*id)?, &**routes)))
    }

    /// Whether [`Self::routed`] has a service.
    pub(crate) fn is_routed(&self, service: ServiceId) -> bool {
        self.rules().has_routes() && self.routes.services.contains_key(&service)
    }

    /// It runs before the service is stored. Most changes of a service, such as each step of an update, leave the index alone.
    pub(super) fn index_routes(&mut self, id: ServiceId, service: Option<&Service>) {
        self.index_names(id, service);
        let has_label =
            |service: &&Service| service.spec.labels.keys().any(|name| is_route_label(name));
        let is_indexed = self.routes.services.contains_key(&id);
        let Some(service) = service.filter(has_label) else {
            if is_indexed {
                self.routes.services.remove(&id);
            }
            return;
        };

        let is_unchanged = self.services.get(&id).is_some_and(|old| {
            have_same_routes(&old.spec, &service.spec)
                && have_same_names(&old.spec, &service.spec)
                && old.spec.task.force == service.spec.task.force
        });
        if !(is_indexed && is_unchanged) {
            self.routes
                .services
                .insert(id, labelled(&service.spec).into());
        }
    }

    /// Refuses a new route that another service has.
    pub(super) fn check_routes(
        &self,
        new: &Service,
        old: Option<&Service>,
    ) -> Result<(), ApplyError> {
        if new.spec.labels.get(ROUTE.label) == old.and_then(|it| it.spec.labels.get(ROUTE.label)) {
            return Ok(());
        }
        let own = labelled(&new.spec);
        let hosts: BTreeSet<&str> = own.iter().map(|route| route.host.as_str()).collect();

        let mut owners = BTreeMap::new();
        for (service, routes) in self.routed().filter(|(service, _)| service.id != new.id) {
            for route in routes
                .iter()
                .filter(|route| hosts.contains(route.host.as_str()))
            {
                owners
                    .entry((route.host.as_str(), route.prefix()))
                    .or_insert(service);
            }
        }
        for route in &own {
            if let Some(owner) = owners.get(&(route.host.as_str(), route.prefix())) {
                return Err(ApplyError::InUse {
                    object: format!("route {}", route.url()),
                    user: format!("service {:?}", owner.spec.name),
                });
            }
        }
        Ok(())
    }

    /// Refuses to remove a secret that a route names.
    pub(super) fn check_unrouted(&self, secret: &str) -> Result<(), ApplyError> {
        // No setting names a secret below feature level 8.
        if self.route_settings().secrets().any(|name| name == secret) {
            return Err(ApplyError::InUse {
                object: format!("secret {secret:?}"),
                user: "the route configuration".to_owned(),
            });
        }
        let user = self.routed().find(|(_, routes)| {
            routes
                .iter()
                .flat_map(Route::secrets)
                .any(|it| it == secret)
        });
        user.map_or(Ok(()), |(service, _)| {
            Err(ApplyError::InUse {
                object: format!("secret {secret:?}"),
                user: format!("a route of service {:?}", service.spec.name),
            })
        })
    }

    pub(super) fn load_route_record(&mut self, record: RouteOperation) {
        let tables = &mut self.routes;
        match record {
            RouteOperation::PutSettings(version, it) => {
                (tables.settings_version, tables.settings) = (version, it)
            }
            RouteOperation::PutCertificate(host, it) => drop(tables.certificates.insert(host, it)),
            RouteOperation::PutBindings(id, bindings) => drop(tables.bindings.insert(id, bindings)),
            RouteOperation::PutPublished(published) => tables.published = published,
            RouteOperation::DeleteCertificate(host, _) => drop(tables.certificates.remove(&host)),
            RouteOperation::PutKey(name, version, it) => {
                drop(tables.keys.insert(name, (version, it)))
            }
        }
    }

    /// The records for a snapshot, with their own versions.
    pub(super) fn route_records(&self) -> impl Iterator<Item = RouteOperation> + '_ {
        let tables = &self.routes;
        let settings = self
            .uses_routes()
            .then(|| RouteOperation::PutSettings(tables.settings_version, tables.settings.clone()));
        let keys = tables.keys.iter().map(|(name, (version, it))| {
            RouteOperation::PutKey(name.clone(), *version, it.clone())
        });
        let bindings = tables.bindings.iter();
        let published = (tables.published.version > 0).then(|| tables.published.clone());
        self.certificates()
            .map(|(host, it)| RouteOperation::PutCertificate(host.clone(), it.clone()))
            .chain(keys)
            .chain(
                bindings.map(|(id, bindings)| RouteOperation::PutBindings(*id, bindings.clone())),
            )
            .chain(published.map(RouteOperation::PutPublished))
            .chain(settings)
    }
}
