//! Orders a certificate from an ACME directory, with the challenge HTTP-01 or DNS-01.

#[cfg(test)]
mod tests;

use std::error::Error as StdError;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use data_encoding::BASE64URL_NOPAD;
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt, Limited};
use instant_acme::{
    Account, AuthorizationStatus, BodyWrapper, BytesResponse, CertificateIdentifier, ChallengeType,
    Error, ExternalAccountKey, HttpClient, Identifier, NewAccount, NewOrder, Order, OrderStatus,
    RetryPolicy,
};
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use skep_proto::file::Content;
use skep_proto::time::WallTime;
use tokio::time::timeout;
use x509_parser::extensions::ParsedExtension;

use super::RouteCalls;
use super::dns::challenges::DnsChallenge;
use super::orders::{self, OpenOrder};
use crate::decision::OrderError;
use crate::routes::{ProxyReport, Settings, pem};
use crate::state::{Issued, RouteOperation};
use crate::web::{self, retry_after};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const POLLING: RetryPolicy = RetryPolicy::new()
    .backoff(1.5)
    .timeout(Duration::from_secs(120));
/// Another order in place of one that the CA is still processing would get a second certificate.
const ISSUE_POLLING: RetryPolicy = POLLING.timeout(Duration::from_secs(3600));
/// After this, the CA is asked to validate although some proxy lacks the challenge.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_RESPONSE_BYTES: usize = 1 << 20;
/// The longest window of Let's Encrypt's limits.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(7 * 24 * 3600);
const UNKNOWN_ACCOUNT: &str = "urn:ietf:params:acme:error:accountDoesNotExist";
const BAD_NONCE: &str = "urn:ietf:params:acme:error:badNonce";
/// The library sends each request three times. So often, the order is then resumed at once.
const NONCE_RETRIES: usize = 5;

/// One order. Dropping it withdraws its challenges.
pub(super) struct Acme<'a> {
    calls: &'a RouteCalls,
    /// The host that gets the certificate. Hosts that order their wildcard share that order.
    requester: &'a str,
    settings: Arc<Settings>,
    http: Http,
    tokens: Vec<String>,
    dns: Option<DnsChallenge<'a>>,
}

/// Returns `None` only if the CA says that the order is over, because a new one counts against its limits.
async fn find_order(account: &Account, url: String) -> Result<Option<Order>, Error> {
    match account.order(url).await {
        Ok(mut order) => Ok((order.state().status != OrderStatus::Invalid).then_some(order)),
        // The CA is busy or broken, and may well have the order.
        Err(Error::Api(problem)) if matches!(problem.status, Some(429 | 500..)) => {
            Err(Error::Api(problem))
        }
        Err(error) if is_bad_nonce(&error) => Err(error),
        Err(Error::Api(_) | Error::Json(_)) => Ok(None),
        Err(error) => Err(error),
    }
}

impl Drop for Acme<'_> {
    fn drop(&mut self) {
        self.calls
            .challenges
            .send_modify(|all| all.retain(|token, _| !self.tokens.contains(token)));
    }
}

impl<'a> Acme<'a> {
    /// Returns the chain and the key in PEM.
    pub async fn order(calls: &'a RouteCalls, host: &'a str) -> Result<Content, OrderError> {
        let settings = calls.store.stale().route_settings().clone();
        let before_order = |reason: String| OrderError {
            has_ordered: false,
            ..reason.into()
        };
        let http = Http::new(&settings).map_err(|error| before_order(reason(&error)))?;
        let dns = DnsChallenge::choose(calls, host).await;
        let mut acme = Self {
            calls,
            requester: host,
            settings,
            http,
            tokens: Vec::new(),
            dns: dns.map_err(|error| before_order(error.to_string()))?,
        };
        let host = acme
            .dns
            .as_ref()
            .map_or(host, DnsChallenge::host)
            .to_owned();
        let mut retries = 0..NONCE_RETRIES;
        let result = loop {
            match acme.run(&host).await {
                Err(error) if is_bad_nonce(&error) && retries.next().is_some() => {}
                result => break result,
            }
        };
        let retry_after =
            Duration::from_secs(acme.http.retry_after.load(Ordering::Relaxed)).min(MAX_RETRY_AFTER);
        result.map_err(|error| OrderError {
            reason: reason(&error),
            has_ordered: acme.http.has_ordered.load(Ordering::Relaxed),
            retry_after,
        })
    }

