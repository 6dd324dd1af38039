//! The requests of one push: its endpoint, its tokens and its retries. Mirrors take no part.

use std::time::Instant;

use futures_util::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use reqwest::header::{AUTHORIZATION, HeaderMap};
use reqwest::{Client, Method, RequestBuilder, Response, StatusCode, Url};

use super::super::retry::RetryBudget;
use super::auth::{Challenge, RegistryAuth, Token, TokenKey};
use super::error::RegistryError;
use super::failures::Failures;
use super::request::{RegistryRequest, wrong};
use super::settings::Endpoint;
use super::{Registries, redirect};
use crate::reference::Reference;

pub(super) type Attempt<'a, T> = BoxFuture<'a, Result<T, RegistryError>>;

/// Write access to one repository.
pub(super) struct Session<'a> {
    registries: &'a Registries,
    endpoint: Endpoint,
    pub(super) client: Client,
    /// For requests whose body may take any time to send.
    pub(super) uploader: Client,
    /// The image and the login, and their description for errors.
    pub(super) context: RegistryRequest<'a>,
    /// The last one. With it a token is requested before a body is sent, not afterwards.
    challenge: Mutex<Option<Challenge>>,
}

/// Repeats an operation while it fails with a transient error. Its own duration does not count against the budget.
pub(super) async fn with_retries<'a, T>(
    attempt: impl Fn() -> Attempt<'a, T>,
) -> Result<T, RegistryError> {
    let mut budget = RetryBudget::new();
    loop {
        let started = Instant::now();
        let error = match attempt().await {
            Ok(done) => return Ok(done),
            Err(error) => error,
        };
        budget.extend(started.elapsed());
        if !budget.wait_to_retry(error.again()).await {
            return Err(error);
        }
        tracing::debug!(%error, "retrying a step of a push");
    }
}

impl<'a> Session<'a> {
    /// Finds the endpoint at which the image's registry responds.
    pub(super) async fn open(
        registries: &'a Registries,
        image: &'a Reference,
        auth: Option<&'a RegistryAuth>,
    ) -> Result<Self, RegistryError> {
        let context = RegistryRequest {
            method: Method::GET,
            path: String::new(),
            what: format!("the push of {}:{}", image.repository, image.tag),
            image,
            auth,
            headers: HeaderMap::new(),
        };
        let mut failures = Failures::default();
        for endpoint in registries.endpoints(&image.registry) {
            if endpoint.mirror || endpoint.is_plain() && failures.has_answer() {
                continue;
            }
            let challenge = match ping(registries, &endpoint, &context).await {
                Ok(challenge) => Mutex::new(challenge),
                Err(error) => {
                    if matches!(error, RegistryError::Unreachable { .. }) {
                        registries.shun(&endpoint);
                    }
                    failures.add(&endpoint, error);
                    continue;
                }
            };
            let (clients, settings) = (&registries.inner.clients, &registries.inner.settings);
            let session = Self {
                registries,
                client: registries.client(&endpoint)?,
                uploader: clients.for_uploads(
                    &endpoint.host,
                    endpoint.trust,
                    &settings.certificates,
                )?,
                endpoint,
                context,
                challenge,
            };
            session.check_login().await?;
            return Ok(session);
        }
        Err(failures.into_error(&image.registry))
    }

    /// Tries the login once, or a wrong password would be sent for every layer and could lock the account.
    async fn check_login(&self) -> Result<(), RegistryError> {
        let challenge = self.challenge().clone();
        if challenge == Some(Challenge::Basic) && self.context.auth.is_some() {
            let url = format!("{}/v2/", self.endpoint.base);
            return self.send(None, &|| self.client.get(&url)).await.map(drop);
        }
        self.new_token(&self.scope(None), None).await.map(drop)
    }

    fn scope(&self, source: Option<&str>) -> String {
        let own = format!("repository:{}:pull,push", self.context.image.repository);
        match source {
            Some(source) => format!("{own} repository:{source}:pull"),
            None => own,
        }
    }

    /// Returns the URL of a path below the repository.
    pub(super) fn url(&self, path: &str) -> String {
        let repository = &self.context.image.repository;
        format!("{}/v2/{repository}/{path}", self.endpoint.base)
    }

    pub(super) fn wrong(&self, reason: &str) -> RegistryError {
        wrong(&self.context, reason)
    }

