//! Reads routes from Traefik's labels. Pure.
//!
//! A service is served whole or not at all: without its router for `/admin`, the one for `/` would get those requests.

mod certificates;
mod entrypoints;
mod middleware;
mod rule;
mod sticky;
#[cfg(test)]
mod tests;
mod unserved;

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use skep_proto::route::{Route, TRAEFIK_ENABLE};
use skep_proto::spec::ServiceSpec;

use crate::state::State;
use crate::state::routes::Settings;
pub(crate) use certificates::dns_advice;
use entrypoints::Entrance;
use middleware::{Chain, Definitions};
pub(super) use unserved::guarded_paths;

type Labels = BTreeMap<String, String>;
/// The options of a router, service or middleware, in lower case.
type Options<'a> = BTreeMap<String, &'a str>;

const ROUTERS: &str = "traefik.http.routers.";
const MIDDLEWARES: &str = "traefik.http.middlewares.";
const SERVICES: &str = "traefik.http.services.";
pub(super) const TO_HTTPS: &str = "permanent-redirect=^http://([^/:]+)[^/]* https://${1}";
/// A route needs a port or a redirect. This one matches no URL, so the requests get 404 and no wider route has them.
const NO_TASKS: &str = "redirect=^$ /";

/// Returns changes of the settings, with what Traefik's own configuration adds to them.
pub(crate) fn with_options(state: &State, changes: &Labels) -> Labels {
    certificates::with_wildcards(state, entrypoints::with_options(state, changes))
}

/// A route with the priority of its router.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Ranked {
    pub route: Route,
    /// Without a label, Traefik takes the length of the rule.
    pub priority: i64,
    pub has_priority_label: bool,
}

impl Ranked {
    fn of(router: &Options<'_>, route: Route) -> Self {
        let label = router.get("priority").and_then(|text| text.parse().ok());
        let label = label.filter(|priority| *priority != 0);
        let rule = router.get("rule").copied().unwrap_or_default();
        Self {
            route,
            priority: label.unwrap_or(rule.len() as i64),
            has_priority_label: label.is_some(),
        }
    }

    /// Whether Traefik gives it all requests of `other`.
    pub(crate) fn outranks(&self, other: &Self) -> bool {
        let wide = &self.route;
        let narrow = &other.route;
        let covers = if wide.exact {
            narrow.exact && narrow.path == wide.path
        } else {
            narrow.prefix().starts_with(wide.prefix())
        };
        self.priority > other.priority
            && wide.host == narrow.host
            && wide.tls.is_some() == narrow.tls.is_some()
            && covers
    }

    /// Whether it takes all requests of `other`. Otherwise the narrower route gets them, which is what the proxy does.
    pub fn hides(&self, other: &Self) -> bool {
        // A rule that is merely longer hides a narrower one only where that keeps requests from a task.
        let is_meant = self.has_priority_label
            || other.has_priority_label
            || self.route.is_restricted()
            || self.route.port == 0
            || self.route.path == other.route.path;
        is_meant && self.outranks(other)
    }
}

#[derive(Default)]
pub(super) struct Reading {
    pub routes: Vec<Ranked>,
    pub warnings: Vec<String>,
    /// The services that define its middlewares.
    pub needs: BTreeSet<String>,
    /// The names of the middlewares, and of Traefik's services, that were looked up for it.
    pub uses: BTreeSet<String>,
    /// The routers that redirect HTTP to HTTPS. They hide others by their priority.
    pub redirects: Vec<Ranked>,
    /// The routers that stop some requests, whether or not the service is served.
    pub guards: Vec<Ranked>,
    /// Where it is served otherwise than its labels say, by URL.
    pub notes: BTreeMap<String, String>,
}

