//! Builds the table of the proxies from the state, and the changes between two tables.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::file::Content;
use skep_proto::ids::TaskId;
use skep_proto::route::{DEFAULT_CERTIFICATE, Issuer, Route, wildcard_of};
use skep_proto::service::Service;
use skep_proto::task::TaskState;
use skep_proto::wire;

use crate::plan::routes::Dependency;
use crate::routes::{self, Backend, Backends, Served, Settings, pem};
use crate::state::State;

#[derive(PartialEq, Default)]
pub(super) struct Table {
    /// What each change repeats.
    pub head: wire::ProxyTable,
    routes: BTreeMap<String, wire::ProxyRoute>,
    certificates: BTreeMap<String, Content>,
}

impl Table {
    /// Returns `None` if there is no route.
    pub fn new(state: &State, challenges: BTreeMap<String, String>) -> Option<Self> {
        let settings = state.route_settings();
        let mut table = Self {
            head: head(settings, challenges),
            ..Self::default()
        };
        if let Some((_, content)) = settings
            .default_certificate()
            .and_then(|name| state.secret_named(name))
        {
            let pem = Content::new(pem::normalized(content.bytes()).into());
            table
                .certificates
                .insert(DEFAULT_CERTIFICATE.to_owned(), pem);
        }

        table.add_routes(state, &routes::served(state));
        (!table.routes.is_empty()).then_some(table)
    }

    fn add_routes(&mut self, state: &State, served: &Served) {
        let exact = served.routes.iter().filter(|(_, route)| route.exact);
        let exact_hosts = BTreeSet::from_iter(exact.map(|(_, route)| &route.host));
        let mut by_service = BTreeMap::new();
        for (service, route) in &served.routes {
            let [auth_backends, page_backends] =
                [served.login(route), served.page(route)].map(|found| {
                    let Dependency { service, port } = found?;
                    let tasks = by_service
                        .entry(service.id)
                        .or_insert_with(|| Tasks::of(state, service));
                    Some(tasks.on_port(*port))
                });
            let is_router = !service.spec.options().routing.has_label;
            let mut text = route.to_string();
            // An outdated proxy takes an exact path for a prefix, and might prefer another route of the host. With an option that
            // it does not know, it serves none of them.
            if !route.exact && exact_hosts.contains(&route.host) {
                text.push_str(",exact=false");
            }
            let tasks = by_service
                .entry(service.id)
                .or_insert_with(|| Tasks::of(state, service));
            let users = route.auth.as_ref().and_then(|it| state.secret_named(it));
            let entry = wire::ProxyRoute {
                route: text,
                auth_backends: auth_backends.unwrap_or_default(),
                page_backends: page_backends.unwrap_or_default(),
                is_http_only: is_router && route.tls.is_none(),
                service: service.spec.name.clone(),
                backends: tasks.of_route(route),
                users: users.map(|(_, it)| it.bytes().to_vec()).unwrap_or_default(),
                expects_backends: tasks.expects_backends,
            };
            self.routes.insert(route.url(), entry);
            self.certificates.extend(certificate(state, route));
        }
        for route in &served.blocked {
            let without_tasks = || wire::ProxyRoute {
                route: route.to_string(),
                ..Default::default()
            };
            self.routes.entry(route.url()).or_insert_with(without_tasks);
        }
    }

    /// The message for a proxy that has `old`.
    pub fn since(&self, old: &Self) -> wire::ProxyTable {
        let mut change = self.head.clone();
        change.base = old.head.version;
        if change.base != change.version {
            (change.routes, change.removed_routes) =
                difference(&old.routes, &self.routes, Clone::clone);
            (change.certificates, change.removed_certificates) =
                difference(&old.certificates, &self.certificates, |it| {
                    it.bytes().to_vec()
                });
        }
        change
    }
}

