//! Decides which of the routes that services ask for are served, also with other settings or a changed service. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_proto::option::ROUTE;
use skep_proto::route::Route;
use skep_proto::service::Service;
use skep_proto::spec::ServiceSpec;

use super::traefik::{self, Ranked, Reader, Reading};
use crate::state::State;
use crate::state::routes::{Settings, collide, have_same_routes, labelled};

/// The number of sites that one message names.
const MAX_NAMED: usize = 10;

/// A service that asks for routes.
#[derive(Clone, Copy)]
pub(crate) struct Owner<'a> {
    pub spec: &'a ServiceSpec,
    /// `None` for the changed one.
    pub service: Option<&'a Arc<Service>>,
}

#[derive(Default)]
pub(crate) struct Sites<'a> {
    pub routes: Vec<(Owner<'a>, Route)>,
    /// Why routers in Traefik's labels are left out.
    pub refused: Vec<(Owner<'a>, String)>,
    /// The routes whose requests a router of this other service takes by its priority.
    pub hidden: Vec<(Owner<'a>, Route, &'a str)>,
    /// The services that define the middlewares of a service, by name.
    pub needs: BTreeMap<&'a str, BTreeSet<String>>,
}

/// A route of one host. It has no rank unless it is from Traefik's labels.
struct Claim<'a> {
    owner: Owner<'a>,
    route: Route,
    ranked: Option<Ranked>,
}

impl Claim<'_> {
    /// Whether both are for the same requests, and no priority says which gets them.
    fn excludes(&self, new: &Ranked) -> bool {
        let Some(own) = &self.ranked else {
            return collide(&self.route, &new.route);
        };
        let is_decided =
            (own.has_priority_label || new.has_priority_label) && own.priority != new.priority;
        own.route.path == new.route.path && !is_decided
    }
}

impl<'a> Sites<'a> {
    /// `changed` stands in for the service of its name. Traefik's labels give way to `--route`, and to those of an older service.
    pub fn of(state: &'a State, settings: &'a Settings, changed: Option<&'a ServiceSpec>) -> Self {
        let (mut sites, mut others) = (Self::default(), Vec::new());
        let is_kept = |service: &Service| changed.is_none_or(|spec| spec.name != service.spec.name);
        for (service, routes) in state.routed().filter(|(service, _)| is_kept(service)) {
            let owner = Owner {
                spec: &service.spec,
                service: Some(service),
            };
            sites
                .routes
                .extend(routes.iter().map(|route| (owner, route.clone())));
            others.extend(routes.is_empty().then_some((owner, Some(service))));
        }
        if let Some(spec) = changed {
            let owner = Owner {
                spec,
                service: None,
            };
            sites
                .routes
                .extend(labelled(spec).into_iter().map(|route| (owner, route)));
            others.push((owner, state.service_named(&spec.name)));
        }

        if settings.reads_traefik() {
            others.sort_by_key(|(_, stored)| {
                (stored.is_none(), stored.map(|it| (it.created, it.id)))
            });
            let owners = others.into_iter().map(|(owner, _)| owner);
            sites.add_traefik(&Reader::new(state, settings, changed), owners);
        }
        sites
    }

