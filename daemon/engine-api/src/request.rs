//! A request as the handlers see it: its object, parameters, body and registry login.

use std::sync::Arc;

use axum::extract::Query;
use data_encoding::{BASE64, BASE64URL_NOPAD};
use futures_util::future::BoxFuture;
use http::StatusCode;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::Incoming;
use serde_json::Value;
use skep_docker::DockerFields;
use skep_docker::read::ApiVersion;
use skep_proto::limits::REQUEST;
use skep_proto::wire;

use crate::access::Access;
use crate::cache::Caches;
use crate::error::{Error, Result};
use crate::filters::Filters;
use crate::host::Host;
use crate::rpc::Backend;
use crate::time::unix_nanos;

/// What the requests of one connection share.
#[derive(Clone)]
pub struct Session {
    pub backend: Backend,
    pub host: Arc<dyn Host>,
    pub caches: Arc<Caches>,
    pub access: Access,
}

/// One request.
pub struct Call {
    pub backend: Backend,
    pub host: Arc<dyn Host>,
    pub caches: Arc<Caches>,
    pub access: Access,
    pub version: ApiVersion,
    /// The name or ID in the path; empty if there is none.
    pub name: String,
    pub http: http::Request<Incoming>,
    query: Vec<(String, String)>,
}

impl Call {
    pub fn new(
        session: Session,
        version: ApiVersion,
        name: String,
        http: http::Request<Incoming>,
    ) -> Result<Self> {
        let query = Query::try_from_uri(http.uri()).map_err(|it| Error::invalid(it.body_text()))?;
        Ok(Self {
            backend: session.backend,
            host: session.host,
            caches: session.caches,
            access: session.access,
            version,
            name,
            http,
            query: query.0,
        })
    }

    /// Returns the values of a parameter that are not empty.
    pub fn params<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        let named = self.query.iter().filter(move |(key, _)| key == name);
        named
            .map(|(_, value)| value.as_str())
            .filter(|it| !it.is_empty())
    }

    pub fn param<'a>(&'a self, name: &'a str) -> Option<&'a str> {
        self.params(name).next()
    }

    /// Returns a parameter; one that is absent is empty.
    pub fn text(&self, name: &str) -> String {
        self.param(name).unwrap_or_default().to_owned()
    }

    /// Reads a boolean parameter as Docker does: anything but a word for "no" is true.
    pub fn flag(&self, name: &str) -> bool {
        let is_no =
            |text: &str| ["0", "no", "false", "none"].contains(&&*text.trim().to_ascii_lowercase());
        self.param(name).is_some_and(|text| !is_no(text))
    }

    pub fn number<T: std::str::FromStr>(&self, name: &str) -> Result<Option<T>> {
        let invalid = |text| Error::invalid(format!("{name}: \"{text}\" is not a valid number"));
        let parsed = self
            .param(name)
            .map(|text| text.parse().map_err(|_| invalid(text)));
        parsed.transpose()
    }

    /// Reads a time in nanoseconds since 1970. Zero means "not set".
    pub fn time(&self, name: &str) -> Result<Option<u64>> {
        let invalid = |text| {
            Error::invalid(format!(
                "{name}: \"{text}\" is not a time in seconds since 1970"
            ))
        };
        let parsed = self
            .param(name)
            .map(|text| unix_nanos(text).ok_or_else(|| invalid(text)));
        Ok(parsed.transpose()?.filter(|it| *it > 0))
    }

    /// Returns the version of the object that an update is based on.
    pub fn object_version(&self) -> Result<u64> {
        self.number("version")?
            .ok_or_else(|| Error::invalid("version: the object's Version.Index is required"))
    }

    /// Reads the `filters` parameter, which may have the keys in `known`.
    pub fn filters(&self, known: &[&str]) -> Result<Filters> {
        Filters::parse(self.param("filters").unwrap_or("{}"), known)
    }

    /// Reads the body, a JSON object. An empty body has no fields.
    pub fn json(&mut self) -> BoxFuture<'_, Result<Value>> {
        Box::pin(async move {
            let body = Limited::new(self.http.body_mut(), REQUEST.max);
            let bytes = match body.collect().await {
                Ok(body) => body.to_bytes(),
                Err(error) if error.is::<LengthLimitError>() => {
                    let message = format!("the request body is too large; the limit is {REQUEST}");
                    return Err(Error::new(StatusCode::PAYLOAD_TOO_LARGE, message));
                }
                Err(error) => {
                    return Err(Error::invalid(format!(
                        "cannot read the request body: {error}"
                    )));
                }
            };
            if bytes.trim_ascii().is_empty() {
                return Ok(Value::Null);
            }
            match serde_json::from_slice(&bytes) {
                Ok(json @ (Value::Object(_) | Value::Null)) => Ok(json),
                Ok(_) => Err(Error::invalid("the request body is not a JSON object")),
                Err(error) => Err(Error::invalid(format!(
                    "the request body is not valid JSON: {error}"
                ))),
            }
        })
    }

    pub async fn fields(&mut self) -> Result<DockerFields> {
        self.json().await.map(DockerFields::new)
    }

    /// Reads a header that is JSON in base64. One that is absent is null.
    pub fn json_header(&self, name: &str) -> Result<Value> {
        let Some(header) = self.http.headers().get(name).filter(|it| !it.is_empty()) else {
            return Ok(Value::Null);
        };
        // Clients use either alphabet, with or without padding.
        let text = String::from_utf8_lossy(header.as_bytes()).replace('+', "-");
        let text = text.trim_end_matches('=').replace('/', "_");
        let bytes = BASE64URL_NOPAD.decode(text.as_bytes()).unwrap_or_default();
        let invalid = |_| Error::invalid(format!("{name}: expected JSON in base64"));
        serde_json::from_slice(&bytes).map_err(invalid)
    }

    /// As in Docker, a header that cannot be read is no login. Clients send a placeholder with an anonymous push.
    pub fn registry_auth(&self) -> Result<Option<wire::RegistryAuth>> {
        let header = self.json_header("X-Registry-Auth").unwrap_or_default();
        login(&mut DockerFields::new(header))
    }
}

/// Returns the registry of a server address, which may be a URL.
pub fn registry(address: &str) -> String {
    let address = address.split_once("://").map_or(address, |it| it.1);
    skep_proto::image::normal_registry(address.split('/').next().unwrap_or_default()).to_owned()
}

/// Reads Docker's `AuthConfig`; `None` if it has no credentials.
pub fn login(fields: &mut DockerFields) -> Result<Option<wire::RegistryAuth>> {
    if fields.text("RegistryToken").is_some() {
        return Err(Error::invalid(
            "registrytoken is not supported; use a password or an identity token",
        ));
    }
    let both = fields
        .text("Auth")
        .and_then(|it| BASE64.decode(it.as_bytes()).ok());
    let both = both
        .and_then(|it| String::from_utf8(it).ok())
        .unwrap_or_default();
    let (username, password) = both.split_once(':').unwrap_or_default();
    let auth = wire::RegistryAuth {
        username: fields
            .text("Username")
            .unwrap_or_else(|| username.to_owned()),
        password: fields
            .text("Password")
            .unwrap_or_else(|| password.to_owned()),
        identity_token: fields.text("IdentityToken").unwrap_or_default(),
    };
    Ok(Some(auth).filter(|it| *it != wire::RegistryAuth::default()))
}