impl Reading {
    /// Traefik's entrypoint for HTTP usually redirects everything, so that only the router for HTTPS has the login. No label
    /// shows that setting.
    fn close_open_http(&mut self) {
        let routes = self.routes.iter().map(|ranked| &ranked.route);
        let protected = routes.filter(|route| route.tls.is_some() && route.is_restricted());
        let protected = BTreeSet::from_iter(protected.map(Route::url));
        self.routes.retain(|ranked| {
            let route = &ranked.route;
            let secure = route.url().replacen("http:", "https:", 1);
            let is_bypass =
                route.port != 0 && !route.is_restricted() && protected.contains(&secure);
            if is_bypass {
                let note = format!(
                    "{} redirects to HTTPS, because only the router for HTTPS has a login or an \
                     allow list",
                    route.url()
                );
                self.notes.insert(secure, note);
                let redirect = format!("{},exact={},{TO_HTTPS}", route.url(), route.exact);
                self.redirects
                    .extend(redirect.parse().map(|route| Ranked { route, ..*ranked }));
            }
            !is_bypass
        });
    }

    pub fn refused(why: &str) -> Self {
        Self {
            warnings: vec![format!("its Traefik routers are not served: {why}")],
            ..Self::default()
        }
    }
}

/// Whether Traefik would read the labels of a service.
pub(crate) fn is_enabled(settings: &Settings, labels: &Labels) -> bool {
    match labels.get(TRAEFIK_ENABLE) {
        Some(value) => value.eq_ignore_ascii_case("true"),
        // A label such as `traefik.Enable=false` must not expose its service.
        None => {
            settings.exposes_by_default()
                && labels
                    .keys()
                    .any(|label| label.starts_with("traefik.http."))
                && !labels
                    .keys()
                    .any(|label| label.eq_ignore_ascii_case(TRAEFIK_ENABLE))
        }
    }
}

pub(super) fn middleware_names(labels: &Labels) -> BTreeSet<String> {
    objects(labels, MIDDLEWARES)
        .into_keys()
        .map(str::to_owned)
        .collect()
}

/// What the labels of other services may refer to; see [`Reading::uses`].
pub(super) fn defined_names(labels: &Labels) -> BTreeSet<String> {
    let mut names = middleware_names(labels);
    names.extend(
        objects(labels, SERVICES)
            .into_keys()
            .map(|name| format!("{SERVICES}{name}")),
    );
    names
}

/// The rules of a service's routers.
pub(crate) fn rules(labels: &Labels) -> BTreeSet<&str> {
    let routers = objects(labels, ROUTERS).into_values();
    routers
        .filter_map(|router| router.get("rule").copied())
        .collect()
}

/// What a label of Traefik 1 is for. Later versions ignore such labels, so many stacks still have them beside their routers.
enum FirstVersion {
    Restriction,
    Other,
}

impl FirstVersion {
    /// `name` lacks the prefix `traefik.`, and may start with the name of a segment.
    fn of(name: &str) -> Option<Self> {
        let lower = name.to_ascii_lowercase();
        let mut parts = Vec::from_iter(lower.split('.'));
        if !matches!(parts[..], ["http" | "tcp" | "udp" | "tls", ..])
            && matches!(
                parts[..],
                [_, "frontend" | "backend" | "port" | "protocol", ..]
            )
        {
            parts.remove(0);
        }
        match parts[..] {
            [
                "frontend",
                "rule" | "priority" | "entrypoints" | "passhostheader" | "redirect",
                ..,
            ]
            | ["backend", ..]
            | ["port" | "protocol" | "weight" | "domain"] => Some(Self::Other),
            ["frontend", ..] => Some(Self::Restriction),
            _ => None,
        }
    }
}

/// Reads the labels of services, which may use each other's middlewares.
pub(super) struct Reader<'a> {
    state: &'a State,
    settings: &'a Settings,
    /// It stands in for the stored service of its name.
    changed: Option<&'a ServiceSpec>,
    definitions: OnceCell<Definitions<'a>>,
}

impl<'a> Reader<'a> {
    pub fn new(state: &'a State, settings: &'a Settings, changed: Option<&'a ServiceSpec>) -> Self {
        Self {
            state,
            settings,
            changed,
            definitions: OnceCell::new(),
        }
    }

