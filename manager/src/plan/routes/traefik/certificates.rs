//! What Traefik's certificate resolvers do by DNS. Pure.

use std::collections::BTreeSet;

use skep_proto::option::SEPARATOR;
use skep_proto::route;

use super::entrypoints::options_of;
use super::{Labels, ROUTERS, items};
use crate::state::State;
use crate::state::routes::Settings;

const SETTING: &str = "wildcard";

/// Returns the wildcards in `tls.domains` of all routers and entrypoints.
fn wildcards(state: &State) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for service in state.services().filter(|service| service.removed.is_none()) {
        let labels = service.spec.labels.iter();
        let labels = labels.map(|(name, value)| (name.to_ascii_lowercase(), value.as_str()));
        for (name, value) in labels.chain(options_of(&service.spec)) {
            let is_traefiks = name.starts_with(ROUTERS) || name.starts_with("entrypoints.");
            if is_traefiks && name.contains(".tls.domains") {
                let names = items(value).filter(|name| name.starts_with("*."));
                found.extend(names.filter_map(|name| route::host(name).ok()));
            }
        }
    }
    found
}

/// Adds Traefik's wildcards to changes that name its entrypoints or the DNS provider. They are stored, because the labels
/// that have them often go with Traefik's own service.
pub(super) fn with_wildcards(state: &State, mut changes: Labels) -> Labels {
    let is_named = |name: &&str| changes.get(*name).is_some_and(|value| !value.is_empty());
    if changes.contains_key(SETTING) || !["traefik-https", "dns-provider"].iter().any(is_named) {
        return changes;
    }
    let settings = Settings::clone(state.route_settings()).with(&changes);
    if let Some(Settings { dns, .. }) = settings.ok().filter(Settings::reads_traefik) {
        let mut all = wildcards(state);
        all.retain(|name| dns.domain_of(name).is_some());
        all.extend(dns.wildcards);
        changes.insert(SETTING.to_owned(), Vec::from_iter(all).join(SEPARATOR));
    }
    changes
}

/// Says what to set if Traefik uses DNS-01 and the cluster does not.
pub(crate) fn dns_advice(state: &State, settings: &Settings) -> Option<String> {
    if settings.dns.provider.is_some() {
        return None;
    }
    let mut services = state.services().filter(|service| service.removed.is_none());
    let provider = services.find_map(|service| {
        let mut options = options_of(&service.spec).into_iter();
        let (_, provider) = options.find(|(name, _)| name.ends_with(".dnschallenge.provider"))?;
        Some(provider.to_owned())
    });
    let name = match provider.as_deref() {
        Some(name @ ("cloudflare" | "rfc2136" | "exec" | "httpreq")) => name,
        Some(_) => "exec",
        None if wildcards(state).is_empty() => return None,
        None => "NAME",
    };
    Some(format!(
        "Traefik gets certificates by DNS-01; without it, each host needs port 80 from the internet; add: --dns-provider {name} --dns-domain DOMAIN --dns-credentials FILE"
    ))
}

#[cfg(test)]
mod tests {
    use skep_proto::spec::{ContainerSpec, ServiceSpec, TaskSpec};

    use super::*;
    use crate::plan::routes::fixture::state_with;

    #[test]
    fn the_wildcards_of_labels_and_arguments_are_kept_once_there_is_a_provider() {
        let mut traefik = ServiceSpec::new("traefik", TaskSpec::new(ContainerSpec::new("traefik")));
        traefik.task.container.args = vec![
            "--certificatesresolvers.le.acme.dnsChallenge.provider=cloudflare".into(),
            "--entrypoints.websecure.http.tls.domains[0].sans=*.b.example,*.elsewhere.test".into(),
        ];
        let label = "traefik.http.routers.a.tls.domains[0].main";
        traefik.labels.insert(label.into(), "*.A.example".into());
        let state = state_with(&[&traefik], &[]);
        let advice = dns_advice(&state, state.route_settings()).unwrap();
        assert!(advice.contains("--dns-provider cloudflare"), "{advice}");

        let mut changes = Labels::from([("traefik-https".into(), "websecure".into())]);
        assert_eq!(
            with_wildcards(&state, changes.clone())
                .remove(SETTING)
                .unwrap(),
            ""
        );
        changes.insert("dns-provider".into(), "cloudflare".into());
        changes.insert("dns-domain".into(), "a.example;b.example".into());
        assert_eq!(
            with_wildcards(&state, changes).remove(SETTING).unwrap(),
            "*.a.example;*.b.example"
        );
    }
}
