//! Decides which routes are served, by which nodes and with which tasks. Pure.

pub(crate) mod dependencies;
pub(crate) mod dns;
#[cfg(test)]
pub(crate) mod fixture;
mod protection;
pub(crate) mod proxies;
mod readings;
pub(crate) mod sites;
pub(crate) mod task_report;
pub(crate) mod traefik;
pub(crate) mod trial;
pub(crate) mod validate;
mod versions;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;

use skep_proto::ids::{ServiceId, TaskId};
use skep_proto::route::Route;
use skep_proto::service::Service;
use skep_proto::spec::ServiceSpec;
use skep_proto::task::{Task, TaskState};
use skep_proto::view::EndpointState;

use crate::state::State;
use crate::state::routes::RouteSources;
use dependencies::{Resolver, Unresolved};
pub use proxies::{ProxyReport, ProxyReports};
pub(crate) use proxies::{is_routed, runs_proxy};
use readings::Readings;
use sites::Sites;
use traefik::Reading;
pub use trial::sampled_tasks;
pub(crate) use validate::{check_ports, check_service, warnings};
use versions::Versions;

/// The routes of a cluster.
#[derive(Default)]
pub struct Served {
    /// Each with its service.
    pub routes: Vec<(Arc<Service>, Route)>,
    /// Why the routers in the Traefik labels of these services are left out.
    pub refused: Vec<(Arc<Service>, String)>,
    /// The services whose earlier version has a part in `routes`, until their update finishes.
    pub(crate) unfinished: Vec<ServiceId>,
    /// The URLs that a router with a higher priority hides.
    pub(crate) hidden: BTreeSet<String>,
    /// The paths that respond with 503, because their router is not served and may have a restriction.
    pub(crate) blocked: Vec<Route>,
    /// The services that define the middlewares of a service, by name.
    pub(crate) needs: BTreeMap<String, BTreeSet<String>>,
    /// What to know about the protection of a route, by URL.
    pub(crate) notes: BTreeMap<String, String>,
    /// What `forward-auth` and `error-page` stand for, by URL.
    pub(crate) logins: BTreeMap<String, Result<Dependency, Unresolved>>,
    pub(crate) pages: BTreeMap<String, Result<Dependency, Unresolved>>,
}

/// A service that a route names.
pub(crate) struct Dependency {
    pub service: Arc<Service>,
    pub port: u16,
}

/// The routes that the labels give. Their services are as they were then.
struct Resolved {
    sources: RouteSources,
    served: Served,
}

/// A task that gets the requests of a route.
pub struct Backend {
    /// The task.
    pub task: TaskId,
    /// Its address on the ingress network.
    pub address: SocketAddrV4,
    /// Whether it speaks HTTP/2.
    pub h2c: bool,
    /// Whether it expects paths without the route's prefix.
    pub(crate) strip: bool,
    /// It is a former port of the task, which serves if the task refuses the new one.
    pub(crate) is_fallback: bool,
}

fn read_traefik(state: &State, spec: &ServiceSpec) -> Option<Arc<Reading>> {
    let settings = state.route_settings();
    (settings.reads_traefik() && traefik::is_enabled(settings, &spec.labels))
        .then(|| Readings::new(state, settings, Some(spec)).of(spec))
}

/// The routes that a spec asks for, in either way.
pub(crate) fn requested(state: &State, spec: &ServiceSpec) -> Vec<Route> {
    let mut routes = state.labelled_routes(spec);
    if let Some(reading) = read_traefik(state, spec) {
        routes.extend(reading.routes.iter().map(|ranked| ranked.route.clone()));
    }
    routes
}

/// Returns the routes to serve. Traefik's labels give way to `--route`, and to those of an older service.
pub fn served(state: &State) -> Served {
    let memo = &state.route_memos().served;
    let last = memo
        .last::<Resolved>()
        .filter(|last| last.sources.are_current(state));
    let resolved = last.unwrap_or_else(|| {
        memo.keep(Resolved {
            sources: state.route_sources(),
            served: Served::of(Sites::of(state, state.route_settings(), None)),
        })
    });

    let mut served = resolved.served.with_services_of(state);
    versions::keep_earlier_routes(state, &mut served);
    served.find_dependencies(state);
    served
}

impl Served {
    pub(crate) fn of(sites: Sites<'_>) -> Self {
        let refused = sites.refused.iter().cloned().chain(sites.hidden_warnings());
        let refused = refused
            .filter_map(|(owner, why)| Some((owner.service?.clone(), why)))
            .collect();
        let blocked = sites.blocked();
        let routes = sites.routes.into_iter();
        let needs = sites.needs.into_iter();
        Self {
            routes: routes
                .filter_map(|(owner, route)| Some((owner.service?.clone(), route)))
                .collect(),
            refused,
            blocked,
            unfinished: Vec::new(),
            notes: sites.notes,
            logins: BTreeMap::new(),
            pages: BTreeMap::new(),
            hidden: sites
                .hidden
                .iter()
                .map(|(_, route, _)| route.url())
                .collect(),
            needs: needs
                .map(|(name, needed)| (name.to_owned(), needed))
                .collect(),
        }
    }

    fn with_services_of(&self, state: &State) -> Self {
        let current = |service: &Arc<Service>| state.service(service.id).unwrap_or(service).clone();
        let routes = self
            .routes
            .iter()
            .map(|(service, route)| (current(service), route.clone()));
        let refused = self
            .refused
            .iter()
            .map(|(service, why)| (current(service), why.clone()));
        Self {
            routes: routes.collect(),
            refused: refused.collect(),
            hidden: self.hidden.clone(),
            blocked: self.blocked.clone(),
            needs: self.needs.clone(),
            notes: self.notes.clone(),
            ..Self::default()
        }
    }