    pub fn read(&self, spec: &ServiceSpec) -> Reading {
        if !self.settings.reads_traefik()
            || !is_enabled(self.settings, &spec.labels)
            || spec.options().routing.has_label
        {
            return Reading::default();
        }
        if !spec.can_have_routes() {
            return Reading::refused("it is a job, or on the network host or none");
        }
        let mut reading = self
            .convert(&spec.labels)
            .unwrap_or_else(|why| Reading::refused(&why));
        reading.needs.remove(&spec.name);

        reading.guards = self.guards(&spec.labels);
        reading.uses = self
            .definitions
            .get()
            .map(Definitions::take_lookups)
            .unwrap_or_default();
        reading
    }

    fn definitions(&self) -> &Definitions<'a> {
        self.definitions.get_or_init(|| {
            let stored = self.state.routed().map(|(service, _)| &*service.spec);
            let others =
                stored.filter(|spec| self.changed.is_none_or(|changed| changed.name != spec.name));
            let specs = others
                .chain(self.changed)
                .filter(|spec| is_enabled(self.settings, &spec.labels));
            Definitions::new(specs, self.settings)
        })
    }

    fn convert(&self, labels: &Labels) -> Result<Reading, String> {
        let mut old_restriction = None;
        for (label, value) in labels {
            let Some(name) = below(label, "traefik.") else {
                continue;
            };
            match FirstVersion::of(name) {
                Some(FirstVersion::Restriction) => old_restriction = Some(label),
                Some(FirstVersion::Other) => {}
                None => self.check_label(name, value)?,
            }
        }
        let (mut reading, mut redirected) = (Reading::default(), Vec::new());
        for (name, router) in objects(labels, ROUTERS) {
            let failed = |why: String| format!("router {name}: {why}");
            match self.schemes(&router).map_err(failed)? {
                [false, false] => reading.warnings.push(format!(
                    "its Traefik router {name} is not served: none of its entrypoints is listed in: skep route config"
                )),
                schemes => {
                    let urls = self.add_router(labels, &router, schemes, &mut reading);
                    redirected.extend(urls.map_err(failed)?);
                }
            }
        }

        let urls = BTreeSet::from_iter(reading.routes.iter().map(|ranked| ranked.route.url()));
        if let Some(url) = redirected.iter().find(|url| !urls.contains(*url)) {
            return Err(format!(
                "it needs {url}, which no router on a listed entrypoint serves"
            ));
        }
        if reading.routes.is_empty() && reading.warnings.is_empty() {
            return Err("it defines no router".to_owned());
        }
        reading.routes = without_hidden(&reading.routes)?;
        reading.close_open_http();

        // The stack may still run behind Traefik 1.
        let is_open = |ranked: &Ranked| !ranked.route.is_restricted();
        if let Some(label) = old_restriction.filter(|_| reading.routes.iter().any(is_open)) {
            return Err(format!(
                "the label {label} of Traefik 1 may be a restriction, which a router lacks; remove it, or add a middleware"
            ));
        }
        Ok(reading)
    }

    fn check_label(&self, name: &str, value: &str) -> Result<(), String> {
        let lower = name.to_ascii_lowercase();
        let is_accepted = |selector: &String| {
            let selector = below(selector, "traefik.").unwrap_or(selector);
            match selector.split_once('=') {
                Some((key, accepted)) => key.eq_ignore_ascii_case(name) && accepted == value,
                None => selector.eq_ignore_ascii_case(name),
            }
        };
        match lower.split('.').collect::<Vec<_>>()[..] {
            ["enable"]
            | ["docker" | "swarm", "network" | "lbswarm"]
            | ["http", "routers" | "services" | "middlewares", _, _, ..] => Ok(()),
            // No setting turns these into selectors: a misspelled one may hold a restriction.
            ["http" | "tcp" | "udp" | "tls", _, ..] => {
                Err(format!("the label traefik.{name} is not supported"))
            }
            _ if self.settings.selectors.iter().any(is_accepted) => Ok(()),
            _ => Err(format!(
                "the label traefik.{name} is not supported; if it only selects an instance of Traefik, accept it with: \
                 skep route config --traefik-selector {name}={value}"
            )),
        }
    }

    /// The entrypoints that a router names, or else the default ones.
    fn entrypoints<'r>(&'r self, router: &'r Options<'_>) -> Vec<&'r str> {
        let named = router.get("entrypoints").copied().unwrap_or_default();
        let mut named = Vec::from_iter(items(named));
        if named.is_empty() {
            named.extend(self.settings.default_entrypoints.iter().map(String::as_str));
        }
        named
    }

    fn entrance(&self, router: &Options<'_>) -> Result<Entrance<'a>, entrypoints::Unsupported> {
        let listed = || self.settings.entrypoints.iter().flatten();
        let mut used = self.entrypoints(router);
        used.retain(|name| listed().any(|listed| listed == name));
        Entrance::of(self.settings, &used)
    }

    /// Whether a router has a listed entrypoint for HTTP, and for HTTPS.
    fn schemes(&self, router: &Options<'_>) -> Result<[bool; 2], String> {
        let named = self.entrypoints(router);
        if named.is_empty() {
            return Err("it names no entrypoints; choose them with: skep route config --traefik-default-entrypoint NAME".to_owned());
        }
        let listed = self.settings.entrypoints.each_ref();
        Ok(listed.map(|names| names.iter().any(|name| named.contains(&name.as_str()))))
    }

    /// Adds the routes of a router. Returns the URLs to which it redirects plain HTTP.
    fn add_router(
        &self,
        labels: &Labels,
        router: &Options<'_>,
        [http, https]: [bool; 2],
        reading: &mut Reading,
    ) -> Result<Vec<String>, String> {
        let mut has_tls = false;
        let mut chain = Chain::default();
        let entrance = self.entrance(router).map_err(|why| why.to_string())?;
        for name in &entrance.middlewares {
            chain.add(name, self.definitions())?;
        }
        for (option, value) in router {
            match (&**option, *value) {
                ("rule" | "entrypoints" | "service" | "rulesyntax", _) => {}
                ("tls", _) if flag(value).is_some() => has_tls |= flag(value) == Some(true),
                ("tls", "") | ("tls.certresolver", _) | ("tls.options", "default") => {
                    has_tls = true
                }
                _ if option.starts_with("tls.domains[") => has_tls = true,
                _ if option.starts_with("observability.") => {}
                ("priority", _) if value.parse::<i64>().is_ok() => {}
                ("middlewares", names) => {
                    items(names).try_for_each(|name| chain.add(name, self.definitions()))?;
                }
                _ => return Err(unsupported(option, value)),
            }
        }
        let target = target(labels, router.get("service").copied())?;
        let rule = router.get("rule").ok_or("it has no rule")?;
        let urls = rule::urls(rule).ok_or_else(|| format!("the rule {rule} is not supported"))?;

        // The route for HTTPS redirects plain HTTP by itself.
        let redirects = has_tls || chain.redirects_to_https;
        // Without `tls`, Traefik gives such a router no request over HTTPS, even if it is on all entrypoints.
        let only_redirects = target.is_none() && chain.redirects_to_https && http && !has_tls;
        let schemes = [
            ("http", http && !redirects && !entrance.redirects),
            ("https", https && !only_redirects),
        ];
        let target = target.unwrap_or_else(|| NO_TASKS.to_owned());
        let fields = Vec::from_iter([target].into_iter().chain(chain.fields())).join(",");
        let mut redirected = Vec::new();
        let ranked = |route| Ranked::of(router, route);
        for url in urls {
            for (scheme, _) in schemes.iter().filter(|(_, is_served)| *is_served) {
                let route = with_plain_strip(format!("{scheme}://{url},{fields}").parse()?);
                reading.notes.extend(chain.note(&route));
                reading.routes.push(ranked(route));
            }
            if http && chain.redirects_to_https && !has_tls {
                reading
                    .redirects
                    .push(ranked(format!("http://{url},{TO_HTTPS}").parse()?));
            }
            if redirects {
                redirected.push(format!("https://{url},port=1").parse::<Route>()?.url());
            }
        }
        if entrance.redirects && !https {
            let why = "its entrypoint redirects all requests, so the Traefik router is not served";
            reading.warnings.push(format!("{rule}: {why}"));
        }
        reading.needs.extend(chain.needs);
        Ok(redirected)
    }
}

