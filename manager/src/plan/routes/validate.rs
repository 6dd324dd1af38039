//! Checks the routes of a new spec against the cluster. Pure.

use std::collections::BTreeMap;

use skep_proto::limits;
use skep_proto::option::ROUTE;
use skep_proto::route::{self, Route};
use skep_proto::service::Service;
use skep_proto::spec::{PortSpec, Protocol, PublishMode, ServiceSpec};
use skep_proto::validate::Invalid;

use super::{detached, read_traefik, requested, served, sites};
use crate::plan::cluster_ports;
use crate::state::State;
use crate::state::routes::{Settings, collide, labelled};

pub(crate) const ACME_IS_OFF: &str = "ACME is off; accept the CA's terms with: skep route config --acme on, or give the \
                                      route tls=internal or cert=SECRET";
const OTHER_PORTS: &str =
    "or choose other ports with: skep route config --http-port PORT --https-port PORT";

/// With a constraint, a task may publish a port of the proxy on other nodes.
fn takes_port(settings: &Settings, protocol: Protocol, port: u16, mode: PublishMode) -> bool {
    protocol == Protocol::Tcp
        && settings.ports.contains(&port)
        && (mode == PublishMode::Ingress || settings.constraints.is_empty())
}

/// Checks that the proxies can have their ports, ignoring the service named `except`.
pub(crate) fn check_ports(state: &State, settings: &Settings, except: &str) -> Result<(), String> {
    let own = cluster_ports(state).tcp;
    if let Some(port) = settings.ports.iter().find(|it| own.contains(it)) {
        return Err(format!("port {port} is used for traffic between the nodes"));
    }
    for (protocol, port, id, mode) in state.ports() {
        let name = state.service(id).map_or(except, |it| &it.spec.name);
        if name != except && takes_port(settings, protocol, port, mode) {
            return Err(format!(
                "routes need port {port}, which service {name:?} publishes; remove that port, {OTHER_PORTS}"
            ));
        }
    }
    Ok(())
}

/// Checks what `spec` changes. `apply` refuses a route that another service has.
pub(crate) fn check_service(
    state: &State,
    spec: &ServiceSpec,
    old: Option<&ServiceSpec>,
) -> Result<(), String> {
    let routes = requested(state, spec);
    let is_changed = !routes.is_empty() && old.is_none_or(|old| requested(state, old) != routes);
    let is_new = |port: &&PortSpec| is_changed || old.is_none_or(|old| !old.ports.contains(port));
    let mut ports = spec.ports.iter().filter(is_new);
    if let Some(port) = ports.find_map(|port| {
        port.published
            .filter(|_| takes_proxy_port(state, spec, port))
    }) {
        return Err(format!(
            "port {port} is used for routes; publish another port, {OTHER_PORTS}"
        ));
    }
    if !spec.can_have_routes() && old.is_some_and(|it| !labelled(it).is_empty()) {
        ROUTE.check_in(spec)?;
    }
    sites::check_withdrawals(state, spec, old)?;
    if !is_changed {
        return Ok(());
    }
    check_proxies(state, &spec.name)?;
    let own = labelled(spec);
    for route in &own {
        let is_wildcard_order =
            route.host.starts_with('*') && route.tls == Some(route::Issuer::Acme);
        if is_wildcard_order && state.route_settings().dns.provider.is_none() {
            return Err(format!(
                "a certificate for {} needs a DNS provider; see: skep route config --help, or add cert=SECRET or tls=internal",
                route.host
            ));
        }
        if let Some(name) = missing_secret(state, route) {
            return Err(format!(
                "{} needs the secret {name:?}, which does not exist",
                route.url()
            ));
        }
    }
    check_issuers(state, &spec.name, &own)
}

/// Whether a port of `spec` is one that the proxies need.
pub(crate) fn takes_proxy_port(state: &State, spec: &ServiceSpec, port: &PortSpec) -> bool {
    let is_taken = |number| takes_port(state.route_settings(), port.protocol, number, port.mode);
    let others_have_routes = || {
        let routes = served(state).routes;
        routes.iter().any(|(other, _)| other.spec.name != spec.name)
    };
    port.published.is_some_and(is_taken)
        && (!requested(state, spec).is_empty() || others_have_routes())
}

/// Checks that proxies can serve the routes of the service `name`.
pub(crate) fn check_proxies(state: &State, name: &str) -> Result<(), String> {
    if state.ingress().is_none() && state.cluster().is_some_and(|it| it.spec.ingress_removed) {
        return Err("routes need an ingress network; create one with: skep network create --ingress ingress".to_owned());
    }
    check_ports(state, state.route_settings(), name)
}

fn missing_secret<'a>(state: &State, route: &'a Route) -> Option<&'a String> {
    route
        .secrets()
        .find(|name| state.secret_named(name).is_none())
}

/// Says why the service `name` cannot have a route.
pub(crate) fn conflict(state: &State, name: &str, route: &Route) -> Option<String> {
    let mut others = state.routed().filter(|(other, _)| other.spec.name != name);
    if let Some((owner, _)) = others.find(|(_, routes)| routes.iter().any(|it| collide(it, route)))
    {
        return Some(format!("service {:?} has it now", owner.spec.name));
    }
    if let Some(secret) = missing_secret(state, route) {
        return Some(format!("its secret {secret:?} was removed"));
    }
    check_issuers(state, name, std::slice::from_ref(route)).err()
}