    fn resolver<'a>(&'a self, state: &'a State) -> Resolver<'a> {
        let routes = self.routes.iter();
        Resolver::new(
            state,
            None,
            routes.map(|(service, route)| (&*service.spec, route)),
        )
    }

    /// Looks up the bindings of the routes.
    pub(crate) fn find_dependencies(&mut self, state: &State) {
        let mut logins = BTreeMap::new();
        let mut pages = BTreeMap::new();
        let mut resolver = None;
        for (site, route) in &self.routes {
            for (address, found) in [
                (&route.options.forward_auth, &mut logins),
                (&route.options.error_page.address, &mut pages),
            ] {
                let Some(address) = address else { continue };
                let resolver = resolver.get_or_insert_with(|| self.resolver(state));
                let dependency = resolver.resolve(&site.spec, address).and_then(|target| {
                    let name = &target.spec.name;
                    let service = state
                        .service_named(name)
                        .ok_or_else(|| Unresolved::Unknown(name.clone()))?;
                    Ok(Dependency {
                        service: service.clone(),
                        port: target.port,
                    })
                });
                found.insert(route.url(), dependency);
            }
        }
        self.logins = logins;
        self.pages = pages;
    }

    /// The authentication service of a route.
    pub(crate) fn login(&self, route: &Route) -> Option<&Dependency> {
        self.logins.get(&route.url())?.as_ref().ok()
    }

    /// The service that has the error page of a route.
    pub(crate) fn page(&self, route: &Route) -> Option<&Dependency> {
        self.pages.get(&route.url())?.as_ref().ok()
    }

    /// Warns of a route whose authentication service is missing.
    pub(crate) fn auth_warning(&self, _: &State, route: &Route) -> Option<String> {
        let url = route.url();
        let why = self.logins.get(&url)?.as_ref().err()?;
        Some(format!("{url} admits nobody: forward-auth: {why}"))
    }

    /// Warns of a route whose error page is missing.
    pub(crate) fn page_warning(&self, route: &Route) -> Option<String> {
        let url = route.url();
        let why = self.pages.get(&url)?.as_ref().err()?;
        Some(format!("{url} has no error page: {why}"))
    }
}

/// Returns the backends of a route. During an update, a task is reached as its own version of the route says.
pub fn backends(state: &State, service: &Service, route: &Route) -> Vec<Backend> {
    Backends::of(state, service).of_route(route).collect()
}

/// The live tasks of a service. Take them once for all its routes.
pub(crate) struct Backends {
    tasks: Vec<LiveTask>,
    versions: Versions,
}

struct LiveTask {
    id: TaskId,
    template: u64,
    address: Ipv4Addr,
}

impl Backends {
    pub(crate) fn of(state: &State, service: &Service) -> Self {
        let live = state
            .tasks_of(service.id)
            .filter(|task| state.endpoint(task) == Some(EndpointState::Live));
        let tasks = live.filter_map(|task| {
            Some(LiveTask {
                id: task.id,
                template: task.template,
                address: ingress_address(state, task)?,
            })
        });
        Self {
            tasks: tasks.collect(),
            versions: Versions::of(state, service),
        }
    }

    /// All of them on one port, as an authentication service is asked.
    pub(crate) fn on_port(&self, port: u16) -> impl Iterator<Item = Backend> {
        self.tasks.iter().map(move |task| Backend {
            task: task.id,
            address: SocketAddrV4::new(task.address, port),
            h2c: false,
            strip: false,
            is_fallback: false,
        })
    }

    pub(crate) fn of_route<'a>(&'a self, route: &'a Route) -> impl Iterator<Item = Backend> + 'a {
        self.tasks.iter().flat_map(move |task| {
            let own = self.versions.route_of(task.template, route);
            let fallbacks = own.map(|own| self.versions.fallbacks_of(task.template, own));
            let fallbacks = fallbacks.unwrap_or_default();
            let own = own.filter(|_| fallbacks.is_empty() || !self.versions.has_failed_trial());

            let backend = move |version: &Route, is_fallback| Backend {
                task: task.id,
                address: SocketAddrV4::new(task.address, version.port),
                h2c: version.h2c,
                strip: version.strip,
                is_fallback,
            };
            let own = own.filter(|own| own.port != 0);
            let own = own.map(|own| backend(own, false));
            own.into_iter().chain(
                fallbacks
                    .into_iter()
                    .map(move |former| backend(former, true)),
            )
        })
    }
}

fn ingress_address(state: &State, task: &Task) -> Option<Ipv4Addr> {
    let is_ingress = |id| state.network(id).is_some_and(|it| it.spec.ingress);
    task.attachments
        .iter()
        .find(|it| is_ingress(it.network))
        .map(|it| it.address)
}

/// Whether a service has tasks that no proxy can reach.
pub(crate) fn has_detached_tasks(state: &State, service: &Service) -> bool {
    let mut tasks = state
        .tasks_of(service.id)
        .filter(|it| it.template == service.template && it.desired == TaskState::Running);
    tasks.any(|it| it.status.state == TaskState::Running && ingress_address(state, it).is_none())
}

/// Warns of tasks that were started before the Traefik labels of their service were read.
pub(crate) fn detached(state: &State, service: &Service) -> Option<String> {
    (has_detached_tasks(state, service) && !requested(state, &service.spec).is_empty()).then(|| {
        format!("service {0} has tasks from before its routes, which get no requests; replace them with: skep service update --force {0}", service.spec.name)
    })
}