/// Prefers the option `strip`, which follows the version of each task during an update.
fn with_plain_strip(mut route: Route) -> Route {
    if !route.exact && route.options.strip_prefixes == [route.prefix()] {
        route.options.strip_prefixes.clear();
        route.strip = true;
    }
    route
}

/// Leaves one route for each URL, in their order, and none that a router with a higher priority hides.
fn without_hidden(all: &[Ranked]) -> Result<Vec<Ranked>, String> {
    let mut by_url = BTreeMap::new();
    for ranked in all
        .iter()
        .filter(|ranked| !all.iter().any(|other| other.hides(ranked)))
    {
        let url = ranked.route.url();
        if by_url
            .insert(url.clone(), ranked)
            .is_some_and(|other| other.route != ranked.route)
        {
            return Err(format!("two routers of the same priority have {url}"));
        }
    }
    Ok(by_url.into_values().cloned().collect())
}

/// Returns the options of a route for Traefik's service of this name, or for the only one. The service that responds to
/// nothing has none.
fn target(labels: &Labels, name: Option<&str>) -> Result<Option<String>, String> {
    let services = objects(labels, SERVICES);
    let service = match name.filter(|name| !name.is_empty()) {
        Some("noop@internal") => return Ok(None),
        Some(name) if name.ends_with("@internal") => {
            return Err(format!("{name} is a part of Traefik itself"));
        }
        Some(name) => services.get(without_provider(name)),
        None => services.values().next().filter(|_| services.len() == 1),
    };
    let mut port = None;
    let mut protocol = "http";
    let mut sticky = sticky::Cookie::default();
    for (option, value) in service.into_iter().flatten() {
        match (&**option, *value) {
            ("loadbalancer.server.port", _) => port = value.parse::<u16>().ok(),
            ("loadbalancer.server.scheme", "http" | "h2c") => protocol = value,
            ("loadbalancer.passhostheader", _) if flag(value) == Some(true) => {}
            // The proxy passes on each part of a response at once.
            ("loadbalancer.responseforwarding.flushinterval", _) => {}
            _ if sticky.set(option, value) => {}
            _ => return Err(unsupported(option, value)),
        }
    }
    let port = port.ok_or("these labels give it no service with a loadbalancer.server.port")?;
    Ok(Some(format!(
        "port={port},protocol={protocol}{}",
        sticky.fields()
    )))
}

