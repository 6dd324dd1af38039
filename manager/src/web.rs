//! HTTP requests to the services that an administrator names: CAs, webhooks and DNS providers.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use reqwest::redirect::Policy;
use reqwest::{ClientBuilder, RequestBuilder, Url};
use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, RootCertStore};

pub(crate) type Error = Box<dyn std::error::Error + Send + Sync>;

/// Returns a builder for a client that trusts only these certificates.
pub(crate) fn trusting(certificates: Vec<CertificateDer<'static>>) -> Result<ClientBuilder, Error> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates);
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let tls = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    Ok(reqwest::Client::builder().tls_backend_preconfigured(tls))
}

/// Returns a client for the host of `url`. It follows no redirect, which would take credentials to another host.
pub(crate) async fn client(url: &Url, timeout: Duration) -> Result<reqwest::Client, Error> {
    let mut roots = Vec::new();
    if url.scheme() == "https" {
        let loaded = tokio::task::spawn_blocking(rustls_native_certs::load_native_certs);
        roots = loaded.await?.certs;
    }
    let builder = trusting(roots)?.redirect(Policy::none());
    Ok(builder.user_agent("skep").timeout(timeout).build()?)
}

pub(crate) fn with_json(request: RequestBuilder, body: &impl serde::Serialize) -> RequestBuilder {
    request
        .header(http::header::CONTENT_TYPE, "application/json")
        .body(serde_json::to_vec(body).unwrap_or_default())
}

/// Sends a request and reads the whole response. No error has the URL, which may be a secret.
pub(crate) async fn send(
    request: RequestBuilder,
    max_bytes: usize,
) -> Result<http::Response<Bytes>, Error> {
    let response = request.send().await.map_err(reqwest::Error::without_url)?;
    let (head, body) = http::Response::<reqwest::Body>::from(response).into_parts();
    let body = Limited::new(body, max_bytes).collect().await?;
    Ok(http::Response::from_parts(head, body.to_bytes()))
}

/// Returns the seconds of `Retry-After`.
pub(crate) fn retry_after(headers: &http::HeaderMap) -> Option<u64> {
    let text = headers.get(http::header::RETRY_AFTER)?.to_str().ok()?;
    let until_date = || {
        httpdate::parse_http_date(text)
            .ok()?
            .duration_since(SystemTime::now())
            .ok()
    };
    text.parse().ok().or_else(|| Some(until_date()?.as_secs()))
}
