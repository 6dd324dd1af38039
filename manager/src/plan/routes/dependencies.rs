//! Finds the service that a route names for its login or its error page. Pure.
//!
//! A name is resolved from the site's point of view. The leader stores the result, so that a later service of the same name
//! neither decides who gets in nor takes the site down.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use skep_proto::ids::ServiceId;
use skep_proto::route::{ForwardAuth, Route};
use skep_proto::spec::{NetworkUse, STACK_LABEL, ServiceSpec};

use super::Served;
use crate::state::routes::bindings::{Binding, Bindings, BoundService, Scope};
use crate::state::{Change, RouteOperation, State};

/// So many names that a site no longer uses stay bound, for a rollback.
const MAX_UNUSED: usize = 8;

/// Why a name stands for no service.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum Unresolved {
    #[error("no service has the name or alias {0}")]
    Unknown(String),
    #[error("several services have the alias {0}; give the full name of one")]
    Ambiguous(String),
    #[error("service {0} needs a route of its own")]
    Unrouted(String),
    #[error(
        "service {0} has no route that passes that URL on as it is; name it as http://{0}:PORT/PATH"
    )]
    Indirect(String),
    #[error(
        "service {service} came later, and shares no network with the site; to use it, run: skep service update --force {site}"
    )]
    Late { service: String, site: String },
    #[error(
        "service {service} is gone; deploy it again, or put its successor on the site's network and run: skep service update --force {site}"
    )]
    Gone { service: String, site: String },
}

/// How a service has a name. The first has precedence.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    /// In the site's stack and on one of its networks. Other stacks may have the same alias there.
    Stack,
    /// For a task, the first network that has the name wins.
    Network {
        position: usize,
        is_alias: bool,
    },
    /// The proxy also reaches the services that the site's tasks cannot.
    DetachedInStack,
    Name,
    Alias,
    /// It serves the URL, with a prefix of this length.
    Site(Reverse<usize>),
}

#[derive(Clone, Copy)]
struct Candidate<'a> {
    spec: &'a ServiceSpec,
    rank: Rank,
}

impl Candidate<'_> {
    fn is_near(&self) -> bool {
        self.rank < Rank::Name
    }
}

/// The service that a name stands for.
#[derive(Clone, Copy)]
pub(crate) struct Target<'a> {
    pub spec: &'a ServiceSpec,
    pub port: u16,
    /// It was found in the site's stack, or on one of its networks.
    pub is_near: bool,
}

/// The names that a route has to resolve.
pub(crate) fn addresses(route: &Route) -> impl Iterator<Item = &ForwardAuth> {
    route
        .options
        .forward_auth
        .iter()
        .chain(&route.options.error_page.address)
}

/// What an address is bound under.
fn key(address: &ForwardAuth) -> String {
    let name = address.service.trim_end_matches('.').to_ascii_lowercase();
    if address.is_site {
        return format!("https://{name}{}", address.target.path());
    }
    name.trim_prefix("tasks.").to_owned()
}

fn stack(spec: &ServiceSpec) -> Option<&String> {
    spec.labels.get(STACK_LABEL)
}

/// Whether a route gets the requests for an `https://` address.
fn serves(route: &Route, address: &ForwardAuth) -> bool {
    route.tls.is_some()
        && route.host.eq_ignore_ascii_case(&address.service)
        && route.matches(address.target.path())
}

pub(crate) struct Resolver<'a> {
    state: &'a State,
    /// It stands in for the stored service of its name.
    changed: Option<&'a ServiceSpec>,
    by_service: BTreeMap<&'a str, Vec<&'a Route>>,
    by_host: BTreeMap<&'a str, Vec<(&'a ServiceSpec, &'a Route)>>,
}

impl<'a> Resolver<'a> {
    pub fn new(
        state: &'a State,
        changed: Option<&'a ServiceSpec>,
        routes: impl Iterator<Item = (&'a ServiceSpec, &'a Route)>,
    ) -> Self {
        let mut resolver = Self {
            state,
            changed,
            by_service: BTreeMap::new(),
            by_host: BTreeMap::new(),
        };
        for (spec, route) in routes {
            resolver
                .by_service
                .entry(&spec.name)
                .or_default()
                .push(route);
            resolver
                .by_host
                .entry(&route.host)
                .or_default()
                .push((spec, route));
        }
        resolver
    }

    /// The service needs a route of its own: only then are the addresses of its tasks kept from other programs until every
    /// proxy has dropped them.
    pub fn resolve(
        &self,
        site: &ServiceSpec,
        address: &ForwardAuth,
    ) -> Result<Target<'a>, Unresolved> {
        let mut target = self.choose(site, address)?;
        let name = &target.spec.name;
        let routes = self.routes_of(target.spec);
        if routes.is_empty() {
            return Err(Unresolved::Unrouted(name.clone()));
        }

