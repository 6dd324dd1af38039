//! Follows redirects without sending credentials to another origin.
//!
//! The HTTP client compares a redirect only with the previous hop, so it would send the `Authorization` header again on a
//! second redirect inside a CDN. It therefore follows only redirects within one origin, and [`send`] the others.

use reqwest::header::{AUTHORIZATION, LOCATION};
use reqwest::redirect::Policy;
use reqwest::{Method, RequestBuilder, Response, StatusCode, Url};

/// Maximum number of redirects within one origin, and of changes of origin.
pub(super) const MAX_REDIRECTS: usize = 5;

/// Returns the client's policy: it stops where the origin changes, and refuses a change from https to plain http.
pub(super) fn policy() -> Policy {
    Policy::custom(|attempt| {
        let (from, to) = (attempt.previous().last(), attempt.url());
        if attempt.previous().len() > MAX_REDIRECTS {
            attempt.error("too many redirects")
        } else if from.is_some_and(|from| from.scheme() == "https") && to.scheme() != "https" {
            attempt.error("it redirects from https to plain http")
        } else if from.is_some_and(|from| from.origin() == to.origin()) {
            attempt.follow()
        } else {
            attempt.stop()
        }
    })
}

/// Returns where a response asks for its request to be repeated, with the same method and body.
pub(super) fn repeat_at(response: &Response) -> Option<Url> {
    let repeats = [
        StatusCode::TEMPORARY_REDIRECT,
        StatusCode::PERMANENT_REDIRECT,
    ];
    let location = response.headers().get(LOCATION)?.to_str().ok()?;
    let url = response.url().join(location).ok();
    url.filter(|_| repeats.contains(&response.status()))
}

/// Sends a request and follows its redirects. A redirect that is not followed is returned as the response.
pub(super) async fn send(request: RequestBuilder) -> reqwest::Result<Response> {
    let (client, request) = request.build_split();
    let mut request = request?;
    let origin = request.url().origin();
    let authorization = request.headers_mut().remove(AUTHORIZATION);
    let mut hops = 0;
    loop {
        // The body of any other request is a refresh token.
        let is_read = [Method::GET, Method::HEAD].contains(request.method());
        let next = request.try_clone().filter(|_| is_read);
        if let Some(value) = &authorization
            && request.url().origin() == origin
        {
            request.headers_mut().insert(AUTHORIZATION, value.clone());
        }
        let response = client.execute(request).await?;
        let location = response.headers().get(LOCATION);
        let location = location
            .filter(|_| response.status().is_redirection() && hops < MAX_REDIRECTS)
            .and_then(|location| response.url().join(location.to_str().ok()?).ok());
        let (Some(mut next), Some(location)) = (next, location) else {
            return Ok(response);
        };
        *next.url_mut() = location;
        (request, hops) = (next, hops + 1);
    }
}