/// Checks that no other service has another certificate for a host. A route that both have is left to `apply`.
fn check_issuers(state: &State, name: &str, own: &[Route]) -> Result<(), String> {
    let mut by_host: BTreeMap<&str, Vec<&Route>> = BTreeMap::new();
    for route in own.iter().filter(|route| route.tls.is_some()) {
        by_host.entry(&route.host).or_default().push(route);
    }

    for (other, routes) in state.routed().filter(|(other, _)| other.spec.name != name) {
        for route in routes {
            let mut same_host = by_host.get(route.host.as_str()).into_iter().flatten();
            if same_host.any(|own| own.has_other_issuer(route) && !collide(own, route)) {
                return Err(format!(
                    "service {:?} has another certificate for {}; use the same tls, cert and key",
                    other.spec.name, route.host
                ));
            }
        }
    }
    Ok(())
}

/// Refuses more routes than the limit. A stored service may keep those that it has.
pub(crate) fn check_count(spec: &ServiceSpec, old: Option<&ServiceSpec>) -> Result<(), Invalid> {
    let count = |spec: &ServiceSpec| {
        let label = spec.labels.get(ROUTE.label);
        label.map_or(0, |text| route::split_list(text).len())
    };
    if count(spec) <= old.map_or(0, count) {
        return Ok(());
    }
    limits::SERVICE_ROUTES.check("--route", count(spec))
}

/// Says so if `spec` gives up a site for one that cannot get its certificate. Both would be down until a rollback.
pub(crate) fn outage(state: &State, spec: &ServiceSpec, old: &ServiceSpec) -> Option<String> {
    if state.route_settings().acme {
        return None;
    }
    let is_issued = |name: &str| {
        let record = state.certificate(name);
        record.is_some_and(|record| record.issued.is_some())
    };
    let needs_acme = |route: &Route| {
        route.tls == Some(route::Issuer::Acme)
            && !is_issued(&route.host)
            && !route::wildcard_of(&route.host).is_some_and(|name| is_issued(&name))
    };

    let new = labelled(spec);
    let wanted = new.iter().find(|route| needs_acme(route))?;
    let stays = |route: &Route| {
        let mut same = new.iter().filter(|other| other.url() == route.url());
        same.any(|other| !needs_acme(other))
    };
    let old = labelled(old);
    let lost = old
        .iter()
        .find(|route| !needs_acme(route) && !stays(route))?;
    Some(format!(
        "this would withdraw {}, and {} would have no certificate: {ACME_IS_OFF}",
        lost.url(),
        wanted.host
    ))
}

/// Says why a route admits no user.
pub(crate) fn invalid_users(state: &State, route: &Route) -> Option<String> {
    let name = route.auth.as_ref()?;
    let users = state
        .secret_named(name)
        .map(|(_, it)| route::users(it.bytes()));
    let why = users.map_or(Some("it does not exist".to_owned()), Result::err)?;
    Some(format!(
        "{} admits nobody: secret {name}: {why}",
        route.url()
    ))
}

/// Warnings about the routes of a service.
pub(crate) fn warnings(state: &State, service: &Service) -> Vec<String> {
    let reading = read_traefik(state, &service.spec);
    let refused = reading.iter().flat_map(|reading| &reading.warnings);
    let mut warnings =
        Vec::from_iter(refused.map(|why| format!("service {}: {why}", service.spec.name)));
    warnings.extend(
        state
            .labelled_routes(&service.spec)
            .iter()
            .filter_map(|it| invalid_users(state, it)),
    );
    warnings.extend(detached(state, service));
    warnings
}

#[cfg(test)]
mod tests {
    use skep_proto::spec::{ContainerSpec, TaskSpec};

    use super::*;
    use crate::plan::routes::fixture::state_with;

    fn site(hosts: &[&str]) -> ServiceSpec {
        let routes = Vec::from_iter(hosts.iter().map(|host| format!("https://{host},port=80")));
        let mut spec = ServiceSpec::new("web", TaskSpec::new(ContainerSpec::new("web")));
        spec.labels.insert(ROUTE.label.to_owned(), routes.join(";"));
        spec
    }

    #[test]
    fn a_working_site_is_not_given_up_for_one_without_a_certificate() {
        let private = "shop.test";
        let public = "shop.example.com";
        let cases: [(&str, &[&str], &str, bool); 5] = [
            (private, &[public], "off", false),
            (private, &[public], "on", true),
            (private, &[private, public], "off", true),
            (private, &["other.test"], "off", true),
            (public, &["www.example.com"], "off", true),
        ];
        for (old, new, acme, is_accepted) in cases {
            let before = site(&[old]);
            let state = state_with(&[&before], &[("acme", acme)]);
            let result = outage(&state, &site(new), &before);
            assert_eq!(
                result.is_none(),
                is_accepted,
                "{old} to {new:?}: {result:?}"
            );
        }
    }
}