fn unsupported(option: &str, value: &str) -> String {
    format!("{option}={value} is not supported")
}

/// Parses a boolean as Go does.
fn flag(text: &str) -> Option<bool> {
    match &*text.to_ascii_lowercase() {
        "true" | "t" | "1" => Some(true),
        "false" | "f" | "0" => Some(false),
        _ => None,
    }
}

fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty())
}

/// Returns what follows a prefix, in whichever case that is.
fn below<'a>(label: &'a str, prefix: &str) -> Option<&'a str> {
    let (start, rest) = label.split_at_checked(prefix.len())?;
    start.eq_ignore_ascii_case(prefix).then_some(rest)
}

fn objects<'a>(labels: &'a Labels, prefix: &str) -> BTreeMap<&'a str, Options<'a>> {
    let mut objects: BTreeMap<_, Options<'a>> = BTreeMap::new();
    for (rest, value) in labels
        .iter()
        .filter_map(|(label, value)| Some((below(label, prefix)?, value)))
    {
        let (name, option) = rest.split_once('.').unwrap_or((rest, ""));
        objects
            .entry(name)
            .or_default()
            .insert(option.to_ascii_lowercase(), value.trim());
    }
    objects
}

fn without_provider(name: &str) -> &str {
    name.trim()
        .trim_end_matches("@swarm")
        .trim_end_matches("@docker")
}
