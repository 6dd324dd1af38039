//! Answers a registry's challenge with a token from its token service.

use reqwest::header::AUTHORIZATION;

use super::auth::{Challenge, RegistryAuth, Token, TokenResponse, basic};
use super::error::RegistryError;
use super::request::{MAX_BODY, RegistryRequest, bounded, wrong};
use super::settings::{Endpoint, Trust};
use super::{Registries, redirect};

impl Registries {
    /// Returns the token that answers a challenge, or `None` if it cannot be answered.
    pub(super) async fn token(
        &self,
        endpoint: &Endpoint,
        ask: &RegistryRequest<'_>,
        auth: Option<&RegistryAuth>,
        challenge: Option<Challenge>,
        scope: &str,
    ) -> Result<Option<Token>, RegistryError> {
        match challenge {
            None => Ok(None),
            Some(Challenge::Basic) => Ok(auth.map(basic)),
            Some(challenge) => {
                let granted = self
                    .grant(endpoint, ask, auth, challenge, Some(scope))
                    .await?;
                let wrong = || RegistryError::Wrong {
                    registry: ask.image.registry.clone(),
                    what: "a token".to_owned(),
                    reason: "the token service returned none".to_owned(),
                };
                granted.token().map(Some).ok_or_else(wrong)
            }
        }
    }

    /// Requests a token for a scope or, at login, a refresh token to store instead of the password.
    pub(super) async fn grant(
        &self,
        endpoint: &Endpoint,
        req: &RegistryRequest<'_>,
        auth: Option<&RegistryAuth>,
        challenge: Challenge,
        scope: Option<&str>,
    ) -> Result<TokenResponse, RegistryError> {
        let Challenge::Bearer {
            realm,
            service,
            scope: wanted,
        } = challenge
        else {
            return Err(wrong(req, "its challenge is not a bearer challenge"));
        };
        let client = self.realm_client(endpoint, req, auth, &realm)?;
        // The scope in a challenge takes precedence, except at login: some registries send a placeholder there, and
        // deny it.
        let at_login = scope.is_none();
        let scope = scope.map_or("", |scope| wanted.as_deref().unwrap_or(scope));
        let mut fields: Vec<(&str, &str)> = Vec::new();
        fields.extend(service.as_deref().map(|service| ("service", service)));
        let identity = auth.map(|auth| auth.identity_token.as_str());
        let request = match identity.filter(|token| !token.is_empty()) {
            Some(token) => {
                fields.extend((!scope.is_empty()).then_some(("scope", scope)));
                fields.extend([
                    ("grant_type", "refresh_token"),
                    ("refresh_token", token),
                    ("client_id", "skep"),
                ]);
                let form = "application/x-www-form-urlencoded";
                let request = client.post(&realm).header("content-type", form);
                request.body(encoded(&fields))
            }
            None => {
                // A form has one list of scopes, a query one parameter for each.
                fields.extend(scope.split_whitespace().map(|scope| ("scope", scope)));
                let glue = if realm.contains('?') { '&' } else { '?' };
                if let Some(auth) = auth {
                    fields.push(("account", &auth.username));
                }
                if at_login {
                    fields.extend([("offline_token", "true"), ("client_id", "skep")]);
                }
                let request = client.get(format!("{realm}{glue}{}", encoded(&fields)));
                match auth {
                    Some(auth) => request.header(AUTHORIZATION, basic(auth).header),
                    None => request,
                }
            }
        };
        let sent = redirect::send(request).await;
        let response = sent.map_err(|error| self.unreachable(req, endpoint, error))?;
        let response = self.checked(req, auth, response).await?;
        let bytes = bounded(response, MAX_BODY).await;
        let bytes = bytes.map_err(|cut| cut.into_error(req, MAX_BODY))?;
        serde_json::from_slice(&bytes)
            .map_err(|error| wrong(req, &format!("invalid token response: {error}")))
    }

    fn realm_client(
        &self,
        endpoint: &Endpoint,
        ask: &RegistryRequest<'_>,
        auth: Option<&RegistryAuth>,
        realm: &str,
    ) -> Result<reqwest::Client, RegistryError> {
        let url = reqwest::Url::parse(realm).map_err(|error| {
            wrong(
                ask,
                &format!("invalid token service URL \"{realm}\": {error}"),
            )
        })?;
        if auth.is_some() && url.scheme() != "https" && endpoint.base.starts_with("https://") {
            return Err(wrong(
                ask,
                &format!("it requires sending the password to {realm} over plain http"),
            ));
        }
        let host = match (url.host_str(), url.port()) {
            (Some(host), Some(port)) => format!("{host}:{port}"),
            (Some(host), None) => host.to_owned(),
            (None, _) => return Err(wrong(ask, "its token service URL has no host")),
        };
        // An insecure registry's exemption from verification covers its token service only on the same host.
        let trust = if host == endpoint.host {
            endpoint.trust
        } else {
            Trust::Verified
        };
        let trust = match self
            .inner
            .settings
            .endpoints(&host)
            .iter()
            .any(|one| one.trust == Trust::Anything)
        {
            true => Trust::Anything,
            false => trust,
        };
        let (clients, directories) = (&self.inner.clients, &self.inner.settings.certificates);
        clients.of(&host, &endpoint.host, trust, directories)
    }
}

/// URL-encodes fields for a query or a form.
fn encoded(fields: &[(&str, &str)]) -> String {
    let mut url = reqwest::Url::parse("http://x/").ok();
    if let Some(url) = &mut url {
        url.query_pairs_mut().extend_pairs(fields);
    }
    url.and_then(|url| url.query().map(str::to_owned))
        .unwrap_or_default()
}