    async fn run(&mut self, host: &str) -> Result<Content, Error> {
        let turn = self.calls.account.lock().await;
        let (mut order, key) = match self.resume(host).await? {
            Some(resumed) => resumed,
            None => self.start(host).await?,
        };
        drop(turn);

        if matches!(
            order.state().status,
            OrderStatus::Pending | OrderStatus::Ready
        ) {
            self.authorize(&mut order).await?;
            let mut request = CertificateParams::new([host.to_owned()]).map_err(other)?;
            request.distinguished_name = DistinguishedName::new();
            let request = request.serialize_request(&KeyPair::from_pem(&key).map_err(other)?);
            order.finalize_csr(request.map_err(other)?.der()).await?;
        }
        let chain = order.poll_certificate(&ISSUE_POLLING).await?;
        Ok(Content::new(format!("{chain}\n{key}").into()))
    }

    /// The name of the account's key.
    fn account_name(&self) -> String {
        let name = format!("{} {}", self.settings.directory, self.settings.email);
        match self.settings.external_account() {
            Some((id, _)) => format!("{name} {id}"),
            None => name,
        }
    }

    /// Returns the order of an earlier attempt with its key, if the CA can still finish that.
    async fn resume(&self, host: &str) -> Result<Option<(Order, String)>, Error> {
        let (state, name) = (self.calls.store.stale(), self.account_name());
        let open = orders::open(&state, WallTime::now()).remove(host);
        let open = open.filter(|open| !orders::has_key(&state, self.requester, &open.key));
        let (Some(open), Some((_, credentials))) = (
            open.filter(|open| open.account == name),
            state.route_key(&name),
        ) else {
            return Ok(None);
        };
        let account = Account::builder_with_http(Box::new(self.http.clone()))
            .from_credentials(serde_json::from_slice(credentials.bytes())?)
            .await?;
        Ok(find_order(&account, open.url)
            .await?
            .map(|order| (order, open.key)))
    }

    /// Places an order, and stores it with a new key.
    async fn start(&self, host: &str) -> Result<(Order, String), Error> {
        let order = self.place(host).await?;
        let open = OpenOrder {
            account: self.account_name(),
            url: order.url().to_owned(),
            key: KeyPair::generate().map_err(other)?.serialize_pem(),
            placed: WallTime::now(),
        };
        let put = orders::put(&self.calls.store.stale(), host, &open);
        self.calls.store_key(put).await.map_err(other)?;
        Ok((order, open.key))
    }

    /// Answers the challenges of an order, until it is ready.
    async fn authorize(&mut self, order: &mut Order) -> Result<(), Error> {
        let mut authorizations = order.authorizations();
        while let Some(mut authorization) = authorizations.next().await.transpose()? {
            if authorization.status != AuthorizationStatus::Pending {
                continue;
            }
            let (kind, name) = match self.dns {
                Some(_) => (ChallengeType::Dns01, "the DNS-01 challenge"),
                None => (ChallengeType::Http01, "the HTTP-01 challenge"),
            };
            let mut challenge = authorization
                .challenge(kind)
                .ok_or(Error::Unsupported(name))?;
            let response = challenge.key_authorization();
            match &mut self.dns {
                Some(dns) => dns
                    .publish(response.as_str(), response.dns_value())
                    .await
                    .map_err(other)?,
                None => self.publish(&challenge.token, response.as_str()).await,
            }
            // The CA may hand out the order of an earlier leader again.
            if challenge.status == instant_acme::ChallengeStatus::Pending {
                challenge.set_ready().await?;
            }
        }
        let status = order.poll_ready(&POLLING).await;
        if !matches!(status, Ok(OrderStatus::Ready)) {
            let error = challenge_error(order).await.or(status.err());
            return Err(
                error.unwrap_or_else(|| other("the CA rejected the order without a reason"))
            );
        }
        Ok(())
    }

    fn external_account(&self) -> Result<Option<ExternalAccountKey>, Error> {
        let Some((id, secret)) = self.settings.external_account() else {
            return Ok(None);
        };
        let state = self.calls.store.stale();
        let content = state
            .secret_named(secret)
            .map(|(_, content)| content.bytes());
        let key = pem::account_key(content.unwrap_or_default())
            .map_err(|why| other(format!("secret {secret}: {why}")))?;
        Ok(Some(ExternalAccountKey::new(id.to_owned(), &key)))
    }

