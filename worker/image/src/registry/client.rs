//! One HTTP client per host, using this machine's certificates for that host.

use std::collections::BTreeMap;
use std::fs;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use reqwest::redirect::Policy;
use reqwest::{Certificate, Client, ClientBuilder, Identity, NoProxy, Proxy, Url};

use super::error::RegistryError;
use super::settings::Trust;

/// Timeout for establishing a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout between two chunks of a response.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of redirects per request.
const MAX_REDIRECTS: usize = 5;
/// Loopback hosts, which bypass the proxy.
const LOOPBACK_HOSTS: &str = "localhost,127.0.0.0/8,::1";
const USER_AGENT: &str = concat!("skep/", env!("CARGO_PKG_VERSION"));
/// Environment variables that name the proxy for a scheme. The first non-empty one wins.
const HTTP_PROXY_VARS: [&str; 4] = ["HTTP_PROXY", "http_proxy", "ALL_PROXY", "all_proxy"];
const HTTPS_PROXY_VARS: [&str; 4] = ["HTTPS_PROXY", "https_proxy", "ALL_PROXY", "all_proxy"];

/// Clients by host, each with the certificate files it was built from. They keep connections open for reuse.
pub(super) struct Clients {
    made: Mutex<BTreeMap<(String, Trust), CachedClient>>,
    /// Reads an environment variable.
    variable: fn(&str) -> Option<String>,
}

/// A client and the certificate files it was built from.
type CachedClient = (Client, Vec<FileStamp>);

/// A file in `certs.d/HOST`, with its inode and its ctime in seconds and nanoseconds.
type FileStamp = (PathBuf, u64, (i64, i64));

impl Default for Clients {
    fn default() -> Self {
        Self::with(|name| std::env::var(name).ok())
    }
}

impl Clients {
    /// Creates clients that read their proxy settings through `variable`.
    pub(super) fn with(variable: fn(&str) -> Option<String>) -> Self {
        Self {
            made: Mutex::default(),
            variable,
        }
    }

    /// Returns a hint if the proxy setting for an unreachable address is invalid. The variable may contain a password,
    /// so only its name is shown.
    pub(super) fn proxy_error(&self, to: &Url) -> Option<String> {
        let host = to.host_str().unwrap_or_default();
        let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
        if host == "localhost" || address.is_ok_and(|address| address.is_loopback()) {
            return None;
        }
        let names = match to.scheme() {
            "https" => HTTPS_PROXY_VARS,
            _ => HTTP_PROXY_VARS,
        };
        let (name, _) = named(self.variable, &names).filter(|(_, text)| !is_proxy(text))?;
        Some(format!(
            "; {name} in the daemon's environment is not a valid proxy address such as http://HOST:PORT"
        ))
    }

    /// Returns the client for a host. Certificates are read on first use and whenever the files change, so a user can
    /// add a missing one and retry.
    pub(super) fn of(
        &self,
        host: &str,
        trust: Trust,
        directories: &[PathBuf],
    ) -> Result<Client, RegistryError> {
        let mut clients = self.made.lock().unwrap_or_else(PoisonError::into_inner);
        let (key, files) = ((host.to_owned(), trust), files(host, directories));
        if let Some((client, of)) = clients.get(&key)
            && *of == files
        {
            return Ok(client.clone());
        }
        let proxies = proxies(self.variable);
        let client = build(host, trust, &files, &proxies)?;
        clients.insert(key, (client.clone(), files));
        Ok(client)
    }
}

/// Lists the current files in `certs.d/HOST` of each directory.
fn files(host: &str, directories: &[PathBuf]) -> Vec<FileStamp> {
    let mut found = Vec::new();
    for directory in directories {
        let Ok(entries) = fs::read_dir(directory.join(host)) else {
            continue;
        };
        let mut paths: Vec<PathBuf> = entries.filter_map(|one| Some(one.ok()?.path())).collect();
        paths.sort();
        found.extend(paths.into_iter().map(|path| {
            let about = fs::metadata(&path).ok();
            let changed = about.map(|it| (it.ino(), (it.ctime(), it.ctime_nsec())));
            let (number, changed) = changed.unwrap_or_default();
            (path, number, changed)
        }));
    }
    found
}

