//! The calls of Docker's volume plugin protocol: JSON over HTTP. Each blocks until its timeout at most.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use reqwest::header::{ACCEPT, CONTENT_TYPE};
use reqwest::{Certificate, ClientBuilder, Identity, StatusCode};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use skep_proto::validate;
use skep_proto::volume_plugin::Scope;

use super::discovery::{Address, Definition, TlsConfig};

const MEDIA_TYPE: &str = "application/vnd.docker.plugins.v1+json";
/// Enough for a list of 50,000 volumes.
const MAX_RESPONSE_BYTES: usize = 16 << 20;
/// Characters of a plugin's error that are shown.
const MAX_MESSAGE: usize = 500;

/// A failed call. The text follows the name of the plugin.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum CallError {
    #[error(
        "is not on this node: start it, with a socket in /run/docker/plugins or a file in /etc/docker/plugins"
    )]
    Missing,
    /// The request was not sent.
    #[error("is not reachable through {}: {reason}", path.display())]
    Unreachable { path: PathBuf, reason: String },
    /// The request may or may not have been carried out.
    #[error("has not responded for {0:?}; check or restart it")]
    TimedOut(Duration),
    /// Likewise.
    #[error("sent no valid response: {0}")]
    Broken(String),
    #[error("reports: {0}")]
    Refused(String),
    #[error("is not a volume driver")]
    OtherKind,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Request<'a> {
    #[serde(skip_serializing_if = "str::is_empty")]
    name: &'a str,
    #[serde(rename = "ID", skip_serializing_if = "str::is_empty")]
    id: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    opts: Option<&'a BTreeMap<String, String>>,
}

/// The fields of all responses, with keys in lower case. Go writes `null` for an empty list.
#[derive(Default, Deserialize)]
struct Response {
    err: Option<String>,
    implements: Option<Vec<String>>,
    capabilities: Option<Capabilities>,
    mountpoint: Option<String>,
    volume: Option<Named>,
    volumes: Option<Vec<Named>>,
}

#[derive(Deserialize)]
struct Capabilities {
    scope: Option<String>,
}

#[derive(Deserialize)]
struct Named {
    #[serde(default)]
    name: String,
}

/// A client of one plugin. It keeps no connection, so it outlives a restart of the plugin.
#[derive(Clone, Debug)]
pub(super) struct Client {
    pub(super) definition: Definition,
    pub(super) timeout: Duration,
}

fn named<'a>(name: &'a str, id: &'a str) -> Request<'a> {
    Request {
        name,
        id,
        opts: None,
    }
}

impl Client {
    /// Does the handshake, and returns the plugin's scope.
    pub(super) fn activate(&self) -> Result<Scope, CallError> {
        let kinds = self
            .call("Plugin.Activate", &Request::default())?
            .implements;
        if !kinds.iter().flatten().any(|it| it == "VolumeDriver") {
            return Err(CallError::OtherKind);
        }
        match self.call("VolumeDriver.Capabilities", &Request::default()) {
            // A plugin need not implement it.
            Err(CallError::Refused(_)) => Ok(Scope::Local),
            response => {
                let scope = response?.capabilities.and_then(|it| it.scope);
                Ok(Scope::of(&scope.unwrap_or_default()))
            }
        }
    }

    /// Returns the volumes whose names are valid.
    pub(super) fn list(&self) -> Result<BTreeSet<String>, CallError> {
        let volumes = self.call("VolumeDriver.List", &Request::default())?.volumes;
        let names = volumes.into_iter().flatten().map(|it| it.name);
        Ok(names
            .filter(|it| validate::volume_name("VOLUME", it).is_ok())
            .collect())
    }

    /// The protocol does not tell a missing volume from another refusal.
    pub(super) fn get(&self, name: &str) -> Result<(), CallError> {
        let volume = self.call("VolumeDriver.Get", &named(name, ""))?.volume;
        let missing = || CallError::Refused("no such volume".to_owned());
        volume.map(drop).ok_or_else(missing)
    }

    pub(super) fn create(
        &self,
        name: &str,
        options: &BTreeMap<String, String>,
    ) -> Result<(), CallError> {
        let request = Request {
            opts: Some(options),
            ..named(name, "")
        };
        self.call("VolumeDriver.Create", &request).map(drop)
    }

    pub(super) fn remove(&self, name: &str) -> Result<(), CallError> {
        self.call("VolumeDriver.Remove", &named(name, "")).map(drop)
    }

    /// Returns the path of the volume on this node.
    pub(super) fn mount(&self, name: &str, id: &str) -> Result<PathBuf, CallError> {
        let path = self
            .call("VolumeDriver.Mount", &named(name, id))?
            .mountpoint;
        let path = path.filter(|it| !it.is_empty()).or_else(|| {
            let response = self.call("VolumeDriver.Path", &named(name, ""));
            response.ok()?.mountpoint
        });
        let path = path.map(PathBuf::from).filter(|it| it.is_absolute());
        path.ok_or_else(|| CallError::Broken("it has no absolute Mountpoint".to_owned()))
    }

    pub(super) fn unmount(&self, name: &str, id: &str) -> Result<(), CallError> {
        self.call("VolumeDriver.Unmount", &named(name, id))
            .map(drop)
    }

