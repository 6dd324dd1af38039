//! Finds the requests that the routers of a blocked service would stop in Traefik. No other router may get them. Pure.

use skep_proto::route::Route;

use super::{
    FirstVersion, Labels, Options, ROUTERS, Ranked, Reader, Reading, below, objects, rule,
};

/// Whether a route keeps some requests from its tasks.
fn stops_requests(route: &Route) -> bool {
    route.is_restricted()
        || !route.options.redirects.is_empty()
        || route.options.rate_limit().is_some()
}

fn may_stop_requests(router: &Options<'_>) -> bool {
    let has_middlewares = router
        .get("middlewares")
        .is_some_and(|names| !names.is_empty());
    has_middlewares || router.get("service") == Some(&"noop@internal")
}

/// The hosts and paths of a router, as routes without tasks.
fn paths(router: &Options<'_>, scheme: &str) -> Vec<Route> {
    let urls = router.get("rule").and_then(|text| rule::urls(text));
    urls.into_iter()
        .flatten()
        .filter_map(|url| format!("{scheme}://{url},port=1").parse().ok())
        .collect()
}

/// The hosts and paths of a service's routers that may stop requests, as routes for plain HTTP.
pub(in super::super) fn guarded_paths(labels: &Labels) -> Vec<Route> {
    let routers = objects(labels, ROUTERS).into_values();
    routers
        .filter(may_stop_requests)
        .flat_map(|router| paths(&router, "http"))
        .collect()
}

impl Reader<'_> {
    /// Reads each router alone. One that cannot be read counts if it has any middleware.
    pub(super) fn guards(&self, labels: &Labels) -> Vec<Ranked> {
        if self.selects_another_instance(labels) {
            return Vec::new();
        }

        let mut guards = Vec::new();
        let is_guarded = |router: &Options<'_>| {
            let entrance = self.entrance(router);
            may_stop_requests(router)
                || !entrance.is_ok_and(|entrance| entrance.middlewares.is_empty())
        };
        for router in objects(labels, ROUTERS).into_values().filter(is_guarded) {
            let schemes = self.schemes(&router).unwrap_or([true, true]);
            let mut alone = Reading::default();
            if self
                .add_router(labels, &router, schemes, &mut alone)
                .is_ok()
            {
                guards.extend(
                    alone
                        .routes
                        .into_iter()
                        .filter(|ranked| stops_requests(&ranked.route)),
                );
                guards.extend(alone.redirects);
                continue;
            }

            for (scheme, is_listed) in ["http", "https"].into_iter().zip(schemes) {
                if is_listed {
                    guards.extend(
                        paths(&router, scheme)
                            .into_iter()
                            .map(|route| Ranked::of(&router, route)),
                    );
                }
            }
        }
        guards
    }

    fn selects_another_instance(&self, labels: &Labels) -> bool {
        labels.iter().any(|(label, value)| {
            below(label, "traefik.").is_some_and(|name| {
                let is_setting = ["http.", "tcp.", "udp.", "tls."]
                    .iter()
                    .any(|section| below(name, section).is_some());
                !is_setting
                    && FirstVersion::of(name).is_none()
                    && self.check_label(name, value).is_err()
            })
        })
    }
}
