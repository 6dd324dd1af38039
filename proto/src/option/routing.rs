//! The options of a service with HTTP routes. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Group, ServiceOption};
use crate::route::{self, Route};
use crate::unit;

/// The label in which a manager notes the port of the image, for the routes that name none.
pub const IMAGE_PORT_LABEL: &str = "skep.image-port";

/// The option whose value is a list of [`Route`].
pub const ROUTE: ServiceOption = ServiceOption {
    label: "skep.route",
    flag: "route",
    key: "routes",
    value_name: "URL[,port=PORT]",
    values: &[],
    validate: check_routes,
    is_list: true,
    group: Group::Routing,
    heading: "Networking",
    help: "Serve the service at a URL, such as https://shop.example.com,port=8000. The port defaults to the only one that the \
           image exposes. Further options: strip, auth=SECRET, \
           allow=RANGE, tls=acme|internal, cert=SECRET, key=SECRET, protocol=h2c, wait=DURATION, compress, hsts, \
           redirect=URL, request-header=HEADER, response-header=HEADER, forward-auth=URL, rate-limit=RATE, \
           cors-origin=ORIGIN, exact, sticky. For more, see: skep route --help",
};

pub(super) const DRAIN: ServiceOption = ServiceOption {
    label: "skep.route-drain",
    flag: "route-drain",
    key: "route_drain",
    value_name: "DURATION",
    validate: |it| route::duration(it).map(drop),
    is_list: false,
    help: "Time for the requests of a task to end before it gets its stop signal [default: 30s]",
    ..ROUTE
};

pub(crate) const MAX_ERROR_RATE: ServiceOption = ServiceOption {
    label: "skep.update-max-error-rate",
    flag: "update-max-error-rate",
    key: "update_max_error_rate",
    value_name: "RATIO",
    validate: |it| unit::share(it).map(drop),
    heading: "Updates and rollbacks",
    help: "Fail an update whose new tasks fail more than this share of routed requests, such as 0.05",
    ..DRAIN
};

pub(crate) const MIN_REQUESTS: ServiceOption = ServiceOption {
    label: "skep.update-min-requests",
    flag: "update-min-requests",
    key: "update_min_requests",
    value_name: "NUMBER",
    validate: |it| count(it).map(drop),
    help: "Requests that the new tasks must have had before their error rate counts [default: 20]",
    ..MAX_ERROR_RATE
};

fn check_routes(text: &str) -> Result<(), String> {
    let routes = Route::list(text)?;
    let mut addresses = routes
        .iter()
        .filter_map(|route| route.options.forward_auth.as_ref());
    if let Some(address) = addresses.find(|address| address.is_site) {
        return Err(format!(
            "forward-auth: expected http://SERVICE:PORT/PATH with a service of this cluster, not https://{}",
            address.service
        ));
    }
    match routes.iter().find(|route| !route.options.users.is_empty()) {
        Some(route) => Err(format!(
            "{}: labels are public, so put the users into a secret and name it with auth=SECRET",
            route.url()
        )),
        None => Ok(()),
    }
}

fn count(text: &str) -> Result<u64, String> {
    let number = text.parse().ok().filter(|it| *it > 0);
    number.ok_or_else(|| format!("expected a number above 0, not {text:?}"))
}

/// The routes of a service, and how the tasks behind them are replaced.
#[derive(Clone, Debug)]
pub struct RoutingOptions {
    /// Those in its own label, without those in Traefik's labels.
    pub routes: Vec<Route>,
    /// One of them names no port, and has that in [`IMAGE_PORT_LABEL`].
    pub needs_image_port: bool,
    /// It has its own label, even an invalid one. Traefik's labels then do not count.
    pub has_label: bool,
    /// How long a stop waits for requests.
    pub drain: Duration,
    /// The share of failed requests above which an update fails, in millionths.
    pub max_error_rate: Option<u32>,
    /// With fewer requests, the error rate is ignored.
    pub min_requests: u64,
}

impl RoutingOptions {
    pub(super) fn parse(labels: &BTreeMap<String, String>) -> Self {
        let label = ROUTE.value(labels);
        let mut routes = label
            .and_then(|text| Route::list(text).ok())
            .unwrap_or_default();
        let needs_image_port = routes.iter().any(Route::lacks_port);
        let image_port = labels
            .get(IMAGE_PORT_LABEL)
            .and_then(|port| port.parse().ok());
        for route in routes.iter_mut().filter(|route| route.lacks_port()) {
            route.port = image_port.unwrap_or(0);
        }

        let drain = DRAIN.value(labels).and_then(|it| route::duration(it).ok());
        Self {
            routes,
            needs_image_port,
            has_label: label.is_some(),
            drain: drain.unwrap_or(Duration::from_secs(30)),
            max_error_rate: MAX_ERROR_RATE
                .value(labels)
                .and_then(|it| unit::share(it).ok()),
            min_requests: MIN_REQUESTS
                .value(labels)
                .and_then(|it| count(it).ok())
                .unwrap_or(20),
        }
    }
}
