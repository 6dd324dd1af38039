//! Applies the options of a route for redirects and headers. Pure.

use http::header::{
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_REQUEST_METHOD, LOCATION, ORIGIN,
    STRICT_TRANSPORT_SECURITY,
};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use hyper::body::{Body, Incoming};
use regex::Regex;
use skep_proto::route::{Header, Redirect, Route};

use crate::body::{ResponseBody, respond};
use crate::compress::{self, Encoder, Encoding};

/// What is worked out once for a route.
#[derive(Default)]
pub(crate) struct Prepared {
    /// One for each redirect.
    patterns: Vec<Option<Regex>>,
    hsts: Option<HeaderValue>,
    cors_origins: Vec<Regex>,
}

/// What the options need to know of a request when its response comes.
pub(crate) struct Asked {
    is_secure: bool,
    encoding: Option<Encoding>,
    /// The value of `Access-Control-Allow-Origin`.
    allowed_origin: Option<HeaderValue>,
}

impl Asked {
    pub fn of(
        route: &Route,
        prepared: &Prepared,
        request: &Request<Incoming>,
        is_secure: bool,
    ) -> Self {
        let (options, headers) = (&route.options, request.headers());
        let compresses = options.compress && request.method() != Method::HEAD;
        let allowed_origin = options.cors_origins.iter().find_map(|allowed| {
            if allowed == "*" {
                return Some(HeaderValue::from_static("*"));
            }
            headers
                .get(ORIGIN)
                .filter(|origin| *origin == allowed.as_str())
                .cloned()
        });
        let allowed_origin = allowed_origin.or_else(|| {
            prepared.cors_origins.iter().find_map(|pattern| {
                let origin = headers.get(ORIGIN)?;
                pattern
                    .is_match(origin.to_str().ok()?)
                    .then(|| origin.clone())
            })
        });
        Self {
            is_secure,
            encoding: compresses.then(|| Encoding::accepted(headers)).flatten(),
            allowed_origin,
        }
    }
}

impl Prepared {
    pub fn new(route: &Route) -> Option<Self> {
        let patterns = route.options.redirects.iter().map(Redirect::regex);
        Some(Self {
            patterns: patterns.collect::<Result<_, _>>().ok()?,
            cors_origins: route.options.cors_origin_regexes().ok()?,
            hsts: route.options.hsts().and_then(|text| text.try_into().ok()),
        })
    }

    /// The response of the first redirect that changes the URL. `site` is its scheme and authority.
    pub fn redirect(
        &self,
        route: &Route,
        site: &str,
        request: &Request<Incoming>,
    ) -> Option<Response<ResponseBody>> {
        let target = request.uri().path_and_query()?.as_str();
        let url = format!("{site}{target}");
        let mut redirects = route.options.redirects.iter().zip(&self.patterns);
        let (redirect, location) = redirects.find_map(|(redirect, pattern)| {
            let location = match pattern {
                Some(pattern) => pattern
                    .replace_all(&url, redirect.target.as_str())
                    .into_owned(),
                None => joined(&redirect.target, target.strip_prefix(route.prefix())?),
            };
            (location != url && location != target).then_some((redirect, location))
        })?;

        // A browser reads `//host` and `/\host` as another site, which the client's path must not choose.
        let location = match location.strip_prefix('/') {
            Some(path) => format!("/{}", path.trim_start_matches(['/', '\\'])),
            None => location,
        };
        // After 301 and 302, a client may repeat a POST as a GET.
        let is_get = request.method() == Method::GET;
        let status = match (redirect.permanent, is_get) {
            (true, true) => StatusCode::MOVED_PERMANENTLY,
            (true, false) => StatusCode::PERMANENT_REDIRECT,
            (false, true) => StatusCode::FOUND,
            (false, false) => StatusCode::TEMPORARY_REDIRECT,
        };
        let Ok(location) = HeaderValue::try_from(location) else {
            return Some(respond(StatusCode::BAD_REQUEST, "the URL is invalid\n"));
        };
        let mut response = respond(status, "redirected by the route\n");
        response.headers_mut().insert(LOCATION, location);
        Some(response)
    }

    /// Changes the headers of a response, and returns the encoder for its body.
    pub fn finish(
        &self,
        route: &Route,
        asked: Asked,
        response: &mut Response<ResponseBody>,
    ) -> Option<Box<Encoder>> {
        let (options, status) = (&route.options, response.status());
        let length = response.body().size_hint().exact();
        let headers = response.headers_mut();
        if let Some(hsts) = self.hsts.as_ref().filter(|_| asked.is_secure) {
            headers.insert(STRICT_TRANSPORT_SECURITY, hsts.clone());
        }
        if let Some(origin) = asked.allowed_origin {
            headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        }
        edit(headers, &options.response_headers);
        if options.has_cors() {
            compress::vary(headers, "Origin");
        }

        if !options.compress || !compress::suits(status, headers, length, &options.compress_except)
        {
            return None;
        }
        compress::vary(headers, "Accept-Encoding");
        Encoder::start(asked.encoding?, headers).map(Box::new)
    }
}

/// Appends the rest of a request's path, and its query, to the target of a redirect.
fn joined(target: &str, rest: &str) -> String {
    let (base, own_query) = target.split_once('?').unwrap_or((target, ""));
    let (path, query) = rest.split_once('?').unwrap_or((rest, ""));
    // The slash keeps the path from becoming a part of the host.
    let mut location = match path {
        "" => base.to_owned(),
        path => format!("{}/{}", base.trim_end_matches('/'), path.trim_prefix('/')),
    };
    let queries = [own_query, query]
        .into_iter()
        .filter(|query| !query.is_empty());
    for (separator, query) in ['?', '&'].into_iter().zip(queries) {
        location.push(separator);
        location.push_str(query);
    }
    location
}

/// The response to a CORS preflight request, which carries no credentials and so cannot pass authentication.
pub(crate) fn preflight(
    route: &Route,
    request: &Request<Incoming>,
) -> Option<Response<ResponseBody>> {
    let headers = request.headers();
    let is_preflight = route.options.has_cors()
        && request.method() == Method::OPTIONS
        && headers.contains_key(ORIGIN)
        && headers.contains_key(ACCESS_CONTROL_REQUEST_METHOD);
    is_preflight.then(|| {
        let mut response = Response::new(ResponseBody::Own(None));
        edit(response.headers_mut(), &route.options.preflight_headers);
        response
    })
}

pub(crate) fn edit(headers: &mut HeaderMap, changes: &[Header]) {
    for Header { name, value, .. } in changes {
        crate::headers::remove_spellings(headers, name.as_str());
        if !value.is_empty() {
            headers.insert(name, value.clone());
        }
    }
}