    fn add_traefik(&mut self, reader: &Reader<'_>, owners: impl Iterator<Item = Owner<'a>>) {
        let mut by_host: BTreeMap<String, Vec<Claim<'a>>> = BTreeMap::new();
        for (owner, route) in &self.routes {
            by_host.entry(route.host.clone()).or_default().push(Claim {
                owner: *owner,
                route: route.clone(),
                ranked: None,
            });
        }

        for owner in owners {
            let mut reading = reader.read(owner.spec);
            let rival = reading.routes.iter().find_map(|new| {
                by_host
                    .get(&new.route.host)?
                    .iter()
                    .find(|claim| claim.excludes(new))
            });
            if let Some(Claim { owner, route, .. }) = rival {
                reading = Reading::refused(&format!(
                    "{} belongs to service {}",
                    route.url(),
                    owner.spec.name
                ));
            }
            for ranked in reading.routes {
                by_host
                    .entry(ranked.route.host.clone())
                    .or_default()
                    .push(Claim {
                        owner,
                        route: ranked.route.clone(),
                        ranked: Some(ranked),
                    });
            }
            self.refused
                .extend(reading.warnings.into_iter().map(|why| (owner, why)));
            self.needs.insert(&owner.spec.name, reading.needs);
        }

        for claims in by_host.values() {
            for claim in claims {
                let Some(ranked) = &claim.ranked else {
                    continue;
                };
                let hides = |other: &&Claim<'a>| {
                    other
                        .ranked
                        .as_ref()
                        .is_some_and(|other| other.hides(ranked))
                };
                match claims.iter().find(hides) {
                    Some(other) => {
                        self.hidden
                            .push((claim.owner, claim.route.clone(), &other.owner.spec.name))
                    }
                    None => self.routes.push((claim.owner, claim.route.clone())),
                }
            }
        }
    }

    /// Its routes whose host, path or HTTPS `after` does not have, not even hidden. Those of a removed service go anyway.
    pub fn withdrawn_in(&self, after: &Sites<'_>) -> Vec<&(Owner<'a>, Route)> {
        let served = after.routes.iter().map(|(_, route)| route);
        let kept = served.chain(after.hidden.iter().map(|(_, route, _)| route));
        let secure = kept.clone().filter(|route| route.tls.is_some());
        let secure_hosts = BTreeSet::from_iter(secure.map(|route| &route.host));
        let kept = BTreeSet::from_iter(kept.map(|route| (&route.host, route.prefix())));
        let is_kept = |route: &Route| {
            kept.contains(&(&route.host, route.prefix()))
                && (route.tls.is_none() || secure_hosts.contains(&route.host))
        };
        let is_removed = |owner: &Owner<'_>| {
            owner
                .service
                .is_some_and(|service| service.removed.is_some())
        };
        let routes = self.routes.iter().filter(|(owner, _)| !is_removed(owner));
        routes.filter(|(_, route)| !is_kept(route)).collect()
    }

    /// Names its routes that go on in `after` with another service, without a restriction, or without their authentication service.
    fn changes_in(&self, after: &Sites<'_>) -> Vec<String> {
        let key = |route: &Route| {
            (
                route.host.clone(),
                route.prefix().to_owned(),
                route.tls.is_some(),
            )
        };
        let successors = after.routes.iter().map(|site| (key(&site.1), site));
        let successors = BTreeMap::from_iter(successors);
        let is_hidden = |route: &Route| after.hidden.iter().any(|(_, hidden, _)| hidden == route);
        let (known_before, known_after) = (self.service_names(), after.service_names());
        let lacks_auth = |route: &Route, known: &BTreeSet<&str>| {
            let auth = route.options.forward_auth.as_ref();
            auth.is_some_and(|auth| !known.contains(auth.service.trim_start_matches("tasks.")))
        };

        let mut changes: BTreeMap<String, Vec<&Route>> = BTreeMap::new();
        for (owner, old) in self.routes.iter().filter(|(_, route)| !is_hidden(route)) {
            let (host, prefix, is_secure) = key(old);
            let other_scheme = || successors.get(&(host, prefix, !is_secure));
            let Some((new_owner, new)) = successors.get(&key(old)).or_else(other_scheme) else {
                continue;
            };
            let mut note = |change: String| changes.entry(change).or_default().push(old);

            if new_owner.spec.name != owner.spec.name {
                let (from, to) = (&owner.spec.name, &new_owner.spec.name);
                note(format!("gives to service {to} what service {from} serves:"));
            }
            if let Some(restriction) = dropped_restriction(old, new) {
                note(format!("removes {restriction} from"));
            }
            if lacks_auth(new, &known_after) && !lacks_auth(old, &known_before) {
                note(
                    "leaves no authentication service with a route, and so admits nobody to"
                        .to_owned(),
                );
            }
        }
        let changes = changes.into_iter();
        changes
            .map(|(change, routes)| format!("{change} {}", named(routes.into_iter())))
            .collect()
    }

    /// The names and network aliases of the services that have a route.
    fn service_names(&self) -> BTreeSet<&str> {
        let mut names = BTreeSet::new();
        for (owner, _) in &self.routes {
            let networks = owner.spec.task.networks.iter();
            names.extend(networks.flat_map(|used| &used.aliases).map(String::as_str));
            names.insert(&owner.spec.name);
        }
        names
    }

    /// Returns the paths of unserved routers that may be restricted, and that a wider route would serve in their place.
    pub fn blocked(&self) -> Vec<Route> {
        let mut blocked = Vec::new();
        let owners = self.refused.iter().map(|(owner, _)| owner);
        for narrow in owners.flat_map(|owner| traefik::guarded_paths(&owner.spec.labels)) {
            let served = self.routes.iter().map(|(_, route)| route);
            let wider =
                served.filter(|route| route.host == narrow.host && route.matches(narrow.prefix()));
            if wider.clone().any(|route| collide(route, &narrow)) {
                continue;
            }
            for wide in wider {
                let mut route = narrow.clone();
                route.tls.clone_from(&wide.tls);
                blocked.push(route);
            }
        }
        blocked
    }

    /// Says why each hidden route gets no requests.
    pub fn hidden_warnings(&self) -> impl Iterator<Item = (Owner<'a>, String)> {
        self.hidden.iter().map(|(owner, route, other)| {
            let why = format!(
                "{} gets no requests: a router of service {other} has a higher priority",
                route.url()
            );
            (*owner, why)
        })
    }
}