/// Returns the proxies set in the environment. As in Docker, loopback addresses bypass them regardless of NO_PROXY: a
/// registry published on every node is `127.0.0.1:5000` on each.
fn proxies(variable: impl Fn(&str) -> Option<String>) -> Vec<Proxy> {
    let value_of = |names: &[&'static str]| named(&variable, names).map(|(_, text)| text);
    let but = value_of(&["NO_PROXY", "no_proxy"]).unwrap_or_default();
    let but = NoProxy::from_string(&format!("{LOOPBACK_HOSTS},{but}"));
    let found = [
        value_of(&HTTP_PROXY_VARS).map(Proxy::http),
        value_of(&HTTPS_PROXY_VARS).map(Proxy::https),
    ];
    // An invalid proxy is reported when a request that needed it fails.
    let found = found.into_iter().flatten().filter_map(Result::ok);
    found.map(|proxy| proxy.no_proxy(but.clone())).collect()
}

/// Returns the name and value of the first non-empty variable.
fn named(
    variable: impl Fn(&str) -> Option<String>,
    names: &[&'static str],
) -> Option<(&'static str, String)> {
    let mut values = names
        .iter()
        .filter_map(|name| Some((*name, variable(name)?)));
    values.find(|(_, text)| !text.is_empty())
}

/// Returns whether `text` is a valid proxy address: http (the default scheme) or https.
fn is_proxy(text: &str) -> bool {
    let scheme = text.split_once("://").map_or("http", |(scheme, _)| scheme);
    let mut known = ["http", "https"].into_iter();
    known.any(|known| scheme.eq_ignore_ascii_case(known)) && Proxy::http(text).is_ok()
}

fn build(
    host: &str,
    trust: Trust,
    files: &[FileStamp],
    proxies: &[Proxy],
) -> Result<Client, RegistryError> {
    let held = HostCerts::read(host, files)?;
    let builder = || {
        let mut builder = Client::builder()
            .connect_timeout(CONNECT_TIMEOUT)
            .read_timeout(READ_TIMEOUT)
            .user_agent(USER_AGENT)
            .redirect(no_downgrade_policy())
            .danger_accept_invalid_certs(trust == Trust::Anything);
        if let Some(identity) = &held.identity {
            builder = builder.identity(identity.clone());
        }
        proxies.iter().cloned().fold(builder, ClientBuilder::proxy)
    };
    // A machine without system root certificates may still have CAs for this host.
    builder()
        .tls_certs_merge(held.authorities.clone())
        .build()
        .or_else(|_| builder().tls_certs_only(held.authorities.clone()).build())
        .map_err(|error| RegistryError::Certificates {
            registry: host.to_owned(),
            reason: chain(&error),
        })
}

/// Follows redirects, except from https to plain http. The client strips credentials when the host changes.
fn no_downgrade_policy() -> Policy {
    Policy::custom(|attempt| {
        let was_safe = attempt
            .previous()
            .last()
            .is_some_and(|url| url.scheme() == "https");
        if attempt.previous().len() > MAX_REDIRECTS {
            attempt.error("too many redirects")
        } else if was_safe && attempt.url().scheme() != "https" {
            attempt.error("it redirects from https to plain http")
        } else {
            attempt.follow()
        }
    })
}

/// Contents of `certs.d/HOST`: `*.crt` are CAs, `*.cert` with `*.key` is the client certificate.
#[derive(Default)]
struct HostCerts {
    authorities: Vec<Certificate>,
    identity: Option<Identity>,
}

impl HostCerts {
    fn read(host: &str, files: &[FileStamp]) -> Result<Self, RegistryError> {
        let mut held = Self::default();
        for (path, _, _) in files {
            held.take(host, path)?;
        }
        Ok(held)
    }

    fn take(&mut self, host: &str, path: &Path) -> Result<(), RegistryError> {
        let failed = |path: &Path, reason: String| RegistryError::Certificates {
            registry: host.to_owned(),
            reason: format!("{}: {reason}", path.display()),
        };
        let read = |path: &Path| fs::read(path).map_err(|error| failed(path, error.to_string()));
        match path.extension().and_then(|ending| ending.to_str()) {
            Some("crt") => {
                let bundle = Certificate::from_pem_bundle(&read(path)?);
                let bundle = bundle.map_err(|error| failed(path, chain(&error)))?;
                if bundle.is_empty() {
                    return Err(failed(path, "it holds no certificate".to_owned()));
                }
                self.authorities.extend(bundle);
            }
            Some("cert") if self.identity.is_none() => {
                let key = path.with_extension("key");
                if !key.exists() {
                    return Err(failed(path, format!("{} is missing", key.display())));
                }
                let pem = [read(path)?, b"\n".to_vec(), read(&key)?].concat();
                let identity = Identity::from_pem(&pem);
                self.identity = Some(identity.map_err(|error| failed(path, chain(&error)))?);
            }
            _ => {}
        }
        Ok(())
    }
}

/// Formats an error with its causes, without repetitions.
pub(super) fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut next = error.source();
    while let Some(cause) = next {
        let words = cause.to_string();
        if !text.contains(&words) {
            text.push_str(": ");
            text.push_str(&words);
        }
        next = cause.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::super::fake::{Fake, FakeResponse};
    use super::*;

    #[tokio::test]
    async fn local_registries_bypass_the_proxy() {
        skep_proto::channel::install_provider();
        let proxy = Fake::start(|_| FakeResponse::new(502, "")).await;
        let registry = Fake::start(|_| FakeResponse::new(200, "")).await;
        let named = format!("http://{}", proxy.address);
        let proxies = proxies(|name| (name == "HTTP_PROXY").then(|| named.clone()));
        let client = build("any", Trust::Verified, &[], &proxies).unwrap();
        let own = registry.address.to_string();
        for (host, expected) in [(own.as_str(), 200), ("reg.lan:5000", 502)] {
            let response = client.get(format!("http://{host}/v2/")).send().await;
            assert_eq!(response.unwrap().status().as_u16(), expected, "{host}");
        }
    }

    #[test]
    fn an_invalid_proxy_variable_is_reported() {
        skep_proto::channel::install_provider();
        for (text, expected) in [
            ("http://proxy.lan:3128", true),
            ("https://me:sesame@proxy.lan", true),
            ("proxy.lan:3128", true),
            ("http://proxy.lan:port", false),
            ("http://me:sesame@:3128", false),
            ("proxy.lan:99999", false),
            ("socks5://proxy.lan", false),
        ] {
            assert_eq!(is_proxy(text), expected, "{text}");
        }
        let clients = Clients::with(|name| match name {
            "HTTP_PROXY" => Some("proxy.lan:3128".to_owned()),
            "HTTPS_PROXY" => Some(String::new()),
            "all_proxy" => Some("http://me:sesame@proxy.lan:port".to_owned()),
            _ => None,
        });
        let error = |to: &str| clients.proxy_error(&to.parse().unwrap());
        for none in ["http://reg.lan/v2/", "https://[::1]:5000/v2/"] {
            assert_eq!(error(none), None, "{none}");
        }
        let error = error("https://reg.lan/v2/").unwrap();
        assert!(
            error.contains("all_proxy") && !error.contains("sesame"),
            "{error}"
        );
    }

    #[test]
    fn certificates_added_later_are_used() {
        skep_proto::channel::install_provider();
        let directory = tempfile::tempdir().unwrap();
        let (clients, directories) = (Clients::default(), [directory.path().to_owned()]);
        let client = || clients.of("reg.lan:5000", Trust::Anything, &directories);
        client().unwrap();
        let authority = directory.path().join("reg.lan:5000/ca.crt");
        fs::create_dir(authority.parent().unwrap()).unwrap();
        fs::write(&authority, "no certificate").unwrap();
        let refused = client().unwrap_err().to_string();
        assert!(refused.contains("ca.crt"), "{refused}");
        fs::remove_file(&authority).unwrap();
        client().unwrap();
    }
}
