//! Turns the middleware `errors` into the options of a route. Pure.

use skep_proto::route::{Route, field};

use super::Definitions;
use crate::plan::routes::traefik::{Options, items};

/// Why a page cannot be served.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unsupported {
    #[error("a second error page on one router is not supported")]
    Second,
    #[error("the option {0:?} is not supported")]
    Option(String),
    #[error(
        "the labels of exactly one service must define its service {0:?}, with a loadbalancer.server.port for HTTP"
    )]
    Service(String),
    #[error("{0}")]
    Invalid(String),
}

pub(super) struct Page {
    pub fields: Vec<String>,
    /// The service that has it.
    pub service: String,
}

/// Whether a middleware replaces the response that asks for a login.
pub(super) fn is_sign_in(options: &Options<'_>) -> bool {
    items(options.get("status").copied().unwrap_or_default()).any(|range| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        first.parse().is_ok_and(|code: u16| code <= 401)
            && last.parse().is_ok_and(|code: u16| code >= 401)
    })
}

pub(super) fn read(
    options: &Options<'_>,
    definitions: &Definitions<'_>,
) -> Result<Page, Unsupported> {
    let text = |option: &str| options.get(option).copied().unwrap_or_default();
    let found = definitions.find_service(text("service"));
    let (service, port) = found.ok_or_else(|| Unsupported::Service(text("service").to_owned()))?;

    let url = format!(
        "http://{service}:{port}/{}",
        text("query").trim_start_matches('/')
    );
    let mut fields = vec![field("error-page", &url)];
    for (option, value) in options {
        match (option.as_str(), option.strip_prefix("statusrewrites.")) {
            ("service" | "query", _) => {}
            ("status", _) => fields.extend(items(value).map(|range| field("error-status", range))),
            (_, Some(range)) => fields.push(field("error-rewrite", &format!("{range}:{value}"))),
            _ => return Err(Unsupported::Option(option.clone())),
        }
    }

    // A page that may be skipped must not make the whole route invalid.
    format!("http://page,port=1,{}", fields.join(","))
        .parse::<Route>()
        .map_err(Unsupported::Invalid)?;
    Ok(Page {
        fields,
        service: service.to_owned(),
    })
}