    /// Sends the request that `build` returns, again if a new token is needed. `source` is a repository that the request
    /// also reads. Returns only successful responses.
    pub(super) async fn send(
        &self,
        source: Option<&str>,
        build: &(dyn Fn() -> RequestBuilder + Sync),
    ) -> Result<Response, RegistryError> {
        let scope = self.scope(source);
        let token = match self.registries.inner.tokens.get(&self.key(&scope)) {
            Some(token) => Some(token),
            None => self.new_token(&scope, None).await?,
        };
        let sent = token.as_ref().map(|it| it.header.clone());
        let mut response = self.send_following(build, token).await?;
        if response.status() == StatusCode::UNAUTHORIZED
            && let Some(challenge) = Challenge::of(&self.endpoint, &response)
        {
            let demanded = match &challenge {
                Challenge::Bearer { scope, .. } => scope.clone(),
                Challenge::Basic => None,
            };
            *self.challenge() = Some(challenge);
            if let Some(token) = self.new_token(&scope, demanded).await?
                && Some(&token.header) != sent.as_ref()
            {
                response = self.send_following(build, Some(token)).await?;
            }
        }
        let context = &self.context;
        self.registries
            .checked(context, context.auth, response)
            .await
    }

    fn challenge(&self) -> MutexGuard<'_, Option<Challenge>> {
        self.challenge.lock()
    }

    /// A scope is no valid repository name, so these tokens never mix with those of pulls.
    fn key(&self, scope: &str) -> TokenKey {
        TokenKey {
            base: self.endpoint.base.clone(),
            repository: scope.to_owned(),
            auth: self.context.auth.cloned(),
        }
    }

    /// Requests a token for `scope`, and for what the registry has `demanded` besides.
    async fn new_token(
        &self,
        scope: &str,
        demanded: Option<String>,
    ) -> Result<Option<Token>, RegistryError> {
        let mut challenge = self.challenge().clone();
        if let Some(Challenge::Bearer { scope: all, .. }) = &mut challenge {
            let more = demanded.iter().flat_map(|it| it.split_whitespace());
            let more = more.filter(|it| !scope.split(' ').any(|own| own == *it));
            *all = Some(more.fold(scope.to_owned(), |all, it| format!("{all} {it}")));
        }
        let (registries, context) = (self.registries, &self.context);
        let token = registries.token(&self.endpoint, context, context.auth, challenge, scope);
        let token = token.await?;
        if let Some(token) = &token {
            registries.inner.tokens.put(self.key(scope), token.clone());
        }
        Ok(token)
    }

    /// Also follows the redirects that the HTTP client leaves: it cannot send a streamed body again, and sends no body to
    /// another origin.
    async fn send_following(
        &self,
        build: &(dyn Fn() -> RequestBuilder + Sync),
        token: Option<Token>,
    ) -> Result<Response, RegistryError> {
        let mut target = None;
        for _ in 0..=redirect::MAX_REDIRECTS {
            let response = self.send_once(build(), target, token.clone()).await?;
            let Some(next) = redirect::repeat_at(&response) else {
                return Ok(response);
            };
            if response.url().scheme() == "https" && next.scheme() != "https" {
                return Err(self.wrong("it redirects from https to plain http"));
            }
            target = Some(next);
        }
        Err(self.wrong("too many redirects"))
    }

    /// `target` replaces the URL of the request.
    async fn send_once(
        &self,
        request: RequestBuilder,
        target: Option<Url>,
        token: Option<Token>,
    ) -> Result<Response, RegistryError> {
        // The query of an upload URL may hold its signature.
        let failed = |mut error: reqwest::Error| {
            if let Some(url) = error.url_mut() {
                url.set_query(None);
            }
            self.registries
                .unreachable(&self.context, &self.endpoint, error)
        };
        let (client, request) = request.build_split();
        let mut request = request.map_err(failed)?;
        if let Some(target) = target {
            *request.url_mut() = target;
        }
        // A registry may direct an upload to another server, which gets no credentials.
        let own = Url::parse(&self.endpoint.base);
        let is_own = own.is_ok_and(|own| own.origin() == request.url().origin());
        let mut request = RequestBuilder::from_parts(client, request);
        if let Some(token) = token.filter(|_| is_own) {
            request = request.header(AUTHORIZATION, token.header);
        }
        redirect::send(request).await.map_err(failed)
    }
}

/// Checks that an endpoint serves the registry API. Returns its challenge if it wants a login.
async fn ping(
    registries: &Registries,
    endpoint: &Endpoint,
    context: &RegistryRequest<'_>,
) -> Result<Option<Challenge>, RegistryError> {
    let request = registries
        .client(endpoint)?
        .get(format!("{}/v2/", endpoint.base));
    let sent = redirect::send(request).await;
    let response = sent.map_err(|error| registries.unreachable(context, endpoint, error))?;
    if response.status() == StatusCode::UNAUTHORIZED {
        return Ok(Challenge::of(endpoint, &response));
    }
    let checked = registries.checked(context, context.auth, response).await;
    checked.map(|_| None)
}