    /// Places the order with the stored account, or with a new one if the CA knows none.
    async fn place(&self, host: &str) -> Result<Order, Error> {
        let Settings {
            directory, email, ..
        } = &*self.settings;
        let name = self.account_name();
        let stored = self.calls.store.stale().route_key(&name).cloned();
        let builder = || Account::builder_with_http(Box::new(self.http.clone()));
        if let Some((_, credentials)) = &stored {
            let account = builder()
                .from_credentials(serde_json::from_slice(credentials.bytes())?)
                .await?;
            match self.new_order(&account, host).await {
                Err(Error::Api(problem)) if problem.r#type.as_deref() == Some(UNKNOWN_ACCOUNT) => {}
                placed => return placed,
            }
        }
        let contact = (!email.is_empty()).then(|| format!("mailto:{email}"));
        let contact = contact.as_deref();
        let new = NewAccount {
            contact: contact.as_slice(),
            terms_of_service_agreed: true,
            only_return_existing: false,
        };
        let binding = self.external_account()?;
        let (account, credentials) = builder()
            .create(&new, directory.clone(), binding.as_ref())
            .await?;
        let credentials = Content::new(serde_json::to_vec(&credentials)?);
        let put = RouteOperation::PutKey(name, stored.map_or(0, |it| it.0), credentials);
        self.calls.store_key(put).await.map_err(other)?;
        self.new_order(&account, host).await
    }

    async fn new_order(&self, account: &Account, host: &str) -> Result<Order, Error> {
        let state = self.calls.store.stale();
        let record = state
            .certificate(host)
            .filter(|record| record.source == self.settings.directory);
        let replaced = record.and_then(|record| certificate_id(record.issued.as_ref()?));
        self.http.is_ordering.store(true, Ordering::Relaxed);
        let order = order_replacing(account, host, replaced).await;
        self.http.is_ordering.store(false, Ordering::Relaxed);
        order
    }

    /// Has all proxies answer a challenge: the CA may reach any of them.
    async fn publish(&mut self, token: &str, response: &str) {
        self.tokens.push(token.to_owned());
        self.calls
            .challenges
            .send_modify(|all| drop(all.insert(token.to_owned(), response.to_owned())));
        let RouteCalls { proxies, store, .. } = self.calls;
        let mut changes = proxies.reports.subscribe();
        let answers = |report: &ProxyReport| report.tokens.iter().any(|it| it == token);
        let confirmed = async {
            while !proxies.reports().confirm(&store.stale(), answers)
                && changes.changed().await.is_ok()
            {}
        };
        let _ = timeout(PUBLISH_TIMEOUT, confirmed).await;
    }
}

/// A renewal names the certificate that it replaces (RFC 9773, section 5), which can exempt it from the CA's limits.
async fn order_replacing(
    account: &Account,
    host: &str,
    replaced: Option<CertificateIdentifier<'static>>,
) -> Result<Order, Error> {
    let names = [Identifier::Dns(host.to_owned())];
    if let Some(replaced) = replaced {
        match account
            .new_order(&NewOrder::new(&names).replaces(replaced))
            .await
        {
            // The CA lacks the extension, another account has the certificate, or an earlier order has replaced it.
            Err(error) if !is_temporary(&error) => {}
            placed => return placed,
        }
    }
    account.new_order(&NewOrder::new(&names)).await
}

