//! Registry login: verifies a username and password.

use reqwest::{Method, StatusCode};

use super::super::retry::RetryBudget;
use super::Registries;
use super::auth::{Challenge, RegistryAuth, basic};
use super::error::RegistryError;
use super::failures::Failures;
use super::request::{RegistryRequest, accept};
use super::settings::Endpoint;
use crate::reference::{Reference, normal};

/// The result of a registry login.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LoggedIn {
    /// The token to store instead of the password, if the registry issues one.
    pub identity_token: Option<String>,
}

impl Registries {
    /// Authenticates with a registry.
    ///
    /// # Errors
    /// Fails if the registry rejects the credentials or is unreachable.
    pub async fn login(
        &self,
        registry: &str,
        auth: &RegistryAuth,
    ) -> Result<LoggedIn, RegistryError> {
        let image = Reference {
            registry: normal(registry).to_owned(),
            repository: String::new(),
            tag: String::new(),
            digest: None,
        };
        let request = RegistryRequest {
            method: Method::GET,
            path: String::new(),
            what: "the login".to_owned(),
            image: &image,
            auth: Some(auth),
            headers: accept("*/*"),
        };
        let mut budget = RetryBudget::new();
        loop {
            match self.login_once(&request, auth).await {
                Err(error) if budget.wait_to_retry(error.again()).await => {}
                other => return other,
            }
        }
    }

    async fn login_once(
        &self,
        request: &RegistryRequest<'_>,
        auth: &RegistryAuth,
    ) -> Result<LoggedIn, RegistryError> {
        let mut failures = Failures::default();
        let endpoints = self.endpoints(&request.image.registry);
        for endpoint in endpoints.into_iter().filter(|one| !one.mirror) {
            match self.login_at(&endpoint, request, auth).await {
                Err(error @ RegistryError::Unreachable { .. }) => failures.add(&endpoint, error),
                other => return other,
            }
        }
        Err(failures.into_error(&request.image.registry))
    }

    async fn login_at(
        &self,
        endpoint: &Endpoint,
        request: &RegistryRequest<'_>,
        auth: &RegistryAuth,
    ) -> Result<LoggedIn, RegistryError> {
        let response = self.send(endpoint, request, None).await?;
        if response.status() != StatusCode::UNAUTHORIZED {
            // The registry requires no authentication.
            self.checked(request, Some(auth), response).await?;
            return Ok(LoggedIn {
                identity_token: None,
            });
        }
        match Challenge::of(endpoint, &response) {
            Some(challenge @ Challenge::Bearer { .. }) => {
                let granted = self
                    .grant(endpoint, request, Some(auth), challenge, None)
                    .await;
                let granted = granted.map_err(login_error)?;
                Ok(LoggedIn {
                    identity_token: granted.refresh_token.filter(|token| !token.is_empty()),
                })
            }
            Some(Challenge::Basic) => {
                let response = self.send(endpoint, request, Some(&basic(auth))).await?;
                self.checked(request, Some(auth), response)
                    .await
                    .map_err(login_error)?;
                Ok(LoggedIn {
                    identity_token: None,
                })
            }
            None => {
                self.checked(request, Some(auth), response).await?;
                Ok(LoggedIn {
                    identity_token: None,
                })
            }
        }
    }
}

/// Replaces the advice to log in, which makes no sense during a login.
fn login_error(error: RegistryError) -> RegistryError {
    match error {
        RegistryError::Refused {
            registry,
            what,
            said,
            ..
        } => RegistryError::Refused {
            registry,
            what,
            said,
            way_out: "the username or password is wrong".to_owned(),
        },
        other => other,
    }
}