    fn call(&self, method: &str, request: &Request<'_>) -> Result<Response, CallError> {
        // Volumes are used from plain threads, also by a daemon whose own runtime is shutting down.
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().build();
        let runtime = runtime.map_err(|it| self.unreachable(&it))?;
        let exchange =
            async { tokio::time::timeout(self.timeout, self.post(method, request)).await };
        let result = runtime.block_on(exchange);
        // A name lookup may still be running.
        runtime.shutdown_background();
        let (status, body) = result.map_err(|_| CallError::TimedOut(self.timeout))??;
        parse(status, &body)
    }

    async fn post(
        &self,
        method: &str,
        request: &Request<'_>,
    ) -> Result<(StatusCode, Vec<u8>), CallError> {
        let prepare = || {
            let (client, base) = http_client(&self.definition.address()?)?;
            let post = client.post(format!("{}/{method}", base.trim_end_matches('/')));
            let post = post
                .header(ACCEPT, MEDIA_TYPE)
                .header(CONTENT_TYPE, MEDIA_TYPE);
            Ok::<_, Box<dyn Error>>(post.body(serde_json::to_vec(request)?))
        };
        let failed = |error: reqwest::Error| {
            if error.is_connect() || error.is_builder() {
                self.unreachable(&error)
            } else {
                CallError::Broken(root_cause(&error))
            }
        };
        let post = prepare().map_err(|it| self.unreachable(&*it))?;
        let (mut response, mut body) = (post.send().await.map_err(failed)?, Vec::new());
        while let Some(chunk) = response.chunk().await.map_err(failed)? {
            body.extend_from_slice(&chunk);
            if body.len() > MAX_RESPONSE_BYTES {
                return Err(CallError::Broken("it is too large".to_owned()));
            }
        }
        Ok((response.status(), body))
    }

    fn unreachable(&self, error: &dyn Error) -> CallError {
        CallError::Unreachable {
            path: self.definition.path.clone(),
            reason: root_cause(error),
        }
    }
}

fn root_cause(mut error: &dyn Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

/// A plugin reports an error in `Err`, with any status, or as plain text with a status other than 200.
fn parse(status: StatusCode, body: &[u8]) -> Result<Response, CallError> {
    let refused = |text: &str| {
        Err(CallError::Refused(
            text.trim().chars().take(MAX_MESSAGE).collect(),
        ))
    };
    let parsed = match body.trim_ascii() {
        b"" | b"null" => Ok(Response::default()),
        body => serde_json::from_slice(body)
            .and_then(|value| serde_json::from_value(with_lower_case_keys(value))),
    };
    match parsed {
        Ok(Response {
            err: Some(text), ..
        }) if !text.is_empty() => refused(&text),
        _ if !status.is_success() => {
            refused(&format!("{status} {}", String::from_utf8_lossy(body)))
        }
        parsed => parsed.map_err(|it| CallError::Broken(it.to_string())),
    }
}

/// Go matches the keys of an object in any case, so plugins that work with Docker may use any.
fn with_lower_case_keys(value: Value) -> Value {
    match value {
        Value::Array(items) => items.into_iter().map(with_lower_case_keys).collect(),
        Value::Object(fields) => {
            let fields = fields
                .into_iter()
                .map(|(key, value)| (key.to_lowercase(), with_lower_case_keys(value)));
            Value::Object(fields.collect())
        }
        other => other,
    }
}

/// Returns a client and the URL that the name of a method is appended to.
fn http_client(address: &Address) -> Result<(reqwest::Client, String), Box<dyn Error>> {
    skep_proto::channel::install_provider();
    let builder = reqwest::Client::builder().no_proxy().http1_only();
    let builder = builder.redirect(reqwest::redirect::Policy::none());
    // Without roots of its own, a client reads all those of the system.
    let plain = |it: ClientBuilder| it.tls_certs_only([]);
    let (builder, base) = match address.url.split_once("://") {
        Some(("unix", path)) => (plain(builder).unix_socket(path), "http://plugin".to_owned()),
        Some(("tcp" | "http", rest)) => (plain(builder), format!("http://{rest}")),
        Some(("https", _)) => {
            let tls = address.tls.clone().unwrap_or_default();
            (with_tls(builder, &tls)?, address.url.clone())
        }
        _ => return Err("its address must start with unix://, tcp://, http:// or https://".into()),
    };
    Ok((builder.build()?, base))
}

fn with_tls(mut builder: ClientBuilder, tls: &TlsConfig) -> Result<ClientBuilder, Box<dyn Error>> {
    let read = |path: &str| fs::read(path).map_err(|it| format!("cannot read {path}: {it}"));
    if !tls.ca.is_empty() {
        builder = builder.tls_certs_only(Certificate::from_pem_bundle(&read(&tls.ca)?)?);
    }
    if !tls.certificate.is_empty() {
        let pem = [read(&tls.certificate)?, read(&tls.key)?].join(&b'\n');
        builder = builder.identity(Identity::from_pem(&pem)?);
    }
    Ok(builder.tls_danger_accept_invalid_certs(tls.skip_verify))
}
