//! Sends a registry request to each endpoint in turn, with a token if one is required.

use std::time::{Duration, SystemTime};

use bytes::BytesMut;
use reqwest::header::{ACCEPT, AUTHORIZATION, HeaderMap, HeaderValue, RETRY_AFTER};
use reqwest::{Method, Response, StatusCode};
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::super::retry::RetryBudget;
use super::auth::{Challenge, RegistryAuth, Token, TokenKey};
use super::client::chain;
use super::error::{RegistryError, UnreachableKind};
use super::failures::Failures;
use super::settings::Endpoint;
use super::{Registries, redirect};
use crate::reference::{DEFAULT_REGISTRY, Reference};

/// Maximum size of a response that is neither a manifest nor a blob.
pub(super) const MAX_BODY: usize = 1 << 20;
/// Maximum number of characters shown of a registry's error message.
const MAX_MESSAGE_CHARS: usize = 300;

/// A registry request.
pub(super) struct RegistryRequest<'a> {
    pub(super) method: Method,
    /// Path below `/v2/REPOSITORY/`.
    pub(super) path: String,
    /// Description for messages, such as `image reg:5000/app:1`.
    pub(super) what: String,
    pub(super) image: &'a Reference,
    pub(super) auth: Option<&'a RegistryAuth>,
    pub(super) headers: HeaderMap,
}

impl Registries {
    /// Reads a small response, retrying until it is complete or the retry budget is spent.
    pub(super) async fn read(
        &self,
        request: &RegistryRequest<'_>,
        max: usize,
        budget: &mut RetryBudget,
    ) -> Result<BytesMut, RegistryError> {
        loop {
            let failed = match self.read_once(request, max).await {
                Ok(bytes) => return Ok(bytes),
                Err(failed) => failed,
            };
            if !budget.wait_to_retry(failed.again()).await {
                return Err(failed);
            }
            tracing::debug!(error = %failed, what = request.what, "retrying a registry request");
        }
    }

    async fn read_once(
        &self,
        request: &RegistryRequest<'_>,
        max: usize,
    ) -> Result<BytesMut, RegistryError> {
        let (endpoint, response) = self.ask(request).await?;
        let read = bounded(response, max).await;
        if matches!(read, Err(BodyError::Broken(_))) {
            self.broke_off(&endpoint);
        }
        read.map_err(|cut| cut.into_error(request, max))
    }

    /// Tries each endpoint once, in order. Returns the response and the endpoint that sent it.
    pub(super) async fn ask(
        &self,
        request: &RegistryRequest<'_>,
    ) -> Result<(Endpoint, Response), RegistryError> {
        let mut failures = Failures::default();
        for endpoint in self.endpoints(&request.image.registry) {
            // Skip plain http if the registry has responded over https. After an https reset plain http is tried first
            // for a while, and its response is not final.
            if !endpoint.mirror && endpoint.is_plain() && failures.has_answer() {
                continue;
            }
            let answered = self.ask_one(&endpoint, request).await;
            let error = match answered {
                Ok(response) => return Ok((endpoint, response)),
                Err(error) => error,
            };
            if matches!(error, RegistryError::Unreachable { .. }) {
                self.shun(&endpoint);
            }
            tracing::debug!(endpoint = endpoint.base, %error, "registry endpoint failed");
            failures.add(&endpoint, error);
        }
        Err(failures.into_error(&request.image.registry))
    }

    async fn ask_one(
        &self,
        endpoint: &Endpoint,
        ask: &RegistryRequest<'_>,
    ) -> Result<Response, RegistryError> {
        let auth = ask.auth.filter(|_| !endpoint.mirror);
        match self.ask_with(endpoint, ask, auth).await {
            // A request without a repository tests a user's login.
            Err(error) if !endpoint.mirror && !ask.image.repository.is_empty() => {
                self.retry_as_node(endpoint, ask, error).await
            }
            result => result,
        }
    }

    /// Repeats a request with the node's own login, if it has one and that may help.
    async fn retry_as_node(
        &self,
        endpoint: &Endpoint,
        ask: &RegistryRequest<'_>,
        error: RegistryError,
    ) -> Result<Response, RegistryError> {
        // Registries give anonymous clients a smaller quota.
        let may_help =
            error.wants_login() || matches!(error, RegistryError::Busy { status: 429, .. });
        let Some(source) = self
            .inner
            .node_logins
            .of(&ask.image.registry)
            .filter(|_| may_help)
        else {
            return Err(error);
        };

        let fault = match source.login().await {
            Ok(own) => match self.ask_with(endpoint, ask, Some(&own)).await {
                Err(RegistryError::Refused { .. }) => {
                    format!(
                        "the login from {} lacks access or has expired",
                        source.program()
                    )
                }
                result => return result,
            },
            Err(failure) => failure.to_string(),
        };
        Err(error.with_advice(&format!("check this node's credential helper: {fault}")))
    }

