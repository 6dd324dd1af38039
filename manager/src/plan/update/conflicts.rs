//! Takes out of a rollback what has come into conflict with the cluster since its version ran. Pure.
//!
//! Otherwise the rollback would be refused, and the failed version would stay.

use skep_proto::network::Predefined;
use skep_proto::option::{AFFINITY, AffinityRule, ROUTE, SEPARATOR};
use skep_proto::route::{Route, TRAEFIK_ENABLE};
use skep_proto::service::Service;
use skep_proto::spec::{PortSpec, PublishMode, ServiceSpec};

use crate::plan::affinity::check_consistent;
use crate::plan::routes::{requested, traefik, validate};
use crate::state::State;

/// The result is stored in the reason of a revision.
const MAX_NAMED: usize = 5;

/// Removes the conflicts from `spec`, which is to replace that of `service`. Names each with its reason.
pub(super) fn leave_out(state: &State, service: &Service, spec: &mut ServiceSpec) -> Vec<String> {
    let mut found = Vec::new();
    leave_out_routes(state, &service.spec, spec, &mut found);
    leave_out_rules(state, &service.spec, spec, &mut found);

    for port in std::mem::take(&mut spec.ports) {
        match port_conflict(state, service, spec, &port) {
            Some(conflict) => found.push(conflict),
            None => spec.ports.push(port),
        }
    }
    spec.task.networks.retain(|used| {
        let exists =
            state.network(used.network).is_some() || Predefined::of(used.network).is_some();
        found.extend((!exists).then(|| format!("network {}: it was removed", used.network)));
        exists
    });

    if found.len() > MAX_NAMED {
        let others = found.drain(MAX_NAMED..).count();
        found.push(format!("{others} more"));
    }
    found
}

/// Returns the items of a list label, if the rollback changes it.
fn changed_items(label: &str, now: &ServiceSpec, spec: &ServiceSpec) -> Option<Vec<String>> {
    let text = spec.labels.get(label)?;
    let items = skep_proto::route::split_list(text)
        .into_iter()
        .map(str::to_owned);
    (now.labels.get(label) != Some(text)).then(|| items.collect())
}

fn set_items(label: &str, spec: &mut ServiceSpec, items: &[String]) {
    if items.is_empty() {
        spec.labels.remove(label);
    } else {
        spec.labels.insert(label.to_owned(), items.join(SEPARATOR));
    }
}

fn leave_out_routes(
    state: &State,
    now: &ServiceSpec,
    spec: &mut ServiceSpec,
    found: &mut Vec<String>,
) {
    if requested(state, now).is_empty()
        && !requested(state, spec).is_empty()
        && let Err(why) = validate::check_proxies(state, &spec.name)
    {
        spec.labels.remove(ROUTE.label);
        spec.labels.remove(TRAEFIK_ENABLE);
        if traefik::is_enabled(state.route_settings(), &spec.labels) {
            spec.labels
                .insert(TRAEFIK_ENABLE.to_owned(), "false".to_owned());
        }
        found.push(format!("its routes: {why}"));
    }

    let Some(mut items) = changed_items(ROUTE.label, now, spec) else {
        return;
    };
    items.retain(|item| {
        let conflict = Route::list(item).ok().and_then(|mut routes| {
            let route = routes.pop()?;
            let why = validate::conflict(state, &spec.name, &route)?;
            Some(format!("route {}: {why}", route.url()))
        });
        let fits = conflict.is_none();
        found.extend(conflict);
        fits
    });
    set_items(ROUTE.label, spec, &items);
}

fn leave_out_rules(
    state: &State,
    now: &ServiceSpec,
    spec: &mut ServiceSpec,
    found: &mut Vec<String>,
) {
    let Some(items) = changed_items(AFFINITY.label, now, spec) else {
        return;
    };
    let mut kept = Vec::new();
    for item in items {
        let rule = item.trim().parse::<AffinityRule>().ok();
        let needed = rule.filter(|rule| !rule.away && !rule.preferred);
        kept.push(item.clone());
        set_items(AFFINITY.label, spec, &kept);

        let conflict = match needed {
            Some(rule) if state.service_named(&rule.service).is_none() => {
                Some("there is no such service".to_owned())
            }
            _ => check_consistent(state, spec, Some(now)).err(),
        };
        if let Some(why) = conflict {
            found.push(format!("affinity {item}: {why}"));
            kept.pop();
        }
    }
    set_items(AFFINITY.label, spec, &kept);
}

fn port_conflict(
    state: &State,
    service: &Service,
    spec: &ServiceSpec,
    port: &PortSpec,
) -> Option<String> {
    let number = port
        .published
        .filter(|_| !service.spec.ports.contains(port))?;
    let mut holders = state.port_holders(port.protocol, number);
    let rival = holders.find(|(holder, mode)| {
        *holder != service.id && (*mode != PublishMode::Host || port.mode != PublishMode::Host)
    });
    if let Some(rival) = rival.and_then(|(holder, _)| state.service(holder)) {
        return Some(format!(
            "port {number}: service {:?} publishes it",
            rival.spec.name
        ));
    }
    validate::takes_proxy_port(state, spec, port)
        .then(|| format!("port {number}: it is used for routes"))
}
