//! Finds the routes that use a secret, and checks new content for them.

use std::sync::Arc;

use skep_proto::file::{Content, File, FileKind};
use skep_proto::ids::ServiceId;
use skep_proto::route::{self, Issuer, Route};
use skep_proto::service::Service;
use skep_proto::time::WallTime;
use tonic::Status;

use super::{Settings, pem};
use crate::state::State;

/// The routes that name `file`, each with its service.
pub(in crate::api) fn users<'a>(
    state: &'a State,
    file: &'a File,
) -> impl Iterator<Item = (&'a Arc<Service>, &'a Route)> {
    let services = state
        .routed()
        .filter(|_| file.id.kind() == FileKind::Secret);
    services
        .flat_map(|(service, routes)| routes.iter().map(move |it| (service, it)))
        .filter(|(_, route)| route.secrets().any(|it| *it == file.spec.name))
}

/// Refuses content that a route cannot use, unless its service is among those that are `changing` next.
pub(in crate::api) fn check(
    state: &State,
    file: &File,
    content: &Content,
    changing: &[ServiceId],
) -> Result<(), Status> {
    if file.id.kind() == FileKind::Secret {
        check_setting(state.route_settings(), &file.spec.name, content).map_err(|why| {
            Status::invalid_argument(format!(
                "the route configuration cannot use the new content: {why}"
            ))
        })?;
    }
    let mut routes = users(state, file).filter(|(it, _)| !changing.contains(&it.id));
    routes.try_for_each(|(_, route)| {
        check_route(route, &file.spec.name, content).map_err(|why| {
            Status::invalid_argument(format!(
                "route {} cannot use the new content: {why}",
                route.url()
            ))
        })
    })
}

/// Checks the secrets that new settings name, and the present ones do not.
pub(super) fn check_settings(state: &State, new: &Settings) -> Result<(), String> {
    if new.secrets().eq(state.route_settings().secrets()) {
        return Ok(());
    }
    for name in new.secrets() {
        let (_, content) = state
            .secret_named(name)
            .ok_or_else(|| format!("the secret {name:?} does not exist"))?;
        check_setting(new, name, content).map_err(|why| format!("secret {name}: {why}"))?;
    }
    Ok(())
}

fn check_setting(settings: &Settings, name: &str, content: &Content) -> Result<(), String> {
    if settings.default_certificate() == Some(name) {
        pem::check(route::DEFAULT_CERTIFICATE, content.clone(), WallTime::now())?;
    }
    if settings
        .external_account()
        .is_some_and(|(_, secret)| secret == name)
    {
        pem::account_key(content.bytes())?;
    }
    Ok(())
}

fn check_route(route: &Route, name: &str, content: &Content) -> Result<(), String> {
    if route.auth.as_deref() == Some(name) {
        route::users(content.bytes())?;
    }
    match &route.tls {
        Some(Issuer::Secret(chain, None)) if chain == name => {
            pem::check(&route.host, content.clone(), WallTime::now())?;
        }
        // Two secrets are replaced one after the other, and do not fit each other in between.
        Some(Issuer::Secret(chain, _)) if chain == name => {
            pem::certificates(content.bytes())?;
        }
        Some(Issuer::Secret(_, Some(key))) if key == name => {
            pem::private_key(content.bytes())?;
        }
        _ => {}
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_content_must_suit_the_role_of_its_secret() {
        let signed = pem::sign(&pem::new_root().unwrap(), "a.test").unwrap();
        let (chain, key) = pem::split_root(&signed).unwrap();
        for (options, content, is_valid) in [
            ("cert=s", &*[chain, key].concat(), true),
            ("cert=s", chain, false),
            ("cert=s,key=k", chain, true),
            ("cert=s,key=k", key, false),
            ("cert=c,key=s", key, true),
            ("cert=c,key=s", chain, false),
            ("auth=s", "ann:plain", false),
        ] {
            let route = format!("https://a.test,port=1,{options}").parse().unwrap();
            let result = check_route(&route, "s", &Content::new(content.into()));
            assert_eq!(result.is_ok(), is_valid, "{options}: {result:?}");
        }
    }
}