    async fn ask_with(
        &self,
        endpoint: &Endpoint,
        ask: &RegistryRequest<'_>,
        auth: Option<&RegistryAuth>,
    ) -> Result<Response, RegistryError> {
        let key = TokenKey {
            base: endpoint.base.clone(),
            repository: ask.image.repository.clone(),
            auth: auth.cloned(),
        };
        let known = self.inner.tokens.get(&key);
        let response = self.send(endpoint, ask, known.as_ref()).await?;
        if response.status() != StatusCode::UNAUTHORIZED {
            return self.checked(ask, auth, response).await;
        }
        let scope = format!("repository:{}:pull", ask.image.repository);
        let challenge = Challenge::of(endpoint, &response);
        let Some(token) = self.token(endpoint, ask, auth, challenge, &scope).await? else {
            return self.checked(ask, auth, response).await;
        };
        let response = self.send(endpoint, ask, Some(&token)).await?;
        if response.status().is_success() {
            self.inner.tokens.put(key, token);
        }
        self.checked(ask, auth, response).await
    }

    pub(super) async fn send(
        &self,
        endpoint: &Endpoint,
        req: &RegistryRequest<'_>,
        token: Option<&Token>,
    ) -> Result<Response, RegistryError> {
        let client = self.client(endpoint)?;
        // A mirror of a registry other than Docker Hub needs the upstream registry in `ns`.
        let whose = match endpoint.mirror && req.image.registry != DEFAULT_REGISTRY {
            true if req.path.contains('?') => format!("&ns={}", req.image.registry),
            true => format!("?ns={}", req.image.registry),
            false => String::new(),
        };
        let repository = match req.image.repository.as_str() {
            "" => String::new(),
            path => format!("{path}/"),
        };
        let url = format!("{}/v2/{repository}{}{whose}", endpoint.base, req.path);
        let mut request = client
            .request(req.method.clone(), url)
            .headers(req.headers.clone());
        if let Some(token) = token {
            request = request.header(AUTHORIZATION, &token.header);
        }
        let sent = redirect::send(request).await;
        sent.map_err(|error| self.unreachable(req, endpoint, error))
    }

    pub(super) fn client(&self, endpoint: &Endpoint) -> Result<reqwest::Client, RegistryError> {
        let directories = &self.inner.settings.certificates;
        self.inner
            .clients
            .of(&endpoint.host, &endpoint.host, endpoint.trust, directories)
    }

    pub(super) fn unreachable(
        &self,
        ask: &RegistryRequest<'_>,
        endpoint: &Endpoint,
        error: reqwest::Error,
    ) -> RegistryError {
        // The message includes the URL, but the search for causes must not: an image may be named `certificates`.
        let reason = chain(&error);
        let proxy = error.url();
        let proxy = proxy.and_then(|to| self.inner.clients.proxy_error(to));
        let proxy = proxy.unwrap_or_default();
        let causes = chain(&error.without_url());
        let hint = match causes.contains("certificate") || causes.contains("UnknownIssuer") {
            true => format!(
                "; put it, or the CA certificate that signed it, into /etc/skep/certs.d/{}/ca.crt",
                endpoint.host
            ),
            false => String::new(),
        };
        RegistryError::Unreachable {
            registry: ask.image.registry.clone(),
            reason: format!("{reason}{hint}{proxy}"),
            silence: UnreachableKind::of(&causes),
        }
    }

