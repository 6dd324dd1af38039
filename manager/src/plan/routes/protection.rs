//! Compares the protection of routes, and finds the sites that have less of it over HTTP than over HTTPS. Pure.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::route::Route;

/// Names the kinds of restriction that `old` has and `new` lacks.
pub(super) fn dropped(old: &Route, new: &Route) -> Option<&'static str> {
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

/// Whether `new` has each restriction of `old` as it is.
pub(super) fn is_kept(old: &Route, new: &Route) -> bool {
    (old.allow.is_empty() || old.allow == new.allow)
        && (!old.has_users() || old.auth == new.auth && old.options.users == new.options.users)
        && (old.options.forward_auth.is_none()
            || old.options.forward_auth == new.options.forward_auth)
}

/// Returns the URLs of the `http://` routes that lack a restriction which their requests have over HTTPS.
pub(super) fn weaker_over_http<'a>(
    routes: impl Iterator<Item = &'a Route> + Clone,
) -> BTreeSet<String> {
    let mut secure: BTreeMap<&str, Vec<&Route>> = BTreeMap::new();
    for route in routes.clone().filter(|route| route.tls.is_some()) {
        secure.entry(&route.host).or_default().push(route);
    }

    let mut weaker = BTreeSet::new();
    for plain in routes.filter(|route| route.tls.is_none() && route.port != 0) {
        let of_host = |host: &str| {
            let covering = secure
                .get(host)?
                .iter()
                .filter(|route| route.matches(plain.prefix()));
            // Beside an exact path, the wider route has the rest of the requests.
            let covering = covering.filter(|route| plain.exact || !route.exact);
            covering.max_by_key(|route| route.prefix().len())
        };
        let of_wildcard = || of_host(&skep_proto::route::wildcard_of(&plain.host)?);
        let other = of_host(&plain.host).or_else(of_wildcard);
        if other.is_some_and(|other| !is_kept(other, plain)) {
            weaker.insert(plain.url());
        }
    }
    weaker
}
