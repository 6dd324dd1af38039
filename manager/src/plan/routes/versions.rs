//! The routes of each version of a service that still has tasks. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_proto::route::Route;
use skep_proto::service::{Revision, Service, UpdateState};
use skep_proto::task::{Task, TaskState};
use skep_proto::view::EndpointState;

use super::{Served, requested, trial};
use crate::state::State;
use crate::state::routes::{collide, have_same_routes};

/// The routes of one version, by host.
#[derive(Default)]
struct Version(BTreeMap<String, Vec<Route>>);

impl Version {
    fn new(routes: Vec<Route>) -> Self {
        let mut by_host: BTreeMap<String, Vec<Route>> = BTreeMap::new();
        for route in routes {
            by_host.entry(route.host.clone()).or_default().push(route);
        }
        Self(by_host)
    }

    /// Its route for the same requests, if possible with the same scheme.
    fn counterpart(&self, route: &Route) -> Option<&Route> {
        let of_host = self.0.get(&route.host)?.iter();
        of_host.filter(|own| collide(own, route)).max_by_key(|own| {
            (
                own.exact == route.exact,
                own.tls.is_some() == route.tls.is_some(),
            )
        })
    }
}

/// The versions of a service.
pub(super) struct Versions {
    /// Those whose labels differ from the current ones, by task spec.
    earlier: BTreeMap<u64, Version>,
    /// Empty if there is no earlier one.
    current: Version,
    /// The routes that a task spec had earlier in an unfinished update, by task spec.
    former: BTreeMap<u64, Vec<Version>>,
    has_failed_trial: bool,
}

impl Versions {
    pub(super) fn of(state: &State, service: &Service) -> Self {
        let may_serve = |task: &&Arc<Task>| {
            task.template != service.template
                && (task.desired <= TaskState::Running
                    || state.endpoint(task) == Some(EndpointState::Live))
        };
        let tasks = state.tasks_of(service.id).filter(may_serve);
        let templates = BTreeSet::from_iter(tasks.map(|task| task.template));

        let (mut earlier, mut former) = (BTreeMap::new(), BTreeMap::new());
        for template in templates {
            // Labels change without new tasks, so the last revision with the task spec has its routes, unless those failed.
            let revisions = revisions_of(service, template);
            let Some(own) = revisions.max_by_key(|revision| (!revision.abandoned, revision.number))
            else {
                continue;
            };
            if !have_same_routes(&own.spec, &service.spec) {
                earlier.insert(template, Version::new(requested(state, &own.spec)));
            }
            former.insert(template, former_versions(state, service, template, own));
        }

        let mut current = Version::default();
        if !earlier.is_empty() {
            current = Version::new(requested(state, &service.spec));
        }
        if let Some(own) = service.unfinished().and(service.kept(service.revision)) {
            let versions = former_versions(state, service, service.template, own);
            former.insert(service.template, versions);
        }

        Self {
            earlier,
            current,
            former,
            has_failed_trial: trial::route_update(service).is_some_and(|update| {
                update.state == UpdateState::Paused && !update.failed.is_empty()
            }),
        }
    }

    /// The former ports of a task's route, each as the route that had it. They serve if the task refuses its port.
    pub(super) fn fallbacks_of(&self, template: u64, own: &Route) -> Vec<&Route> {
        let mut ports = BTreeSet::from([0, own.port]);
        let versions = self.former.get(&template).into_iter().flatten();
        versions
            .filter_map(|version| version.counterpart(own))
            .filter(|former| own.port != 0 && ports.insert(former.port))
            .collect()
    }

    /// Whether an update that changes only routes is paused by its failure.
    pub(super) fn has_failed_trial(&self) -> bool {
        self.has_failed_trial
    }

    /// A served route as the tasks of a task spec have it; `None` if they do not.
    pub(super) fn route_of<'a>(&'a self, template: u64, route: &'a Route) -> Option<&'a Route> {
        if self.earlier.is_empty() {
            return Some(route);
        }
        let version = self.earlier.get(&template).unwrap_or(&self.current);
        version.counterpart(route)
    }
}

