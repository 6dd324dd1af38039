//! Says which sites in Traefik's labels would be served with some settings, and what blocks the others. Pure.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::option::ROUTE;
use skep_proto::route::{Issuer, TRAEFIK_ENABLE};

use super::{Served, Settings, certificates, check_ports};
use crate::plan::routes::sites::Sites;
use crate::plan::routes::{has_detached_tasks, traefik};
use crate::state::State;

/// The entrypoints that Traefik's manual and most stacks use.
const USUAL_ENTRYPOINTS: [(&str, &str); 2] = [
    ("traefik-http", "web;http"),
    ("traefik-https", "websecure;https"),
];

pub(crate) struct Site {
    /// For a site that is blocked, the rule of its router.
    pub url: String,
    pub service: String,
    /// Empty if it would be served.
    pub obstacle: String,
    /// What to know about its protection.
    pub note: String,
}

#[derive(Default)]
pub(crate) struct Plan {
    pub sites: Vec<Site>,
    pub warnings: Vec<String>,
}

pub(crate) fn plan(state: &State, changes: &BTreeMap<String, String>) -> Result<Plan, String> {
    let (mut plan, mut changes) = (Plan::default(), changes.clone());
    if !state.route_settings().reads_traefik()
        && !USUAL_ENTRYPOINTS
            .iter()
            .any(|(name, _)| changes.contains_key(*name))
    {
        changes.extend(USUAL_ENTRYPOINTS.map(|(name, value)| (name.to_owned(), value.to_owned())));
        plan.warnings.push("no entrypoints are set, so this assumes --traefik-http web,http --traefik-https websecure,https".to_owned());
    }
    let changes = traefik::with_options(state, &changes);
    let settings = Settings::clone(state.route_settings()).with(&changes)?;

    plan.warnings.extend(traefik::dns_advice(state, &settings));

    let (before, after) = (
        Sites::of(state, state.route_settings(), None),
        Sites::of(state, &settings, None),
    );
    for (owner, route) in before.withdrawn_in(&after) {
        plan.warnings.push(format!(
            "this withdraws {} of service {}",
            route.url(),
            owner.spec.name
        ));
    }
    plan.warnings
        .extend(check_ports(state, &settings, "").err());

    let changes = before.changes_in(state, &after).into_iter();
    plan.warnings
        .extend(changes.map(|change| format!("this {change}")));

    let mut served = Served::of(after);
    served.find_dependencies(state);
    plan.add_served(state, &settings, &served);
    for (service, why) in &served.refused {
        let is_blocked = !served
            .routes
            .iter()
            .any(|(owner, _)| owner.id == service.id);
        let rules = traefik::rules(&service.spec.labels)
            .into_iter()
            .filter(|_| is_blocked);
        plan.sites.push(Site {
            url: Vec::from_iter(rules).join(", "),
            service: service.spec.name.clone(),
            obstacle: why.clone(),
            note: String::new(),
        });
    }
    plan.add_unread(state, &settings);
    plan.sites
        .sort_by(|one, other| (&one.service, &one.url).cmp(&(&other.service, &other.url)));
    Ok(plan)
}

impl Plan {
    /// Traefik may be set to serve a service that does not ask for it.
    fn add_unread(&mut self, state: &State, settings: &Settings) {
        for service in state.services().filter(|service| service.removed.is_none()) {
            let labels = &service.spec.labels;
            if labels.contains_key(TRAEFIK_ENABLE)
                || labels.contains_key(ROUTE.label)
                || traefik::is_enabled(settings, labels)
            {
                continue;
            }
            self.sites
                .extend(traefik::rules(labels).into_iter().map(|rule| Site {
                    url: rule.to_owned(),
                    note: String::new(),
                    service: service.spec.name.clone(),
                    obstacle: format!("it needs the label {TRAEFIK_ENABLE}=true, or the setting --traefik-exposed-by-default on"),
                }));
        }
    }

    fn add_served(&mut self, state: &State, settings: &Settings, served: &Served) {
        let wanted = certificates::wanted_with(state, settings, served);
        let mut steps = BTreeSet::new();
        for (service, route) in &served.routes {
            let name = &service.spec.name;
            let Some(needs) = served.needs.get(name) else {
                continue;
            };
            let needs_acme = route.tls.is_some()
                && certificates::order_for(&wanted, &route.host)
                    .is_some_and(|order| order.issuer == Issuer::Acme);
            let certificate = (needs_acme && !settings.acme).then(|| {
                "it needs a certificate; give --acme on or --default-certificate SECRET".to_owned()
            });
            let note = served
                .notes
                .get(&route.url())
                .cloned()
                .or_else(|| served.page_warning(route));
            // An older client shows only the warnings.
            steps.extend(note.clone());
            self.sites.push(Site {
                url: route.url(),
                note: note.unwrap_or_default(),
                service: name.clone(),
                obstacle: served
                    .auth_warning(state, route)
                    .or(certificate)
                    .unwrap_or_default(),
            });

            for other in needs {
                steps.insert(format!(
                    "service {name} uses a middleware of service {other}; before you remove {other}, define that with --traefik-middleware"
                ));
            }
            if has_detached_tasks(state, service) {
                steps.insert(format!(
                    "service {name} needs new tasks afterwards: skep service update --force {name}"
                ));
            }
        }
        self.warnings.extend(steps);
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::spec::{ContainerSpec, ServiceSpec, TaskSpec};

    use super::*;
    use crate::plan::routes::fixture::state_with;

    fn spec(name: &str, labels: &[(&str, &str)]) -> ServiceSpec {
        let mut spec = ServiceSpec::new(name, TaskSpec::new(ContainerSpec::new("web")));
        spec.labels.extend(
            labels
                .iter()
                .map(|(key, value)| ((*key).to_owned(), (*value).to_owned())),
        );
        spec
    }

    #[test]
    fn each_site_is_served_or_has_its_obstacle() {
        let site = |name, rule, more| {
            let labels = [
                ("traefik.http.routers.a.rule", rule),
                ("traefik.http.routers.a.entrypoints", "websecure"),
                ("traefik.http.services.a.loadbalancer.server.port", "80"),
                more,
            ];
            spec(name, &labels)
        };
        let enabled = (TRAEFIK_ENABLE, "true");
        let specs = [
            site("a", "Host(`a.corp.example`)", enabled),
            site("b", "Host(`b.example`)", enabled),
            site("c", "Host(`c.test`) && Method(`GET`)", enabled),
            site("d", "Host(`d.test`)", ("tier", "front")),
            spec(
                "wildcard",
                &[(ROUTE.label, "https://*.corp.example,port=80,cert=corp")],
            ),
        ];
        let state = state_with(&specs.each_ref(), &[]);

        let sites = plan(&state, &BTreeMap::new()).unwrap().sites;
        assert_eq!(sites.len(), 4);
        assert_eq!(
            (&*sites[0].url, &*sites[0].obstacle),
            ("https://a.corp.example", "")
        );
        for (site, words) in sites[1..]
            .iter()
            .zip(["--acme on", "not supported", "traefik.enable"])
        {
            assert!(site.obstacle.contains(words), "{}", site.obstacle);
        }

        let exposed = [("traefik-exposed-by-default".to_owned(), "on".to_owned())];
        let sites = plan(&state, &exposed.into()).unwrap().sites;
        assert_eq!(sites.len(), 4);
        assert_eq!(
            (&*sites[3].url, &*sites[3].obstacle),
            ("https://d.test", "")
        );
    }
}