/// Returns the certificate of a route with its name. A host without its own gets that of its wildcard.
fn certificate(state: &State, route: &Route) -> Option<(String, Content)> {
    let issuer = route.tls.as_ref()?;
    let named = |name: String| {
        let pem = state.certificate(&name)?.issued.as_ref()?.pem.clone();
        Some((name, pem))
    };
    named(route.host.clone()).or_else(|| {
        let wildcard = wildcard_of(&route.host)?;
        let is_shared = *issuer == Issuer::Acme && state.certificate(&wildcard)?.is_from_acme();
        named(wildcard).filter(|_| is_shared)
    })
}

/// Returns the whole table that the proxies get for a state.
#[cfg(feature = "testing")]
pub fn proxy_table(state: &State) -> wire::ProxyTable {
    let mut table = Table::new(state, BTreeMap::new()).unwrap_or_default();
    table.head.version = 1;
    table.since(&Table::default())
}

fn head(settings: &Settings, challenges: BTreeMap<String, String>) -> wire::ProxyTable {
    wire::ProxyTable {
        http_port: settings.ports[0].into(),
        https_port: settings.ports[1].into(),
        trusted_proxies: settings.trusted.iter().map(ToString::to_string).collect(),
        challenges,
        proxy_protocol: settings
            .proxy_protocol
            .iter()
            .map(ToString::to_string)
            .collect(),
        health_path: settings.health_path().unwrap_or_default().to_owned(),
        access_log: settings.logs_requests().then(|| wire::AccessLogSettings {
            driver: settings
                .log_driver()
                .map(|driver| driver.name)
                .unwrap_or_default(),
            options: settings.log_options.clone(),
        }),
        ..Default::default()
    }
}

/// What the routes of a service share.
struct Tasks {
    backends: Backends,
    expects_backends: bool,
    /// Those whose error rate decides an update, and how many requests that takes.
    on_trial: BTreeSet<TaskId>,
    min_requests: u64,
}

impl Tasks {
    fn of(state: &State, service: &Service) -> Self {
        let options = &service.spec.options().routing;
        let sampled = routes::sampled_tasks(state, service);
        Self {
            backends: Backends::of(state, service),
            expects_backends: expects_backends(state, service),
            on_trial: sampled
                .take_while(|_| options.max_error_rate.is_some())
                .collect(),
            min_requests: options.min_requests,
        }
    }

    fn of_route(&self, route: &Route) -> Vec<wire::ProxyBackend> {
        self.written(self.backends.of_route(route))
    }

    fn on_port(&self, port: u16) -> Vec<wire::ProxyBackend> {
        self.written(self.backends.on_port(port))
    }

    fn written(&self, backends: impl Iterator<Item = Backend>) -> Vec<wire::ProxyBackend> {
        let backends = backends.map(|backend| {
            let is_on_trial = self.on_trial.contains(&backend.task) && !backend.is_fallback;
            wire::ProxyBackend {
                task: backend.task.to_string(),
                address: backend.address.to_string(),
                h2c: backend.h2c,
                strip: Some(backend.strip),
                trial_requests: if is_on_trial { self.min_requests } else { 0 },
                is_fallback: backend.is_fallback,
            }
        });
        backends.collect()
    }
}

fn expects_backends(state: &State, service: &Service) -> bool {
    match service.spec.mode.replicas() {
        Some(replicas) => replicas > 0,
        None => state
            .tasks_of(service.id)
            .any(|task| task.desired <= TaskState::Running),
    }
}

fn difference<T: PartialEq, W>(
    old: &BTreeMap<String, T>,
    new: &BTreeMap<String, T>,
    write: fn(&T) -> W,
) -> (BTreeMap<String, W>, Vec<String>) {
    let changed = new
        .iter()
        .filter(|(key, value)| old.get(*key) != Some(value));
    let removed = old.keys().filter(|it| !new.contains_key(*it));
    (
        changed
            .map(|(key, value)| (key.clone(), write(value)))
            .collect(),
        removed.cloned().collect(),
    )
}