fn revisions_of(service: &Service, template: u64) -> impl Iterator<Item = &Revision> {
    let spec = service.templates.get(&template);
    let history = service.history.iter();
    history.filter(move |revision| spec.is_some_and(|spec| revision.spec.task == **spec))
}

/// The routes that a task spec had before its revision `own`, as far as an unfinished update has not proven those of `own`.
fn former_versions(
    state: &State,
    service: &Service,
    template: u64,
    own: &Revision,
) -> Vec<Version> {
    let since = match service.unfinished() {
        Some(update) if !update.state.rolls_back() => update.from,
        Some(_) if template != service.template => template,
        _ => return Vec::new(),
    };
    revisions_of(service, template)
        .filter(|revision| (since..own.number).contains(&revision.number))
        .filter(|revision| own.abandoned || !revision.abandoned)
        .filter(|revision| !have_same_routes(&revision.spec, &own.spec))
        .map(|revision| Version::new(requested(state, &revision.spec)))
        .collect()
}

/// While the old tasks of an update remain, they keep the routes that no service has now, and the restrictions that the new
/// version drops. A restriction is checked before a task is chosen, so one that the new version has applies to all tasks.
pub(super) fn keep_earlier_routes(state: &State, served: &mut Served) {
    let unfinished = state
        .services()
        .take_while(|_| state.uses_routes())
        .filter(|service| service.unfinished().is_some() && service.removed.is_none());
    for service in unfinished {
        let versions = Versions::of(state, service);
        for version in versions.earlier.values().rev() {
            if !version.0.is_empty() {
                keep(service, version, served);
                served.unfinished.push(service.id);
            }
        }
    }
}

fn keep(service: &Arc<Service>, earlier: &Version, served: &mut Served) {
    let mut taken = BTreeSet::new();
    for (owner, route) in &mut served.routes {
        let Some(old) = earlier.counterpart(route) else {
            continue;
        };
        taken.insert((&old.host, old.prefix()));
        if owner.id == service.id {
            keep_restrictions(old, route);
        }
    }

    let routes = earlier.0.values().flatten();
    let left = routes
        .filter(|route| !taken.contains(&(&route.host, route.prefix())))
        .filter(|route| !served.hidden.contains(&route.url()));
    served
        .routes
        .extend(left.map(|route| (service.clone(), route.clone())));
}

fn keep_restrictions(old: &Route, route: &mut Route) {
    if !route.has_users() {
        route.auth.clone_from(&old.auth);
        route.options.users.clone_from(&old.options.users);
        route.options.auth_keep_header = old.options.auth_keep_header;
        route
            .options
            .auth_user_header
            .clone_from(&old.options.auth_user_header);
    }
    if route.allow.is_empty() {
        route.allow.clone_from(&old.allow);
    } else {
        let pairs = route
            .allow
            .iter()
            .flat_map(|new| old.allow.iter().map(move |old| (*new, *old)));
        let narrower = pairs.filter_map(|(new, old)| {
            (old.contains(&new).then_some(new)).or(new.contains(&old).then_some(old))
        });
        // An empty list would admit everyone.
        let in_both = Vec::from_iter(narrower);
        if !in_both.is_empty() {
            route.allow = in_both;
        }
    }
    if route.options.forward_auth.is_none() {
        route
            .options
            .forward_auth
            .clone_from(&old.options.forward_auth);
        route
            .options
            .cookies
            .from_auth
            .clone_from(&old.options.cookies.from_auth);
        // It may be the sign-in page.
        if old.options.forward_auth.is_some() && route.options.error_page.address.is_none() {
            route.options.error_page.clone_from(&old.options.error_page);
        }
    }

    // The old tasks trust these headers not to come from the client.
    let options = &mut route.options;
    for name in &old.options.forward_auth_headers {
        if !options.forward_auth_headers.contains(name) {
            options.forward_auth_headers.push(name.clone());
        }
    }
    for header in &old.options.request_headers {
        if options
            .request_headers
            .iter()
            .all(|own| own.name != header.name)
        {
            options.request_headers.push(header.clone());
        }
    }
}
