//! Decides which of the routes that services ask for are served, also with other settings or a changed service. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_proto::route::Route;
use skep_proto::service::Service;
use skep_proto::spec::ServiceSpec;

use super::dependencies::{self, Resolver};
use super::protection;
use super::readings::Readings;
use super::traefik::{self, Ranked, Reading};
use crate::state::State;
use crate::state::routes::{Settings, collide, have_same_routes};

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
    /// What to know about the protection of a route, by URL.
    pub notes: BTreeMap<String, String>,
    /// By the name of the service.
    readings: BTreeMap<&'a str, Arc<Reading>>,
    changed: Option<&'a ServiceSpec>,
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
        let mut sites = Self {
            changed,
            ..Self::default()
        };
        let mut others = Vec::new();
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
            sites.routes.extend(
                state
                    .labelled_routes(spec)
                    .into_iter()
                    .map(|route| (owner, route)),
            );
            others.push((owner, state.service_named(&spec.name)));
        }

        if settings.reads_traefik() {
            others.sort_by_key(|(_, stored)| {
                (stored.is_none(), stored.map(|it| (it.created, it.id)))
            });
            let readings = Readings::new(state, settings, changed);
            let read = others
                .into_iter()
                .map(|(owner, _)| (owner, readings.of(owner.spec)));
            sites.add_traefik(&Vec::from_iter(read));
            sites.redirect_weaker_http();
        }
        sites.note_shared_cookies();
        sites
    }

    /// Under Traefik, an entrypoint that redirects may have kept all requests from such a router. A `--route` is meant as
    /// it is written.
    fn redirect_weaker_http(&mut self) {
        let weaker = protection::weaker_over_http(self.routes.iter().map(|(_, route)| route));
        self.routes.retain_mut(|(owner, route)| {
            let url = route.url();
            if owner.spec.options().routing.has_label || !weaker.contains(&url) {
                return true;
            }
            let redirect = format!("{url},exact={},{}", route.exact, traefik::TO_HTTPS);
            let note = format!(
                "{url} redirects to HTTPS, because it lacks a login or an allow list that HTTPS has"
            );
            self.notes.insert(url, note);
            redirect.parse().map(|redirect| *route = redirect).is_ok()
        });
    }

    /// Two services that set one sticky cookie keep replacing each other's.
    fn note_shared_cookies(&mut self) {
        let mut setters = BTreeMap::new();
        for (owner, route) in &self.routes {
            let cookies = &route.options.cookies;
            let Some(name) = cookies.sticky.as_ref().filter(|name| !name.is_empty()) else {
                continue;
            };
            let first = *setters
                .entry((&route.host, name, &cookies.sticky_attributes))
                .or_insert(&owner.spec.name);
            if *first != owner.spec.name {
                let note = format!(
                    "{} keeps no client with its task: service {first} also sets the sticky \
                 cookie {name}; give it another name",
                    route.url()
                );
                self.notes.entry(route.url()).or_insert(note);
            }
        }
    }

    fn add_traefik(&mut self, read: &[(Owner<'a>, Arc<Reading>)]) {
        let asked = read
            .iter()
            .flat_map(|(_, reading)| &reading.routes)
            .map(|ranked| &ranked.route);
        let asked = asked.chain(self.routes.iter().map(|(_, route)| route));
        let secure_hosts = BTreeSet::from_iter(
            asked
                .filter(|route| route.tls.is_some())
                .map(|route| route.host.clone()),
        );

        let mut redirects: BTreeMap<String, Vec<(Owner<'a>, Ranked)>> = BTreeMap::new();
        let mut guards: BTreeMap<&str, Vec<(Owner<'a>, &Ranked)>> = BTreeMap::new();
        let mut by_host: BTreeMap<String, Vec<Claim<'a>>> = BTreeMap::new();
        for (owner, route) in &self.routes {
            by_host.entry(route.host.clone()).or_default().push(Claim {
                owner: *owner,
                route: route.clone(),
                ranked: None,
            });
        }

        for &(owner, ref asked) in read {
            let reading = match obstacle(asked, &by_host, &secure_hosts) {
                Some(why) => Arc::new(Reading::refused(&why)),
                None => asked.clone(),
            };
            if reading.routes.is_empty() {
                for guard in &asked.guards {
                    guards
                        .entry(&guard.route.host)
                        .or_default()
                        .push((owner, guard));
                }
            }

            for ranked in &reading.routes {
                let claims = by_host.entry(ranked.route.host.clone()).or_default();
                claims.push(Claim {
                    owner,
                    route: ranked.route.clone(),
                    ranked: Some(ranked.clone()),
                });
            }
            for ranked in &reading.redirects {
                redirects
                    .entry(ranked.route.host.clone())
                    .or_default()
                    .push((owner, ranked.clone()));
            }
            self.refused
                .extend(reading.warnings.iter().map(|why| (owner, why.clone())));
            self.notes.extend(reading.notes.clone());
            self.needs.insert(&owner.spec.name, reading.needs.clone());
            self.readings.insert(&owner.spec.name, reading);
        }

        for (host, claims) in &by_host {
            let guards = guards.remove(host.as_str()).unwrap_or_default();
            self.add_host(claims, &redirects.remove(host).unwrap_or_default(), &guards);
        }
    }

    /// Adds the routers of one host that no other hides. `guards` are those of its blocked services.
    fn add_host(
        &mut self,
        claims: &[Claim<'a>],
        redirects: &[(Owner<'a>, Ranked)],
        guards: &[(Owner<'a>, &Ranked)],
    ) {
        let routers = claims
            .iter()
            .filter_map(|claim| Some((claim.owner, claim.ranked.as_ref()?)));
        let all = routers
            .clone()
            .chain(redirects.iter().map(|(owner, ranked)| (*owner, ranked)));
        let hider = |ranked: &Ranked| all.clone().find(|(_, other)| other.hides(ranked));

        let mut served = Vec::from_iter(
            claims
                .iter()
                .filter(|claim| claim.ranked.is_none())
                .map(|claim| &claim.route),
        );
        for (owner, ranked) in routers {
            let guard = || {
                guards
                    .iter()
                    .copied()
                    .find(|(_, guard)| guard.outranks(ranked))
            };
            if let Some((other, _)) = hider(ranked).or_else(guard) {
                self.hidden
                    .push((owner, ranked.route.clone(), &other.spec.name));
            } else {
                served.push(&ranked.route);
                // What the router that Traefik would choose redirects or limits must not reach a task.
                let wider = all
                    .clone()
                    .map(|(_, other)| other)
                    .filter(|other| other.outranks(ranked));
                let mut route = ranked.route.clone();
                if let Some(wide) = wider.max_by_key(|other| other.priority) {
                    let first = &wide.route.options.redirects;
                    route.options.redirects.retain(|own| !first.contains(own));
                    route.options.redirects.splice(..0, first.iter().cloned());
                    route.options.limit_rate_to(&wide.route.options);
                }
                self.routes.push((owner, route));
            }
        }

        // A route for HTTPS redirects by itself. If that one is hidden, a wider route for HTTP must not get the requests.
        for (owner, ranked) in redirects
            .iter()
            .filter(|(_, ranked)| hider(ranked).is_none())
        {
            let own = &ranked.route;
            if served.iter().all(|route| route.path != own.path)
                && served
                    .iter()
                    .any(|route| route.tls.is_none() && route.matches(own.prefix()))
            {
                served.push(own);
                self.routes.push((*owner, own.clone()));
            }
        }
    }

    /// Its routes whose host, path or HTTPS `after` does not have, not even hidden. Those of a removed service go anyway.
    pub(crate) fn withdrawn_in(&self, after: &Sites<'_>) -> Vec<&(Owner<'a>, Route)> {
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
    pub(crate) fn changes_in(&self, state: &State, after: &Sites<'_>) -> Vec<String> {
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
        let resolver_before = self.resolver(state);
        let resolver_after = after.resolver(state);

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
            if let Some(restriction) = protection::dropped(old, new) {
                note(format!("removes {restriction} from"));
            }
            let login_before = old
                .options
                .forward_auth
                .as_ref()
                .map(|auth| resolver_before.resolve(owner.spec, auth));
            let login_after = new
                .options
                .forward_auth
                .as_ref()
                .map(|auth| resolver_after.resolve(new_owner.spec, auth));
            match (login_before, login_after) {
                (None | Some(Ok(_)), Some(Err(_))) => note(
                    "leaves no authentication service with a route, and so admits nobody to"
                        .to_owned(),
                ),
                (Some(Ok(from)), Some(Ok(to))) if from.spec.name != to.spec.name => note(format!(
                    "lets service {} decide in place of {} who gets into",
                    to.spec.name, from.spec.name
                )),
                (Some(Err(_)), Some(Ok(to))) if !to.is_near => note(format!(
                    "lets service {} decide who gets into",
                    to.spec.name
                )),
                _ => {}
            }
        }
        let changes = changes.into_iter();
        changes
            .map(|(change, routes)| format!("{change} {}", named(routes.into_iter())))
            .collect()
    }

    fn resolver<'s>(&'s self, state: &'s State) -> Resolver<'s> {
        Resolver::new(
            state,
            self.changed,
            self.routes.iter().map(|(owner, route)| (owner.spec, route)),
        )
    }

    /// Finds a restriction of another service that `spec` replaces, only because it gives a middleware of its own the same name.
    fn shadowed_in(
        &self,
        after: &Sites<'_>,
        spec: &ServiceSpec,
        old: Option<&ServiceSpec>,
    ) -> Option<String> {
        let known = old
            .map(|old| traefik::middleware_names(&old.labels))
            .unwrap_or_default();
        let mut added = traefik::middleware_names(&spec.labels);
        added.retain(|name| !known.contains(name));
        let mut others = self.readings.iter().filter(|(name, _)| **name != spec.name);
        others.find_map(|(service, before)| {
            let name = before.uses.intersection(&added).next()?;
            let successors = &after.readings.get(service)?.routes;
            let mut routes = before.routes.iter().map(|ranked| &ranked.route);
            let weakened = routes.find(|old| {
                successors.iter().any(|new| {
                    new.route.url() == old.url() && !protection::is_kept(old, &new.route)
                })
            })?;
            Some(format!(
                "the middleware {name} would replace the one that protects {} of service \
                 {service}; give it another name, or first change that one with: \
                 skep route config --traefik-middleware",
                weakened.url()
            ))
        })
    }

    /// Finds a route whose requests go, in `after`, to a router that is not served.
    fn blocked_in(&self, after: &Sites<'_>) -> Option<String> {
        after.hidden.iter().find_map(|(owner, route, other)| {
            let is_blocked = after.readings.get(other)?.routes.is_empty();
            let was_served = self.routes.iter().any(|(_, old)| old.url() == route.url());
            let (_, why) = after
                .refused
                .iter()
                .find(|(refused, _)| refused.spec.name == *other)?;
            (is_blocked && was_served).then(|| {
            format!(
                "this would withdraw {} of service {}: a router of service {other} restricts it \
                 with a higher priority, and {why}",
                route.url(), owner.spec.name
            )
        })
        })
    }

    /// Returns the paths of unserved routers that may be restricted, and that a wider route would serve in their place.
    pub fn blocked(&self) -> Vec<Route> {
        let mut blocked = Vec::new();
        let owners = self.refused.iter().map(|(owner, _)| owner);
        for narrow in owners.flat_map(|owner| traefik::guarded_paths(&owner.spec.labels)) {
            let served = self.routes.iter().map(|(_, route)| route);
            let wider =
                served.filter(|route| route.host == narrow.host && route.matches(narrow.prefix()));
            // A route for HTTPS redirects plain HTTP, so it has the path in both schemes.
            let has_own_route = |wide: &Route| {
                wider.clone().any(|route| {
                    collide(route, &narrow)
                        && route.exact == narrow.exact
                        && (route.tls.is_some() || wide.tls.is_none())
                })
            };
            for wide in wider.clone().filter(|wide| !has_own_route(wide)) {
                let mut route = narrow.clone();
                route.tls.clone_from(&wide.tls);
                blocked.push(route);
            }
        }
        blocked
    }

    /// Says why each hidden route gets no requests.
    pub(crate) fn hidden_warnings(&self) -> impl Iterator<Item = (Owner<'a>, String)> {
        self.hidden.iter().map(|(owner, route, other)| {
            let why = format!(
                "{} gets no requests: a router of service {other} has a higher priority",
                route.url()
            );
            (*owner, why)
        })
    }
}

/// Says why routers that could be read are not served beside those of the other services.
fn obstacle(
    reading: &Reading,
    by_host: &BTreeMap<String, Vec<Claim<'_>>>,
    secure_hosts: &BTreeSet<String>,
) -> Option<String> {
    let rival = reading.routes.iter().find_map(|new| {
        by_host
            .get(&new.route.host)?
            .iter()
            .find(|claim| claim.excludes(new))
    });
    if let Some(Claim { owner, route, .. }) = rival {
        return Some(format!(
            "{} belongs to service {}",
            route.url(),
            owner.spec.name
        ));
    }
    let host = outside_login(reading, secure_hosts)?;
    Some(format!(
        "forward-auth: no service of this cluster serves https://{host}"
    ))
}

/// The host of an `https://` address that no route has.
fn outside_login(reading: &Reading, secure_hosts: &BTreeSet<String>) -> Option<String> {
    let addresses = reading
        .routes
        .iter()
        .flat_map(|ranked| dependencies::addresses(&ranked.route));
    let mut hosts = addresses
        .filter(|address| address.is_site)
        .map(|address| address.service.to_ascii_lowercase());
    hosts.find(|host| !secure_hosts.contains(host))
}

/// The sites before and after a service is created or changed, if that can take one from any service.
fn compare<'a>(
    state: &'a State,
    spec: &'a ServiceSpec,
    old: Option<&'a ServiceSpec>,
) -> Option<(Sites<'a>, Sites<'a>)> {
    let settings = state.route_settings();
    let has_own = |spec: &ServiceSpec| spec.options().routing.has_label;
    let is_read = |spec: &ServiceSpec| {
        settings.reads_traefik() && traefik::is_enabled(settings, &spec.labels)
    };
    let is_changed = old.is_none_or(|old| {
        !have_same_routes(old, spec)
            || old.task.networks != spec.task.networks
            || old.task.force != spec.task.force
    });
    let matters = is_changed
        && old
            .into_iter()
            .chain([spec])
            .any(|version| has_own(version) || is_read(version));
    let is_apart = || old.is_none() && !is_read(spec) && shares_nothing(state, spec);
    (matters && !is_apart()).then(|| {
        (
            Sites::of(state, settings, old),
            Sites::of(state, settings, Some(spec)),
        )
    })
}

/// Whether the `--route` of a new service leaves all sites as they are. Most do, and a comparison copies every route twice.
///
/// It can reach another site through a host, as its authentication service, or through the middlewares of Traefik's labels.
fn shares_nothing(state: &State, spec: &ServiceSpec) -> bool {
    let own = state.labelled_routes(spec);
    let hosts = BTreeSet::from_iter(own.iter().map(|route| route.host.as_str()));
    let is_unaffected = |route: &Route| {
        route.options.forward_auth.is_none() && !hosts.contains(route.host.as_str())
    };
    state.routed().all(|(service, routes)| {
        service.spec.name != spec.name && !routes.is_empty() && routes.iter().all(is_unaffected)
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
    if let Some(why) = before.shadowed_in(&after, spec, old) {
        return Err(why);
    }
    if let Some(why) = before.blocked_in(&after) {
        return Err(why);
    }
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
    let notes = after
        .notes
        .iter()
        .filter(|(url, note)| before.notes.get(*url) != Some(note));
    warnings.extend(notes.map(|(_, note)| note.clone()));
    let changes = before.changes_in(state, &after).into_iter();
    warnings.extend(changes.map(|change| format!("this change of service {} {change}", spec.name)));
    warnings
}

#[cfg(test)]
mod tests {
    use skep_proto::option::ROUTE;
    use skep_proto::spec::{ContainerSpec, TaskSpec};

    use super::*;
    use crate::plan::routes::fixture::state_with;

    fn site(name: &str, route: &str) -> ServiceSpec {
        let mut spec = ServiceSpec::new(name, TaskSpec::new(ContainerSpec::new("localhost/web")));
        spec.labels.insert(ROUTE.label.to_owned(), route.to_owned());
        spec
    }

    #[test]
    fn a_service_with_a_new_host_copies_no_other_route() {
        let new = site("new", "http://new.test,port=80");
        let [few, many] = [3, 30].map(|count| {
            let sites =
                (0..count).map(|n| site(&format!("s{n}"), &format!("http://s{n}.test,port=80")));
            let sites = Vec::from_iter(sites);
            let state = state_with(&Vec::from_iter(&sites), &[]);
            let check = || assert_eq!(withdrawal_warnings(&state, &new, None), [""; 0]);
            check();
            allocation_counter::measure(check).count_total
        });
        // The iterator of a deeper tree allocates more.
        assert!(many <= few + 2, "{few} and {many} allocations");
    }

    #[test]
    fn a_new_service_is_compared_with_the_sites_of_its_host() {
        let [shop, api] = [("shop", ""), ("api", "/api")]
            .map(|(name, path)| site(name, &format!("http://shop.test{path},port=80,sticky=id")));
        let warnings = withdrawal_warnings(&state_with(&[&shop], &[]), &api, None);
        assert!(warnings.concat().contains("sticky cookie"), "{warnings:?}");
    }
}
