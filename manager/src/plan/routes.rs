//! Decides which routes are served, by which nodes and with which tasks. Pure.

pub(crate) mod proxies;
mod traefik;
pub(crate) mod trial;
pub(crate) mod validate;
mod versions;

use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;

use skep_proto::ids::{ServiceId, TaskId};
use skep_proto::route::Route;
use skep_proto::service::Service;
use skep_proto::spec::ServiceSpec;
use skep_proto::task::{Task, TaskState};
use skep_proto::view::EndpointState;

use crate::state::State;
use crate::state::routes::{collide, labelled};
pub use proxies::{ProxyReport, ProxyReports};
pub(crate) use proxies::{is_routed, runs_proxy};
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
}

/// The routes that a spec asks for, in either way.
pub(crate) fn requested(state: &State, spec: &ServiceSpec) -> Vec<Route> {
    [labelled(spec), traefik::read(state, spec).routes].concat()
}

/// Returns the routes to serve. Traefik's labels give way to `--route`, and to those of an older service.
pub fn served(state: &State) -> Served {
    let (mut served, mut others) = (Served::default(), Vec::new());
    for (service, routes) in state.routed() {
        served
            .routes
            .extend(routes.iter().map(|it| (service.clone(), it.clone())));
        others.extend(routes.is_empty().then_some(service));
    }
    others.sort_by_key(|it| (it.created, it.id));
    for service in others {
        let mut read = traefik::read(state, &service.spec);
        let is_rival = |other| read.routes.iter().any(|it| collide(it, other));
        if let Some((owner, route)) = served.routes.iter().find(|(_, it)| is_rival(it)) {
            read = traefik::Reading::refused(&format!(
                "{} belongs to service {}",
                route.url(),
                owner.spec.name
            ));
        }
        served
            .routes
            .extend(read.routes.into_iter().map(|it| (service.clone(), it)));
        served
            .refused
            .extend(read.warnings.into_iter().map(|it| (service.clone(), it)));
    }
    versions::keep_earlier_routes(state, &mut served);
    served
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

    pub(crate) fn of_route<'a>(&'a self, route: &'a Route) -> impl Iterator<Item = Backend> + 'a {
        self.tasks.iter().filter_map(move |task| {
            let own = self.versions.route_of(task.template, route)?;
            Some(Backend {
                task: task.id,
                address: SocketAddrV4::new(task.address, own.port),
                h2c: own.h2c,
                strip: own.strip,
            })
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

/// Warns of tasks that were started before the Traefik labels of their service were read.
pub(crate) fn detached(state: &State, service: &Service) -> Option<String> {
    let mut tasks = state
        .tasks_of(service.id)
        .filter(|it| it.template == service.template && it.desired == TaskState::Running);
    let is_detached = tasks
        .any(|it| it.status.state == TaskState::Running && ingress_address(state, it).is_none());
    (is_detached && !requested(state, &service.spec).is_empty()).then(|| {
        format!("service {0} has tasks from before its routes, which get no requests; replace them with: skep service update --force {0}", service.spec.name)
    })
}