    /// Returns a successful response, or converts its status to an error.
    pub(super) async fn checked(
        &self,
        ask: &RegistryRequest<'_>,
        auth: Option<&RegistryAuth>,
        response: Response,
    ) -> Result<Response, RegistryError> {
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        let registry = ask.image.registry.clone();
        let after = after(response.headers(), SystemTime::now());
        let later = after.map_or_else(String::new, |after| {
            format!(", retry after {} s", after.as_secs())
        });
        let address = response.url().origin().ascii_serialization();
        let bytes = bounded(response, MAX_BODY).await.unwrap_or_default();
        let message = error_suffix(&bytes);
        Err(match status {
            // Web servers answer plain http on a TLS port like this; a registry's own 400 has a JSON body.
            StatusCode::BAD_REQUEST
                if address.starts_with("http://")
                    && serde_json::from_slice::<IgnoredAny>(&bytes).is_err() =>
            {
                RegistryError::Unreachable {
                    registry,
                    reason: format!(
                        "{address} returned {status}, which suggests that it expects https"
                    ),
                    silence: UnreachableKind::Encrypted,
                }
            }
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => RegistryError::Refused {
                what: ask.what.clone(),
                said: message,
                way_out: login_hint(&registry, auth),
                registry,
            },
            StatusCode::NOT_FOUND => RegistryError::Absent {
                registry,
                what: ask.what.clone(),
                there_is: String::new(),
            },
            status if is_busy(status) => RegistryError::Busy {
                registry,
                status: status.as_u16(),
                said: format!("{message}{later}"),
                after,
            },
            status => RegistryError::Wrong {
                registry,
                what: ask.what.clone(),
                reason: format!("{status}{message}"),
            },
        })
    }
}

fn login_hint(registry: &str, auth: Option<&RegistryAuth>) -> String {
    match auth {
        None => format!(
            "log in with: skep login {registry}, then pass the credentials to the service with --with-registry-auth"
        ),
        Some(_) => format!(
            "the credentials lack access or have expired; log in again with: skep login {registry}, then skep \
             service update --with-registry-auth"
        ),
    }
}

pub(super) fn wrong(ask: &RegistryRequest<'_>, reason: &str) -> RegistryError {
    RegistryError::Wrong {
        registry: ask.image.registry.clone(),
        what: ask.what.clone(),
        reason: reason.to_owned(),
    }
}

fn is_busy(status: StatusCode) -> bool {
    let for_now = [StatusCode::TOO_MANY_REQUESTS, StatusCode::REQUEST_TIMEOUT];
    status.is_server_error() || for_now.contains(&status)
}

/// Parses `Retry-After`, which is either seconds or a date.
fn after(headers: &HeaderMap, now: SystemTime) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    if let Ok(seconds) = text.parse() {
        return Some(Duration::from_secs(seconds));
    }
    let until = httpdate::parse_http_date(text).ok()?;
    Some(until.duration_since(now).unwrap_or_default())
}

/// Formats a registry's error messages as a suffix in parentheses.
fn error_suffix(bytes: &[u8]) -> String {
    #[derive(Deserialize)]
    struct Errors {
        errors: Vec<ErrorEntry>,
    }
    #[derive(Deserialize)]
    struct ErrorEntry {
        #[serde(default)]
        code: String,
        #[serde(default)]
        message: String,
    }
    let Ok(errors) = serde_json::from_slice::<Errors>(bytes) else {
        return String::new();
    };
    let words = errors
        .errors
        .into_iter()
        .map(|one| match one.message.is_empty() {
            true => one.code,
            false => one.message,
        });
    let words: Vec<String> = words.filter(|text| !text.is_empty()).collect();
    if words.is_empty() {
        return String::new();
    }
    let printable = |it: &char| !it.is_control();
    let text: String = words
        .join("; ")
        .chars()
        .filter(printable)
        .take(MAX_MESSAGE_CHARS)
        .collect();
    format!(" ({text})")
}

/// Why a small response could not be read.
pub(super) enum BodyError {
    /// It exceeds the size limit.
    Long,
    /// The connection broke; a retry may help.
    Broken(String),
}

impl BodyError {
    pub(super) fn into_error(self, ask: &RegistryRequest<'_>, max: usize) -> RegistryError {
        match self {
            Self::Long => wrong(ask, &format!("it is larger than {max} bytes")),
            Self::Broken(reason) => RegistryError::Unreachable {
                registry: ask.image.registry.clone(),
                reason,
                silence: UnreachableKind::Passing,
            },
        }
    }
}

/// Reads a whole response body of at most `max` bytes.
pub(super) async fn bounded(mut response: Response, max: usize) -> Result<BytesMut, BodyError> {
    let mut bytes = BytesMut::new();
    let broken = |error: reqwest::Error| BodyError::Broken(chain(&error));
    while let Some(chunk) = response.chunk().await.map_err(broken)? {
        if bytes.len().saturating_add(chunk.len()) > max {
            return Err(BodyError::Long);
        }
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes)
}

/// A header that accepts these media types.
pub(super) fn accept(types: &str) -> HeaderMap {
    let mut headers = HeaderMap::new();
    if let Ok(value) = HeaderValue::from_str(types) {
        headers.insert(ACCEPT, value);
    }
    headers
}