fn dropped_restriction(old: &Route, new: &Route) -> Option<&'static str> {
    let has_login = |route: &Route| route.has_users() || route.options.forward_auth.is_some();
    let drops_login = has_login(old) && !has_login(new);
    let drops_allow = !old.allow.is_empty() && new.allow.is_empty();
    match (drops_login, drops_allow) {
        (true, true) => Some("the login and the allow list"),
        (true, false) => Some("the login"),
        (false, true) => Some("the allow list"),
        (false, false) => None,
    }
}

/// The sites before and after a service is created or changed, if that can take one from any service.
fn compare<'a>(
    state: &'a State,
    spec: &'a ServiceSpec,
    old: Option<&'a ServiceSpec>,
) -> Option<(Sites<'a>, Sites<'a>)> {
    let settings = state.route_settings();
    let has_own = |spec: &ServiceSpec| spec.labels.contains_key(ROUTE.label);
    let has_priority = || {
        spec.labels
            .keys()
            .any(|label| label.to_ascii_lowercase().ends_with(".priority"))
    };
    let is_read = |spec: &ServiceSpec| {
        settings.reads_traefik() && traefik::is_enabled(settings, &spec.labels)
    };
    let matters = match old {
        Some(old) => {
            !have_same_routes(old, spec)
                && [old, spec].into_iter().any(|it| has_own(it) || is_read(it))
        }
        None if has_own(spec) => settings.reads_traefik(),
        None => is_read(spec) && (traefik::defines_middleware(&spec.labels) || has_priority()),
    };
    matters.then(|| {
        (
            Sites::of(state, settings, old),
            Sites::of(state, settings, Some(spec)),
        )
    })
}

pub(crate) fn named<'a>(routes: impl Iterator<Item = &'a Route>) -> String {
    let mut urls = Vec::from_iter(routes.map(Route::url));
    if urls.len() > MAX_NAMED {
        let others = urls.drain(MAX_NAMED..).count();
        urls.push(format!("{others} more"));
    }
    urls.join(", ")
}

/// Refuses a spec that takes a site down as a side effect: the labels of some service still ask for it, and are no longer served.
pub(super) fn check_withdrawals(
    state: &State,
    spec: &ServiceSpec,
    old: Option<&ServiceSpec>,
) -> Result<(), String> {
    if !state.route_settings().reads_traefik() {
        return Ok(());
    }
    let Some((before, after)) = compare(state, spec, old) else {
        return Ok(());
    };
    let withdrawn = before.withdrawn_in(&after);
    for (owner, why) in &after.refused {
        let name = &owner.spec.name;
        let is_known = before
            .refused
            .iter()
            .any(|(other, known)| other.spec.name == *name && known == why);
        let own = withdrawn
            .iter()
            .filter(|(other, _)| other.spec.name == *name);
        let urls = named(own.map(|(_, route)| route));
        if !is_known && !urls.is_empty() {
            return Err(format!(
                "this would withdraw {urls} of service {name}: {why}; to withdraw that on purpose, first set \
                 traefik.enable=false on {name}"
            ));
        }
    }
    Ok(())
}

/// Names the sites that a new or changed service takes down, takes over or opens.
pub(crate) fn withdrawal_warnings(
    state: &State,
    spec: &ServiceSpec,
    old: Option<&ServiceSpec>,
) -> Vec<String> {
    let Some((before, after)) = compare(state, spec, old) else {
        return Vec::new();
    };
    let known = BTreeSet::from_iter(before.hidden_warnings().map(|(_, why)| why));
    let hidden = after
        .hidden_warnings()
        .filter(|(_, why)| !known.contains(why));
    let mut warnings =
        Vec::from_iter(hidden.map(|(owner, why)| format!("service {}: {why}", owner.spec.name)));

    let urls = named(
        before
            .withdrawn_in(&after)
            .into_iter()
            .map(|(_, route)| route),
    );
    warnings.extend(
        (!urls.is_empty())
            .then(|| format!("this change of service {} withdraws {urls}", spec.name)),
    );
    let changes = before.changes_in(&after).into_iter();
    warnings.extend(changes.map(|change| format!("this change of service {} {change}", spec.name)));
    warnings
}