fn is_bad_nonce(error: &Error) -> bool {
    matches!(error, Error::Api(problem) if problem.r#type.as_deref() == Some(BAD_NONCE))
}

fn is_temporary(error: &Error) -> bool {
    match error {
        _ if is_bad_nonce(error) => true,
        Error::Api(problem) => matches!(problem.status, Some(429 | 503)),
        Error::Other(cause) => cause.is::<reqwest::Error>(),
        Error::Unsupported(_) => false,
        _ => true,
    }
}

async fn challenge_error(order: &mut Order) -> Option<Error> {
    let mut authorizations = order.authorizations();
    let mut authorization = authorizations.next().await?.ok()?;
    let challenges = &authorization.refresh().await.ok()?.challenges;
    challenges
        .iter()
        .find_map(|it| it.error.clone())
        .map(Error::Api)
}

fn other(error: impl Into<Box<dyn StdError + Send + Sync>>) -> Error {
    Error::Other(error.into())
}

pub(super) fn reason(error: &Error) -> String {
    if let Error::Api(problem) = error
        && let Some(detail) = &problem.detail
    {
        return format!("the CA says: {detail}");
    }
    let causes = std::iter::successors(Some(error as &dyn StdError), |it| (*it).source());
    Vec::from_iter(causes.map(ToString::to_string)).join(": ")
}

#[derive(Clone)]
pub(super) struct Http {
    client: reqwest::Client,
    /// The longest `Retry-After` of an error, in seconds.
    retry_after: Arc<AtomicU64>,
    /// Whether the next POST is a new order, and whether one may have arrived.
    is_ordering: Arc<AtomicBool>,
    has_ordered: Arc<AtomicBool>,
}

impl Http {
    pub fn new(settings: &Settings) -> Result<Self, Error> {
        let roots = if settings.roots.is_empty() {
            rustls_native_certs::load_native_certs().certs
        } else {
            settings.roots.clone()
        };
        let client = web::trusting(roots)
            .map_err(other)?
            .https_only(true)
            // RFC 8555, section 6.1, asks for the names of the program and of its HTTP library.
            .user_agent(concat!("skep/", env!("CARGO_PKG_VERSION"), " reqwest"))
            .timeout(REQUEST_TIMEOUT);
        Ok(Self {
            client: client.build().map_err(other)?,
            retry_after: Arc::default(),
            is_ordering: Arc::default(),
            has_ordered: Arc::default(),
        })
    }

    /// Gets a public document of the CA, and the seconds after which it may be asked for again.
    pub async fn get(&self, url: &str) -> Result<(serde_json::Value, Option<u64>), Error> {
        let response = self.client.get(url).send().await;
        let response = response.and_then(reqwest::Response::error_for_status);
        let response: http::Response<reqwest::Body> = response.map_err(other)?.into();
        let (head, body) = response.into_parts();
        let body = Limited::new(body, MAX_RESPONSE_BYTES).collect().await;
        let document = serde_json::from_slice(&body.map_err(other)?.to_bytes())?;
        Ok((document, retry_after(&head.headers)))
    }
}

impl HttpClient for Http {
    fn request(
        &self,
        request: http::Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, Error>> {
        let http = self.clone();
        Box::pin(async move {
            let (mut head, body) = request.into_parts();
            head.headers.remove(http::header::USER_AGENT);
            let is_order =
                head.method == http::Method::POST && http.is_ordering.load(Ordering::Relaxed);
            let Ok(body) = body.collect().await;
            let request = http::Request::from_parts(head, body.to_bytes())
                .try_into()
                .map_err(other)?;
            let response = http.client.execute(request).await;
            if is_order && !response.as_ref().is_err_and(reqwest::Error::is_connect) {
                http.has_ordered.store(true, Ordering::Relaxed);
            }
            let response = response.map_err(other)?;
            if let Some(seconds) =
                retry_after(response.headers()).filter(|_| !response.status().is_success())
            {
                http.retry_after.fetch_max(seconds, Ordering::Relaxed);
            }
            let response: http::Response<reqwest::Body> = response.into();
            Ok(response
                .map(|it| Limited::new(it, MAX_RESPONSE_BYTES))
                .into())
        })
    }
}

/// The key identifier of its issuer, and its serial number.
pub(super) fn certificate_id(issued: &Issued) -> Option<CertificateIdentifier<'static>> {
    let chain = pem::certificates(issued.pem.bytes()).ok()?;
    let (_, leaf) = x509_parser::parse_x509_certificate(chain.first()?).ok()?;
    let issuer =
        leaf.extensions()
            .iter()
            .find_map(|extension| match extension.parsed_extension() {
                ParsedExtension::AuthorityKeyIdentifier(authority) => {
                    authority.key_identifier.as_ref()
                }
                _ => None,
            })?;
    let [issuer, serial] = [issuer.0, leaf.raw_serial()].map(|bytes| BASE64URL_NOPAD.encode(bytes));
    Some(CertificateIdentifier {
        authority_key_identifier: issuer.into(),
        serial: serial.into(),
    })
}