        if address.is_site {
            // The tasks are asked directly, so their route must not be a part of the decision.
            let is_direct = |route: &Route| {
                let options = &route.options;
                !route.is_restricted()
                    && !route.strip
                    && !route.h2c
                    && options.strip_prefixes.is_empty()
                    && options.redirects.is_empty()
                    && options.request_headers.is_empty()
            };
            let matching = routes.iter().filter(|route| serves(route, address));
            let route = matching
                .max_by_key(|route| route.prefix().len())
                .filter(|route| is_direct(route));
            target.port = route
                .ok_or_else(|| Unresolved::Indirect(name.clone()))?
                .port;
        }
        Ok(target)
    }

    fn routes_of(&self, spec: &ServiceSpec) -> &[&'a Route] {
        self.by_service
            .get(spec.name.as_str())
            .map_or(&[], Vec::as_slice)
    }

    fn binding(&self, site: &ServiceSpec, address: &ForwardAuth) -> Option<&'a Binding> {
        let stored = self.state.service_named(&site.name)?;
        self.state.bindings(stored.id)?.by_name.get(&key(address))
    }

    fn choose(&self, site: &ServiceSpec, address: &ForwardAuth) -> Result<Target<'a>, Unresolved> {
        let target = |spec, is_near| Target {
            spec,
            is_near,
            port: address.port,
        };
        let candidates = self.candidates(site, address);
        let best = match candidates[..] {
            [] => Err(Unresolved::Unknown(key(address))),
            [first, second, ..]
                if first.rank == second.rank && first.spec.name != second.spec.name =>
            {
                Err(Unresolved::Ambiguous(key(address)))
            }
            [first, ..] => Ok(first),
        };
        let binding = self.binding(site, address);
        let is_requested = binding.is_none_or(|binding| binding.scope != Scope::of(site));

        let Some(bound) = binding.and_then(|binding| binding.service.as_ref()) else {
            // A site may be deployed before its login. A short name from elsewhere may be a coincidence, though.
            let best = best?;
            let is_doubtful = best.rank == Rank::Alias
                || best.rank == Rank::Name
                    && stack(best.spec).is_none()
                    && !site.task.networks.is_empty();
            if is_doubtful && !is_requested {
                return Err(Unresolved::Late {
                    service: best.spec.name.clone(),
                    site: site.name.clone(),
                });
            }
            return Ok(target(best.spec, best.is_near()));
        };

        let is_eligible = |candidate: &Candidate<'_>| candidate.is_near() || !bound.is_near;
        let kept = self.bound_or_successor(bound, &candidates);
        let still_named = candidates.iter().find(|candidate| {
            is_eligible(candidate) && kept.is_some_and(|spec| spec.name == candidate.spec.name)
        });
        if let Ok(best) = best {
            // The services of a stack are created one by one, so the site may have come before its own login.
            let is_own = (best.rank == Rank::Stack
                || best.rank == Rank::DetachedInStack && !bound.is_near)
                && !self.routes_of(best.spec).is_empty();
            if is_own || is_requested && still_named.is_none() && is_eligible(&best) {
                return Ok(target(best.spec, best.is_near()));
            }
        }

        let spec = kept.ok_or_else(|| Unresolved::Gone {
            service: bound.name.clone(),
            site: site.name.clone(),
        })?;
        Ok(target(
            spec,
            bound.is_near || still_named.is_some_and(Candidate::is_near),
        ))
    }

    fn bound_or_successor(
        &self,
        bound: &BoundService,
        candidates: &[Candidate<'a>],
    ) -> Option<&'a ServiceSpec> {
        let stored = self.state.service(bound.id);
        if let Some(service) = stored.filter(|service| service.removed.is_none()) {
            return Some(&service.spec);
        }
        let successor = candidates.iter().find(|candidate| {
            let has_host = self
                .routes_of(candidate.spec)
                .iter()
                .any(|route| route.host == bound.host);
            candidate.spec.name == bound.name
                && stack(candidate.spec) == bound.stack.as_ref()
                && (candidate.is_near() || !bound.is_near)
                && (has_host || bound.stack.is_some())
        });
        Some(successor?.spec)
    }

    /// The services that an address may mean, the best first.
    fn candidates(&self, site: &ServiceSpec, address: &ForwardAuth) -> Vec<Candidate<'a>> {
        let mut candidates = Vec::new();
        if address.is_site {
            let routes = self
                .by_host
                .get(address.service.to_ascii_lowercase().as_str());
            for (spec, route) in routes
                .into_iter()
                .flatten()
                .filter(|(_, route)| serves(route, address))
            {
                candidates.push(Candidate {
                    spec,
                    rank: Rank::Site(Reverse(route.prefix().len())),
                });
            }
        } else {
            let name = key(address);
            for spec in self.called(&name) {
                candidates.extend(rank(site, spec, &name).map(|rank| Candidate { spec, rank }));
            }
            self.add_qualified(site, &name, &mut candidates);
        }
        candidates.sort_by_key(|candidate| candidate.rank);
        candidates
    }

    /// A task also resolves `NAME.NETWORK`.
    fn add_qualified(&self, site: &ServiceSpec, name: &str, candidates: &mut Vec<Candidate<'a>>) {
        for (position, used) in site.task.networks.iter().enumerate() {
            let network = self.state.network(used.network);
            let suffix =
                network.map(|network| format!(".{}", network.spec.name.to_ascii_lowercase()));
            let Some(short) = suffix.and_then(|suffix| name.strip_suffix(&suffix)) else {
                continue;
            };
            for spec in self
                .called(short)
                .into_iter()
                .filter(|spec| has_name_on(spec, short, used))
            {
                candidates.push(Candidate {
                    spec,
                    rank: Rank::Network {
                        position,
                        is_alias: true,
                    },
                });
            }
        }
    }

    /// The stored services of a name or alias, and the changed one.
    fn called(&self, name: &str) -> Vec<&'a ServiceSpec> {
        let stored = self
            .state
            .services_called(name)
            .into_iter()
            .map(|service| &*service.spec);
        let others =
            stored.filter(|spec| self.changed.is_none_or(|changed| changed.name != spec.name));
        others.chain(self.changed).collect()
    }

    fn next_binding(&self, site: &ServiceSpec, address: &ForwardAuth) -> Binding {
        let resolved = self.choose(site, address).ok().and_then(|target| {
            Some(BoundService {
                id: self.state.service_named(&target.spec.name)?.id,
                name: target.spec.name.clone(),
                stack: stack(target.spec).cloned(),
                host: self.routes_of(target.spec).first()?.host.clone(),
                is_near: target.is_near,
            })
        });
        Binding {
            scope: Scope::of(site),
            service: resolved.or_else(|| self.binding(site, address)?.service.clone()),
        }
    }
}

