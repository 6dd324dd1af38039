//! Decides which routes are served, by which nodes and with which tasks. Pure.

#[cfg(test)]
pub(crate) mod fixture;
pub(crate) mod proxies;
pub(crate) mod sites;
pub(crate) mod traefik;
pub(crate) mod trial;
pub(crate) mod validate;
mod versions;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;

use skep_proto::ids::{ServiceId, TaskId};
use skep_proto::route::{ForwardAuth, Route};
use skep_proto::service::Service;
use skep_proto::spec::ServiceSpec;
use skep_proto::task::{Task, TaskState};
use skep_proto::view::EndpointState;

use crate::state::State;
use crate::state::routes::labelled;
pub use proxies::{ProxyReport, ProxyReports};
pub(crate) use proxies::{is_routed, runs_proxy};
use sites::Sites;
use traefik::{Reader, Reading};
pub use trial::sampled_tasks;
pub(crate) use validate::{check_ports, check_service, warnings};
use versions::Versions;

/// The routes of a cluster.
#[derive(Default)]
#[non_exhaustive]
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
}

/// A task that gets the requests of a route.
#[non_exhaustive]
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

fn read_traefik(state: &State, spec: &ServiceSpec) -> Reading {
    Reader::new(state, state.route_settings(), Some(spec)).read(spec)
}

/// The routes that a spec asks for, in either way.
pub(crate) fn requested(state: &State, spec: &ServiceSpec) -> Vec<Route> {
    let mut routes = labelled(spec);
    routes.extend(
        read_traefik(state, spec)
            .routes
            .into_iter()
            .map(|ranked| ranked.route),
    );
    routes
}

/// Returns the routes to serve. Traefik's labels give way to `--route`, and to those of an older service.
pub fn served(state: &State) -> Served {
    let mut served = Served::of(Sites::of(state, state.route_settings(), None));
    versions::keep_earlier_routes(state, &mut served);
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

    /// Finds the service that `forward-auth` names. It needs a route of its own: only then are the addresses of its tasks kept
    /// from other programs until every proxy has dropped them.
    pub(crate) fn auth_service<'a>(
        &self,
        state: &'a State,
        auth: &ForwardAuth,
    ) -> Result<&'a Arc<Service>, String> {
        let name = auth.service.strip_prefix("tasks.").unwrap_or(&auth.service);
        let has_alias = |service: &&Arc<Service>| {
            let mut aliases = service
                .spec
                .task
                .networks
                .iter()
                .flat_map(|used| &used.aliases);
            service.removed.is_none() && aliases.any(|alias| alias == name)
        };
        let found = match state.service_named(name) {
            Some(service) => vec![service],
            None => state.services().filter(has_alias).collect(),
        };
        match found[..] {
            [] => Err(format!("no service has the name or alias {name}")),
            [service] if self.routes.iter().any(|(owner, _)| owner.id == service.id) => Ok(service),
            [service] => Err(format!(
                "service {} needs a route of its own",
                service.spec.name
            )),
            _ => Err(format!(
                "several services have the alias {name}; give the full name of one"
            )),
        }
    }

    /// Warns of a route whose authentication service is missing.
    pub(crate) fn auth_warning(&self, state: &State, route: &Route) -> Option<String> {
        let why = self
            .auth_service(state, route.options.forward_auth.as_ref()?)
            .err()?;
        Some(format!(
            "{} admits nobody: forward-auth: {why}",
            route.url()
        ))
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