fn has_alias(used: &NetworkUse, name: &str) -> bool {
    used.aliases
        .iter()
        .any(|alias| alias.eq_ignore_ascii_case(name))
}

fn has_name_on(spec: &ServiceSpec, name: &str, network: &NetworkUse) -> bool {
    let mut shared = spec
        .task
        .networks
        .iter()
        .filter(|used| used.network == network.network);
    shared.any(|used| spec.name.eq_ignore_ascii_case(name) || has_alias(used, name))
}

fn rank(site: &ServiceSpec, spec: &ServiceSpec, name: &str) -> Option<Rank> {
    let is_alias = !spec.name.eq_ignore_ascii_case(name);
    if is_alias && !spec.task.networks.iter().any(|used| has_alias(used, name)) {
        return None;
    }
    let position = site
        .task
        .networks
        .iter()
        .position(|used| has_name_on(spec, name, used));
    let is_in_stack = stack(site).is_some() && stack(site) == stack(spec);
    Some(match position {
        Some(_) if is_in_stack => Rank::Stack,
        Some(position) => Rank::Network { position, is_alias },
        None if is_in_stack => Rank::DetachedInStack,
        None if is_alias => Rank::Alias,
        None => Rank::Name,
    })
}

/// The operations that store what the names of the served routes stand for.
pub(crate) fn bind(state: &State, served: &Served) -> Vec<Change> {
    let resolver = served.resolver(state);
    let mut sites: BTreeMap<ServiceId, BTreeMap<String, Binding>> = BTreeMap::new();
    for (site, route) in &served.routes {
        for address in addresses(route) {
            let by_name = sites.entry(site.id).or_default();
            by_name
                .entry(key(address))
                .or_insert_with(|| resolver.next_binding(&site.spec, address));
        }
    }

    let mut operations = Vec::new();
    for (id, mut by_name) in sites {
        let old = state.bindings(id).cloned().unwrap_or_default();
        let mut unused = old.by_name.clone();
        unused.retain(|name, _| !by_name.contains_key(name));
        by_name.extend(unused.into_iter().take(MAX_UNUSED));
        if by_name != old.by_name {
            let bindings = Bindings {
                version: old.version,
                by_name,
            };
            operations.push(RouteOperation::PutBindings(id, Arc::new(bindings)).into());
        }
    }
    operations
}
